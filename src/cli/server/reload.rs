//! Loads tokens, secrets, certificates and prefix rules at startup, and reloads them when their files change.
//!
//! Certificates and rules are reloaded only after their files have been unchanged for two consecutive polls, because a
//! certificate and its key are not replaced at the same instant. If the files are unusable, the old content stays in
//! use and every poll retries, because a certificate may become valid later.
//!
//! Tokens and secrets have [their own rules](super::access_file), so that no mistake keeps a revoked one alive.

use super::access::{SecretFile, TokenFiles};
use super::access_file::Problem;
use super::log::Log;
use super::retained::Retained;
use crate::base::limits::RELOAD_INTERVAL;
use crate::base::quote::quoted;
use crate::cli::StartError;
use crate::cli::config::Settings;
use crate::cli::config::{prefix_rules, tls};
use crate::node::Credentials;
use crate::node::api::prefix_rules::PrefixRules;
use crate::node::peer::config::ClusterSettings;
use crate::rt::reload;
use crate::rt::reload::{FileFingerprint, Latest};
use crate::rt::threaded::wall_ms;

/// The handles through which the cores read the current content of the files.
#[derive(Clone)]
pub(super) struct Reloaded {
    pub credentials: Latest<Credentials>,
    pub prefix_rules: Option<Latest<PrefixRules>>,
}

/// Polls the files, and publishes their content to the cores.
pub(in crate::cli) struct Reloader {
    settings: Settings,
    /// The name of this node in its cluster, or `None` for a standalone node.
    member: Option<String>,
    tokens: TokenFiles,
    secrets: Option<SecretFile>,
    certificates: FileGroup,
    rules: FileGroup,
    /// The prefix rules as they were last read, without the retained ones.
    loaded_rules: Option<PrefixRules>,
    latest: Reloaded,
    /// The last warning about the certificate's expiry, kept so that it is not repeated.
    expiry_warning: Option<String>,
}

/// A group of files that are reloaded together.
struct FileGroup {
    paths: Vec<String>,
    /// The file metadata at the last poll.
    last_polled: Vec<FileFingerprint>,
    /// The file metadata at the last read.
    last_read: Vec<FileFingerprint>,
    /// The error of the last read, if it failed.
    last_error: Option<String>,
}

impl Reloader {
    /// Reads the files, and gives `cluster` the secrets of `CLUSTER_SECRET_FILE`.
    pub(super) fn new(settings: &Settings, mut cluster: Option<&mut ClusterSettings>) -> Result<Reloader, StartError> {
        let secrets = SecretFile::load(settings)?;
        if let (Some(cluster), Some(secrets)) = (&mut cluster, &secrets) {
            cluster.secrets = Some(secrets.latest.clone());
        }
        let member = cluster.as_deref().map(ClusterSettings::own_name);
        let tls = &settings.tls;
        let certificates = FileGroup::new(&[&tls.certificate, &tls.key, &tls.authorities]);
        let rules = FileGroup::new(&[&settings.prefix_rules_file]);
        let (tokens, first_tokens) = TokenFiles::load(settings)?;
        let first = Credentials { tls: tls::load_for_node(tls, member)?, ..Credentials::new(first_tokens) };
        let loaded_rules = prefix_rules::load(settings)?;
        Ok(Reloader {
            settings: settings.clone(),
            member: member.map(str::to_owned),
            tokens,
            certificates: if first.tls.is_some() { certificates } else { FileGroup::new(&[]) },
            rules,
            secrets,
            latest: Reloaded { credentials: Latest::new(first), prefix_rules: loaded_rules.clone().map(Latest::new) },
            loaded_rules,
            expiry_warning: None,
        })
    }

    /// Starts polling the files and expiring the retained values, if there are any.
    pub(super) fn start(mut self, mut retained: Retained, log: &Log) -> Result<Reloaded, StartError> {
        self.publish_rules(&mut retained, log);
        let latest = self.latest.clone();
        let log = log.clone();
        let has_access_files = !self.tokens.is_empty() || self.secrets.is_some();
        if has_access_files || !retained.is_empty() || self.groups().iter().any(|group| !group.paths.is_empty()) {
            reload::start(RELOAD_INTERVAL, move || self.poll(&mut retained, &log)).map_err(|error| {
                StartError::new(
                    format!("cannot start to watch tokens, certificates and rules: {error}"),
                    "check the limit of threads (ulimit -u)",
                )
            })?;
        }
        Ok(latest)
    }

    fn groups(&self) -> [&FileGroup; 2] {
        [&self.certificates, &self.rules]
    }

    /// Returns what is wrong with the token files, and with the file of secrets.
    fn access_problems(&self) -> [Vec<Problem>; 2] {
        [self.tokens.problems(), self.secrets.iter().filter_map(SecretFile::problem).collect()]
    }

    /// Reloads the tokens and the cluster secrets.
    fn poll_access(&mut self, log: &Log) {
        let before = self.access_problems();
        let tokens = self.tokens.poll(&self.settings);
        let changed = [tokens.is_some(), self.secrets.as_mut().is_some_and(SecretFile::poll)];
        let problems = self.access_problems();
        if !changed.contains(&true) && problems == before {
            return;
        }
        let mut next = self.latest.credentials.get();
        next.tokens = tokens.unwrap_or(next.tokens);
        next.access_warnings = problems.iter().flatten().map(|problem| problem.warning.clone()).collect();
        // Publish before logging, so that the change is in effect by the time the log line appears.
        self.latest.credentials.set(next);
        for (at, what) in ["tokens", "cluster secrets"].into_iter().enumerate() {
            if !changed[at] && problems[at] == before[at] {
                continue;
            }
            if problems[at].is_empty() {
                log.notice(&format!("{what} were read again"));
            }
            for problem in &problems[at] {
                log.warn(&format!("{}: {}", problem.warning.message, problem.details));
            }
        }
    }

