//! Unpacks one member's backup from a file or standard input into a temporary folder in DATA_DIR.

use std::io::BufRead;
use std::path::{Path, PathBuf};

use super::{HELP_HINT, Restore, Source, Target, check_target, find_member};
use crate::cli::StartError;
use crate::cli::backups::io_failure;
use crate::cli::backups::stream::{advise_unpacking, name, open};
use crate::cli::offline::offline_dir::check_new_path;
use crate::data_dir::backup::is_data_file;
use crate::data_dir::backup::label::read_label;
use crate::data_dir::backup::set::MemberBackup;
use crate::data_dir::backup::stream::read::{StreamError, StreamReader};
use crate::data_dir::incomplete::INCOMPLETE;
use crate::data_dir::member_list::MemberList;
use crate::rt::tree;

const DAMAGE_HINT: &str = "nothing was restored; tar -x unpacks what there is, for kvstore check and salvage";

/// Marks DATA_DIR, and unpacks and verifies the backup. After a failure, DATA_DIR is as it was found.
pub(super) fn prepare(options: &Restore) -> Result<(Source, Target, Option<MemberList>), StartError> {
    check_new_path(&options.data_dir, HELP_HINT)?;
    check_target(&options.data_dir)?;
    let input = &options.dir;
    let shown = PathBuf::from(name(input));
    let (stream, set) = StreamReader::begin(open(input)?).map_err(read_failure(input, &shown))?;
    let missing_member = options.missing_member(&set);
    let entry = if missing_member.is_some() { &set.members[0] } else { find_member(options, &set, &shown)? };
    let target = Target::mark(&options.data_dir)?;
    let root = options.data_dir.join(INCOMPLETE).join("stream");
    match unpack(stream, input, &root, entry, missing_member).and_then(|source| Ok((verify(input, &source)?, source))) {
        Ok((list, source)) => Ok((source, target, list)),
        Err(failure) => {
            // If this fails, the next restore removes the files.
            tree::remove(&root).and_then(|()| target.undo()).unwrap_or_default();
            Err(failure)
        }
    }
}

fn unpack(
    stream: StreamReader<impl BufRead>,
    input: &Path,
    root: &Path,
    entry: &MemberBackup,
    missing_member: Option<String>,
) -> Result<Source, StartError> {
    tree::remove(root).map_err(io_failure(root))?;
    let folder = format!("{}/", entry.folder);
    // A missing member gets only the configuration.
    let is_wanted = |path: &str| path.starts_with(&folder) && (missing_member.is_none() || !is_data_file(path));
    stream.unpack(root, is_wanted).map_err(read_failure(input, root))?;
    let dir = root.join(&entry.folder);
    match (entry.mismatch(root), read_label(&dir)) {
        (None, Ok(Some(label))) => Ok(Source { dir, label, entry: Some(entry.clone()), missing_member }),
        (why, _) => Err(damaged(input, &why.unwrap_or_default())),
    }
}

/// Verifies the contents. A message about damage does not name the temporary folder, which is removed.
fn verify(input: &Path, source: &Source) -> Result<Option<MemberList>, StartError> {
    source.verify(|why| damaged(input, why))
}

/// Converts the errors of the stream `input`. An I/O error names `path`.
fn read_failure(input: &Path, path: &Path) -> impl Fn(StreamError) -> StartError {
    move |error| match error {
        StreamError::Damaged(why) => damaged(input, &why),
        StreamError::Packed(what) => advise_unpacking(input, what),
        StreamError::Io(error) => io_failure(path)(error),
    }
}

fn damaged(input: &Path, why: &str) -> StartError {
    StartError::new(format!("{} is damaged: {why}", name(input)), DAMAGE_HINT)
}
