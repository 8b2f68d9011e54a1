//! Pure. Formats the help text of a command from its [`Syntax`].

use super::flag::Syntax;

/// Lines are wrapped at this column.
const LINE_WIDTH: usize = 120;

impl Syntax {
    /// Returns the text that `-help` prints.
    pub(in crate::cli) fn help(&self) -> String {
        let forms = self.usage.iter().enumerate().map(|(at, (form, purpose))| {
            let margin = if at == 0 { "Usage:" } else { "" };
            (format!("{margin:7}{form}"), (*purpose).to_owned())
        });
        let operands = self.operand_help.iter();
        let operands = operands.map(|(name, help)| entry(name, help, ""));
        let flags = self.listed_flags().map(|flag| entry(&flag.usage(), flag.help, flag.default));
        let mut sections =
            vec![wrap(self.title, 0), two_columns(forms), wrap(self.about, 0), two_columns(operands.chain(flags))];
        sections.extend(self.notes.iter().map(|note| wrap(note, 0)));
        sections.retain(|section| !section.is_empty());
        sections.join("\n")
    }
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
