//! Pure. The log reader. It reads the groups of one log file in order, and classifies how the file ends.
//!
//! ```text
//! group n expected at page p:
//!   valid, numbered n, linked to n-1            -> returned
//!   else inspect all later pages, and what the caller knows to have been durable:
//!     n is known to have been durable           -> BROKEN   acknowledged data is corrupt: refuse the log
//!     the next valid group continues the chain  -> continue there (only a SEAL was corrupt: nothing is lost)
//!     later groups, but none says n was durable -> TORN     n was in flight, and was never acknowledged
//!     nothing, and p is blank or left over,     -> CLEAN
//!       or a SEAL precedes it
//!     nothing, and p is something else          -> TORN     (or the last acknowledged group became corrupt before
//!                                                  it was sealed: the one case that the bytes cannot distinguish)
//! ```
//!
//! Silently truncating a log at this point loses data, and so does appending after a torn tail. This code therefore
//! only reads, and nothing is ever appended to a file that was recovered.

use super::frame::{GroupHead, Header, Kind, NoGroup, group_bytes};
use crate::base::limits::DISK_PAGE_BYTES;

/// One DATA group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Group<'a> {
    pub seq: u64,
    pub body: &'a [u8],
}

/// How a log file ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// No write was in progress.
    Clean,
    /// The file ends with a ROLL group, so a successor must exist.
    Rolled,
    /// The last write was interrupted, and was never acknowledged.
    Torn,
    /// A group that is known to have been durable is corrupt or missing.
    Broken { offset: u64, why: &'static str },
}

/// An iterator over the DATA groups of a log file. Afterwards, [`LogReader::end`] says how the file ended.
pub(crate) struct LogReader<'a> {
    file: &'a [u8],
    header: Header,
    /// The highest sequence number that is known to have been durable, initially from the manifest or the next file.
    known_durable: u64,
    /// Groups with a higher sequence number belong to the next file.
    limit: u64,
    at: usize,
    next_seq: u64,
    prev_body_crc: u32,
    /// True if the last group read was a SEAL. The next page may then be the middle of a group from an earlier use of
    /// the file.
    sealed: bool,
    end: Option<End>,
}

