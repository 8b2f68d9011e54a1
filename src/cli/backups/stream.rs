//! The arguments that name a backup in one archive: standard input or output, a file, or a pipe.

use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::path::Path;

use super::io_failure;
use crate::base::limits::BACKUP_PIECE_BYTES;
use crate::cli::StartError;
use crate::rt::{blocking_fs, tree};

/// The argument that stands for standard input or output.
pub(in crate::cli) const ARGUMENT: &str = "-";

/// True if an argument names a stream: standard input, a file or a pipe.
pub(in crate::cli) fn is_stream(path: &Path) -> bool {
    path.as_os_str() == ARGUMENT || blocking_fs::is_file_or_pipe(path)
}

/// Returns what messages call the stream at `path`.
pub(in crate::cli) fn name(path: &Path) -> String {
    if path.as_os_str() == ARGUMENT { "the stream".to_owned() } else { path.display().to_string() }
}

/// Opens a file, or standard input for `-`.
pub(in crate::cli) fn open(path: &Path) -> Result<impl BufRead + use<>, StartError> {
    let input: Box<dyn Read> = if path.as_os_str() != ARGUMENT {
        Box::new(tree::open(path).map_err(io_failure(path))?)
    } else if io::stdin().is_terminal() {
        return Err(StartError::usage("standard input is a terminal", "pipe a backup into it; ./- names a directory"));
    } else {
        Box::new(io::stdin())
    };
    Ok(BufReader::with_capacity(BACKUP_PIECE_BYTES as usize, input))
}

/// Returns the error for a stream that another program must unpack.
pub(in crate::cli) fn advise_unpacking(path: &Path, what: &str) -> StartError {
    StartError::new(
        format!("{} is {what}", name(path)),
        "unpack it, as with tar -xf FILE -C DIR, and name that directory",
    )
}
