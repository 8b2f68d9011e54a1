//! Pure. The request for one page of a scan.
//!
//! ```text
//! 07 Scan  options, range
//!
//! range   = flags u8, shard u16, rows_max u32, [from], [after], [to], [slices 512]
//! options = flags u8, [live_at_ms u64], [past]
//! past    = version, (00 state | 01 last change | 02 record, attempt u32)
//! flags   = range: 1 FROM, 2 AFTER, 4 TO, 8 SLICES
//!           options: 1 REVERSE, 2 KEYS_ONLY, 4 LIVE_ONLY (the time follows), 8 WITH_SIZES (only with KEYS_ONLY),
//!                    16 PAST, 32 MARK_PROMISES
//! ```

use crate::base::codec::put_version;
use crate::base::codec::{Cursor, put_prefixed};
use crate::base::history::{PastView, Selection};
use crate::base::scan::{Direction, Projection};
use crate::base::slices::Slices;
use crate::wire::codec::read_version;
use crate::wire::codec::{Malformed, read_bound, read_flags, read_slices};

/// A request for one page of a shard. The bounds are as in the store: `from` and `to` are inclusive, `after` is
/// exclusive, and `None` is unbounded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scan<'a> {
    /// The shard of the responder.
    pub shard: u16,
    /// The maximum number of rows; the responder may send fewer. [`Scan::CHECK_ONLY`] and [`Scan::SKIP_GAPS`] have
    /// special meanings.
    pub rows_max: u32,
    pub from: Option<&'a [u8]>,
    pub after: Option<&'a [u8]>,
    pub to: Option<&'a [u8]>,
    /// Restricts the page to the keys of these slices. `None` selects all keys that the responder has.
    pub slices: Option<Box<Slices>>,
    pub options: ScanOptions,
}

/// The direction of a scan, and what it shows of the rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ScanOptions {
    pub direction: Direction,
    pub live_at_ms: Option<u64>,
    pub projection: Projection,
    pub past: Option<PastView>,
    pub marks_promises: bool,
}

pub(super) const SCAN: u8 = 0x07;

const FROM: u8 = 1;
const AFTER: u8 = 2;
const TO: u8 = 4;
const SLICES: u8 = 8;

const REVERSE: u8 = 1;
const KEYS_ONLY: u8 = 2;
const LIVE_ONLY: u8 = 4;
const WITH_SIZES: u8 = 8;
const PAST: u8 = 16;
const MARK_PROMISES: u8 = 32;

impl<'a> Scan<'a> {
    /// A value of `rows_max` that requests no rows. The scan only checks that the entire shard is readable.
    pub(crate) const CHECK_ONLY: u32 = 0;
    /// A value of `rows_max` that requests the replica's remaining rows, even if other rows of the range are known to
    /// be lost.
    pub(crate) const SKIP_GAPS: u32 = u32::MAX;

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        let flag = |bit: u8, set: bool| if set { bit } else { 0 };
        let options = self.options;
        out.push(
            flag(REVERSE, options.direction == Direction::Reverse)
                | flag(KEYS_ONLY, options.projection != Projection::Values)
                | flag(WITH_SIZES, options.projection == Projection::Sizes)
                | flag(PAST, options.past.is_some())
                | flag(MARK_PROMISES, options.marks_promises)
                | flag(LIVE_ONLY, options.live_at_ms.is_some()),
        );
        out.extend(options.live_at_ms.into_iter().flat_map(u64::to_le_bytes));
        if let Some(past) = options.past {
            put_past(out, past);
        }
        out.push(
            flag(FROM, self.from.is_some())
                | flag(AFTER, self.after.is_some())
                | flag(TO, self.to.is_some())
                | flag(SLICES, self.slices.is_some()),
        );
        out.extend_from_slice(&self.shard.to_le_bytes());
        out.extend_from_slice(&self.rows_max.to_le_bytes());
        for bound in [self.from, self.after, self.to].into_iter().flatten() {
            put_prefixed(out, bound);
        }
        if let Some(slices) = &self.slices {
            out.extend_from_slice(&slices.to_bytes());
        }
    }

    pub(super) fn read(cursor: &mut Cursor<'a>) -> Result<Scan<'a>, Malformed> {
        let options = read_options(cursor)?;
        let flags = read_flags(cursor, FROM | AFTER | TO | SLICES)?;
        Ok(Scan {
            shard: cursor.u16()?,
            rows_max: cursor.u32()?,
            from: read_bound(cursor, flags & FROM != 0)?,
            after: read_bound(cursor, flags & AFTER != 0)?,
            to: read_bound(cursor, flags & TO != 0)?,
            slices: read_slices(cursor, flags & SLICES != 0)?,
            options,
        })
    }
}

