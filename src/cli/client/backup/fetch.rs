//! Downloads the backup of one member, except for the files that an earlier backup already has.
//!
//! A download that breaks off goes on file by file, with those that are still missing.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::base::limits::BACKUP_LABEL_BYTES_MAX;
use crate::cli::StartError;
use crate::cli::backups::io_failure;
use crate::cli::backups::reuse::{DataFile, Reuse};
use crate::cli::client::not_done;
use crate::data_dir::backup::set::MemberBackup;
use crate::data_dir::backup::unpack::Unpacker;
use crate::remote::client::{Cause, Client, Error};
use crate::rt::stop::Stop;
use crate::rt::threaded::Clock;
use crate::rt::tree;

const PROXY_HINT: &str = "a proxy must pass on the body as it is";
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// A download ends after it has broken off this often without a new file, because the node probably cannot read one.
const BREAKS_MAX: u32 = 4;

/// Why a part of a backup has not arrived.
enum FetchError {
    Request(Error),
    /// The response has ended before its archive. A proxy can end it properly although the node has gone.
    CutOff(StartError),
    Other(StartError),
}

impl FetchError {
    fn is_broken_connection(&self) -> bool {
        matches!(self, FetchError::CutOff(_) | FetchError::Request(Error { cause: Cause::NoAnswer(_), .. }))
    }

    fn is_unavailable(&self) -> bool {
        matches!(self, FetchError::Request(Error { cause: Cause::Refused(502..=504) | Cause::NotANode(502..=504), .. }))
    }
}

impl From<FetchError> for StartError {
    fn from(error: FetchError) -> StartError {
        match error {
            FetchError::Request(error) => error.into(),
            FetchError::CutOff(error) | FetchError::Other(error) => error,
        }
    }
}

impl From<Error> for FetchError {
    fn from(error: Error) -> FetchError {
        FetchError::Request(error)
    }
}

impl From<StartError> for FetchError {
    fn from(error: StartError) -> FetchError {
        FetchError::Other(error)
    }
}

/// A message from a download thread to the thread that shows the progress.
pub(super) enum Event {
    Received(u64),
    /// A file of this length was linked from an earlier backup.
    Reused(u64),
    /// An earlier backup has this file of the member in `folder` with other content.
    Differs {
        folder: String,
        path: String,
    },
    Failed(StartError),
}

/// The download of one member's backup into `dir`.
pub(super) struct Fetch<'a> {
    pub node: Client,
    pub member: &'a MemberBackup,
    pub dir: &'a Path,
    pub stop: &'a Stop,
    pub notify: &'a dyn Fn(Event),
}

