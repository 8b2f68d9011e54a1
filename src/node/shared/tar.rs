//! Pure. The headers and padding of a tar archive (POSIX ustar).

pub(crate) const BLOCK_BYTES: usize = 512;
/// The size of the path field. The paths in a data directory take 36 bytes.
const PATH_BYTES_MAX: usize = 100;
/// The size of the field that holds the first folder of a longer path.
const FOLDER_BYTES_MAX: usize = 155;

/// The end-of-archive marker, which follows the last file.
pub(crate) static END: [u8; 2 * BLOCK_BYTES] = [0; 2 * BLOCK_BYTES];

/// The header of a file that only its owner may read. `mtime_s` is the modification time, in seconds since 1970.
pub(crate) fn header(path: &str, bytes: u64, mtime_s: u64) -> [u8; BLOCK_BYTES] {
    let mut block = [0; BLOCK_BYTES];
    let mut put = |at: usize, field: &[u8]| block[at..at + field.len()].copy_from_slice(field);
    let (folder, path) = path.split_once('/').filter(|_| path.len() > PATH_BYTES_MAX).unwrap_or(("", path));
    put(345, &folder.as_bytes()[..folder.len().min(FOLDER_BYTES_MAX)]);
    put(0, &path.as_bytes()[..path.len().min(PATH_BYTES_MAX)]);
    // Mode, user, group.
    put(100, b"0000600");
    put(108, b"0000000");
    put(116, b"0000000");
    put(124, &number(bytes));
    put(136, &number(mtime_s));
    // The checksum field counts as spaces while the sum is computed. The `0` marks a regular file.
    put(148, b"        0");
    put(257, b"ustar");
    put(263, b"00");
    let sum: u32 = block.iter().copied().map(u32::from).sum();
    block[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    block
}

/// The padding that follows a file of this length.
pub(crate) fn padding(bytes: u64) -> &'static [u8] {
    &END[..(bytes.next_multiple_of(BLOCK_BYTES as u64) - bytes) as usize]
}

/// Encodes a number as eleven octal digits or, from 8 GiB on, in the binary format of GNU tar.
fn number(value: u64) -> Vec<u8> {
    if value < 1 << 33 {
        format!("{value:011o}").into_bytes()
    } else {
        [&[0x80, 0, 0, 0][..], &value.to_be_bytes()].concat()
    }
}
