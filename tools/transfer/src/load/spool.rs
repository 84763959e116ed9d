//! Keeps the parts of an export's collections until their roots come. A scan has them in any order, so they
//! may be most of the input, and go to a temporary file.

use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom, Write};

use bytes::Bytes;
use ramkeep_command_runtime::Failure;
use tempfile::SpooledTempFile;

/// Bytes of a temporary file that stay in memory.
const MAX_IN_MEMORY: usize = 64 << 20;

pub(super) fn temporary_file() -> SpooledTempFile {
    SpooledTempFile::new(MAX_IN_MEMORY)
}

pub(super) fn spool_failed(error: &io::Error) -> Failure {
    Failure::new(format_args!(
        "cannot keep rows in {}: {error}; name a directory with room in TMPDIR",
        std::env::temp_dir().display()
    ))
}

struct SpooledPart {
    number: u32,
    offset: u64,
    length: usize,
}

/// The parts of collections that wait for their roots.
pub(super) struct PartSpool {
    file: SpooledTempFile,
    /// The locations of the parts, by collection id.
    parts: BTreeMap<u64, Vec<SpooledPart>>,
}

impl PartSpool {
    pub(super) fn new() -> Self {
        Self { file: temporary_file(), parts: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, id: u64, number: u32, value: &[u8]) -> io::Result<()> {
        let part =
            SpooledPart { number, offset: self.file.seek(SeekFrom::End(0))?, length: value.len() };
        self.file.write_all(value)?;
        self.parts.entry(id).or_default().push(part);
        Ok(())
    }

    pub(super) fn has(&self, id: u64) -> bool {
        self.parts.contains_key(&id)
    }

    /// The numbers and values of a collection's parts, in the order in which they came.
    pub(super) fn parts(&mut self, id: u64) -> io::Result<Vec<(u32, Bytes)>> {
        let mut all = Vec::new();
        for part in self.parts.get(&id).into_iter().flatten() {
            let mut value = vec![0; part.length];
            self.file.seek(SeekFrom::Start(part.offset))?;
            self.file.read_exact(&mut value)?;
            all.push((part.number, value.into()));
        }
        Ok(all)
    }
}
