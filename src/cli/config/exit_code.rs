//! The exit code of a node whose settings are invalid.
//!
//! It is 1 by default, as for failures that may pass, such as a full disk. A service manager that should restart the
//! node only after those asks for another code. The variable is no ordinary setting, because it must work when the
//! settings cannot be loaded.

use std::num::NonZeroU8;

use super::load::env_var;
use crate::cli::StartError;

const VARIABLE: &str = "INVALID_SETTING_EXIT_CODE";

/// Returns the exit code that the environment asks for, if any.
pub(in crate::cli) fn requested() -> Result<Option<NonZeroU8>, StartError> {
    let Some(text) = env_var(VARIABLE).filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    match text.trim().parse() {
        Ok(code) => Ok(Some(code)),
        Err(_) => Err(StartError::new(format!("{VARIABLE}: {text:?} is not allowed"), "allowed: 1 to 255")),
    }
}

impl StartError {
    /// Marks a failure to start that only a change of the settings can cure. A usage error keeps its exit code.
    pub(in crate::cli) fn caused_by_settings(self) -> StartError {
        match requested() {
            Ok(Some(code)) if self.exit == 1 => StartError { exit: code.get(), ..self },
            _ => self,
        }
    }
}
