//! Downloads the backups of all members to standard output, one member after the other.

use std::io::{self, ErrorKind};

use super::fetch::check_not_stopped;
use crate::cli::StartError;
use crate::cli::backups::set::BackupSet;
use crate::cli::backups::stream::write::StreamWriter;
use crate::cli::client::progress::Progress;
use crate::remote::client::{Client, Options};
use crate::rt::stop::Stop;
use crate::rt::threaded::wall_ms;

/// Writes the stream of `set`, which has about `bytes`.
pub(super) fn write_stream(options: &Options, set: &BackupSet, bytes: u64, stop: &Stop) -> Result<(), StartError> {
    let mut out = io::stdout().lock();
    let mut progress = Progress::start(options.quiet);
    let mut writer = StreamWriter::begin(&mut out, set, wall_ms() / 1000).map_err(output_failure)?;
    for member in &set.members {
        let failure = |error: io::Error| match error.kind() {
            ErrorKind::InvalidData => StartError::new(format!("{}: {error}", member.url), "run it again"),
            _ => output_failure(error),
        };
        Client::for_node(options, &member.url)?.download(format!("/backup?name={}", member.backup), &mut |piece| {
            check_not_stopped(stop)?;
            progress.transfer("downloaded", piece.len() as u64, bytes);
            writer.feed(member, piece).map_err(failure)
        })?;
        writer.end_member().map_err(failure)?;
    }
    writer.finish().map_err(output_failure)
}

fn output_failure(error: io::Error) -> StartError {
    StartError::new(format!("cannot write to standard output: {error}"), "check the program or disk that receives it")
}