    /// Passes the loaded prefix rules to the cores, together with the retained ones.
    fn publish_rules(&self, retained: &mut Retained, log: &Log) {
        let (Some(new), Some(latest)) = (retained.complete(self.loaded_rules.clone()), &self.latest.prefix_rules)
        else {
            return;
        };
        let remaining = new.by_prefix();
        let mut lost = latest.get().by_prefix();
        lost.retain(|prefix, _| !remaining.contains_key(prefix));
        latest.set(new);
        if let Some(first) = lost.keys().next() {
            log.warn(&format!(
                "prefixes whose ttl= and consistency= no longer apply to new requests: {}, beginning with {}",
                lost.len(),
                quoted(first.as_bytes())
            ));
        }
    }

    /// Reloads the files that have changed, and warns if the certificate expires soon.
    fn poll(&mut self, retained: &mut Retained, log: &Log) {
        self.poll_access(log);
        let mut next = self.latest.credentials.get();
        let tls = self.certificates.poll(|| tls::load_for_node(&self.settings.tls, self.member.as_deref()));
        let rules = self.rules.poll(|| prefix_rules::load(&self.settings));
        let rules = rules.map(|read| read.map(|loaded| self.loaded_rules = loaded));
        if retained.expire(&self.settings) || rules == Some(Ok(())) {
            self.publish_rules(retained, log);
        }
        let outcomes =
            [("prefix rules", rules), ("certificates", tls.map(|read| read.map(|loaded| next.tls = loaded)))];
        next.is_stale = self.groups().iter().any(|group| group.last_error.is_some());
        for (what, outcome) in outcomes {
            let Some(outcome) = outcome else { continue };
            // Publish before logging, so that the change is in effect by the time the log line appears.
            self.latest.credentials.set(next.clone());
            match outcome {
                Ok(()) => log.notice(&format!("{what} were read again")),
                Err(why) => log.warn(&format!("the {what} stay as they were: {why}")),
            }
        }
        let expiry_warning = next.tls.and_then(|tls| tls::expiry_warning(tls.expiry(), wall_ms() / 1000));
        if let Some(warning) = expiry_warning.as_ref().filter(|_| expiry_warning != self.expiry_warning) {
            log.warn(warning);
        }
        self.expiry_warning = expiry_warning;
    }
}

impl FileGroup {
    /// Records the current metadata. Call this before the files are first read, so that no change is missed.
    fn new(paths: &[&Option<String>]) -> FileGroup {
        let paths: Vec<String> = paths.iter().copied().flatten().cloned().collect();
        let last_polled = metadata_of(&paths);
        FileGroup { last_read: last_polled.clone(), last_polled, paths, last_error: None }
    }

    /// Reads the files if that is due. Returns the new content, or an error that differs from the previous one.
    fn poll<T>(&mut self, read: impl FnOnce() -> Result<T, StartError>) -> Option<Result<T, String>> {
        let outcome = self.read_if_due(read)?;
        self.record(outcome)
    }

    /// Calls `read` if the files have changed and are stable again, or if the last read failed. Its result is dropped
    /// if they change meanwhile.
    fn read_if_due<T>(&mut self, read: impl FnOnce() -> T) -> Option<T> {
        let before = std::mem::replace(&mut self.last_polled, metadata_of(&self.paths));
        if self.last_polled != before || self.last_polled == self.last_read && self.last_error.is_none() {
            return None;
        }
        let outcome = read();
        if metadata_of(&self.paths) != before {
            return None;
        }
        self.last_read = before;
        Some(outcome)
    }

    /// Records the outcome of a read, and returns it unless it repeats the previous error.
    fn record<T>(&mut self, outcome: Result<T, StartError>) -> Option<Result<T, String>> {
        let outcome = outcome.map_err(|bad| format!("{}; {}", bad.error, bad.hint));
        let previous_error = std::mem::replace(&mut self.last_error, outcome.as_ref().err().cloned());
        (previous_error.is_none() || previous_error != self.last_error).then_some(outcome)
    }
}

fn metadata_of(paths: &[String]) -> Vec<FileFingerprint> {
    paths.iter().map(|path| FileFingerprint::of(path)).collect()
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn files_are_reloaded_once_stable_and_an_error_is_reported_once() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut files = FileGroup::new(&[&file.path().to_str().map(str::to_owned)]);
        let write = || file.as_file().write_all(b"x").unwrap();
        let good = || Ok(());
        let bad = || Err::<(), _>(StartError::new("bad", "fix it"));
        assert_eq!(files.poll(good), None);
        write();
        assert_eq!(files.poll(good), None, "it may be half written");
        assert_eq!(files.poll(|| good().inspect(|()| write())), None, "it was written meanwhile");
        assert_eq!(files.poll(good), None);
        assert_eq!(files.poll(bad), Some(Err("bad; fix it".to_owned())));
        assert_eq!(files.poll(bad), None);
        assert_eq!(files.poll(good), Some(Ok(())));
        assert_eq!(files.poll(good), None);
    }
}
