//! `kvstore export`: prints all rows as NDJSON, from a running cluster or from directories that no node is using.
//!
//! The line with the row count is written last, and only after success, so a file without it is known to be truncated.

mod resume;
mod stale;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::process::ExitCode;

use self::resume::{Beginning, Moment};
use self::stale::{StaleKeys, StaleSlices};
use super::failure::prepend_hint;
use super::pages::{Pages, Range, fix_time};
use super::progress::Progress;
use super::shared_flags::{BULK_TIMEOUT, Bounds, Bytes, CONSISTENCY, Connection, NO_PROGRESS, URLS, bytes, path};
use super::{ndjson, not_done, print, warn};
use crate::base::condition::record::{Record, RecordState};
use crate::base::hash::partitioner::Partitioner;
use crate::base::history::read_time::{ReadTime, show_read_time};
use crate::base::limits::SCAN_BUFFER_BYTES;
use crate::base::record::{Entry, OwnedEntry, RESERVED_KEY_BYTE, Row, is_receipt_key, is_reserved_key};
use crate::base::row_meta::TransactionId;
use crate::base::slices::Slices;
use crate::cli::StartError;
use crate::cli::args::url::check_address_list;
use crate::cli::args::{Command, Help, SINGLE_VALUED, SharedFlag, usage_error};
use crate::cli::backups;
use crate::cli::backups::coverage::Coverage;
use crate::cli::config::paths::check_input_path;
use crate::cli::offline::offline_dir;
use crate::cli::offline::offline_dir::OfflineDir;
use crate::data_dir::backup::label::read_label;
use crate::node::api::response::row_format::{put_last_line, put_line};
use crate::remote::client::{Client, Options};
use crate::rt::blocking_fs::AppendFile;
use crate::rt::{Rt, linux};
use crate::store::format::Owner;
use crate::store::offline;
use crate::store::offline::ShardFiles;

