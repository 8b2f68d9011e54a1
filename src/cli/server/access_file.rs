//! Follows one file of tokens or cluster secrets while the node runs (docs/decisions/0088-revocation.md).
//!
//! The file is read at every poll, and counts once two polls agree, because a partly written line can be valid. Its
//! content is compared and not its metadata, so that a program that keeps rewriting it cannot hold a revocation up.

use std::io::ErrorKind;
use std::path::Path;

use crate::base::limits::{ACCESS_FILE_GRACE, RELOAD_INTERVAL};
use crate::base::text;
use crate::cli::config::listing::Listing;
use crate::cli::config::tokens::permissions_hint;
use crate::node::shared::access_warning::{AccessWarning, Reason};
use crate::rt::blocking_fs;

const GRACE_POLLS: u64 = ACCESS_FILE_GRACE.as_secs() / RELOAD_INTERVAL.as_secs();

/// What a file lists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Tokens,
    Secrets,
}

/// The result of one attempt to read a file.
#[derive(Clone, PartialEq, Eq)]
enum Reading {
    Private(String),
    /// The file has a mode with which other users may read or change it.
    Exposed(String),
    Missing,
    Forbidden,
    /// Any other error, with its text. It says nothing about the operator's intent, as when descriptors run out.
    Failed(String),
}

impl Reading {
    fn of(path: &str) -> Reading {
        match blocking_fs::read_with_mode(Path::new(path)) {
            Ok(Some((bytes, mode))) if blocking_fs::is_key_mode(mode) => Reading::Private(text::decode(&bytes).text),
            Ok(Some((bytes, _))) => Reading::Exposed(text::decode(&bytes).text),
            Ok(None) => Reading::Missing,
            Err(error) if error.kind() == ErrorKind::NotADirectory => Reading::Missing,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Reading::Forbidden,
            Err(error) => Reading::Failed(error.to_string()),
        }
    }
}

/// What is wrong with a file.
#[derive(PartialEq, Eq)]
pub(super) struct Problem {
    pub warning: AccessWarning,
    /// The place and the remedy. Only the log has them, because `/health` needs no token.
    pub details: String,
}

/// A file of tokens or secrets, with its recent readings.
pub(super) struct AccessFile {
    kind: Kind,
    setting: String,
    pub path: String,
    latest: Reading,
    /// The last reading that has counted.
    settled: Reading,
    /// The number of consecutive polls whose reading differed from the one before.
    changes: u64,
    /// The number of polls that found the file missing or forbidden since it was last read.
    absences: u64,
}

impl AccessFile {
    /// `listing` is what the node has read at its start.
    pub(super) fn new(kind: Kind, setting: String, path: String, listing: &Listing) -> AccessFile {
        let first = Reading::Private(listing.text.clone());
        AccessFile { kind, setting, path, latest: first.clone(), settled: first, changes: 0, absences: 0 }
    }

    /// Reads the file. Returns true if that has changed `listing`, which must then be parsed again.
    pub(super) fn poll(&mut self, listing: &mut Listing) -> bool {
        self.on_reading(Reading::of(&self.path), listing)
    }

    fn on_reading(&mut self, reading: Reading, listing: &mut Listing) -> bool {
        self.changes = if reading == self.latest { 0 } else { self.changes + 1 };
        match reading {
            Reading::Private(_) | Reading::Exposed(_) => self.absences = 0,
            Reading::Missing | Reading::Forbidden => self.absences += 1,
            Reading::Failed(_) => {}
        }
        self.latest = reading;
        // A file that never comes to rest is taken as it is.
        if (1..GRACE_POLLS).contains(&self.changes) {
            return false;
        }
        self.settled.clone_from(&self.latest);
        let (text, is_exposed) = match &self.settled {
            Reading::Private(text) => (text.as_str(), false),
            Reading::Exposed(text) => (text.as_str(), true),
            // Secrets stay, because one slip with a volume that all members mount would cut every link.
            Reading::Missing | Reading::Forbidden if self.kind == Kind::Tokens && self.absences > GRACE_POLLS => {
                ("", false)
            }
            Reading::Missing | Reading::Forbidden | Reading::Failed(_) => return false,
        };
        if listing.text == text && listing.is_exposed == is_exposed {
            return false;
        }
        text.clone_into(&mut listing.text);
        listing.is_exposed = is_exposed;
        true
    }