impl<'a> LogReader<'a> {
    /// Creates a reader. `file` is the entire file, including its header page. Groups up to `known_durable` are known
    /// to have been durable, and groups after `limit` belong to the next file.
    #[must_use]
    pub(crate) fn new(file: &'a [u8], header: Header, known_durable: u64, limit: u64) -> LogReader<'a> {
        LogReader {
            file,
            header,
            known_durable,
            limit,
            at: DISK_PAGE_BYTES,
            next_seq: header.first_seq,
            prev_body_crc: 0,
            sealed: false,
            end: None,
        }
    }

    /// Returns the sequence number that the next DATA group must have.
    #[must_use]
    pub(crate) fn next_seq(&self) -> u64 {
        self.next_seq
    }

    /// Returns the file offset at which the next group is expected.
    #[must_use]
    pub(crate) fn at(&self) -> u64 {
        self.at as u64
    }

    /// Returns how the file ended. Call it after the iterator is exhausted.
    #[must_use]
    pub(crate) fn end(&self) -> End {
        self.end.unwrap_or(End::Clean)
    }

    /// Resumes reading after [`End::Broken`], at the next intact group if there is one. Returns the sequence number of
    /// the last group that is lost.
    pub(crate) fn skip_damage(&mut self) -> u64 {
        let expected_seq = self.next_seq;
        self.end = Some(End::Clean);
        self.next_seq = self.known_durable.min(self.limit).max(expected_seq) + 1;
        let mut at = self.at + DISK_PAGE_BYTES;
        while let Some(page) = self.file.get(at..).filter(|rest| !rest.is_empty()) {
            let head = GroupHead::decode(page, &self.header).ok();
            if let Some(head) = head.filter(|head| head.body(page, &self.header).is_some()) {
                self.at = at;
                self.end = None;
                self.prev_body_crc = head.prev_body_crc;
                self.next_seq = match head.kind {
                    Kind::Data => head.seq,
                    Kind::Seal | Kind::Roll => head.seq + 1,
                };
                break;
            }
            at += DISK_PAGE_BYTES;
        }
        (self.next_seq - 1).max(expected_seq)
    }

    /// Returns the group at the current page, if it is valid and continues the chain.
    fn current_group(&self) -> Result<(GroupHead, &'a [u8]), NoGroup> {
        let rest_of_file = self.file.get(self.at..).unwrap_or(&[]);
        if rest_of_file.is_empty() {
            return Err(NoGroup::Unwritten);
        }
        let head = GroupHead::decode(rest_of_file, &self.header)?;
        let body = head.body(rest_of_file, &self.header).ok_or(NoGroup::Damaged)?;
        if self.continues(&head) { Ok((head, body)) } else { Err(NoGroup::Damaged) }
    }

    /// Returns true if `head` has the expected sequence number, and links to the last DATA group that was read.
    fn continues(&self, head: &GroupHead) -> bool {
        let seq = match head.kind {
            Kind::Data => self.next_seq,
            Kind::Seal | Kind::Roll => self.next_seq - 1,
        };
        head.seq == seq && head.prev_body_crc == self.prev_body_crc
    }

    /// Classifies a page that does not hold the expected group. Returns how the file ends, or `None` if reading
    /// continues at a later page.
    fn classify(&mut self, found: NoGroup) -> Option<End> {
        let offset = self.at as u64;
        let mut known_durable = self.known_durable;
        let mut first_later = None;
        let mut at = self.at;
        while let Some(page) = self.file.get(at..).filter(|rest| !rest.is_empty()) {
            if let Ok(head) = GroupHead::decode(page, &self.header) {
                known_durable = known_durable.max(head.durable_seq);
                if at > self.at && first_later.is_none() {
                    first_later = Some((at, head));
                }
            }
            at += DISK_PAGE_BYTES;
        }
        if known_durable >= self.next_seq {
            self.known_durable = known_durable;
            let why = "a group that had been acknowledged is damaged or missing";
            return Some(End::Broken { offset, why });
        }
        if let Some((at, head)) = first_later
            && self.continues(&head)
        {
            self.at = at;
            return None;
        }
        if (found == NoGroup::Unwritten || self.sealed) && first_later.is_none() {
            return Some(End::Clean);
        }
        Some(End::Torn)
    }
}

impl<'a> Iterator for LogReader<'a> {
    type Item = Group<'a>;

