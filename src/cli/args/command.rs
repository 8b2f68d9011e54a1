//! What every subcommand implements, and the steps from its arguments to its exit code.

use std::ffi::{OsStr, OsString};
use std::process::ExitCode;

use clap::{Arg, ArgAction};

use super::help_text::Help;
use super::parser::{self, ArgError, has_switch, usage_error, with_go_conventions};
use crate::cli::{StartError, write_output};

/// The id of a switch `-q` that hides all failures of its command, except usage errors.
pub(in crate::cli) const QUIET: &str = "hides_errors";
const HELP: &str = "help";

/// A subcommand. Its fields are its flags and operands, and their comments are the descriptions in its help text.
pub(in crate::cli) trait Command: clap::Args {
    const HELP: Help;
    /// True if a failure says more than its exit code can, so that even [`QUIET`] must not hide it.
    const ALWAYS_SHOWS_ERRORS: bool = false;

    /// Checks how the flags are combined, and then does the work.
    fn run(self) -> Result<ExitCode, StartError>;

    /// Words an error in the command line. A command overrides this to recognise a typical mistake.
    fn explain(error: ArgError) -> StartError {
        usual_error::<Self>(error)
    }
}

/// Words an error in the command line as all commands do.
pub(in crate::cli) fn usual_error<C: Command>(error: ArgError) -> StartError {
    match error {
        ArgError::Operands { .. } if !C::HELP.wrong_operands.is_empty() => usage_error(C::HELP.wrong_operands),
        other => other.into(),
    }
}

/// Returns the flags and operands of a command.
pub(in crate::cli) fn flags<C: Command>() -> clap::Command {
    let help = Arg::new(HELP).long(HELP).action(ArgAction::SetTrue).help("print this help and exit; also -h");
    let flags = C::augment_args(clap::Command::new("kvstore")).arg(help.hide(!C::HELP.lists_help_flag));
    with_go_conventions(C::HELP.describe_shared_flags(flags))
}

/// Reads the arguments after a command's name.
pub(in crate::cli) fn parse<C: Command>(argv: &[impl AsRef<OsStr>]) -> Result<C, StartError> {
    let matches = parser::parse(flags::<C>(), argv).map_err(C::explain)?;
    Ok(C::from_arg_matches(&matches).expect("the flags are derived from this type"))
}

/// Runs the command `name` with the arguments after its name, or prints its help.
pub(super) fn run<C: Command>(name: &str, argv: &[OsString]) -> Result<ExitCode, StartError> {
    let flags = flags::<C>();
    if has_switch(&flags, argv, HELP) {
        let written = write_output(&mut std::io::stdout(), &C::HELP.text(&flags));
        return written.map(|()| ExitCode::SUCCESS).map_err(|failure| StartError { exit: 3, ..failure });
    }
    let hides_errors = has_switch(&flags, argv, QUIET) && !C::ALWAYS_SHOWS_ERRORS;
    match parse::<C>(argv).and_then(C::run) {
        Err(failure) if failure.is_usage() => Err(failure.or_hint(&C::HELP.hint.replace("{name}", name))),
        Err(failure) if hides_errors => Ok(ExitCode::from(failure.exit)),
        result => result,
    }
}
