//! The ends of a transfer: results that are read on a node, and their copies at the root.

use crate::transfer::{Buffers, CHUNK_BYTES, Chunk, WINDOW};
use dc_model::{Attempt, JobUuid, ResultMeta, SubtaskId};
use dc_spool::files::Dir;
use dc_spool::result::{Dtype, Layout, Reader, Results, Writer};
use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;

/// A result as the job's journal has it.
#[derive(Clone, Copy)]
pub struct Wanted {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub meta: ResultMeta,
}

/// A result as its file has it: length, checksum, type, layout, values per cell.
pub type Found = [u64; 5];

pub fn open(directory: &Path, job: JobUuid) -> Option<Results> {
    Results::open(&Dir::open(directory).ok()?, job).ok()
}

/// Buffers that all rounds share.
pub struct Reused(Vec<u8>);

impl Default for Reused {
    fn default() -> Self {
        Self(vec![0; WINDOW * CHUNK_BYTES])
    }
}

impl Buffers for Reused {
    fn of(&mut self, chunks: &[Chunk]) -> Vec<&mut [u8]> {
        self.0.chunks_mut(CHUNK_BYTES).zip(chunks).map(|(buffer, chunk)| &mut buffer[..chunk.len]).collect()
    }
}

/// The results on this node.
pub struct Source {
    results: Option<Results>,
    current: Option<Reader>,
}

impl Source {
    pub fn new(results: Option<Results>) -> Self {
        Self { results, current: None }
    }

    fn reader(&self, one: &Wanted) -> Option<Reader> {
        self.results.as_ref()?.reader(one.subtask, one.attempt).ok()
    }

    pub fn find(&self, one: &Wanted) -> Option<Found> {
        let reader = self.reader(one)?;
        let (meta, head) = (reader.meta(), reader.head());
        Some([meta.len, meta.crc.into(), head.dtype as u64, head.layout as u64, head.values_per_cell.into()])
    }

    pub fn read(&mut self, one: &Wanted, chunk: Chunk, buffer: &mut [u8]) -> Result<(), Box<dyn Error>> {
        if chunk.at == 0 {
            self.current = self.reader(one);
        }
        Ok(self.current.as_ref().ok_or("it is gone")?.read_at(chunk.at, buffer)?)
    }
}

/// The root's directory. A copy gets its name when it is complete and has the journal's checksum.
pub struct Copies {
    results: Results,
    unfinished: BTreeMap<usize, Writer>,
}

impl Copies {
    pub fn new(results: Results) -> Self {
        Self { results, unfinished: BTreeMap::new() }
    }

    fn begin(&self, one: &Wanted, [.., dtype, layout, values]: Found) -> Result<Writer, Box<dyn Error>> {
        let kind = Dtype::from_number(dtype as u8).zip(Layout::from_number(layout as u8));
        let (dtype, layout) = kind.ok_or("its type is not known")?;
        Ok(self.results.writer(one.subtask, one.attempt, dtype, layout, values as u32)?)
    }

    pub fn write(
        &mut self,
        one: &Wanted,
        found: Found,
        chunk: Chunk,
        bytes: &[u8],
    ) -> Result<(), Box<dyn Error>> {
        let mut writer = self.unfinished.remove(&chunk.payload).map_or_else(|| self.begin(one, found), Ok)?;
        writer.append(bytes)?;
        if writer.meta().len < one.meta.len {
            self.unfinished.insert(chunk.payload, writer);
        } else if writer.meta() == one.meta {
            writer.finish_hint()?;
        } else {
            return Err("it has arrived with a wrong checksum".into());
        }
        Ok(())
    }
}
