//! Pure. The help text of a command, apart from the descriptions of its own flags, and how it is formatted.

use clap::Arg;

use super::parser::is_switch;

/// Lines are wrapped at this column.
const LINE_WIDTH: usize = 120;

/// The parts of a help text in their order, and the words of the command's usage errors.
pub(in crate::cli) struct Help {
    /// A line above the usage, or empty.
    pub title: &'static str,
    /// The forms of the command line, each with a short description, which may be empty.
    pub usage: &'static [(&'static str, &'static str)],
    /// What the command does.
    pub about: &'static str,
    /// The names and descriptions of the arguments that are not flags.
    pub operand_help: &'static [(&'static str, &'static str)],
    pub shared_flags: &'static [SharedFlag],
    /// Every command takes `-help`, but not all list it.
    pub lists_help_flag: bool,
    /// The paragraphs below the flags.
    pub notes: &'static [&'static str],
    /// The words that may follow the command, for shell completion.
    pub subcommands: &'static [&'static str],
    /// The error for too few or too many operands.
    pub wrong_operands: &'static str,
    /// The hint of a usage error that has none. `{name}` stands for the name of the command.
    pub hint: &'static str,
}

/// What a flag that several commands include means for one of them.
pub(in crate::cli) struct SharedFlag {
    /// The name of the flag's field.
    pub id: &'static str,
    pub help: &'static str,
    /// The default, or empty to keep the usual one.
    pub default: &'static str,
    /// The id of the flag below which it is listed, or empty to keep its place.
    pub after: &'static str,
}

impl SharedFlag {
    pub(in crate::cli) const fn new(id: &'static str, help: &'static str) -> SharedFlag {
        SharedFlag { id, help, default: "", after: "" }
    }

    pub(in crate::cli) const fn after(self, after: &'static str) -> SharedFlag {
        SharedFlag { after, ..self }
    }
}

impl Help {
    /// The defaults of a command that includes no shared flags.
    pub(in crate::cli) const PLAIN: Help = Help {
        title: "",
        usage: &[],
        about: "",
        operand_help: &[],
        shared_flags: &[],
        lists_help_flag: false,
        notes: &[],
        subcommands: &[],
        wrong_operands: "",
        hint: "kvstore {name} -help",
    };

    pub(super) fn describe_shared_flags(&self, mut flags: clap::Command) -> clap::Command {
        for shared in self.shared_flags {
            let place = flags.get_arguments().find(|arg| arg.get_id() == shared.after).map(Arg::get_display_order);
            flags = flags.mut_arg(shared.id, |arg| {
                let place = place.unwrap_or(arg.get_display_order());
                let arg = arg.hide(false).help(shared.help).display_order(place);
                if shared.default.is_empty() { arg } else { arg.default_value(shared.default) }
            });
        }
        flags
    }

    /// Returns the text that `-help` prints.
    pub(in crate::cli) fn text(&self, flags: &clap::Command) -> String {
        let forms = self.usage.iter().enumerate().map(|(at, (form, purpose))| {
            let margin = if at == 0 { "Usage:" } else { "" };
            (format!("{margin:7}{form}"), (*purpose).to_owned())
        });
        let operands = self.operand_help.iter().map(|(name, help)| entry(name, help, ""));
        let entries = operands.chain(listed_flags(flags).map(flag_entry));
        let mut sections = vec![wrap(self.title, 0), two_columns(forms), wrap(self.about, 0), two_columns(entries)];
        sections.extend(self.notes.iter().map(|note| wrap(note, 0)));
        sections.retain(|section| !section.is_empty());
        sections.join("\n")
    }
}

/// Returns the flags that the help text lists and that the shell completes, in their order.
pub(in crate::cli) fn listed_flags(flags: &clap::Command) -> impl Iterator<Item = &Arg> {
    let mut listed: Vec<&Arg> =
        flags.get_arguments().filter(|arg| !arg.is_positional() && !arg.is_hide_set()).collect();
    listed.sort_by_key(|arg| arg.get_display_order());
    listed.into_iter()
}

/// Returns a flag with the name of its value, such as `-limit <number>`.
pub(super) fn flag_usage(flag: &Arg) -> String {
    let name = flag.get_long().unwrap_or_default();
    match flag.get_value_names() {
        Some([value]) if !is_switch(flag) => format!("-{name} <{value}>"),
        _ => format!("-{name}"),
    }
}

pub(super) fn flag_entry(flag: &Arg) -> (String, String) {
    let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
    let default = flag.get_default_values().first().filter(|_| !is_switch(flag));
    entry(&flag_usage(flag), &help, &default.map(|default| default.to_string_lossy()).unwrap_or_default())
}

/// Returns the two cells of an entry in a list of flags or settings. A default is shown in brackets.
pub(super) fn entry(name: &str, help: &str, default: &str) -> (String, String) {
    let description = match default {
        "" => help.to_owned(),
        default => format!("{help} [{default}]"),
    };
    (format!("  {name}"), description)
}

/// Formats names with their descriptions, which all begin in one column.
pub(super) fn two_columns(rows: impl Iterator<Item = (String, String)>) -> String {
    let rows: Vec<_> = rows.collect();
    let described = rows.iter().filter(|(_, text)| !text.is_empty());
    let indent = described.map(|(name, _)| name.len() + 2).max().unwrap_or(0);
    let line = |(name, text): &(String, String)| {
        if text.is_empty() { format!("{name}\n") } else { format!("{name:indent$}{}", wrap(text, indent)) }
    };
    rows.iter().map(line).collect()
}

/// Wraps text that begins at column `indent`, and ends it with a newline. Line breaks in the text are kept.
fn wrap(text: &str, indent: usize) -> String {
    let mut lines = Vec::new();
    for mut rest in text.lines() {
        while indent + rest.len() > LINE_WIDTH {
            let spaces = rest.match_indices(' ').map(|(at, _)| at);
            // A line that began with a dash would look like the entry of a flag.
            let fits = |at: &usize| indent + at <= LINE_WIDTH && !rest[at + 1..].starts_with('-');
            let Some(at) = spaces.filter(fits).max() else {
                break;
            };
            lines.push(&rest[..at]);
            rest = &rest[at + 1..];
        }
        lines.push(rest);
    }
    if lines.is_empty() { String::new() } else { lines.join(&format!("\n{:indent$}", "")) + "\n" }
}
