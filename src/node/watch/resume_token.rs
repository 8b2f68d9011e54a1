//! Pure. The token with which a watch resumes, which clients see as `next`.
//!
//! ```text
//! token    = "0" | "4" base64url(content, CRC-32 of the watched keys and the content u32)
//! content  = clock_ms varint, position*
//! position = flags u8, [member u32, shard u16], [feed u64, number varint], [durable position]
//! flags    = 1 SOURCE, 2 FEED, 4 DURABLE       Without SOURCE, it is the next shard of the same member.
//! ```
//!
//! The token `0` matches no watch. Earlier releases have used the digits up to 3. The digit also keeps a token from
//! looking like a command line flag.
//!
//! A token is not signed, so any of its numbers may be forged. It never says which keys are read.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::base::changefeed::durable::{DurablePosition, StateReason};
use crate::base::changefeed::{FeedPosition, WatchedKeys};
use crate::base::codec::{Cursor, Short, put_varint};
use crate::base::limits::WATCH_TOKEN_BYTES_MAX;

/// The token of a stream that cannot be resumed.
pub(crate) const NO_TOKEN: &str = "0";
const FORM: char = '4';

const SOURCE: u8 = 1;
const FEED: u8 = 2;
const DURABLE: u8 = 4;

/// Where a watch begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WatchStart {
    /// With the changes from now on.
    Present,
    /// With the whole state.
    State(StateReason),
    After(ResumeToken),
}

/// How far a client has got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResumeToken {
    /// The client may have been told of any expiry up to this time.
    pub(super) clock_ms: u64,
    /// By the hash of the member's name, and the shard.
    pub(super) positions: BTreeMap<(u32, u16), Position>,
}

/// A point in the changes of one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub feed: FeedPosition,
    pub durable: Option<DurablePosition>,
}

impl WatchStart {
    /// Parses the token for a watch of `keys`. An invalid one is no error, because another release may have written it.
    pub(crate) fn parse(text: &[u8], keys: &WatchedKeys) -> WatchStart {
        if text == NO_TOKEN.as_bytes() {
            return WatchStart::State(StateReason::Start);
        }
        ResumeToken::parse(text, keys).map_or(WatchStart::State(StateReason::BadToken), WatchStart::After)
    }
}

/// Returns the checksum that ends a token. It detects both damage and a token for other keys.
pub(crate) fn checksum(keys: &WatchedKeys, content: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    for part in [&[u8::from(keys.exact)], &keys.prefix[..], content] {
        hasher.update(part);
    }
    hasher.finalize().to_le_bytes()
}

impl ResumeToken {
    fn parse(text: &[u8], keys: &WatchedKeys) -> Option<ResumeToken> {
        let encoded = text.strip_prefix(&[FORM as u8]).filter(|_| text.len() <= WATCH_TOKEN_BYTES_MAX)?;
        let bytes = URL_SAFE_NO_PAD.decode(encoded).ok()?;
        let (content, _) = bytes.split_last_chunk().filter(|(content, sum)| checksum(keys, content) == **sum)?;
        ResumeToken::read(&mut Cursor::new(content)).ok()
    }

    fn read(cursor: &mut Cursor<'_>) -> Result<ResumeToken, Short> {
        let mut token = ResumeToken { clock_ms: cursor.varint()?, positions: BTreeMap::new() };
        let mut source = (0, 0_u16);
        while !cursor.is_empty() {
            let flags = cursor.u8()?;
            source =
                if flags & SOURCE == 0 { (source.0, source.1.wrapping_add(1)) } else { (cursor.u32()?, cursor.u16()?) };
            let mut position = Position::default();
            if flags & FEED != 0 {
                position.feed = FeedPosition { feed: cursor.u64()?, number: cursor.varint()? };
            }
            if flags & DURABLE != 0 {
                position.durable = Some(DurablePosition::read(cursor)?);
            }
            if position != Position::default() {
                token.positions.insert(source, position);
            }
        }
        Ok(token)
    }

