//! `kvstore restore -`: unpacks one member's backup from standard input into a temporary folder in DATA_DIR.

use std::io::{self, BufRead};
use std::path::Path;

use super::{HELP_HINT, RestoreOptions, Source, Target, check_target, find_member};
use crate::cli::StartError;
use crate::cli::backups::io_failure;
use crate::cli::backups::label::read_label;
use crate::cli::backups::member_list::MemberList;
use crate::cli::backups::set::MemberBackup;
use crate::cli::backups::stream::read::{StreamReader, is_damage, standard_input};
use crate::cli::offline::incomplete::INCOMPLETE;
use crate::cli::offline::offline_dir::check_new_path;
use crate::node::shared::backup_files::is_data_file;
use crate::rt::tree;

const NAME: &str = "the stream";
const DAMAGE_HINT: &str = "nothing was restored; tar -x unpacks what there is, for kvstore check and salvage";

/// Marks DATA_DIR, and unpacks and verifies the backup. After a failure, DATA_DIR is as it was found.
pub(super) fn prepare(options: &RestoreOptions) -> Result<(Source, Target, Option<MemberList>), StartError> {
    check_new_path(&options.data_dir, HELP_HINT)?;
    check_target(&options.data_dir)?;
    let (stream, set) = StreamReader::begin(standard_input()?).map_err(read_failure(Path::new(NAME)))?;
    let missing_member = options.missing_member(&set);
    let entry = if missing_member.is_some() { &set.members[0] } else { find_member(options, &set, Path::new(NAME))? };
    let target = Target::mark(&options.data_dir)?;
    let root = options.data_dir.join(INCOMPLETE).join("stream");
    match unpack(stream, &root, entry, missing_member).and_then(|source| Ok((verify(&source)?, source))) {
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
    root: &Path,
    entry: &MemberBackup,
    missing_member: Option<String>,
) -> Result<Source, StartError> {
    tree::remove(root).map_err(io_failure(root))?;
    let folder = format!("{}/", entry.folder);
    // A missing member gets only the configuration.
    let is_wanted = |path: &str| path.starts_with(&folder) && (missing_member.is_none() || !is_data_file(path));
    stream.unpack(root, is_wanted).map_err(read_failure(root))?;
    let dir = root.join(&entry.folder);
    match (entry.mismatch(root), read_label(&dir)) {
        (None, Ok(Some(label))) => Ok(Source { dir, label, entry: Some(entry.clone()), missing_member }),
        (why, _) => Err(damaged(&why.unwrap_or_default())),
    }
}

/// Verifies the contents. A message about damage does not name the temporary folder, which is removed.
fn verify(source: &Source) -> Result<Option<MemberList>, StartError> {
    let subject = format!("{} is damaged: ", source.dir.display());
    source.verify().map_err(|failure| failure.error.strip_prefix(&subject).map(damaged).unwrap_or(failure))
}

fn read_failure(path: &Path) -> impl Fn(io::Error) -> StartError {
    move |error| if is_damage(&error) { damaged(&error.to_string()) } else { io_failure(path)(error) }
}

fn damaged(why: &str) -> StartError {
    StartError::new(format!("{NAME} is damaged: {why}"), DAMAGE_HINT)
}
