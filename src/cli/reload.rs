//! Loads tokens and certificates at startup, and reloads them when their files change.
//!
//! Files are reloaded only after they have been unchanged for two consecutive polls, because a partly written token can
//! be valid, and because a certificate and its key are not replaced at the same instant. If the files are unusable, the
//! old credentials stay in use and every poll retries, because a certificate may become valid later. Tokens and
//! certificates are reloaded independently.

use super::log::Log;
use super::settings::Settings;
use super::{StartError, tls, tokens};
use crate::base::limits::RELOAD_INTERVAL;
use crate::node::Credentials;
use crate::rt::plain::wall_ms;
use crate::rt::reload::{self, Latest, Stamp};

/// Polls the token and TLS files, and publishes the current credentials to the cores.
pub(super) struct Reloader {
    settings: Settings,
    /// The name of this node in its cluster, or `None` for a standalone node.
    member: Option<String>,
    tokens: Files,
    certificates: Files,
    latest: Latest<Credentials>,
    /// The last warning about the certificate's expiry, kept so that it is not repeated.
    ending: Option<String>,
}

/// A group of files that are reloaded together.
struct Files {
    paths: Vec<String>,
    /// The file metadata at the last poll.
    seen: Vec<Stamp>,
    /// The file metadata at the last read.
    read: Vec<Stamp>,
    /// The error of the last read, if it failed.
    trouble: Option<String>,
}

impl Reloader {
    pub(super) fn new(settings: &Settings, member: Option<&str>) -> Result<Reloader, StartError> {
        let Settings {
            token,
            read_token,
            admin_token,
            tls,
            ..
        } = settings;
        let tokens = Files::new(&[&token.file, &read_token.file, &admin_token.file]);
        let certificates = Files::new(&[&tls.certificate, &tls.key, &tls.authorities]);
        let first = Credentials {
            tokens: tokens::of_node(settings)?,
            tls: tls::of_node(tls, member)?,
            is_stale: false,
        };
        Ok(Reloader {
            settings: settings.clone(),
            member: member.map(str::to_owned),
            tokens,
            certificates: if first.tls.is_some() {
                certificates
            } else {
                Files::new(&[])
            },
            latest: Latest::new(first),
            ending: None,
        })
    }

    /// Starts polling the files, if there are any. Returns the handle through which the cores read the credentials.
    pub(super) fn start(mut self, log: &Log) -> Result<Latest<Credentials>, StartError> {
        if let Some(warning) = tls::unused(&self.settings) {
            log.warn(warning);
        }
        let (latest, log) = (self.latest.clone(), log.clone());
        if !(self.tokens.paths.is_empty() && self.certificates.paths.is_empty()) {
            reload::start(RELOAD_INTERVAL, move || self.look(&log)).map_err(|error| {
                StartError::new(
                    format!("cannot start to watch tokens and certificates: {error}"),
                    "check the limit of threads (ulimit -u)",
                )
            })?;
        }
        Ok(latest)
    }

    /// Reloads the files that have changed, and warns if the certificate expires soon.
    fn look(&mut self, log: &Log) {
        let mut next = self.latest.get();
        let tokens = self.tokens.look(|| tokens::of_node(&self.settings));
        let tls = self
            .certificates
            .look(|| tls::of_node(&self.settings.tls, self.member.as_deref()));
        let news = [
            ("tokens", tokens.map(|read| read.map(|it| next.tokens = it))),
            ("certificates", tls.map(|read| read.map(|it| next.tls = it))),
        ];
        next.is_stale = self.tokens.trouble.is_some() || self.certificates.trouble.is_some();
        for (what, outcome) in news {
            let Some(outcome) = outcome else { continue };
            // Publish before logging, so that the change is in effect by the time the log line appears.
            self.latest.set(next.clone());
            match outcome {
                Ok(()) => log.tell(&format!("{what} were read again")),
                Err(why) => log.warn(&format!("the {what} stay as they were: {why}")),
            }
        }
        let ending = next
            .tls
            .and_then(|it| tls::ending(it.end(), wall_ms() / 1000));
        if let Some(warning) = ending.as_ref().filter(|_| ending != self.ending) {
            log.warn(warning);
        }
        self.ending = ending;
    }
}

impl Files {
    /// Records the current metadata. Call this before the files are first read, so that no change is missed.
    fn new(paths: &[&Option<String>]) -> Files {
        let paths: Vec<String> = paths.iter().copied().flatten().cloned().collect();
        let seen = stamps(&paths);
        Files {
            read: seen.clone(),
            seen,
            paths,
            trouble: None,
        }
    }

    /// Calls `read` if the files have changed and are stable again, or if the last read failed. Returns the new
    /// content, or an error that differs from the previous one; otherwise `None`.
    fn look<T>(
        &mut self,
        read: impl FnOnce() -> Result<T, StartError>,
    ) -> Option<Result<T, String>> {
        let before = std::mem::replace(&mut self.seen, stamps(&self.paths));
        if self.seen != before || self.seen == self.read && self.trouble.is_none() {
            return None;
        }
        let outcome = read().map_err(|bad| format!("{}; {}", bad.error, bad.hint));
        if stamps(&self.paths) != before {
            return None;
        }
        self.read = before;
        let told = std::mem::replace(&mut self.trouble, outcome.as_ref().err().cloned());
        (told.is_none() || told != self.trouble).then_some(outcome)
    }
}

fn stamps(paths: &[String]) -> Vec<Stamp> {
    paths.iter().map(|path| Stamp::of(path)).collect()
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_file_counts_when_it_has_come_to_rest_and_a_bad_one_is_told_once() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut files = Files::new(&[&file.path().to_str().map(str::to_owned)]);
        let write = || file.as_file().write_all(b"x").unwrap();
        let good = || Ok(());
        let bad = || Err::<(), _>(StartError::new("bad", "fix it"));
        assert_eq!(files.look(good), None);
        write();
        assert_eq!(files.look(good), None, "it may be half written");
        assert_eq!(
            files.look(|| good().inspect(|()| write())),
            None,
            "it was written meanwhile"
        );
        assert_eq!(files.look(good), None);
        assert_eq!(files.look(bad), Some(Err("bad; fix it".to_owned())));
        assert_eq!(files.look(bad), None);
        assert_eq!(files.look(good), Some(Ok(())));
        assert_eq!(files.look(good), None);
    }
}
