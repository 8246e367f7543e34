//! Reads the values of one Zarr array from its chunks.

use super::metadata::{ArrayLayout, ElementType};
use super::{ZarrError, attributes, codecs};
use crate::DomainError;
use crate::dataset::UNPACKED_BYTES_MAX;
use crate::file::datasets::try_alloc_buffer;
use crate::netcdf::NetCdfType;
use dc_sys::files::read_open_input;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

/// How much of the chunks that successive rows share is kept, unless a single row needs more.
const CACHE_BYTES: u64 = 256 << 20;
/// The most bytes of the chunks that a single row needs.
const ROW_CHUNKS_BYTES_MAX: u64 = 2 * UNPACKED_BYTES_MAX;
/// A list of more texts than this is left out.
const LABELS_MAX: u64 = 1 << 20;
/// The most bytes of a chunk of texts, and of a list of texts that are padded to one length.
const TEXT_BYTES_MAX: u64 = 32 << 20;

#[derive(Debug)]
pub(super) struct ZarrArray {
    directory: PathBuf,
    layout: ArrayLayout,
    /// Decoded chunks by their indices; `None` for one that has no file.
    cache: BTreeMap<Vec<u64>, Option<Vec<u8>>>,
}

impl ZarrArray {
    pub fn new(directory: &Path, layout: ArrayLayout) -> Self {
        Self { directory: directory.to_owned(), layout, cache: BTreeMap::new() }
    }

    pub fn chunk_lengths(&self) -> &[u64] {
        &self.layout.chunk
    }

    fn read_chunk(&self, indices: &[u64], bytes_max: u64) -> Result<Option<Vec<u8>>, ZarrError> {
        if bytes_max > UNPACKED_BYTES_MAX {
            return Err(DomainError::ChunksTooLarge { bytes: bytes_max }.into());
        }
        let path = self.directory.join(self.layout.keys.file_name(indices));
        let mut bytes = match path.metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            // The opening of a named pipe would wait for a writer.
            Ok(found) if found.file_type().is_fifo() => {
                return Err(io::Error::other("a chunk is a pipe").into());
            }
            _ => read_open_input(&File::open(path)?, UNPACKED_BYTES_MAX)?,
        };
        for codec in self.layout.codecs.iter().rev() {
            bytes = codecs::decode(codec, bytes, bytes_max)?;
        }
        Ok(Some(bytes))
    }

    /// The distance between neighbours along an axis of a chunk, in values.
    fn stride(&self, axis: usize) -> u64 {
        let chunk = &self.layout.chunk;
        let faster = if self.layout.is_fortran_order { &chunk[..axis] } else { &chunk[axis + 1..] };
        faster.iter().product()
    }

    /// Reads the row of the last axis that contains byte `at`. Returns its offset and its big-endian values.
    pub fn read_row(&mut self, kind: NetCdfType, at: u64) -> Result<(u64, Vec<u8>), ZarrError> {
        let ArrayLayout { shape, chunk, fill, is_big_endian, .. } = &self.layout;
        let size = usize::from(kind.bytes());
        let last = shape.len() - 1;
        let row_bytes = shape[last] * size as u64;
        let chunk_bytes = chunk.iter().product::<u64>() * size as u64;
        let fill = match fill.is_null() {
            true => vec![0; size],
            false => attributes::encode_number(fill, kind).ok_or(ZarrError::Metadata("fill_value"))?,
        };
        let mut indices = vec![0; shape.len()];
        let mut first = 0;
        let mut rest = at / row_bytes;
        for axis in (0..last).rev() {
            let position = rest % shape[axis];
            rest /= shape[axis];
            indices[axis] = position / chunk[axis];
            first += (position % chunk[axis] * self.stride(axis)) as usize;
        }
        if !self.cache.contains_key(&indices) && self.cache.len() as u64 > CACHE_BYTES / chunk_bytes {
            self.cache.clear();
        }
        let step = self.stride(last) as usize;
        let mut row = try_alloc_buffer(row_bytes)?;
        let mut held_bytes = 0;
        for part in row.chunks_mut(chunk[last] as usize * size) {
            if !self.cache.contains_key(&indices) {
                self.cache.insert(indices.clone(), self.read_chunk(&indices, chunk_bytes)?);
            }
            match &self.cache[&indices] {
                None => part.chunks_mut(size).for_each(|value| value.copy_from_slice(&fill)),
                Some(bytes) if bytes.len() as u64 != chunk_bytes => return Err(ZarrError::DamagedChunk),
                Some(bytes) => {
                    for (value, stored) in
                        part.chunks_mut(size).zip(bytes.chunks(size).skip(first).step_by(step))
                    {
                        value.copy_from_slice(stored);
                        if !is_big_endian {
                            value.reverse();
                        }
                    }
                }
            }
            held_bytes += self.cache[&indices].as_ref().map_or(0, Vec::len) as u64;
            if held_bytes > ROW_CHUNKS_BYTES_MAX {
                return Err(DomainError::ChunksTooLarge { bytes: held_bytes }.into());
            }
            indices[last] += 1;
        }
        Ok((at - at % row_bytes, row))
    }

    /// Reads a list of texts. Returns `None` for any other array, and for texts in an unknown encoding.
    pub fn read_labels(&self) -> Result<Option<Vec<String>>, ZarrError> {
        let (&[length @ ..=LABELS_MAX], &[count @ ..=LABELS_MAX]) =
            (&*self.layout.shape, &*self.layout.chunk)
        else {
            return Ok(None);
        };
        let bytes_max = match self.layout.element {
            ElementType::Utf32(width) | ElementType::Ascii(width) => width.saturating_mul(count),
            _ => TEXT_BYTES_MAX,
        };
        let fill = self.layout.fill.as_str().unwrap_or_default();
        if bytes_max.max(fill.len() as u64 * count) > TEXT_BYTES_MAX {
            return Ok(None);
        }
        let mut labels = Vec::new();
        for index in 0..length.div_ceil(count) {
            let texts = match self.read_chunk(&[index], bytes_max) {
                Ok(Some(bytes)) => self.split_texts(&bytes, count).ok_or(ZarrError::DamagedChunk)?,
                Ok(None) => vec![fill.to_owned(); count as usize],
                Err(ZarrError::Codec(_)) => return Ok(None),
                Err(error) => return Err(error),
            };
            if texts.iter().any(|text| text.len() as u64 * length > TEXT_BYTES_MAX) {
                return Ok(None);
            }
            labels.extend(texts);
        }
        labels.truncate(length as usize);
        Ok(Some(labels))
    }

    fn split_texts(&self, mut rest: &[u8], count: u64) -> Option<Vec<String>> {
        let code_of = if self.layout.is_big_endian { u32::from_be_bytes } else { u32::from_le_bytes };
        if let ElementType::Utf8 = self.layout.element {
            // The chunk begins with the number of its texts.
            rest.split_off(..4)?;
        }
        let mut texts = Vec::new();
        for _ in 0..count {
            let length = match self.layout.element {
                ElementType::Utf32(width) | ElementType::Ascii(width) => width as usize,
                _ => u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?) as usize,
            };
            let bytes = rest.split_off(..length)?;
            let text = match self.layout.element {
                ElementType::Utf32(_) => bytes
                    .as_chunks()
                    .0
                    .iter()
                    .map(|code| char::from_u32(code_of(*code)))
                    .collect::<Option<_>>()?,
                _ => String::from_utf8_lossy(bytes).into_owned(),
            };
            texts.push(text.trim_end_matches('\0').to_owned());
        }
        Some(texts)
    }
}
