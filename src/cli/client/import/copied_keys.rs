//! The keys that a follower has copied, which are the only ones that it may delete, and their state file.
//!
//! The first line of the file is a [`Header`] in JSON. Each further line is `+` or `-`, and a key of kvstore as a JSON
//! string. A key is added before its row is sent, and removed after its deletion is stored, so after a crash the file
//! may have too many keys, but never too few.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::cli::StartError;
use crate::cli::client::not_done;
use crate::rt::blocking_fs::{self, AppendFile};
use crate::rt::tree::{self, Claim};

const FORMAT: u32 = 1;
/// The file is written anew when it has twice as many lines as keys, and this many more.
const SPARE_LINES: usize = 10_000;

#[derive(Serialize, Deserialize)]
struct Header {
    #[serde(rename = "kvstore_follower")]
    format: u32,
    /// How long a batch of the follower that has written the file may take to arrive.
    batch_window_ms: u64,
}

pub(super) struct CopiedKeys {
    path: PathBuf,
    _claim: Claim,
    keys: BTreeSet<Box<str>>,
    /// The keys whose deletion may not be stored yet.
    deleted: BTreeSet<String>,
    /// The window of the previous follower's batches, or `None` if there was no file.
    pub(super) earlier_window: Option<Duration>,
    window: Duration,
    /// `None` until the first [`CopiedKeys::save`].
    file: Option<AppendFile>,
    unsaved_lines: String,
    lines: usize,
}

/// Returns the state file of the follower that `identity` describes. It is in the user's directory for such files, or
/// in the working directory if there is none.
pub(super) fn default_path(identity: &str) -> PathBuf {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let states = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
    let dir = states.map(|dir| dir.join("kvstore")).filter(|dir| blocking_fs::create_dir(dir).is_ok());
    dir.unwrap_or_default().join(format!("follow-{:016x}", xxh3_64(identity.as_bytes())))
}

impl CopiedKeys {
    /// Locks the state file against other followers, and reads it if it exists. `window` is that of this follower.
    pub(super) fn open(path: PathBuf, window: Duration) -> Result<CopiedKeys, StartError> {
        // The file itself is replaced from time to time, and would lose its lock.
        let lock = path.with_added_extension("lock");
        let claim = AppendFile::create(&lock).and_then(|_| tree::claim(&lock));
        let Some(claim) = claim.map_err(|error| unusable(&path, &error))? else {
            let error = format!("another follower uses the state file {}", path.display());
            return Err(not_done(StartError::new(error, "stop that one first, because two would undo each other")));
        };
        let mut copied = CopiedKeys {
            path,
            _claim: claim,
            keys: BTreeSet::new(),
            deleted: BTreeSet::new(),
            earlier_window: None,
            window,
            file: None,
            unsaved_lines: String::new(),
            lines: 0,
        };
        copied.load().map_err(|error| unusable(&copied.path, &error))?;
        Ok(copied)
    }

    fn load(&mut self) -> io::Result<()> {
        let file = match AppendFile::open(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        let mut lines = BufReader::new(file.content()).split(b'\n');
        let Some(first) = lines.next().transpose()? else { return Ok(()) };
        let header = serde_json::from_slice::<Header>(&first).ok().filter(|header| header.format == FORMAT);
        let header = header.ok_or_else(|| io::Error::other("it has other content"))?;
        self.earlier_window = Some(Duration::from_millis(header.batch_window_ms));
        for line in lines {
            let line = line?;
            // A crash may have torn a line. The row of its key was not sent then.
            let Some(Ok(key)) = line.get(1..).map(serde_json::from_slice::<Box<str>>) else { continue };
            if line[0] == b'+' {
                self.keys.insert(key);
            } else {
                self.keys.remove(&key);
            }
        }
        Ok(())
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.keys.contains(key)
    }

    /// Returns the keys in their order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        self.keys.iter().map(|key| &**key)
    }

    /// Adds a key. Its row must not be sent before the next [`CopiedKeys::save`].
    pub(super) fn insert(&mut self, key: &str) {
        self.deleted.remove(key);
        if !self.contains(key) {
            self.keys.insert(key.into());
            self.log('+', key);
        }
    }

