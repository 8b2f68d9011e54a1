//! Pure. The text of `kvstore -help`: examples, and then the commands and the settings by task.

use super::flag::Syntax;
use super::help_text::{entry, two_columns};
use super::subcommand::{COMMANDS, HEADINGS};
use crate::cli::config::settings::groups::GROUPS;
use crate::cli::config::settings::{SETTINGS, Setting};

const EXAMPLES: [(&str, &str); 6] = [
    ("kvstore dev", "try a cluster of three nodes"),
    ("kvstore -port 8081 -dir ./data/node1", "run a single node"),
    ("kvstore -peers localhost:8082,localhost:8083", "run one member of a cluster"),
    ("kvstore put greeting hello", "store a value"),
    ("kvstore get greeting", "read it"),
    ("kvstore help put", "list the flags of a command"),
];

const SETTINGS_INTRODUCTION: &str = "\
The settings of a node follow. A flag overrides the environment, which overrides .env and the default in brackets.
Flags take one dash or two, as -name value or -name=value.
";

/// Returns the text for a node with this command line.
pub(super) fn overview(node: &Syntax) -> String {
    let examples = EXAMPLES.iter().map(|(line, purpose)| entry(line, purpose, ""));
    let mut sections = vec![
        "kvstore: a distributed key-value store\n".to_owned(),
        format!("Examples:\n{}", two_columns(examples)),
        commands(),
        SETTINGS_INTRODUCTION.to_owned(),
    ];
    for (heading, names) in GROUPS {
        let entries = names.iter().filter_map(|name| Setting::named(name)).map(|setting| {
            let name = match node.flags.iter().find(|flag| setting.flag == Some(flag.name)) {
                Some(flag) => format!("{}, {}", flag.usage(), setting.env),
                None => setting.env.to_owned(),
            };
            entry(&name, setting.help, setting.default)
        });
        sections.push(format!("{heading}:\n{}", two_columns(entries)));
    }
    let others = node.listed_flags().filter(|flag| SETTINGS.iter().all(|setting| setting.flag != Some(flag.name)));
    let others = others.map(|flag| entry(&flag.usage(), flag.help, flag.default));
    sections.push(format!("Other flags:\n{}", two_columns(others)));
    sections.join("\n")
}

fn commands() -> String {
    let mut rows = vec![("Usage: kvstore [flags]".to_owned(), "run a node".to_owned())];
    for command in &COMMANDS {
        if let Some((_, heading)) = HEADINGS.iter().find(|(first, _)| *first == command.name) {
            rows.push((format!("\n{heading}:"), String::new()));
        }
        rows.push((format!("       {}", command.usage), command.purpose.to_owned()));
    }
    two_columns(rows.into_iter())
}
