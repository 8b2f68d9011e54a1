//! Pure. The table that describes a command line. The parser, the help text and shell completion all read it.

/// One flag of a command.
#[derive(Clone, Copy, Debug)]
pub(in crate::cli) struct Flag {
    /// The name, without a dash.
    pub(in crate::cli) name: &'static str,
    /// The name of the value in the help text. It is empty for a switch, which takes a value only after `=`.
    pub(in crate::cli) value: &'static str,
    /// The value if the flag is absent, or empty if there is none.
    pub(in crate::cli) default: &'static str,
    /// The description. If it is empty, the flag is accepted but neither listed nor completed.
    pub(in crate::cli) help: &'static str,
    /// A second name that the parser accepts.
    pub(super) alias: Option<&'static str>,
    pub(super) repetition: Repetition,
}

/// What it means if a flag is given more than once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repetition {
    /// The last value is used, as in Go, so that wrapper scripts can supply defaults.
    LastWins,
    /// All values are used.
    Collects,
    /// Different values are an error.
    MustAgree,
}

/// Defines a flag. See [`Flag`] for the meaning of empty arguments.
pub(in crate::cli) const fn flag(
    name: &'static str,
    value: &'static str,
    default: &'static str,
    help: &'static str,
) -> Flag {
    Flag { name, value, default, help, alias: None, repetition: Repetition::LastWins }
}

/// Defines a flag that needs no value.
pub(in crate::cli) const fn switch(name: &'static str, help: &'static str) -> Flag {
    flag(name, "", "", help)
}

/// The flag `-help`, which may also be written `-h`.
pub(in crate::cli) const HELP: Flag = switch("help", "print this help and exit; also -h");

impl Flag {
    /// Lets the parser accept a second name.
    pub(in crate::cli) const fn or(mut self, alias: &'static str) -> Flag {
        self.alias = Some(alias);
        self
    }

    /// Keeps all values if the flag is repeated.
    pub(in crate::cli) const fn repeatable(mut self) -> Flag {
        self.repetition = Repetition::Collects;
        self
    }

    /// Refuses two different values. This is for flags that select keys, set a condition or name the result.
    pub(in crate::cli) const fn single_valued(mut self) -> Flag {
        self.repetition = Repetition::MustAgree;
        self
    }

    /// Returns the flag as the help text shows it.
    pub(super) fn usage(&self) -> String {
        if self.is_switch() { format!("-{}", self.name) } else { format!("-{} <{}>", self.name, self.value) }
    }

    pub(super) fn is_switch(&self) -> bool {
        self.value.is_empty()
    }
}

/// The command line of one command, with the parts of its help text in their order.
#[derive(Debug, Default)]
pub(in crate::cli) struct Syntax {
    /// A line above the usage, or empty.
    pub(in crate::cli) title: &'static str,
    /// The forms of the command line, each with a short description, which may be empty.
    pub(in crate::cli) usage: Vec<(&'static str, &'static str)>,
    /// What the command does.
    pub(in crate::cli) about: &'static str,
    /// The names and descriptions of the arguments that are not flags.
    pub(in crate::cli) operand_help: &'static [(&'static str, &'static str)],
    pub(in crate::cli) flags: Vec<Flag>,
    /// The paragraphs below the flags.
    pub(in crate::cli) notes: Vec<&'static str>,
    /// The words that may follow the command, for shell completion.
    pub(in crate::cli) subcommands: &'static [&'static str],
    pub(in crate::cli) operands: Operands,
}

/// Which arguments a command accepts besides its flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::cli) enum Operands {
    None,
    #[default]
    Text,
    /// Operands and the values of flags may be any bytes, as keys and values may.
    Bytes,
}

impl Syntax {
    /// Returns the flags that the help text lists and that the shell completes.
    pub(in crate::cli) fn listed_flags(&self) -> impl Iterator<Item = &Flag> {
        self.flags.iter().filter(|flag| !flag.help.is_empty())
    }
}
