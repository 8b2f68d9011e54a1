//! `kvstore import`: the lines on standard input become new writes. One wave is read while the one before is sent.

use std::io::IsTerminal;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;

use super::flags::How;
use super::lines::Row;
use super::nodes::Nodes;
use super::progress::Progress;
use super::waves::Waves;
use crate::base::limits::IMPORT_BATCHES;
use crate::cli::StartError;
use crate::rt::plain::threads;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Import {
    /// Lines that an earlier run has dealt with.
    pub(super) skip: u64,
    /// The input need not end as an export does.
    pub(super) partial: bool,
}

#[derive(Serialize)]
struct Item<'a> {
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
}

pub(super) fn import(import: &Import, how: &How) -> Result<(), StartError> {
    let input = std::io::stdin().lock();
    if input.is_terminal() {
        return Err(StartError::usage(
            "import reads standard input",
            "kvstore import < FILE",
        ));
    }
    let senders = (0..IMPORT_BATCHES).map(|_| Nodes::new(how.clone()).map(Nodes::for_bulk));
    let mut senders = senders.collect::<Result<Vec<_>, _>>()?;
    let mut progress = Progress::start(how.quiet);
    let mut waves = Waves::new(input, import.skip, import.partial);
    let mut next = Some(waves.next());
    while let Some(wave) = next.take() {
        let sent = threads::each(
            senders.iter_mut().zip(&wave.batches),
            |(nodes, rows)| send(nodes, rows),
            || next = wave.end.is_none().then(|| waves.next()),
        );
        // A doubt outweighs a refusal.
        if let Some(failure) = sent
            .into_iter()
            .filter_map(Result::err)
            .max_by_key(|it| it.exit)
        {
            let hint = format!(
                "-skip {} goes on behind what is stored for certain; {}",
                wave.after, failure.hint
            );
            return Err(StartError { hint, ..failure });
        }
        let rows = wave.batches.iter().map(|rows| rows.len() as u64).sum();
        progress.add(rows, wave.bytes, &wave.last_key);
        wave.end.transpose()?;
    }
    progress.end("imported", "");
    Ok(())
}

fn send(nodes: &mut Nodes, rows: &[Row]) -> Result<(), StartError> {
    let items = rows.iter().map(|row| {
        let value = str::from_utf8(&row.value).ok();
        Item {
            key: &row.key,
            value,
            base64: value.is_none().then(|| STANDARD.encode(&row.value)),
        }
    });
    nodes.batch(&items.collect::<Vec<_>>())
}