    fn next(&mut self) -> Option<Group<'a>> {
        while self.end.is_none() {
            match self.current_group() {
                Ok((head, body)) => {
                    if head.kind == Kind::Data && self.next_seq > self.limit {
                        self.end = Some(End::Clean);
                        break;
                    }
                    self.at += group_bytes(body.len());
                    self.sealed = head.kind == Kind::Seal;
                    match head.kind {
                        Kind::Seal => {}
                        Kind::Roll => self.end = Some(End::Rolled),
                        Kind::Data => {
                            self.next_seq += 1;
                            self.prev_body_crc = head.body_crc;
                            return Some(Group { seq: head.seq, body });
                        }
                    }
                }
                Err(_) if self.next_seq > self.limit => self.end = Some(End::Clean),
                Err(found) => self.end = self.classify(found),
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::test_size::sized;
    use crate::store::format::Owner;
    use crate::store::format::frame::{Chain, Log};

    const PAGE: usize = DISK_PAGE_BYTES;

    fn header() -> Header {
        Header {
            log: Log::Wal,
            owner: Owner { node: 9, shard: 0 },
            id: 4,
            bytes: 0,
            salt: 77,
            first_seq: 10,
            prev_id: 0,
        }
    }

    /// Builds a file with three DATA groups (the second is two pages long), then `marks`, then two blank pages.
    fn file(marks: &[Kind]) -> Vec<u8> {
        let bodies: [&[u8]; 3] = [b"first", &[7; 5000], b"third"];
        let mut file = vec![0; PAGE];
        header().encode(&mut file);
        let mut chain = Chain::new(&header());
        for body in bodies {
            let at = file.len();
            file.resize(at + group_bytes(body.len()), 0);
            chain.data(body, &mut file[at..]);
        }
        for kind in marks {
            let at = file.len();
            file.resize(at + PAGE, 0);
            chain.mark(*kind, &mut file[at..]);
        }
        file.resize(file.len() + 2 * PAGE, 0);
        file
    }

    fn read_log(file: &[u8], known_durable: u64) -> (Vec<u64>, End) {
        let mut reader = LogReader::new(file, header(), known_durable, u64::MAX);
        let seqs = reader.by_ref().map(|group| group.seq).collect();
        (seqs, reader.end())
    }

    #[test]
    fn intact_files_end_clean_or_rolled() {
        assert_eq!(read_log(&file(&[]), 12), (vec![10, 11, 12], End::Clean));
        assert_eq!(read_log(&file(&[Kind::Seal]), 0), (vec![10, 11, 12], End::Clean));
        let rolled = file(&[Kind::Seal, Kind::Roll]);
        assert_eq!(read_log(&rolled, 0), (vec![10, 11, 12], End::Rolled));
        assert_eq!(read_log(&file(&[])[..PAGE], 0), (vec![], End::Clean));
    }

    #[test]
    fn damage_to_a_durable_group_is_corruption_and_otherwise_a_torn_tail() {
        for (group, page) in [(10, 1), (11, 2), (11, 3)] {
            let mut bytes = file(&[]);
            bytes[page * PAGE + 60] ^= 1;
            let (seqs, end) = read_log(&bytes, 0);
            assert_eq!(seqs.len() as u64, group - 10);
            let offset = (group - 9) * PAGE as u64;
            assert!(matches!(end, End::Broken { offset: at, .. } if at == offset), "group {group}: {end:?}");
        }
        let mut bytes = file(&[]);
        bytes[4 * PAGE + 60] ^= 1;
        let (seqs, end) = read_log(&bytes, 0);
        assert_eq!((&seqs[..], end), (&[10, 11][..], End::Torn));
        assert!(matches!(read_log(&bytes, 12).1, End::Broken { .. }));
        let mut sealed = file(&[Kind::Seal]);
        sealed[4 * PAGE + 60] ^= 1;
        assert!(matches!(read_log(&sealed, 0).1, End::Broken { .. }));
    }

    #[test]
    fn reading_resumes_after_a_damaged_group() {
        for (page, lost, read) in [(1, 10, &[11, 12][..]), (2, 11, &[10, 12]), (4, 12, &[10, 11])] {
            for byte in [5, 60] {
                let mut bytes = file(&[Kind::Seal]);
                bytes[page * PAGE + byte] ^= 1;
                let mut reader = LogReader::new(&bytes, header(), 0, u64::MAX);
                let mut seqs: Vec<u64> = reader.by_ref().map(|group| group.seq).collect();
                assert!(matches!(reader.end(), End::Broken { .. }));
                assert_eq!(reader.skip_damage(), lost);
                seqs.extend(reader.by_ref().map(|group| group.seq));
                assert_eq!((&seqs[..], reader.end(), reader.next_seq()), (read, End::Clean, 13));
            }
        }
        // No intact group follows, so all remaining groups that were known to be durable are lost.
        let mut bytes = file(&[]);
        bytes[2 * PAGE..].fill(7);
        let mut reader = LogReader::new(&bytes, header(), 12, u64::MAX);
        assert_eq!(reader.by_ref().count(), 1);
        assert_eq!(reader.skip_damage(), 12);
        assert_eq!((reader.next(), reader.end(), reader.next_seq()), (None, End::Clean, 13));
    }

    #[test]
    fn a_damaged_seal_loses_nothing() {
        let mut bytes = file(&[Kind::Seal, Kind::Roll]);
        bytes[5 * PAGE + 5] ^= 1;
        assert_eq!(read_log(&bytes, 0), (vec![10, 11, 12], End::Rolled));
    }

    #[test]
    fn leftovers_after_a_seal_are_not_a_torn_tail() {
        let mut bytes = file(&[Kind::Seal]);
        bytes[6 * PAGE..7 * PAGE].fill(7);
        assert_eq!(read_log(&bytes, 0), (vec![10, 11, 12], End::Clean));
        let mut unsealed = file(&[]);
        unsealed[5 * PAGE..6 * PAGE].fill(7);
        assert_eq!(read_log(&unsealed, 0).1, End::Torn);
    }

    #[test]
    fn groups_above_the_limit_are_left_to_the_next_file() {
        let bytes = file(&[]);
        let mut reader = LogReader::new(&bytes, header(), 11, 11);
        assert_eq!(reader.by_ref().count(), 2);
        assert_eq!((reader.end(), reader.next_seq()), (End::Clean, 12));
    }

    /// Asserts that the reader never returns wrong data. The groups read must be a prefix of those written. A shorter
    /// prefix must be reported as corruption, unless it lacks only the last group and that group was not sealed.
    fn check(bytes: &[u8], sealed: bool, context: &dyn std::fmt::Display) {
        let intact = file(&[]);
        let mut expected = LogReader::new(&intact, header(), 0, u64::MAX);
        let mut reader = LogReader::new(bytes, header(), 0, u64::MAX);
        let mut read = 0;
        for group in reader.by_ref() {
            assert_eq!(Some(group), expected.next(), "{context}");
            read += 1;
        }
        let broken = matches!(reader.end(), End::Broken { .. });
        assert!(broken || read == 3 || (read == 2 && !sealed), "{context}: {read} read");
    }

    #[test]
    fn every_bit_flip_is_detected_or_harmless() {
        for marks in [&[][..], &[Kind::Seal]] {
            let bytes = file(marks);
            for bit in (PAGE * 8..bytes.len() * 8).step_by(sized(61, 1)) {
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                // Flipping every bit of 5,000 identical body bytes would add no coverage.
                if bit / 8 % PAGE < 128 || bit % 1024 < 8 {
                    check(&flipped, !marks.is_empty(), &format_args!("bit {bit}"));
                }
            }
        }
    }

    #[test]
    fn every_truncation_yields_a_prefix() {
        let bytes = file(&[Kind::Seal]);
        for cut in (0..bytes.len()).step_by(sized(31, 1)) {
            let intact = file(&[]);
            let expected = LogReader::new(&intact, header(), 0, u64::MAX);
            let reader = LogReader::new(&bytes[..cut], header(), 0, u64::MAX);
            assert!(reader.zip(expected).all(|(a, b)| a == b), "cut at {cut}");
        }
    }

    #[test]
    fn leftovers_in_a_recycled_segment_are_ignored() {
        let old = file(&[]);
        let new = Header { id: 9, salt: 78, first_seq: 10, ..header() };
        let mut reader = LogReader::new(&old, new, 9, u64::MAX);
        assert_eq!((reader.next(), reader.end()), (None, End::Clean));
        let mut mixed = old.clone();
        mixed[PAGE..2 * PAGE].fill(0);
        Chain::new(&new).data(b"new", &mut mixed[PAGE..2 * PAGE]);
        let mut reader = LogReader::new(&mixed, new, 0, u64::MAX);
        assert_eq!(reader.by_ref().map(|group| group.body.to_vec()).collect::<Vec<_>>(), [b"new"]);
        assert_eq!(reader.end(), End::Clean);
    }
}