impl Fetch<'_> {
    /// Fills the directory durably. `earlier_sets` may share their files, and are sorted from newest to oldest.
    pub(super) fn run(mut self, earlier_sets: &[PathBuf]) -> Result<(), StartError> {
        let earlier = earlier_sets.iter().map(|set| set.join(&self.member.folder));
        let earlier: Vec<_> = earlier.filter(|folder| tree::exists(folder)).collect();
        let files = if earlier.is_empty() { Vec::new() } else { self.data_files().unwrap_or_default() };
        let mut unpacker = Unpacker::new(self.dir);
        let mut new = Vec::new();
        for file in &files {
            check_not_stopped(self.stop)?;
            match file.reuse(&earlier, self.dir).map_err(io_failure(self.dir))? {
                Reuse::Linked(bytes) => {
                    (self.notify)(Event::Reused(bytes));
                    unpacker.add_linked(file.path.clone());
                }
                Reuse::Differs => {
                    (self.notify)(Event::Differs { folder: self.member.folder.clone(), path: file.path.clone() });
                    new.push(&*file.path);
                }
                Reuse::Absent => new.push(&*file.path),
            }
        }
        let fetched = if new.len() == files.len() {
            self.unpack(None, &mut unpacker)
        } else {
            new.into_iter().chain(["metadata"]).try_for_each(|part| self.unpack(Some(part), &mut unpacker))
        };
        if let Err(failure) = fetched {
            self.resume(failure, &mut unpacker)?;
        }
        unpacker.finish().map_err(unpack_failure(self.member, self.dir))
    }

    /// Completes a download after a `failure`, if that passes. It waits for a node that is down until `-timeout`.
    fn resume(&mut self, mut failure: FetchError, unpacker: &mut Unpacker<'_>) -> Result<(), StartError> {
        let mut files = 0;
        let mut fed_bytes = 0;
        let mut breaks = 0;
        let mut since_progress = Clock::start();
        loop {
            if !failure.is_broken_connection() && !failure.is_unavailable() {
                return Err(failure.into());
            }
            unpacker.abandon_archive().map_err(io_failure(self.dir))?;
            if unpacker.file_count() > files {
                files = unpacker.file_count();
                breaks = 0;
                since_progress = Clock::start();
            }
            // An attempt that has received nothing did not reach the node, whatever a proxy or the resolver said.
            if failure.is_broken_connection() && unpacker.fed_bytes() > fed_bytes {
                breaks += 1;
            }
            fed_bytes = unpacker.fed_bytes();
            if breaks == BREAKS_MAX || Duration::from_nanos(since_progress.now().0) >= self.node.options().timeout {
                return Err(failure.into());
            }
            self.node.sleep(RETRY_PAUSE);
            check_not_stopped(self.stop)?;
            match self.unpack_missing(unpacker) {
                Ok(()) => return Ok(()),
                Err(next) => failure = next,
            }
        }
    }

    fn unpack_missing(&mut self, unpacker: &mut Unpacker<'_>) -> Result<(), FetchError> {
        self.unpack(Some("metadata"), unpacker)?;
        for path in unpacker.missing_data_files().map_err(unpack_failure(self.member, self.dir))? {
            self.unpack(Some(&path), unpacker)?;
        }
        Ok(())
    }

    /// Returns the backup's tables and blob files, or `None` if the node fails to list them.
    fn data_files(&mut self) -> Option<Vec<DataFile>> {
        let target = self.target(Some("checksums"));
        let mut list = Vec::new();
        let listed = self.node.download(target, &mut |piece| {
            list.extend_from_slice(piece);
            if list.len() as u64 > BACKUP_LABEL_BYTES_MAX {
                Err(StartError::new("the list is too long", PROXY_HINT))
            } else {
                check_not_stopped(self.stop)
            }
        });
        listed.ok().and_then(|()| DataFile::parse_list(&list))
    }

    fn unpack(&mut self, part: Option<&str>, unpacker: &mut Unpacker<'_>) -> Result<(), FetchError> {
        let target = self.target(part);
        let failure = unpack_failure(self.member, self.dir);
        self.node.download(target, &mut |piece| {
            check_not_stopped(self.stop)?;
            (self.notify)(Event::Received(piece.len() as u64));
            unpacker.feed(piece).map_err(|error| FetchError::Other(failure(error)))
        })?;
        unpacker.end_archive().map_err(|error| FetchError::CutOff(failure(error)))
    }

    fn target(&self, part: Option<&str>) -> String {
        let part = part.map(|part| format!("&part={part}")).unwrap_or_default();
        format!("/backup?name={}{part}", self.member.backup)
    }
}

fn unpack_failure(member: &MemberBackup, dir: &Path) -> impl Fn(io::Error) -> StartError {
    move |error| match error.kind() {
        ErrorKind::InvalidData | ErrorKind::AlreadyExists => {
            StartError::new(format!("{}: {error}", member.url), PROXY_HINT)
        }
        _ => io_failure(dir)(error),
    }
}

pub(super) fn check_not_stopped(stop: &Stop) -> Result<(), StartError> {
    if stop.is_raised() { Err(not_done(StartError::new("the backup was interrupted", "run it again"))) } else { Ok(()) }
}
