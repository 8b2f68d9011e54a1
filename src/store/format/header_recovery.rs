//! Pure. Reconstructs the lost header of a log file from the file's groups.
//!
//! Without the header nothing in the file can be verified, because all checksums are seeded with the header's salt.
//! However, a CRC is linear: each bit of the salt always flips the same bits of the checksum, whatever the other input
//! is. The checksum in one group's head therefore gives 32 linear equations for the salt, which a 32-bit salt solves.
//! That salt is rarely the original one, but it yields the same checksums for every group of the file. The checksum of
//! the group's body confirms the solution.

use super::Owner;
use super::frame::{CRC_FROM, GROUP_HEAD_BYTES, GroupHead, Header, Kind, Log, claims_group, seeded_crc};
use crate::base::limits::DISK_PAGE_BYTES;

/// Reconstructs a header with which the groups of `file` can be read. `id` is the id in the file's name. Returns `None`
/// if the file has no intact group.
#[must_use]
pub(crate) fn recover_header(log: Log, owner: Owner, id: u64, file: &[u8]) -> Option<Header> {
    let mut starts = (DISK_PAGE_BYTES..file.len()).step_by(DISK_PAGE_BYTES);
    starts.find_map(|at| {
        let group = file.get(at..).filter(|page| claims_group(page, id))?;
        let (before, covered) = group.get(..GROUP_HEAD_BYTES)?.split_at(CRC_FROM);
        let mut header = Header {
            log,
            owner,
            id,
            bytes: file.len() as u64,
            salt: solve_salt(covered, u32::from_le_bytes(*before.last_chunk()?))?,
            first_seq: 1,
            prev_id: 0,
        };
        let head = GroupHead::decode(group, &header).ok()?;
        head.body(group, &header)?;
        // If earlier groups are corrupt, the reconstructed file starts after their sequence numbers.
        header.first_seq = match head.kind {
            Kind::Data => head.seq,
            Kind::Seal | Kind::Roll => head.seq + 1,
        };
        Some(header)
    })
}

/// Solves for a salt with which `covered` has this checksum.
fn solve_salt(covered: &[u8], crc: u32) -> Option<u64> {
    let unsalted_crc = seeded_crc(0, covered);
    // Gaussian elimination over GF(2). Each basis element pairs the checksum bits that a salt flips with that salt, and
    // is indexed by the highest flipped bit.
    let mut basis = [(0u32, 0u64); 32];
    for bit in 0..32 {
        let mut salt = 1u64 << bit;
        let mut flipped_bits = seeded_crc(salt, covered) ^ unsalted_crc;
        while let Some(top) = flipped_bits.checked_ilog2() {
            let slot = &mut basis[top as usize];
            if slot.0 == 0 {
                *slot = (flipped_bits, salt);
                break;
            }
            flipped_bits ^= slot.0;
            salt ^= slot.1;
        }
    }
    let mut remaining = crc ^ unsalted_crc;
    let mut salt = 0;
    while let Some(top) = remaining.checked_ilog2() {
        let (flipped_bits, basis_salt) = basis[top as usize];
        if flipped_bits == 0 {
            return None;
        }
        remaining ^= flipped_bits;
        salt ^= basis_salt;
    }
    Some(salt)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::format::frame::{Chain, group_bytes};
    use crate::store::format::log_reader::{End, LogReader};

    const PAGE: usize = DISK_PAGE_BYTES;

    #[test]
    fn a_log_file_is_readable_without_its_header() {
        let mut rng = fastrand::Rng::with_seed(4);
        for log in [Log::Wal, Log::Manifest] {
            for _ in 0..50 {
                let header = Header {
                    log,
                    owner: Owner { node: 9, shard: 0 },
                    id: rng.u64(..),
                    bytes: 0,
                    salt: rng.u64(..),
                    first_seq: rng.u64(1..u64::MAX / 2),
                    prev_id: 0,
                };
                let mut file = vec![0; PAGE];
                let mut chain = Chain::new(&header);
                let bodies: [&[u8]; 3] = [b"first", &[7; 5000], b"third"];
                for body in bodies {
                    let at = file.len();
                    file.resize(at + group_bytes(body.len()), 0);
                    chain.data(body, &mut file[at..]);
                }
                file.resize(file.len() + 2 * PAGE, 0);
                chain.mark(Kind::Seal, &mut file[5 * PAGE..6 * PAGE]);
                let found = recover_header(log, header.owner, header.id, &file).expect("intact groups");
                assert_eq!(found.first_seq, header.first_seq);
                let mut walk = LogReader::new(&file, found, 0, u64::MAX);
                assert!(walk.by_ref().map(|group| group.body).eq(bodies));
                assert_eq!(walk.end(), End::Clean);
                // If the first group is corrupt too, the second group determines the first readable sequence number.
                file[PAGE + 60] ^= 1;
                let found = recover_header(log, header.owner, header.id, &file).expect("intact groups");
                assert_eq!(found.first_seq, header.first_seq + 1);
                assert_eq!(recover_header(log, header.owner, header.id ^ 1, &file), None);
            }
        }
    }
}
