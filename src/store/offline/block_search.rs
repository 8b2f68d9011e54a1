//! Pure. Finds the blocks of a table without its index. This is possible because each block ends with its own length
//! and a checksum, which also covers the block's offset.

use crate::store::format::table::{BLOCK_TRAILER_BYTES, BlockType, verify};

/// An intact block that was found in a part of a table file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FoundBlock {
    pub(super) kind: BlockType,
    /// The block's start offset within the searched bytes. `to` is its end offset.
    pub(super) from: usize,
    pub(super) to: usize,
}

/// Returns the block at the start of `piece`, which was read from `offset` of the file. Returns `None` if that block is
/// corrupt or extends beyond `piece`.
pub(super) fn first(piece: &[u8], table: u64, offset: u64) -> Option<FoundBlock> {
    search(piece, table, offset, |from| from == 0)
}

/// Returns the intact block in `piece` that ends first, wherever it begins.
pub(super) fn any(piece: &[u8], table: u64, offset: u64) -> Option<FoundBlock> {
    search(piece, table, offset, |_| true)
}

fn search(piece: &[u8], table: u64, offset: u64, may_begin: impl Fn(usize) -> bool) -> Option<FoundBlock> {
    let trailers = piece.windows(BLOCK_TRAILER_BYTES).enumerate();
    trailers
        .filter_map(|(at, trailer)| {
            let kind = match trailer {
                [1, 0 | 1, ..] => BlockType::Data,
                [2, 0, ..] => BlockType::Index,
                [3, 0, ..] => BlockType::Filter,
                [4, 0, ..] => BlockType::Props,
                _ => return None,
            };
            let payload = u32::from_le_bytes(*trailer.get(2..)?.first_chunk()?);
            let from = at.checked_sub(usize::try_from(payload).ok()?)?;
            let to = at + BLOCK_TRAILER_BYTES;
            let block = piece.get(from..to).filter(|_| may_begin(from))?;
            verify(block, kind, table, offset + from as u64).ok()?;
            Some(FoundBlock { kind, from, to })
        })
        .next()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::format::table::seal;

    /// Builds consecutive blocks of various lengths. Returns their bytes, and their start offsets followed by the total
    /// length.
    fn file() -> (Vec<u8>, Vec<usize>) {
        let mut rng = fastrand::Rng::with_seed(3);
        let mut file = Vec::new();
        let mut starts = Vec::new();
        for len in [0, 1, 9, 300, 5000, 40] {
            // Small byte values make sequences that resemble trailers frequent.
            let mut block: Vec<u8> = (0..len).map(|_| rng.u8(..3)).collect();
            starts.push(file.len());
            seal(&mut block, BlockType::Data, 7, file.len() as u64);
            file.extend_from_slice(&block);
        }
        starts.push(file.len());
        (file, starts)
    }

    #[test]
    fn consecutive_blocks_are_found_one_by_one() {
        let (file, starts) = file();
        for pair in starts.windows(2) {
            let found = first(&file[pair[0]..], 7, pair[0] as u64).expect("a block");
            assert_eq!((found.from, found.to), (0, pair[1] - pair[0]));
            assert_eq!(first(&file[pair[0]..], 8, pair[0] as u64), None);
            assert_eq!(first(&file[pair[0]..pair[1] - 1], 7, pair[0] as u64), None);
        }
    }

    #[test]
    fn the_block_after_a_damaged_one_is_found() {
        let (file, starts) = file();
        for (at, pair) in starts.windows(2).enumerate() {
            for byte in [pair[0], pair[1] - 1, pair[1] - 7] {
                let mut bad = file.clone();
                bad[byte] ^= 4;
                let rest = &bad[pair[0]..];
                assert_eq!(first(rest, 7, pair[0] as u64), None, "byte {byte}");
                let next = any(rest, 7, pair[0] as u64).map(|block| pair[0] + block.from);
                let expected = starts[at + 1..starts.len() - 1].first().copied();
                assert_eq!(next, expected, "byte {byte}");
            }
        }
    }
}
