//! Bytes that a command writes first and reads afterwards, and that may not fit into memory.

#![expect(clippy::disallowed_methods, reason = "files are rt's business")]

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;

use super::linux::random_u64;

/// Keeps the latest bytes in memory, and the others in a file in `TMPDIR` that has no name. Where no such file can be
/// created, as in a read-only container, all stay in memory.
pub(crate) struct Spool {
    file: Option<File>,
    latest: Vec<u8>,
    memory_bytes: usize,
}

impl Spool {
    pub(crate) fn new(memory_bytes: usize) -> Spool {
        Spool { file: create_private().ok(), latest: Vec::new(), memory_bytes }
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.latest.extend_from_slice(bytes);
        if let Some(file) = &mut self.file
            && self.latest.len() > self.memory_bytes
        {
            file.write_all(&self.latest)?;
            self.latest.clear();
        }
        Ok(())
    }

    pub(crate) fn into_reader(self) -> io::Result<Box<dyn BufRead>> {
        let latest = Cursor::new(self.latest);
        let Some(mut file) = self.file else {
            return Ok(Box::new(latest));
        };
        file.rewind()?;
        Ok(Box::new(BufReader::new(file).chain(latest)))
    }
}

fn create_private() -> io::Result<File> {
    let path = std::env::temp_dir().join(format!("kvstore-{:016x}", random_u64()));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(path)?;
    Ok(file)
}
