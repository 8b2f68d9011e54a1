//! Pure. The token with which a watch resumes, which clients see as `next`.
//!
//! ```text
//! token  = "0" | "1" base64url(short) | "2" base64url(full) | "3" base64url(full, CRC-32 of full u32)
//! short  = fingerprint of the feeds u64, passed_ms varint, (number varint)*
//! full   = keys u32, fingerprint u64, count varint, (member u32)*, passed_ms varint, source*
//! source = flags u8, feed u64, number varint, [durable position]       flags = 1 REPORTS_EXPIRIES, 2 DURABLE
//! ```
//!
//! The token `0` matches no watch. The short form is that of releases up to 0.11.0, and is still used where the full
//! one would be too long. Form 2 is only read, because without a checksum a damaged position can skip changes. The
//! leading digit also keeps a token from looking like a command line flag.
//!
//! A token is not signed, so any of its numbers may be forged. It never says which keys are read.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::base::changefeed::FeedPosition;
use crate::base::changefeed::durable::{DurablePosition, StateReason};
use crate::base::codec::{Cursor, Short, put_varint};
use crate::base::limits::{MEMBERS_MAX, WATCH_TOKEN_BYTES_MAX};

const REPORTS_EXPIRIES: u8 = 1;
const DURABLE: u8 = 2;
/// The longest token of form 2 that still fits when it is sent back with a checksum.
const FORM_2_BYTES_MAX: usize = WATCH_TOKEN_BYTES_MAX - 6;

/// Where a watch begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WatchStart {
    /// With the changes from now on.
    Present,
    /// With the whole state.
    State(StateReason),
    After(ResumeToken),
}

/// The position of a watch in all its sources. The default is the token `0`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResumeToken {
    /// For the short form: a hash of the watched keys, and of the feed and slices of each source.
    pub(super) feeds_fingerprint: u64,
    /// The latest expiry time that the client knows to have passed.
    pub(super) passed_ms: u64,
    pub(super) positions: Positions,
}

/// How far each source has been sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Positions {
    /// Only the sequence number in each feed. Each byte of a token can be one, so they must take little memory.
    Short(Vec<u64>),
    Full(SourceIds, Vec<SourcePosition>),
}

impl Default for Positions {
    fn default() -> Positions {
        Positions::Short(Vec::new())
    }
}

impl Positions {
    pub(super) fn count(&self) -> usize {
        match self {
            Positions::Short(numbers) => numbers.len(),
            Positions::Full(_, positions) => positions.len(),
        }
    }
}

/// Identifies the sources of a watch in the same way on every node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SourceIds {
    /// A hash of the watched keys.
    pub keys: u32,
    /// A hash of the watched keys, and of which member is read for which slices.
    pub fingerprint: u64,
    /// The hashes of the members' names. Each slice is read from the first of them that is one of its replicas.
    pub members: Vec<u32>,
}

/// How far one source has been sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SourcePosition {
    pub feed: FeedPosition,
    pub reports_expiries: bool,
    pub durable: Option<DurablePosition>,
}

impl WatchStart {
    /// Parses a token. An invalid one is no error, because another release may have written it.
    pub(crate) fn parse(text: &[u8]) -> WatchStart {
        if text == b"0" {
            return WatchStart::State(StateReason::Start);
        }
        ResumeToken::parse(text).map_or(WatchStart::State(StateReason::BadToken), WatchStart::After)
    }
}

impl ResumeToken {
    fn parse(text: &[u8]) -> Option<ResumeToken> {
        let (form, encoded) = text.split_first()?;
        let bytes = URL_SAFE_NO_PAD.decode(encoded).ok()?;
        let token = match form {
            b'1' => ResumeToken::read_short(&mut Cursor::new(&bytes)),
            b'2' if text.len() <= FORM_2_BYTES_MAX => ResumeToken::read_full(&mut Cursor::new(&bytes)),
            b'3' if text.len() <= WATCH_TOKEN_BYTES_MAX => {
                let (full, checksum) = bytes.split_last_chunk()?;
                if crc32fast::hash(full) != u32::from_le_bytes(*checksum) {
                    return None;
                }
                ResumeToken::read_full(&mut Cursor::new(full))
            }
            _ => return None,
        };
        token.ok().filter(|token| token.positions.count() > 0)
    }

