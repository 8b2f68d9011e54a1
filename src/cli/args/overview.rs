//! Pure. The text of `kvstore help`, which fits on one screen, and of its topics `commands` and `settings`.

use std::ffi::OsString;

use super::help_text::{entry, flag_entry, flag_usage, listed_flags, two_columns};
use super::node_flags;
use super::subcommand::{HEADINGS, Subcommand};
use crate::cli::COMMANDS;
use crate::cli::config::settings::groups::GROUPS;
use crate::cli::config::settings::{SETTINGS, Setting};

const EXAMPLES: [(&str, &str); 5] = [
    ("kvstore dev", "try a cluster of three nodes"),
    ("kvstore -port 8081 -dir ./data/node1", "run a single node"),
    ("kvstore -peers localhost:8082,localhost:8083", "run one member of a cluster"),
    ("kvstore put greeting hello", "store a value"),
    ("kvstore get greeting", "read it"),
];

const SETTINGS_INTRODUCTION: &str = "\
Usage: kvstore [flags]

Runs a node. A flag overrides the environment, which overrides .env and the default in brackets.
Flags take one dash or two, as -name value or -name=value.
";

/// A page of `kvstore help` that is not about one command.
pub(in crate::cli) struct Topic {
    pub(in crate::cli) name: &'static str,
    purpose: &'static str,
    text: fn() -> String,
}

pub(in crate::cli) const TOPICS: [Topic; 2] = [
    Topic { name: "commands", purpose: "what each command does", text: commands },
    Topic { name: "settings", purpose: "the flags and environment variables of a node", text: settings },
];

/// Returns the text of `kvstore help`.
pub(in crate::cli) fn overview() -> String {
    let examples = two_columns(EXAMPLES.iter().map(|(line, purpose)| entry(line, purpose, "")));
    let groups = two_columns(command_groups().map(|(heading, commands)| {
        let names: Vec<&str> = commands.iter().map(|command| command.name).collect();
        entry(heading, &names.join(" "), "")
    }));
    let mut pages = vec![entry("kvstore help COMMAND", "the usage, flags and exit codes of a command", "")];
    pages.extend(TOPICS.iter().map(|topic| entry(&format!("kvstore help {}", topic.name), topic.purpose, "")));
    let pages = two_columns(pages.into_iter());
    format!("kvstore: a distributed key-value store\n\nExamples:\n{examples}\nCommands:\n{groups}\nMore help:\n{pages}")
}

/// Returns the text of a topic if the command line asks for one, as `help settings` does.
pub(in crate::cli) fn requested_topic(argv: &[OsString]) -> Option<String> {
    let [first, name, ..] = argv else { return None };
    let asks_for_help = ["help", "-h", "-help", "--help"].iter().any(|word| first == word);
    TOPICS.iter().find(|topic| asks_for_help && name == topic.name).map(|topic| (topic.text)())
}

/// Returns each heading with its commands.
fn command_groups() -> impl Iterator<Item = (&'static str, &'static [Subcommand])> {
    let begins_group = |command: &Subcommand| HEADINGS.iter().any(|(first, _)| *first == command.name);
    let groups = COMMANDS.chunk_by(move |_, next| !begins_group(next));
    HEADINGS.into_iter().map(|(_, heading)| heading).zip(groups)
}

fn commands() -> String {
    let mut rows = vec![("Usage: kvstore [flags]".to_owned(), "run a node".to_owned())];
    for (heading, commands) in command_groups() {
        rows.push((format!("\n{heading}:"), String::new()));
        rows.extend(commands.iter().map(|command| (format!("       {}", command.usage), command.purpose.to_owned())));
    }
    two_columns(rows.into_iter())
}

fn settings() -> String {
    let node = node_flags();
    let mut sections = vec![SETTINGS_INTRODUCTION.to_owned()];
    for (heading, names) in GROUPS {
        let entries = names.iter().filter_map(|name| Setting::named(name)).map(|setting| {
            let name = match listed_flags(&node).find(|flag| setting.flag == flag.get_long()) {
                Some(flag) => format!("{}, {}", flag_usage(flag), setting.env),
                None => setting.env.to_owned(),
            };
            entry(&name, setting.help, setting.default)
        });
        sections.push(format!("{heading}:\n{}", two_columns(entries)));
    }
    let others = listed_flags(&node).filter(|flag| SETTINGS.iter().all(|setting| setting.flag != flag.get_long()));
    sections.push(format!("Other flags:\n{}", two_columns(others.map(flag_entry))));
    sections.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::golden;

    #[test]
    fn the_overview_fits_on_a_terminal_and_names_every_command() {
        let text = overview();
        assert!(text.lines().count() < 24 && text.lines().all(|line| line.len() <= 80), "{text}");
        for command in COMMANDS {
            assert!(text.split_whitespace().any(|word| word == command.name), "{}", command.name);
        }
        golden::check("help/overview.txt", &text);
        golden::check("help/commands.txt", &commands());
    }

    #[test]
    fn each_setting_is_listed_once() {
        let text = settings();
        assert!(text.lines().all(|line| line.len() <= 120), "{text}");
        let entries: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("  ")?.split("  ").next()).collect();
        for row in SETTINGS {
            let own: Vec<_> = entries.iter().filter(|entry| entry.rsplit(' ').next() == Some(row.env)).collect();
            assert_eq!(own.len(), 1, "{}", row.env);
            assert!(row.flag.is_none_or(|flag| own[0].starts_with(&format!("-{flag}"))), "{own:?}");
        }
    }
}
