//! `kvstore check DIR`: reads every file of a stopped node or a backup, and reports corruption. It changes nothing.
//!
//! Exit codes: 0 intact, 1 damaged, 2 usage, 3 not readable. The last means that DIR is not a data directory, is in
//! use, or cannot be read by this user.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use serde_json::json;

use super::damage_report;
use super::offline_dir::{OfflineDir, contents, run_offline, with_failure_exit};
use crate::cli::args::{Command, Help, usage_error};
use crate::cli::backups::stream::{self, advise_unpacking, open};
use crate::cli::client::ndjson::escape_separators;
use crate::cli::config::paths::check_input_path;
use crate::cli::server::identity::describe_origin;
use crate::cli::server::log::escape;
use crate::cli::{StartError, backups, print_to};
use crate::data_dir::backup::stream::read::{StreamError, StreamReader};
use crate::data_dir::identity;
use crate::rt::linux;
use crate::store::offline;
use crate::store::offline::{CheckStats, Damage};

#[derive(clap::Args)]
pub(in crate::cli) struct Check {
    dir: String,
    /// print the report as JSON
    #[arg(long)]
    json: bool,
}

impl Command for Check {
    const HELP: Help = Help {
        usage: &[("kvstore check [-json] DIR", "")],
        about: "Reads every file in DIR, and reports any damage. For a backup in one file, or - for standard input, \
                it verifies the checksums.",
        operand_help: &[("DIR", "a backup, or the data directory of a stopped node; nothing in it is changed")],
        notes: &["Exit codes: 0 intact, 1 damaged, 2 usage, 3 not readable"],
        wrong_operands: "check needs one data directory",
        ..Help::PLAIN
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let Check { dir, json } = self;
        if dir.is_empty() {
            return Err(usage_error(Self::HELP.wrong_operands));
        }
        let out = &mut std::io::stdout();
        linux::prepare_process();
        let root = Path::new(&dir);
        if stream::is_stream(root) {
            return check_stream(root, json, out);
        }
        check_input_path(root)?;
        let mut report = Report { json, damages: 0, shards: 0, totals: CheckStats::default() };
        let set = backups::read_set(root).map_err(with_failure_exit)?;
        match &set {
            None => report.check(root, Path::new(""), out)?,
            Some(set) => {
                for member_backup in &set.members {
                    match member_backup.mismatch(root) {
                        None => report.check(root, Path::new(&member_backup.folder), out)?,
                        Some(why) => report.print_damage(&backups::lost_file(&member_backup.folder, why), out),
                    }
                }
                for damage in backups::nested_as_damage(root) {
                    if !set.members.iter().any(|member| damage.file == Path::new(&member.folder)) {
                        report.print_damage(&damage, out);
                    }
                }
            }
        }
        report.print_summary(&dir, if set.is_some() { "/MEMBER" } else { "" }, out);
        Ok(match report.damages {
            0 => ExitCode::SUCCESS,
            _ => ExitCode::FAILURE,
        })
    }
}