    fn read_short(cursor: &mut Cursor<'_>) -> Result<ResumeToken, Short> {
        let feeds_fingerprint = cursor.u64()?;
        let passed_ms = cursor.varint()?;
        let mut numbers = Vec::new();
        while !cursor.is_empty() {
            numbers.push(cursor.varint()?);
        }
        Ok(ResumeToken { feeds_fingerprint, passed_ms, positions: Positions::Short(numbers) })
    }

    fn read_full(cursor: &mut Cursor<'_>) -> Result<ResumeToken, Short> {
        let mut sources = SourceIds { keys: cursor.u32()?, fingerprint: cursor.u64()?, members: Vec::new() };
        let count = cursor.varint()?;
        if count > MEMBERS_MAX as u64 {
            return Err(Short);
        }
        for _ in 0..count {
            sources.members.push(cursor.u32()?);
        }
        let passed_ms = cursor.varint()?;
        let mut positions = Vec::new();
        while !cursor.is_empty() {
            let flags = cursor.u8()?;
            let feed = FeedPosition { feed: cursor.u64()?, number: cursor.varint()? };
            let durable = if flags & DURABLE == 0 { None } else { Some(DurablePosition::read(cursor)?) };
            positions.push(SourcePosition { feed, reports_expiries: flags & REPORTS_EXPIRIES != 0, durable });
        }
        Ok(ResumeToken { feeds_fingerprint: 0, passed_ms, positions: Positions::Full(sources, positions) })
    }

    fn short_text(&self, numbers: impl Iterator<Item = u64>) -> String {
        let mut bytes = self.feeds_fingerprint.to_le_bytes().to_vec();
        put_varint(&mut bytes, self.passed_ms);
        for number in numbers {
            put_varint(&mut bytes, number);
        }
        format!("1{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    fn full_text(&self, sources: &SourceIds, positions: &[SourcePosition]) -> String {
        let mut bytes = sources.keys.to_le_bytes().to_vec();
        bytes.extend(sources.fingerprint.to_le_bytes());
        put_varint(&mut bytes, sources.members.len() as u64);
        bytes.extend(sources.members.iter().flat_map(|member| member.to_le_bytes()));
        put_varint(&mut bytes, self.passed_ms);
        for position in positions {
            let flags = if position.reports_expiries { REPORTS_EXPIRIES } else { 0 };
            bytes.push(flags | if position.durable.is_some() { DURABLE } else { 0 });
            bytes.extend(position.feed.feed.to_le_bytes());
            put_varint(&mut bytes, position.feed.number);
            if let Some(durable) = &position.durable {
                durable.put(&mut bytes);
            }
        }
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        format!("3{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl fmt::Display for ResumeToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.positions.count() == 0 {
            return out.write_str("0");
        }
        match &self.positions {
            Positions::Short(numbers) => out.write_str(&self.short_text(numbers.iter().copied())),
            Positions::Full(sources, positions) => {
                let full = self.full_text(sources, positions);
                if full.len() <= WATCH_TOKEN_BYTES_MAX {
                    return out.write_str(&full);
                }
                out.write_str(&self.short_text(positions.iter().map(|position| position.feed.number)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_token_of_many_sources_keeps_only_their_numbers() {
        let text = format!("1{}", URL_SAFE_NO_PAD.encode([0; 9 + 10_000]));
        let token = ResumeToken::parse(text.as_bytes()).unwrap();
        assert_eq!(token.positions, Positions::Short(vec![0; 10_000]));
        assert_eq!(token.to_string(), text);
    }

    #[test]
    fn a_token_with_a_wrong_character_or_without_its_end_is_bad() {
        let position = SourcePosition { feed: FeedPosition { feed: 7, number: 20 }, ..SourcePosition::default() };
        let sources = SourceIds { keys: 1, fingerprint: 2, members: vec![3] };
        let positions = Positions::Full(sources, vec![position; 3]);
        let token = ResumeToken { feeds_fingerprint: 0, passed_ms: 4, positions };
        let text = token.to_string().into_bytes();
        assert_eq!(WatchStart::parse(&text), WatchStart::After(token));

        let bad = WatchStart::State(StateReason::BadToken);
        for at in 1..text.len() {
            assert_eq!(WatchStart::parse(&text[..at]), bad, "cut at {at}");
            for wrong in (0..=u8::MAX).filter(|wrong| *wrong != text[at]) {
                let mut damaged = text.clone();
                damaged[at] = wrong;
                assert_eq!(WatchStart::parse(&damaged), bad, "{wrong} at {at}");
            }
        }
    }
}