    /// Returns the text of this token. If there are too many shards, it has only one kind of positions, or is
    /// [`NO_TOKEN`].
    pub(crate) fn text(&self, keys: &WatchedKeys) -> String {
        let mut texts = [FEED | DURABLE, DURABLE, FEED].into_iter().map(|kinds| self.text_with(keys, kinds));
        texts.find(|text| text.len() <= WATCH_TOKEN_BYTES_MAX).unwrap_or_else(|| NO_TOKEN.to_owned())
    }

    fn text_with(&self, keys: &WatchedKeys, kinds: u8) -> String {
        let mut bytes = Vec::new();
        put_varint(&mut bytes, self.clock_ms);
        let mut following = None;
        for (&(member, shard), position) in &self.positions {
            let durable = position.durable.filter(|_| kinds & DURABLE != 0);
            let has_feed = position.feed != FeedPosition::default() && (kinds & FEED != 0 || durable.is_none());
            let names_source = following.replace((member, shard.wrapping_add(1))) != Some((member, shard));
            let flags = [(names_source, SOURCE), (has_feed, FEED), (durable.is_some(), DURABLE)];
            bytes.push(flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).sum());
            if names_source {
                bytes.extend(member.to_le_bytes());
                bytes.extend(shard.to_le_bytes());
            }
            if has_feed {
                bytes.extend(position.feed.feed.to_le_bytes());
                put_varint(&mut bytes, position.feed.number);
            }
            if let Some(durable) = durable {
                durable.put(&mut bytes);
            }
        }
        bytes.extend(checksum(keys, &bytes));
        format!("{FORM}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a token of three members, with numbers as large as those of a busy cluster.
    fn token_of(shards: u16) -> ResumeToken {
        let (clock_ms, seq) = (1_800_000_000_000, 100_000_000);
        let (floor_ms, expired_ms) = (clock_ms - 4000, clock_ms);
        let durable = DurablePosition { run: 7, read_seq: seq, clock_ms, sent_seq: seq - 2000, floor_ms, expired_ms };
        let position = Position { feed: FeedPosition { feed: 7, number: seq }, durable: Some(durable) };
        ResumeToken { clock_ms, positions: (0..shards).map(|at| ((u32::from(at % 3), at / 3), position)).collect() }
    }

    #[test]
    fn a_token_of_many_shards_keeps_what_fits() {
        let keys = WatchedKeys::default();
        for (shards, expected) in
            [(140, Some((true, true))), (210, Some((false, true))), (400, Some((true, false))), (420, None)]
        {
            let kinds = ResumeToken::parse(token_of(shards).text(&keys).as_bytes(), &keys).map(|token| {
                assert_eq!(token.positions.len(), usize::from(shards));
                let position = token.positions[&(0, 0)];
                (position.feed.feed != 0, position.durable.is_some())
            });
            assert_eq!(kinds, expected, "{shards}");
        }
    }

    #[test]
    fn a_token_with_a_wrong_character_or_without_its_end_is_bad() {
        let keys = WatchedKeys::default();
        let text = token_of(4).text(&keys).into_bytes();
        assert_eq!(WatchStart::parse(&text, &keys), WatchStart::After(token_of(4)));

        let bad = WatchStart::State(StateReason::BadToken);
        assert_eq!(WatchStart::parse(&text, &WatchedKeys { exact: true, ..keys.clone() }), bad);
        for at in 1..text.len() {
            assert_eq!(WatchStart::parse(&text[..at], &keys), bad, "cut at {at}");
            for wrong in (0..=u8::MAX).filter(|wrong| *wrong != text[at]) {
                let mut damaged = text.clone();
                damaged[at] = wrong;
                assert_eq!(WatchStart::parse(&damaged, &keys), bad, "{wrong} at {at}");
            }
        }
    }
}