    /// Notes that a key is about to be deleted. Returns false if it is not the follower's to delete.
    pub(super) fn begin_deletion(&mut self, key: &str) -> bool {
        let is_copied = self.contains(key);
        if is_copied {
            self.deleted.insert(key.to_owned());
        }
        is_copied
    }

    /// Removes the deleted keys, and returns true if there were any. All rows must have been stored.
    pub(super) fn finish_deletions(&mut self) -> bool {
        let has_any = !self.deleted.is_empty();
        for key in std::mem::take(&mut self.deleted) {
            self.keys.remove(&*key);
            self.log('-', &key);
        }
        has_any
    }

    fn log(&mut self, sign: char, key: &str) {
        if self.file.is_some() {
            self.unsaved_lines += &line(sign, key);
            self.lines += 1;
        }
    }

    /// Makes all changes durable.
    pub(super) fn save(&mut self) -> Result<(), StartError> {
        let unsaved = std::mem::take(&mut self.unsaved_lines);
        let saved = match &mut self.file {
            Some(_) if unsaved.is_empty() => Ok(()),
            Some(file) if self.lines <= 2 * self.keys.len() + SPARE_LINES => {
                file.append(unsaved.as_bytes()).and_then(|()| file.sync())
            }
            _ => self.rewrite(),
        };
        saved.map_err(|error| unusable(&self.path, &error))
    }

    fn rewrite(&mut self) -> io::Result<()> {
        let header = Header { format: FORMAT, batch_window_ms: self.window.as_millis() as u64 };
        let first = serde_json::to_string(&header)? + "\n";
        let lines = std::iter::once(first).chain(self.iter().map(|key| line('+', key)));
        self.file = Some(AppendFile::replace(&self.path, lines)?);
        self.lines = self.keys.len();
        Ok(())
    }
}

fn line(sign: char, key: &str) -> String {
    format!("{sign}{}\n", serde_json::Value::from(key))
}

fn unusable(path: &Path, error: &io::Error) -> StartError {
    let error = format!("the state file {} cannot be used: {error}", path.display());
    not_done(StartError::new(error, "-state names the file in which the follower lists the keys that it has copied"))
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests look at the file")]
mod tests {
    use super::*;

    const WINDOW: Duration = Duration::from_secs(2);

    #[test]
    fn a_file_of_format_1_is_read_despite_a_torn_line_and_any_other_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let header = r#"{"kvstore_follower":1,"batch_window_ms":6000}"#;
        std::fs::write(&path, [header, r#"+"a""#, r#"+"b\n""#, r#"-"a""#, r#"+"c"#].join("\n")).unwrap();
        let copied = CopiedKeys::open(path.clone(), WINDOW).unwrap();
        assert_eq!((Vec::from_iter(copied.iter()), copied.earlier_window), (vec!["b\n"], Some(3 * WINDOW)));
        assert!(CopiedKeys::open(path, WINDOW).err().unwrap().error.contains("another follower"));

        let path = dir.path().join("rows");
        std::fs::write(&path, r#"{"key":"a","value":"1"}"#).unwrap();
        assert!(CopiedKeys::open(path, WINDOW).err().unwrap().error.contains("other content"));
    }

    #[test]
    fn a_key_stays_in_the_file_until_its_deletion_is_stored_and_the_file_stays_small() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let mut copied = CopiedKeys::open(path.clone(), WINDOW).unwrap();
        copied.save().unwrap();
        assert!(!copied.begin_deletion("theirs"));
        for _ in 0..SPARE_LINES {
            copied.insert("gone");
            copied.begin_deletion("gone");
            copied.finish_deletions();
        }
        copied.save().unwrap();
        copied.insert("back");
        copied.begin_deletion("back");
        copied.insert("back");
        copied.finish_deletions();
        copied.insert("going");
        copied.begin_deletion("going");
        copied.save().unwrap();
        let header = r#"{"kvstore_follower":1,"batch_window_ms":2000}"#;
        assert_eq!(std::fs::read_to_string(path).unwrap(), format!("{header}\n+\"back\"\n+\"going\"\n"));
    }
}
