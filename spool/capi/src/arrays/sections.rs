//! The files of named arrays; docs/formats/spool-format.md has the format. They consist of sections with a checksum for
//! each chunk, so that a rank reads and verifies only the cells that it needs.

use super::ArrayError;
use super::cells::Span;
use dc_spool::checkpoint::stream_offset;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const MAGIC: &[u8; 8] = b"dcCELL\x01\n";
const PREFIX_BYTES: u64 = 16;
const CHUNK_BYTES: usize = 4096;
const STORED_CHUNK_BYTES: usize = CHUNK_BYTES + 4;
const READ_BYTES_MAX: usize = 64 * CHUNK_BYTES;

fn stored_bytes(bytes: usize) -> usize {
    bytes + bytes.div_ceil(CHUNK_BYTES) * (STORED_CHUNK_BYTES - CHUNK_BYTES)
}

pub fn encode_section(bytes: &[u8]) -> Vec<u8> {
    let mut stored = Vec::with_capacity(stored_bytes(bytes.len()));
    for chunk in bytes.chunks(CHUNK_BYTES) {
        stored.extend_from_slice(chunk);
        stored.extend(crc32c::crc32c(chunk).to_le_bytes());
    }
    stored
}

/// The beginning of a file. Its header may be empty.
pub fn encode_start(header: &[u8]) -> Vec<u8> {
    [MAGIC, &(header.len() as u64).to_le_bytes()[..], &encode_section(header)].concat()
}

pub fn name_as_header(path: &Path) -> &[u8] {
    path.file_name().unwrap_or_default().as_encoded_bytes()
}

/// Reads the sections of a file in their order.
pub struct SectionReader {
    file: File,
    path: PathBuf,
    header_bytes: usize,
    /// Where the next section begins.
    offset: u64,
}

impl SectionReader {
    /// Opens a file at the section after its header.
    pub fn open(path: &Path) -> Result<Self, ArrayError> {
        Self::open_at(path, 0)?.ok_or_else(|| ArrayError::Damaged(path.to_owned()))
    }

    pub fn open_checkpoint(path: &Path) -> Result<Self, ArrayError> {
        Self::open_at(path, stream_offset(path)?)?.ok_or_else(|| ArrayError::NotByCell(path.to_owned()))
    }

    fn open_at(path: &Path, start: u64) -> Result<Option<Self>, ArrayError> {
        let file = File::open(path).map_err(ArrayError::file(path))?;
        let file_bytes = file.metadata().map_err(ArrayError::file(path))?.len();
        if file_bytes < start + PREFIX_BYTES {
            return Ok(None);
        }
        let mut prefix = [[0; 8]; 2];
        file.read_exact_at(prefix.as_flattened_mut(), start).map_err(ArrayError::file(path))?;
        let header_bytes = u64::from_le_bytes(prefix[1]);
        if prefix[0] != *MAGIC || header_bytes > file_bytes {
            return Ok(None);
        }
        let header_bytes = header_bytes as usize;
        let offset = start + PREFIX_BYTES + stored_bytes(header_bytes) as u64;
        Ok(Some(Self { file, path: path.to_owned(), header_bytes, offset }))
    }

    /// Reads the header. No section may have been read before.
    pub fn header(&mut self) -> Result<Vec<u8>, ArrayError> {
        self.offset -= stored_bytes(self.header_bytes) as u64;
        self.read_whole(self.header_bytes)
    }

    /// Fails unless the header is the file's name. The checksums do not notice a file in another's place.
    pub fn check_name(&mut self) -> Result<(), ArrayError> {
        if self.header()? != name_as_header(&self.path) {
            return Err(ArrayError::Damaged(self.path.clone()));
        }
        Ok(())
    }

    /// Fails if the file ends within the sections that were passed.
    pub fn check_length(&self) -> Result<(), ArrayError> {
        if self.file.metadata().map_err(ArrayError::file(&self.path))?.len() < self.offset {
            return Err(ArrayError::Damaged(self.path.clone()));
        }
        Ok(())
    }

    pub fn skip(&mut self, sections: usize, bytes: usize) {
        self.offset += (sections * stored_bytes(bytes)) as u64;
    }