/// Verifies the checksums of the backup in a file or on standard input.
fn check_stream(path: &Path, json: bool, out: &mut dyn Write) -> Result<ExitCode, StartError> {
    let name = stream::name(path);
    let verified = match StreamReader::begin(open(path)?).and_then(|(stream, _)| stream.verify()) {
        Ok(files) => Ok(files),
        Err(StreamError::Damaged(why)) => Err(backups::lost_file(&path.to_string_lossy(), why)),
        Err(StreamError::Packed(what)) if json => {
            let StartError { error, hint, .. } = advise_unpacking(path, what);
            Err(backups::lost_file(&path.to_string_lossy(), format!("{error}; {hint}")))
        }
        Err(StreamError::Packed(what)) => return Err(advise_unpacking(path, what)),
        Err(StreamError::Io(error)) => return Err(backups::io_failure(Path::new(&name))(error)),
    };
    let name = escape(&name);
    let text = match &verified {
        Ok(files) if json => json!({"damages": [], "whole": true, "files": files}).to_string(),
        Ok(files) => format!("{name} is whole: {files} files match their checksums"),
        Err(damage) if json => format!("{{\"damages\":[{}],\"whole\":false}}", damage_report::as_json(damage)),
        Err(damage) => format!("{name} is damaged: {}", escape(&damage.why)),
    };
    print_to(out, &format!("{text}\n"));
    Ok(if verified.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The report that is being printed, with its running totals.
#[derive(Clone, Copy)]
struct Report {
    json: bool,
    damages: u64,
    shards: u32,
    totals: CheckStats,
}

impl Report {
    /// Checks the data directory `folder` within `root`. The report names files by their paths relative to `root`.
    fn check(&mut self, root: &Path, folder: &Path, out: &mut dyn Write) -> Result<(), StartError> {
        let dir: PathBuf = root.components().chain(folder.components()).collect();
        let stopped = OfflineDir::open(&dir)?;
        let is_backup = backups::is_unused(&dir);
        let resharded = identity::check_not_resharded(&dir).err().map(|failure| failure.error);
        let nested = backups::describe_nested(&dir).filter(|_| !is_backup);
        let nested = nested.map(|path| format!("not checked, and not used by the node: {path}"));
        let groups = stopped.identity.and_then(|identity| identity.describe_groups(&dir));
        let notes = [describe_origin(&dir), groups, resharded, nested];
        for note in notes.iter().flatten().filter(|_| !self.json) {
            print_to(out, &format!("{}\n", escape(note)));
        }
        let mut damages = stopped.damages.clone();
        if is_backup {
            damages.extend(backups::check_listed_files(&dir));
            damages.extend(backups::nested_as_damage(&dir));
        }
        let folder = folder.to_owned();
        let relative_to_root = move |damage: Damage| Damage { file: folder.join(&damage.file), ..damage };
        for damage in damages {
            self.print_damage(&relative_to_root(damage), out);
        }
        let identity = stopped.identity;
        let report = *self;
        *self = run_offline(&stopped.dir, None, move |rt| {
            let dir = dir.clone();
            let relative_to_root = relative_to_root.clone();
            let mut report = report;
            async move {
                let contents = contents(&rt, &dir, identity).await?;
                report.shards += u32::from(contents.shards);
                for tree in &contents.trees {
                    let mut on_damage = |damage| report.print_damage(&relative_to_root(damage), &mut std::io::stdout());
                    let tree_totals = offline::check(&rt, tree, &mut on_damage).await?;
                    report.totals += tree_totals;
                }
                Ok(report)
            }
        })?;
        Ok(())
    }

    /// Prints one finding immediately instead of collecting it, because there may be many.
    fn print_damage(&mut self, damage: &Damage, out: &mut dyn Write) {
        let text = match (self.json, self.damages) {
            (true, 0) => format!("{{\"damages\":[\n{}", damage_report::as_json(damage)),
            (true, _) => format!(",\n{}", damage_report::as_json(damage)),
            (false, _) => {
                let lost = damage_report::describe_loss(damage).unwrap_or_else(|| "nothing".to_owned());
                format!("{}\n  lost: {lost}\n", damage_report::describe_location(damage))
            }
        };
        self.damages += 1;
        print_to(out, &String::from_utf8_lossy(&escape_separators(text.as_bytes())));
    }

    /// Prints the summary. `member_suffix` is what must be appended to `dir` to name a data directory for `kvstore
    /// salvage`.
    fn print_summary(&self, dir: &str, member_suffix: &str, out: &mut dyn Write) {
        let shards = self.shards;
        let CheckStats { tables, entries, logged } = self.totals;
        let text = if self.json {
            let begin = if self.damages == 0 { "{\"damages\":[" } else { "" };
            let rest = json!({
                "whole": self.damages == 0,
                "shards": shards,
                "tables": tables,
                "entries": entries,
                "logged": logged,
            });
            format!("{begin}],\n{}\n", rest.to_string().trim_start_matches('{'))
        } else {
            let read = format!("{shards} shards, {tables} tables with {entries} entries, {logged} writes in logs");
            match self.damages {
                0 => format!("{} is whole: {read}\n", escape(dir)),
                count => format!(
                    "{0} is damaged in {count} {1}: {read}\nkvstore salvage {0}{member_suffix} OUT copies what is left to a new directory\n",
                    escape(dir),
                    if count == 1 { "place" } else { "places" }
                ),
            }
        };
        print_to(out, &text);
    }
}