fn put_past(out: &mut Vec<u8>, past: PastView) {
    put_version(out, past.at);
    match past.selection {
        Selection::State => out.push(0),
        Selection::LastChange => out.push(1),
        Selection::Record { attempt } => {
            out.push(2);
            out.extend(attempt.to_le_bytes());
        }
    }
}

fn read_past(cursor: &mut Cursor<'_>) -> Result<PastView, Malformed> {
    let at = read_version(cursor)?;
    let selection = match cursor.u8()? {
        0 => Selection::State,
        1 => Selection::LastChange,
        2 => Selection::Record { attempt: cursor.u32()? },
        _ => return Err(Malformed),
    };
    Ok(PastView { at, selection })
}

fn read_options(cursor: &mut Cursor<'_>) -> Result<ScanOptions, Malformed> {
    let flags = read_flags(cursor, REVERSE | KEYS_ONLY | LIVE_ONLY | WITH_SIZES | PAST | MARK_PROMISES)?;
    Ok(ScanOptions {
        direction: match flags & REVERSE {
            0 => Direction::Forward,
            _ => Direction::Reverse,
        },
        live_at_ms: (flags & LIVE_ONLY != 0).then(|| cursor.u64()).transpose()?,
        past: (flags & PAST != 0).then(|| read_past(cursor)).transpose()?,
        marks_promises: flags & MARK_PROMISES != 0,
        projection: match flags & (KEYS_ONLY | WITH_SIZES) {
            0 => Projection::Values,
            KEYS_ONLY => Projection::Keys,
            WITH_SIZES => return Err(Malformed),
            _ => Projection::Sizes,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::protocol::Message;
    use crate::wire::protocol::tests::assert_encoding;

    fn scan(options: ScanOptions) -> Message<'static> {
        Message::Scan(Scan { shard: 2, rows_max: 3, from: Some(b"a"), after: None, to: None, slices: None, options })
    }

    #[test]
    fn scan_options_and_live_pages_have_fixed_bytes() {
        let page = Message::Page { rows: std::borrow::Cow::default(), resume: Some(b"k"), omits_dead_rows: true };
        let all = scan(ScanOptions {
            direction: Direction::Reverse,
            live_at_ms: Some(0x0102),
            projection: Projection::Keys,
            past: None,
            marks_promises: true,
        });
        let view = PastView {
            at: crate::base::version::Version { hlc: 5, origin: 6 },
            selection: Selection::Record { attempt: 7 },
        };
        let past = scan(ScanOptions { past: Some(view), ..ScanOptions::default() });
        let sizes = scan(ScanOptions { projection: Projection::Sizes, ..ScanOptions::default() });
        let none = scan(ScanOptions::default());
        for (message, kind, body) in [
            (all, 0x07, &b"\x27\x02\x01\0\0\0\0\0\0\x01\x02\0\x03\0\0\0\x01a"[..]),
            (past, 0x07, b"\x10\x05\0\0\0\0\0\0\0\x06\0\0\0\x02\x07\0\0\0\x01\x02\0\x03\0\0\0\x01a"),
            (none, 0x07, b"\0\x01\x02\0\x03\0\0\0\x01a"),
            (sizes, 0x07, b"\x0a\x01\x02\0\x03\0\0\0\x01a"),
            (page, 0x89, b"\x01\x01k\0"),
        ] {
            assert_encoding(&message, kind, body);
            assert_eq!(Message::read(kind, &[&[8], &body[1..]].concat()), Err(Malformed));
        }
    }
}