#[derive(Clone, clap::Args)]
pub(in crate::cli) struct Export {
    urls: Vec<String>,
    /// read a backup or a stopped node's directory instead; give a cluster backup, or one -dir per member
    #[arg(long = "dir", value_name = "dir", value_parser = path())]
    dirs: Vec<PathBuf>,
    /// with -dir: continue even without a majority of each key's replicas
    #[arg(long)]
    partial: bool,
    /// with -dir: also print the values that have expired since the backup was made
    #[arg(long)]
    as_of_backup: bool,
    /// with -dir: also print the keys that only former replicas have, even deleted ones
    #[arg(long = "keep-stale")]
    keeps_stale: bool,
    /// export only keys with this prefix
    #[arg(long, value_name = "prefix", group = SINGLE_VALUED, value_parser = bytes())]
    prefix: Option<Bytes>,
    #[command(flatten)]
    bounds: Bounds,
    /// complete the file of an interrupted export instead of printing; use the same flags
    #[arg(long = "continue", value_name = "file", value_parser = path())]
    file: Option<PathBuf>,
    /// with -continue: the first run had no -as-of, although the file does not record that
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Command for Export {
    const HELP: Help = Help {
        usage: &[("kvstore export [flags] [URL..] > FILE", "")],
        about: "Prints all rows in byte order, one line of JSON each, then a line with the row count. kvstore import \
                reads this format.",
        shared_flags: &[
            SharedFlag::new("r", "number of replicas to read [a majority]").after("force"),
            CONSISTENCY.after("force"),
            URLS,
            BULK_TIMEOUT,
            NO_PROGRESS,
        ],
        ..Help::BULK
    };

    fn run(self) -> Result<ExitCode, StartError> {
        self.check()?;
        let options = Options { as_of: self.bounds.time.as_of, ..self.connection.options_with(&self.urls)? };
        self.connection.hint_at_wildcard(&self.range().prefix);
        self.dirs.iter().chain(&self.file).try_for_each(|path| check_input_path(path))?;
        if self.dirs.is_empty() {
            from_nodes(&self, options)?;
        } else {
            from_dirs(self, options.quiet).map_err(not_done)?;
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Export {
    fn range(&self) -> Range {
        self.bounds.range(self.prefix.as_deref().unwrap_or_default(), false)
    }

    fn check(&self) -> Result<(), StartError> {
        let reads_dirs = !self.dirs.is_empty();
        if reads_dirs && (self.connection.url.is_some() || !self.urls.is_empty()) {
            return Err(usage_error("export reads nodes or directories, each after a -dir of its own"));
        }
        if !reads_dirs && (self.partial || self.as_of_backup || self.keeps_stale) {
            return Err(usage_error("-keep-stale, -partial and -as-of-backup go with -dir"));
        }
        let hint = "kvstore export URL > FILE writes a file, -prefix PREFIX selects keys, and -dir DIR reads a backup";
        self.urls.iter().try_for_each(|url| check_address_list(url)).map_err(|error| prepend_hint(hint, error))?;
        match self.bounds.time.as_of {
            Some(_) if reads_dirs => Err(usage_error("-as-of reads running nodes, and cannot be combined with -dir")),
            Some(ReadTime::Now | ReadTime::Ago(_)) if self.file.is_some() => {
                Err(usage_error("with -continue, -as-of needs the absolute time that the first run has printed"))
            }
            _ => Ok(()),
        }
    }
}

/// The destination of an export: standard output, or the file of `-continue`.
struct Output {
    file: Option<(PathBuf, AppendFile)>,
    /// What the file already had.
    beginning: Beginning,
    /// What the rows show, if that is known.
    moment: Option<Moment>,
    progress: Progress,
}

const CHECK_HINT: &str = "kvstore check names all damage, and kvstore salvage copies what is left";

fn from_nodes(export: &Export, options: Options) -> Result<(), StartError> {
    let (mut output, rest) = Output::open(export)?;
    let as_of = options.as_of.or(output.beginning.snapshot_time().map(ReadTime::Fixed));
    let mut nodes = Client::from_settings(Options { as_of, ..options.clone() })?.for_bulk();
    if as_of.is_some() {
        let at = fix_time(&mut nodes, &export.range())?;
        output.progress.note(&format!("exporting with -as-of {}", show_read_time(at)));
        // The file's own time is no proof alone, because it remains when another program overwrites the file.
        if options.as_of.is_none() || output.beginning.snapshot_time() != Some(at) {
            output.beginning.check_is_snapshot(&mut nodes, export.range())?;
        }
        output.record(Some(Moment::Snapshot(at)));
    } else {
        if !export.force {
            output.beginning.check_is_no_snapshot(&mut nodes)?;
        }
        output.record_present();
    }
    linux::keep_buffers();
    let mut pages = Pages::new(&rest, None, false);
    loop {
        match pages.next(&mut nodes) {
            Ok(Some(page)) if output.add(page.text.as_bytes(), page.rows)? => {}
            Ok(Some(_)) => return Ok(()),
            Ok(None) => return output.end(),
            Err(error) if output.beginning.rows + output.progress.rows == 0 => return Err(error.into()),
            Err(error) => {
                output.break_off();
                return Err(prepend_hint("-continue FILE completes what was written", error.into()));
            }
        }
    }
}

fn from_dirs(export: Export, quiet: bool) -> Result<(), StartError> {
    linux::prepare_process();
    let dirs = member_dirs(&export.dirs, quiet)?;
    let locked = dirs.iter().map(|dir| OfflineDir::open(dir));
    let locked = locked.collect::<Result<Vec<_>, _>>()?;
    let mut trees = Vec::new();
    for OfflineDir { dir, identity, .. } in &locked {
        let Some(identity) = identity else {
            let error =
                format!("{} has no intact file NODE: it is damaged, or a backup that is not whole", dir.display());
            return Err(StartError::new(error, CHECK_HINT));
        };
        trees.extend((0..identity.shards).map(|shard| ShardFiles {
            dir: dir.clone(),
            below: PathBuf::new(),
            owner: Owner { node: identity.node_uuid, shard },
        }));
    }
    let mut requested = Slices::NONE;
    for identity in locked.iter().filter_map(|dir| dir.identity) {
        requested.union(&requested_slices(identity.partitioner, &export.range()));
    }
    let clusters = check_coverage(&dirs, &requested, &export, quiet)?;
    let mut stale = Vec::new();
    for dir in &locked {
        let slices = StaleSlices::of(dir, &clusters).filter(|_| !export.keeps_stale);
        stale.extend(std::iter::repeat_n(slices, dir.identity.map_or(0, |identity| identity.shards.into())));
    }
    let stale = StaleKeys::new(stale, export.partial);
    let backup_ms = export.as_of_backup.then(|| earliest_backup_ms(&dirs)).transpose()?;
    offline_dir::run_offline(&locked[0].dir, None, move |rt| {
        let export = export.clone();
        let trees = trees.clone();
        let stale = stale.clone();
        let now_ms = backup_ms.unwrap_or_else(|| rt.wall_ms());
        async move { Ok(from_trees(&rt, &trees, stale, export, now_ms, quiet).await) }
    })?
}

/// Replaces each cluster backup in `named` by the directories of its members.
fn member_dirs(named: &[PathBuf], quiet: bool) -> Result<Vec<PathBuf>, StartError> {
    let mut dirs = Vec::new();
    for dir in named {
        let Some(set) = backups::read_set(dir)? else {
            dirs.push(dir.clone());
            continue;
        };
        let before = dirs.len();
        for member in &set.members {
            match member.mismatch(dir) {
                None => dirs.push(dir.join(&member.folder)),
                Some(why) => warn(quiet, &format!("{}: {why}", dir.display())),
            }
        }
        if dirs.len() == before {
            let error = format!("{} does not contain the backup of any member", dir.display());
            return Err(StartError::new(error, CHECK_HINT));
        }
    }
    Ok(dirs)
}

/// Fails unless the directories are a majority of the replicas of every requested key. The check comes before the first
/// row, because `-continue` would treat the rows as the beginning of a complete export.
fn check_coverage(
    dirs: &[PathBuf],
    requested: &Slices,
    export: &Export,
    quiet: bool,
) -> Result<Vec<Coverage>, StartError> {
    const PARTIAL_HINT: &str = "-partial prints the rows that these directories have";
    let clusters = match Coverage::of_clusters(dirs.iter().map(PathBuf::as_path)) {
        Ok(clusters) => clusters,
        Err(_) if export.partial => return Ok(Vec::new()),
        Err(why) => {
            let error = format!("it is unknown which members these directories are: {why}");
            return Err(StartError::new(error, PARTIAL_HINT));
        }
    };

    for cluster in clusters.iter().filter(|cluster| !cluster.absent().is_empty()) {
        let share = cluster.share();
        if !export.partial && !cluster.has_majorities(requested) {
            return Err(StartError::new(
                format!("this reads {share}, which are no majority of the replicas of some keys"),
                format!("add a -dir for {}; {PARTIAL_HINT}", cluster.absent().join(", ")),
            ));
        }
        warn(quiet, &format!("this reads {share}; rows that only others have are missing"));
    }
    Ok(clusters)
}

/// Returns the slices that can contain keys of the range. Keys are placed by their hash, so only a range of a single
/// key or within one group narrows the set.
fn requested_slices(partitioner: Partitioner, Range { prefix, start, end, .. }: &Range) -> Slices {
    let first = start.max(prefix);
    let group = partitioner.hash_of_range(first, prefix).or(partitioner.hash_of_range(first, end));
    match first.cmp(end) {
        _ if !first.starts_with(prefix) => Slices::NONE,
        Ordering::Greater if !end.is_empty() => Slices::NONE,
        Ordering::Equal if !end.is_empty() => [partitioner.hash(end).slice()].into_iter().collect(),
        _ => group.map_or(Slices::ALL, |group| [group.slice()].into_iter().collect()),
    }
}

fn earliest_backup_ms(dirs: &[PathBuf]) -> Result<u64, StartError> {
    let mut earliest = u64::MAX;
    for dir in dirs {
        let Ok(Some(label)) = read_label(dir) else {
            let error = format!("{} has no intact file BACKUP, which says when it was made", dir.display());
            return Err(StartError::new(error, "-as-of-backup reads only backups"));
        };
        earliest = earliest.min(label.began_ms);
    }
    Ok(earliest)
}

/// The records of the committed transactions, whose intents may not have been applied yet.
#[derive(Default)]
struct Committed(BTreeMap<TransactionId, OwnedEntry>);

impl Committed {
    async fn read(rt: &Rt, trees: &[ShardFiles]) -> Result<Committed, StartError> {
        let mut committed = Committed::default();
        let mut take = |row: Row<'_>| {
            committed.add(row.entry);
            true
        };
        let read = offline::rows(rt, trees, &[RESERVED_KEY_BYTE], &mut take).await;
        read.map_err(|error| StartError::new(error.to_string(), CHECK_HINT))?;
        Ok(committed)
    }

    fn add(&mut self, row: Entry<'_>) {
        let record = Record::of_row(row).filter(|record| record.state == RecordState::Committed);
        self.0.extend(record.map(|record| (record.id, row.to_owned())));
    }

    /// Returns what a committed transaction writes in place of `row`, if that still has its intent.
    fn new_entry(&self, row: Row<'_>) -> Option<Entry<'_>> {
        let record = self.0.get(&row.entry.intent()?)?;
        Record::of_row(record.as_entry())?.new_row(row.key)
    }
}

/// Exports the live rows of the given shards. Expiry times are compared with `now_ms`.
async fn from_trees(
    rt: &Rt,
    trees: &[ShardFiles],
    mut stale: StaleKeys,
    export: Export,
    now_ms: u64,
    quiet: bool,
) -> Result<(), StartError> {
    let committed = Committed::read(rt, trees).await?;
    let (mut output, rest) = Output::open(&export)?;
    if output.beginning.snapshot_time().is_some() {
        return Err(StartError::new("the file was begun with -as-of", "continue it from the nodes, without -dir"));
    }
    output.record_present();
    let Range { prefix, start, end, .. } = &rest;
    let mut text = Vec::new();
    let mut rows = 0;
    let mut is_output_open = Ok(true);
    let mut refusal = None;
    let mut take = |row: Row<'_>, holders: &[usize]| {
        let is_internal = is_receipt_key(row.key) || is_reserved_key(row.key);
        if is_internal || !row.key.starts_with(prefix) || !end.is_empty() && *row.key > **end {
            return false;
        }
        let entry = committed.new_entry(row).unwrap_or(row.entry);
        if !entry.is_live(now_ms) {
            return true;
        }
        match stale.admit(row.key, holders) {
            Ok(true) => put_line(&mut text, Row { key: row.key, entry }, true),
            Ok(false) => return true,
            Err(failure) => {
                refusal = Some(failure);
                return false;
            }
        }
        rows += 1;
        if text.len() >= SCAN_BUFFER_BYTES {
            is_output_open = output.add(&text, std::mem::take(&mut rows));
            text.clear();
        }
        is_output_open == Ok(true)
    };
    let read = offline::rows_with_holders(rt, trees, start.max(prefix), &mut take).await;
    read.map_err(|error| StartError::new(error.to_string(), CHECK_HINT))?;
    if let Some(failure) = refusal {
        return Err(failure);
    }
    for warning in stale.warnings() {
        warn(quiet, &warning);
    }
    if is_output_open? && output.add(&text, rows)? { output.end() } else { Ok(()) }
}

impl Output {
    /// Opens the output. Also returns the range that is left, which with `-continue` begins after the rows in the file.
    fn open(export: &Export) -> Result<(Output, Range), StartError> {
        let mut range = export.range();
        let mut file = None;
        let mut beginning = Beginning::default();
        if let Some(path) = export.file.clone() {
            let hint = "-continue takes the file of an interrupted export; this one is left as it is";
            let refused = |why| not_done(StartError::new(format!("{}: {why}", path.display()), hint));
            let opened = AppendFile::open(&path).map_err(refused)?;
            beginning = Beginning::read(&opened).map_err(refused)?;
            beginning.check_range(&range)?;
            range.start = beginning.next_key().max(range.start);
            file = Some((path, opened));
        }
        let progress = Progress::start(export.connection.quiet);
        Ok((Output { file, moment: beginning.moment, beginning, progress }, range))
    }

    /// Says nothing about the rows that the file already has, whose moment may be unknown.
    fn record_present(&mut self) {
        if self.beginning.rows == 0 {
            self.record(Some(Moment::Present));
        }
    }

    fn record(&mut self, moment: Option<Moment>) {
        self.moment = moment;
        match &self.file {
            Some((_, file)) => Moment::record(moment, file.descriptor()),
            None => Moment::record(moment, std::io::stdout().as_fd()),
        }
    }

    /// Writes complete lines. Returns false if the reader has closed standard output.
    fn add(&mut self, text: &[u8], rows: u64) -> Result<bool, StartError> {
        match &mut self.file {
            None if print(text)? => {}
            None => return Ok(false),
            Some((path, file)) => {
                let written = self.beginning.drop_unfinished_line(file).and_then(|()| file.append(text));
                written.map_err(|error| {
                    not_done(StartError::new(format!("{}: {error}", path.display()), "is the disk full?"))
                })?;
            }
        };
        let last = text.rsplit(|byte| *byte == b'\n').nth(1).and_then(ndjson::key);
        self.progress.add(rows, text.len(), &last.unwrap_or_default());
        Ok(true)
    }

    /// Ends an incomplete snapshot with its time. The caller reports the failure that has interrupted it.
    fn break_off(&mut self) {
        if let Some(Moment::Snapshot(at)) = self.moment {
            self.add(resume::unfinished_line(at).as_bytes(), 0).ok();
        }
    }

    fn end(mut self) -> Result<(), StartError> {
        let mut line = Vec::new();
        put_last_line(&mut line, self.beginning.rows + self.progress.rows, false);
        if self.add(&line, 0)? {
            // The attribute would outlast the content, if the shell overwrites the file.
            self.record(None);
            self.progress.end("exported", "");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::condition::record::Lock;
    use crate::base::record::State;
    use crate::base::row_meta::Metadata;
    use crate::base::version::Version;

    #[test]
    fn a_record_replaces_only_its_own_intents_and_only_if_it_is_committed() {
        let key = b"k";
        let old = Version::at_ms(1);
        let new = Version::at_ms(2);
        let written = Metadata::rewritten(new).wrap(new, State::text("new"));
        let id = Metadata::locked(old).intent.unwrap();
        let retry = TransactionId { attempt: id.attempt + 1, ..id };
        for (state, intent, expected) in [
            (RecordState::Committed, Some(id), Some(new)),
            (RecordState::Committed, Some(retry), None),
            (RecordState::Committed, None, None),
            (RecordState::Pending, Some(id), None),
            (RecordState::Aborted, Some(id), None),
        ] {
            let mut committed = Committed::default();
            let new_row = Some(written.as_entry());
            let locks = vec![Lock { key, new_row }];
            committed.add(Record::new(id, state, locks).to_row().as_entry());
            let metadata = Metadata { intent, ..Metadata::rewritten(old) };
            let stored = metadata.wrap(new, State::text("old"));
            let entry = stored.as_entry();
            let found = committed.new_entry(Row { key, entry });
            assert_eq!(found.map(|entry| entry.visible_version()), expected, "{state:?} {intent:?}");
        }
    }
}
