//! Fills a kernel's arrays from a checkpoint or from the state of an earlier run, whatever blocks have written that.

use super::blocks::PlacedBlock;
use super::borders::Timing;
use super::cells::{MeshPlaces, Span, packed_count, shared_cells};
use super::header::{SavedBlock, StateHeader};
use super::named::Level;
use super::redistribute::{PackedLevel, Redistribution};
use super::sections::SectionReader;
use super::{ArrayError, Blocks, NamedArrays};
use dc_spool::kernel::Kernel;
use dc_spool::layout;
use std::path::PathBuf;

pub struct SavedState {
    /// This rank's first checkpoint, or the file that describes an earlier run's state.
    path: PathBuf,
    is_checkpoint: bool,
    /// `None` for a checkpoint in which the kernel has saved its own bytes.
    header: Option<StateHeader>,
}

/// The cells that one of this rank's blocks takes from a file.
struct Overlap {
    path: PathBuf,
    cells_in_file: usize,
    spans: Vec<Span>,
}

impl SavedState {
    pub fn find(kernel: &mut Kernel, blocks: &Blocks) -> Result<Option<Self>, ArrayError> {
        let checkpoint = &blocks.own_subtasks()[0].restart_from;
        let name = checkpoint.as_ref().and_then(|path| path.file_name()).unwrap_or_default();
        blocks.mpi().check_same(name.as_encoded_bytes(), "their checkpoint")?;
        let path = match (checkpoint, &kernel.env().start_from) {
            (Some(path), _) => path.clone(),
            (None, Some(directory)) => directory.join(layout::STATE_FILE),
            (None, None) => return Ok(None),
        };
        let mut saved = Self { path, is_checkpoint: checkpoint.is_some(), header: None };
        let mut text = Vec::new();
        if blocks.is_leader() {
            match saved.open(&saved.path) {
                Err(ArrayError::NotByCell(_)) => {}
                opened => text = opened?.header()?,
            }
        }
        let text = blocks.mpi().concatenate(&text);
        if text.is_empty() && saved.is_checkpoint {
            return Ok(Some(saved));
        }
        let header: StateHeader = serde_json::from_slice(&text).map_err(|_| saved.damaged())?;
        if blocks.mpi().in_any_rank(blocks.is_leader() && header.cells_hash != blocks.cells_hash()) {
            return Err(ArrayError::OtherDomain(saved.path));
        }
        let mut is_elsewhere = false;
        if blocks.is_leader()
            && !saved.is_checkpoint
            && let Some(of_state) = header.coordinates_hash
        {
            is_elsewhere = matches!(kernel.coordinates_hash()?, Some(of_domain) if of_domain != of_state);
        }
        if blocks.mpi().in_any_rank(is_elsewhere) {
            return Err(ArrayError::OtherCoordinates(saved.path));
        }
        saved.header = Some(header);
        Ok(Some(saved))
    }

    pub fn is_checkpoint(&self) -> bool {
        self.is_checkpoint
    }

    pub fn timings(&self) -> &[Timing] {
        match &self.header {
            Some(header) => &header.timings,
            None => &[],
        }
    }

    fn damaged(&self) -> ArrayError {
        ArrayError::Damaged(self.path.clone())
    }

    fn open(&self, path: &std::path::Path) -> Result<SectionReader, ArrayError> {
        if self.is_checkpoint { SectionReader::open_checkpoint(path) } else { SectionReader::open(path) }
    }

    fn path_of(&self, header: &StateHeader, piece: SavedBlock) -> PathBuf {
        match (self.path.parent(), self.path.file_name()) {
            (Some(own), Some(name)) if self.is_checkpoint => {
                own.with_file_name(layout::subtask_dir_name(piece.subtask())).join(name)
            }
            _ => self.path.with_file_name(header.file_name(piece.subtask())),
        }
    }

