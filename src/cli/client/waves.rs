//! Pure. The input of `kvstore import`, divided into waves of batches that may be sent at once.
//!
//! A key always goes to the same batch of its wave, and a wave is stored before the next is sent. So of two lines for
//! one key the later one wins, and after a failure one number says where to go on.

use std::io::BufRead;

use super::lines::{self, Line, Row};
use super::not_done;
use crate::base::hash::KeyHash;
use crate::base::limits::{IMPORT_BATCH_BYTES, IMPORT_BATCH_ROWS, IMPORT_BATCHES};
use crate::cli::StartError;

pub(super) struct Waves<R> {
    input: R,
    /// Lines that are not to be stored.
    skip: u64,
    /// The input need not end as an export does.
    partial: bool,
    /// Lines so far.
    lines: u64,
    /// Rows since the last line that counted them, and skipped lines that may have been rows.
    rows: u64,
    doubtful: u64,
    /// The last line was such a one.
    is_closed: bool,
}

#[derive(Default)]
pub(super) struct Wave {
    pub(super) batches: [Vec<Row>; IMPORT_BATCHES],
    /// Lines in front of it, and the length of its own.
    pub(super) after: u64,
    pub(super) bytes: usize,
    pub(super) last_key: String,
    /// How the input has ended, if this is the last wave. The error holds once the wave is stored.
    pub(super) end: Option<Result<(), StartError>>,
}

impl<R: BufRead> Waves<R> {
    pub(super) fn new(input: R, skip: u64, partial: bool) -> Waves<R> {
        Waves {
            input,
            skip,
            partial,
            lines: 0,
            rows: 0,
            doubtful: 0,
            is_closed: false,
        }
    }

    pub(super) fn next(&mut self) -> Wave {
        let mut wave = Wave {
            after: self.lines.max(self.skip),
            ..Wave::default()
        };
        let (mut line, mut bytes) = (Vec::new(), [0; IMPORT_BATCHES]);
        loop {
            let row = match self.row(&mut line) {
                Ok(Some(row)) => row,
                end => {
                    wave.end = Some(end.map(drop).map_err(not_done));
                    return wave;
                }
            };
            let at = usize::from(KeyHash::of(row.key.as_bytes()).shard(IMPORT_BATCHES as u16));
            bytes[at] += line.len();
            wave.bytes += line.len();
            wave.last_key.clone_from(&row.key);
            wave.batches[at].push(row);
            if wave.batches[at].len() >= IMPORT_BATCH_ROWS || bytes[at] >= IMPORT_BATCH_BYTES {
                return wave;
            }
        }
    }

    /// The next row to be stored; `None`: the input has ended as it should.
    fn row(&mut self, line: &mut Vec<u8>) -> Result<Option<Row>, StartError> {
        loop {
            let (before, number) = (self.lines, self.lines + 1);
            let bad = |why: &str| {
                let hint = format!(
                    "only the lines before it are stored; -skip {before} goes on at this line, -skip {number} after it"
                );
                StartError::new(format!("line {number}: {why}"), hint)
            };
            if !lines::read(&mut self.input, line).map_err(|error| bad(&error.to_string()))? {
                return self.end().map(|()| None);
            }
            let (parsed, is_skipped) = (lines::parse(line), number <= self.skip);
            if parsed.is_err() && lines::is_torn(line) {
                return Err(self.cut_off("within the next line"));
            }
            self.lines = number;
            match parsed {
                Ok(Line::Blank) => {}
                Ok(Line::Row(row)) => {
                    (self.rows, self.is_closed) = (self.rows + 1, false);
                    if !is_skipped {
                        return Ok(Some(row));
                    }
                }
                Ok(Line::End(rows)) => {
                    let agrees = (self.rows..=self.rows + self.doubtful).contains(&rows);
                    if !(agrees || self.partial || is_skipped) {
                        let error = format!(
                            "line {number}: the export had {rows} rows, and here are {}",
                            self.rows
                        );
                        return Err(StartError::new(
                            error,
                            "those are stored; -partial takes a file that was changed",
                        ));
                    }
                    (self.rows, self.doubtful, self.is_closed) = (0, 0, true);
                }
                Err(_) if is_skipped => self.doubtful += 1,
                Err(why) => return Err(bad(&why)),
            }
        }
    }

    fn end(&self) -> Result<(), StartError> {
        if self.lines < self.skip {
            let error = format!("-skip {}, but the file has {} lines", self.skip, self.lines);
            return Err(StartError::new(error, "nothing was stored"));
        }
        match self.is_closed || self.partial {
            true => Ok(()),
            false => Err(self.cut_off("without the {\"end\":true,..} of an export")),
        }
    }

    fn cut_off(&self, how: &str) -> StartError {
        let lines = self.lines;
        StartError::new(
            format!("the file is cut off after line {lines}, {how}"),
            format!(
                "its rows are stored; -skip {lines} goes on in the whole file, and -partial takes lines that are no whole export"
            ),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `story`: `r` is a row, a digit the line that counts so many, `x` a bad line, a space an empty one.
    fn read(story: &str, skip: u64, partial: bool) -> (usize, String) {
        let line = |letter| match letter {
            'r' => "{\"key\":\"k\",\"value\":\"\"}\n".to_owned(),
            '0'..='9' => format!("{{\"end\":true,\"rows\":{letter}}}\n"),
            '{' => "{".to_owned(),
            other => format!("{other}\n"),
        };
        let text: String = story.chars().map(line).collect();
        let wave = Waves::new(text.as_bytes(), skip, partial).next();
        let end = wave
            .end
            .unwrap()
            .map_or_else(|it| it.error, |()| "whole".to_owned());
        (wave.batches.iter().map(Vec::len).max().unwrap(), end)
    }

    #[test]
    fn rows_are_stored_up_to_the_first_fault_which_is_named() {
        for (story, skip, partial, rows, end) in [
            ("r r2 ", 0, false, 2, "whole"),
            ("r1rr2", 0, false, 3, "whole"),
            ("", 0, false, 0, "the file is cut off after line 0"),
            ("r1r", 0, false, 2, "the file is cut off after line 3"),
            ("r{", 0, true, 1, "the file is cut off after line 1"),
            ("rr", 0, true, 2, "whole"),
            ("rr3", 0, false, 2, "line 3: the export had 3 rows"),
            ("rxr3", 0, false, 1, "line 2: expected"),
            ("rxr3", 2, false, 1, "whole"),
            ("xr1", 1, false, 1, "whole"),
            ("r1", 3, false, 0, "-skip 3, but"),
        ] {
            let found = read(story, skip, partial);
            assert!(
                found.0 == rows && found.1.starts_with(end),
                "{story}: {found:?}"
            );
        }
    }
}
