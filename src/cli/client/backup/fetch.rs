//! Downloads the backup of one member, except for the files that an earlier backup already has.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::base::limits::BACKUP_LABEL_BYTES_MAX;
use crate::cli::StartError;
use crate::cli::backups::io_failure;
use crate::cli::backups::reuse::{DataFile, Reuse};
use crate::cli::backups::set::MemberBackup;
use crate::cli::backups::unpack::Unpacker;
use crate::cli::client::not_done;
use crate::remote::client::Client;
use crate::rt::stop::Stop;
use crate::rt::tree;

const PROXY_HINT: &str = "a proxy must pass on the body as it is";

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
        if new.len() == files.len() {
            self.unpack(None, &mut unpacker)?;
        } else {
            for part in new.into_iter().chain(["metadata"]) {
                self.unpack(Some(part), &mut unpacker)?;
            }
        }
        unpacker.finish().map_err(unpack_failure(self.member, self.dir))
    }

    /// Returns the backup's tables and blob files, or `None` if the node does not list them, as older ones do not.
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

    fn unpack(&mut self, part: Option<&str>, unpacker: &mut Unpacker<'_>) -> Result<(), StartError> {
        let target = self.target(part);
        let failure = unpack_failure(self.member, self.dir);
        self.node.download(target, &mut |piece| {
            check_not_stopped(self.stop)?;
            (self.notify)(Event::Received(piece.len() as u64));
            unpacker.feed(piece).map_err(&failure)
        })?;
        unpacker.end_archive().map_err(failure)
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