    /// Fills the arrays and scalars that `declared` lists, and returns the header of what was saved.
    pub fn read_into(
        mut self,
        declared: &StateHeader,
        levels: &[Level],
        blocks: &Blocks,
        arrays: &mut NamedArrays,
    ) -> Result<StateHeader, ArrayError> {
        let Some(header) = self.header.take() else { return Err(ArrayError::NotByCell(self.path)) };
        if header.contents() != declared.contents() {
            return Err(ArrayError::OtherState {
                path: self.path,
                saved: header.contents(),
                declared: declared.contents(),
            });
        }
        for (name, value) in &header.scalars {
            arrays.set_scalar(name, value);
        }
        let overlaps = self.overlaps(&header, blocks)?;
        // A node with its own disk has only the checkpoints of its own subtasks.
        let lacks_file =
            self.is_checkpoint && overlaps.iter().flatten().any(|overlap| !overlap.path.exists());
        if blocks.mpi().in_any_rank(lacks_file) {
            self.read_and_send(&header, levels, blocks, arrays)?;
            return Ok(header);
        }
        for (block, overlaps) in overlaps.iter().enumerate() {
            // One file is open at a time, since a rank may need those of thousands.
            for overlap in overlaps {
                let mut reader = self.open(&overlap.path)?;
                if !self.is_checkpoint {
                    reader.check_name()?;
                }
                let spans = arrays.spans_into_array(block, &overlap.spans);
                for level in levels {
                    reader.read_spans(
                        overlap.cells_in_file,
                        level.cell_bytes,
                        &spans,
                        arrays.level_mut(block, *level),
                    )?;
                }
            }
        }
        Ok(header)
    }

    /// The files that each of this rank's blocks needs.
    fn overlaps(&self, header: &StateHeader, blocks: &Blocks) -> Result<Vec<Vec<Overlap>>, ArrayError> {
        let domain = blocks.domain();
        // Another job has put the cells of a mesh into another order.
        let mut numbers = Vec::new();
        if !header.mesh_cells.is_empty() {
            let mut reader = self.open(&self.path)?;
            for cells in &header.mesh_cells {
                let bytes = reader.read_whole(cells * 4)?;
                numbers.push(Vec::from_iter(bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes)));
            }
        }
        let mut all = Vec::new();
        for own in blocks.own() {
            let places =
                if numbers.is_empty() { None } else { Some(MeshPlaces::of_own_cells(domain, own.block)) };
            let mut overlaps = Vec::new();
            for (index, piece) in header.pieces.iter().enumerate() {
                let spans = match places.as_ref().zip(numbers.get(index)) {
                    Some((places, numbers)) => places.spans_from(numbers),
                    None => shared_cells(domain, piece.block(), own.block),
                };
                if spans.is_empty() {
                    continue;
                }
                let cells_in_file = match numbers.get(index) {
                    Some(numbers) => numbers.len(),
                    None => packed_count(domain, piece.block()),
                };
                overlaps.push(Overlap { path: self.path_of(header, *piece), cells_in_file, spans });
            }
            let found: usize =
                overlaps.iter().flat_map(|overlap| &overlap.spans).map(|span| span.cells).sum();
            if found != packed_count(domain, own.block) {
                return Err(self.damaged());
            }
            all.push(overlaps);
        }
        Ok(all)
    }

    /// Lets each rank read the checkpoints of its subtasks, and send their cells to the ranks that compute them.
    fn read_and_send(
        &self,
        header: &StateHeader,
        levels: &[Level],
        blocks: &Blocks,
        arrays: &mut NamedArrays,
    ) -> Result<(), ArrayError> {
        let mut sources = Vec::new();
        let mut readers = Vec::new();
        for piece in &header.pieces {
            let index = blocks.of_subtasks().binary_search_by_key(&piece.subtask(), |placed| placed.subtask);
            let holder = blocks.of_subtasks()[index.map_err(|_| self.damaged())?];
            sources.push(PlacedBlock { block: piece.block(), ..holder });
            if holder.rank == blocks.mpi().rank() {
                let cells = packed_count(blocks.domain(), piece.block());
                readers.push((holder.subtask, cells, self.open(&self.path_of(header, *piece))?));
            }
        }
        let redistribution = Redistribution::new(blocks, &sources, blocks.computed());
        for level in levels {
            let mut read = PackedLevel::new();
            for (subtask, cells, reader) in &mut readers {
                read.insert(*subtask, reader.read_whole(*cells * level.cell_bytes)?);
            }
            let received = redistribution.apply(level.cell_bytes, &read);
            for (block, own) in blocks.own().iter().enumerate() {
                arrays.unpack(block, *level, &received[&own.subtask]);
            }
        }
        Ok(())
    }
}