    /// Returns what is wrong with the file, whose `listing` has been parsed.
    pub(super) fn problem(&self, listing: &Listing) -> Option<Problem> {
        let path = &self.path;
        let (reason, cause, details) = match &self.settled {
            Reading::Missing => (Reason::Missing, "is missing", format!("put {path} back")),
            Reading::Forbidden => (Reason::Forbidden, "may not be opened", permissions_hint(path)),
            Reading::Failed(error) => (Reason::Unreadable, "cannot be read", format!("{path}: {error}")),
            Reading::Exposed(_) => (Reason::WrongMode, "may be read or changed by others", permissions_hint(path)),
            Reading::Private(_) => {
                let bad = listing.error.as_ref()?;
                let details = format!("{}; {}", bad.error, bad.hint);
                if listing.accepted.is_empty() {
                    (Reason::Empty, "has no valid line", details)
                } else {
                    (Reason::BadLine, "has a bad line", details)
                }
            }
        };
        let message = format!("{} {cause}, so {}", self.setting, self.consequence(reason, listing));
        Some(Problem { warning: AccessWarning { setting: self.setting.clone(), reason, message }, details })
    }

    fn consequence(&self, reason: Reason, listing: &Listing) -> String {
        match (self.kind, reason) {
            (Kind::Tokens, _) if listing.accepted.is_empty() => "none of its tokens is accepted".to_owned(),
            (Kind::Secrets, _) if listing.accepted.is_empty() => "this node refuses every member".to_owned(),
            (Kind::Tokens, Reason::Missing | Reason::Forbidden) => {
                format!("its tokens are refused after {} s", ACCESS_FILE_GRACE.as_secs())
            }
            (_, Reason::Missing | Reason::Forbidden | Reason::Unreadable) => "what it listed still counts".to_owned(),
            (_, Reason::WrongMode) => "its new and changed lines do not count".to_owned(),
            (_, Reason::BadLine | Reason::Empty) => "only its other lines count".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(kind: Kind) -> (AccessFile, Listing) {
        let listing = Listing { accepted: ["old".to_owned()].into(), ..Listing::new("old".to_owned()) };
        (AccessFile::new(kind, "FILE".to_owned(), "path".to_owned(), &listing), listing)
    }

    /// Returns the number of the first poll that changes the listing, if one of a hundred does.
    fn polls_to_change(file: &mut AccessFile, listing: &mut Listing, read: impl Fn(u64) -> Reading) -> Option<u64> {
        (1..=100).find(|&poll| file.on_reading(read(poll), listing))
    }

    #[test]
    fn new_content_counts_at_the_second_poll_whatever_the_mode() {
        for kind in [Kind::Tokens, Kind::Secrets] {
            let (mut file, mut listing) = file(kind);
            assert_eq!(polls_to_change(&mut file, &mut listing, |_| Reading::Private("old".to_owned())), None);
            assert!(file.problem(&listing).is_none());
            assert_eq!(polls_to_change(&mut file, &mut listing, |_| Reading::Exposed("new".to_owned())), Some(2));
            assert_eq!((&*listing.text, listing.is_exposed), ("new", true));
            assert_eq!(file.problem(&listing).unwrap().warning.reason, Reason::WrongMode);
            assert_eq!(polls_to_change(&mut file, &mut listing, |_| Reading::Private("new".to_owned())), Some(2));
            assert!(!listing.is_exposed && file.problem(&listing).is_none());
        }
    }

    #[test]
    fn a_file_that_changes_at_every_poll_counts_in_the_end() {
        let (mut file, mut listing) = file(Kind::Tokens);
        let stamped = |poll| Reading::Private(format!("new # written at {poll}"));
        assert_eq!(polls_to_change(&mut file, &mut listing, stamped), Some(GRACE_POLLS));
    }

    #[test]
    fn only_tokens_expire_and_only_if_their_file_is_missing_or_forbidden() {
        let failed = Reading::Failed("too many open files".to_owned());
        for (kind, reading, reason, polls) in [
            (Kind::Tokens, Reading::Missing, Reason::Missing, Some(GRACE_POLLS + 1)),
            (Kind::Tokens, Reading::Forbidden, Reason::Forbidden, Some(GRACE_POLLS + 1)),
            (Kind::Tokens, failed.clone(), Reason::Unreadable, None),
            (Kind::Secrets, Reading::Missing, Reason::Missing, None),
            (Kind::Secrets, Reading::Forbidden, Reason::Forbidden, None),
            (Kind::Secrets, failed, Reason::Unreadable, None),
        ] {
            let (mut file, mut listing) = file(kind);
            assert_eq!(polls_to_change(&mut file, &mut listing, |_| reading.clone()), polls, "{reason:?}");
            assert_eq!(listing.text.is_empty(), polls.is_some());
            assert_eq!(file.problem(&listing).unwrap().warning.reason, reason);
            // A file that returns may be half written too.
            assert_eq!(polls_to_change(&mut file, &mut listing, |_| Reading::Private("new".to_owned())), Some(2));
        }
    }

    #[test]
    fn short_absences_do_not_add_up() {
        let (mut file, mut listing) = file(Kind::Tokens);
        let read = |poll| if poll % GRACE_POLLS == 0 { Reading::Private("old".to_owned()) } else { Reading::Missing };
        assert_eq!(polls_to_change(&mut file, &mut listing, read), None);
    }
}
