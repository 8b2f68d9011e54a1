//! Pure. Refuses the settings of a node that are valid one by one, but together do less than they promise.

use super::Settings;
use super::parse::GENERATE_TOKEN_HINT;
use super::settings::Source;
use crate::cli::StartError;

/// Checks the settings of a node. Commands do not use this, so an empty token makes them send none.
pub(in crate::cli) fn check(settings: &Settings) -> Result<(), StartError> {
    check_tokens(settings)?;
    check_encryption(settings)?;
    if settings.disk_limits.is_some() && !settings.schedules_disk {
        return Err(StartError::new(
            format!("DISK_LIMITS ({}) has no effect, because DISK_SCHEDULER is false", settings.source("DISK_LIMITS")),
            "remove one of the two settings",
        ));
    }
    Ok(())
}

fn check_tokens(settings: &Settings) -> Result<(), StartError> {
    // An empty value usually comes from a variable that a script has failed to set.
    for (kind, source) in settings.token_sources() {
        let given = settings.sources.iter().find(|(name, _)| name.starts_with(kind));
        if let Some((name, place)) = given
            && !source.is_set()
        {
            let hint = format!("give it a value, or remove it to run without such a token; {GENERATE_TOKEN_HINT}");
            return Err(StartError::new(format!("{name} ({place}) is empty"), hint));
        }
    }
    let without_client_token =
        |error: &str| Err(StartError::new(error, format!("set CLIENT_TOKEN too ({GENERATE_TOKEN_HINT})")));
    if settings.read_token.is_set() && !settings.token.is_set() {
        return without_client_token("CLIENT_READ_TOKEN is set and CLIENT_TOKEN is not: nobody could write");
    }
    if settings.admin_token.is_set() && !settings.token.is_set() {
        return without_client_token(
            "ADMIN_TOKEN is set and CLIENT_TOKEN is not: every client would need the token that changes the cluster",
        );
    }
    Ok(())
}

/// Requires `TLS_MODE` to be written out wherever its default would be a surprise.
fn check_encryption(settings: &Settings) -> Result<(), StartError> {
    if settings.source("TLS_MODE") != Source::Default {
        return Ok(());
    }
    for name in ["TLS_CERT_FILE", "TLS_KEY_FILE"] {
        let source = settings.source(name);
        if source != Source::Default {
            return Err(StartError::new(
                format!("{name} ({source}) is set and TLS_MODE is not: nothing would be encrypted"),
                "set TLS_MODE to require, offer or off; docs/tls.md shows how to switch a running cluster",
            ));
        }
    }
    match settings.listen.iter().find(|address| !address.is_loopback()) {
        Some(open) if settings.token.is_set() => Err(StartError::new(
            format!(
                "NET_LISTEN ({}): {open} is reachable from other machines, and tokens would cross the network in clear \
                 text",
                settings.source("NET_LISTEN")
            ),
            "set TLS_MODE=require with a certificate (docs/tls.md), or TLS_MODE=off if you trust the network",
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::config::load::apply_bytes;
    use crate::cli::config::names::Checked;

    /// Checks assignments that are separated by spaces, first in the environment and then in a file.
    fn check_both(assignments: &str) -> [Result<(), StartError>; 2] {
        let text = assignments.replace("=T", "=0123456789abcdef").replace(' ', "\n");
        let variables = text.lines().filter_map(|line| line.split_once('='));
        let mut from_environment = Settings::defaults();
        from_environment.apply_environment(variables.map(|(name, value)| (name.into(), value.into()))).unwrap();
        let mut from_file = Settings::defaults();
        apply_bytes(".env", text.as_bytes(), Checked::AllSettings, &mut from_file).unwrap();
        [check(&from_environment), check(&from_file)]
    }

    #[test]
    fn settings_that_would_not_work_are_refused() {
        for (assignments, name, error) in [
            ("CLIENT_TOKEN=", "CLIENT_TOKEN (", "is empty"),
            ("CLIENT_TOKEN_FILE=", "CLIENT_TOKEN_FILE (", "is empty"),
            ("CLIENT_TOKEN=T ADMIN_TOKEN=", "ADMIN_TOKEN (", "is empty"),
            ("CLIENT_TOKEN=T CLIENT_READ_TOKEN=", "CLIENT_READ_TOKEN (", "is empty"),
            ("CLIENT_READ_TOKEN=T", "CLIENT_READ_TOKEN", "nobody could write"),
            ("ADMIN_TOKEN=T", "ADMIN_TOKEN", "CLIENT_TOKEN is not"),
            ("TLS_CERT_FILE=a", "TLS_CERT_FILE", "TLS_MODE is not"),
            ("TLS_KEY_FILE=a TLS_MODE=", "TLS_KEY_FILE", "TLS_MODE is not"),
            ("CLIENT_TOKEN=T NET_LISTEN=localhost,10.0.0.1", "NET_LISTEN", "clear text"),
            ("CLIENT_TOKEN_FILE=a NET_LISTEN=:: KVSTORE_INSECURE_NO_AUTH=true", "NET_LISTEN", "clear text"),
            ("DISK_LIMITS=3000,125MB DISK_SCHEDULER=false", "DISK_LIMITS", "no effect"),
        ] {
            for result in check_both(assignments) {
                let found = result.expect_err(assignments).error;
                assert!(found.starts_with(name) && found.contains(error), "{assignments}: {found}");
            }
        }
    }

    #[test]
    fn deliberate_choices_are_allowed() {
        for assignments in [
            "CLUSTER_SECRET=",
            "CLIENT_TOKEN=T",
            "CLIENT_TOKEN= CLIENT_TOKEN_FILE=a",
            "CLIENT_TOKEN=T NET_LISTEN=0.0.0.0 TLS_MODE=off",
            "NET_LISTEN=0.0.0.0 KVSTORE_INSECURE_NO_AUTH=true",
            "TLS_CERT_FILE=a TLS_MODE=off",
            "TLS_CA_FILE=a",
        ] {
            assert_eq!(check_both(assignments), [Ok(()), Ok(())], "{assignments}");
        }
    }
}