    pub fn read_whole(&mut self, bytes: usize) -> Result<Vec<u8>, ArrayError> {
        let mut whole = vec![0; bytes];
        self.read_spans(bytes, 1, &[Span { source: 0, target: 0, cells: bytes }], &mut whole)?;
        Ok(whole)
    }

    /// Copies some of the `cells` of the next section into `target`. The spans ascend in their sources.
    pub fn read_spans(
        &mut self,
        cells: usize,
        cell_bytes: usize,
        spans: &[Span],
        target: &mut [u8],
    ) -> Result<(), ArrayError> {
        let section_bytes = cells * cell_bytes;
        let mut stored = Vec::new();
        let mut loaded = 0..0;
        for (index, span) in spans.iter().enumerate() {
            let mut wanted = span.source_bytes(cell_bytes);
            let mut place = span.target * cell_bytes;
            while !wanted.is_empty() {
                if !loaded.contains(&wanted.start) {
                    let start = wanted.start - wanted.start % CHUNK_BYTES;
                    loaded = start..end_of_read(start, &spans[index..], cell_bytes).min(section_bytes);
                    stored.resize(stored_bytes(loaded.len()), 0);
                    self.read_chunks(start, &mut stored)?;
                }
                let inside = wanted.start % CHUNK_BYTES;
                let chunk = stored_bytes(wanted.start - inside - loaded.start);
                let bytes = wanted.len().min(CHUNK_BYTES - inside);
                target[place..][..bytes].copy_from_slice(&stored[chunk + inside..][..bytes]);
                wanted.start += bytes;
                place += bytes;
            }
        }
        self.offset += stored_bytes(section_bytes) as u64;
        Ok(())
    }

    fn read_chunks(&self, start: usize, stored: &mut [u8]) -> Result<(), ArrayError> {
        let damaged = || ArrayError::Damaged(self.path.clone());
        match self.file.read_exact_at(stored, self.offset + stored_bytes(start) as u64) {
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Err(damaged()),
            read => read.map_err(ArrayError::file(&self.path))?,
        }
        for chunk in stored.chunks(STORED_CHUNK_BYTES) {
            let (values, checksum) = chunk.split_last_chunk().ok_or_else(damaged)?;
            if crc32c::crc32c(values) != u32::from_le_bytes(*checksum) {
                return Err(damaged());
            }
        }
        Ok(())
    }
}

/// Where one read from the chunk at `start` ends: before the first chunk that no span needs.
fn end_of_read(start: usize, spans: &[Span], cell_bytes: usize) -> usize {
    let mut end = start;
    for wanted in spans.iter().map(|span| span.source_bytes(cell_bytes)) {
        if wanted.start >= end + CHUNK_BYTES || end >= start + READ_BYTES_MAX {
            break;
        }
        end = wanted.end.next_multiple_of(CHUNK_BYTES);
    }
    end.min(start + READ_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_chunks_of_the_wanted_cells_are_read_and_verified() {
        let values = Vec::from_iter((0..900_000u32).map(|at| (at % 251) as u8));
        let mut bytes = [encode_start(b"{}"), encode_section(&values), encode_section(b"end")].concat();
        bytes[20_000] ^= 1;
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        let mut reader = SectionReader::open(file.path()).unwrap();
        assert_eq!(reader.header().unwrap(), b"{}");
        let spans = [
            Span { source: 1365, target: 290_000, cells: 2 },
            Span { source: 10_000, target: 0, cells: 290_000 },
        ];
        let mut read = vec![0; 870_006];
        reader.read_spans(300_000, 3, &spans, &mut read).unwrap();
        assert!(read == [&values[30_000..], &values[4095..4101]].concat());
        assert_eq!(reader.read_whole(3).unwrap(), b"end");
        let whole = SectionReader::open(file.path()).unwrap().read_whole(900_000);
        assert!(matches!(whole, Err(ArrayError::Damaged(_))));
    }

    #[test]
    fn the_stored_bytes_stay_the_same() {
        assert_eq!(encode_start(b"123456789"), b"dcCELL\x01\n\x09\0\0\0\0\0\0\x00123456789\x83\x92\x06\xe3");
    }
}
