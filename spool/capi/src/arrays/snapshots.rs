//! A kernel's snapshots. Each attempt appends them to files of its own, and each checkpoint lists those before it. A
//! restart goes on from that list, so every snapshot counts once.

use super::cells::{packed_count, shared_cells};
use super::header::{ArrayShape, SavedBlock, SnapshotIndex, SnapshotSeries};
use super::named::split_names;
use super::sections::{SectionReader, encode_section, encode_start, name_as_header};
use super::{ArrayError, Blocks, NamedArrays};
use dc_domain::Domain;
use dc_model::{Attempt, GridBlock, SubtaskId};
use dc_spool::layout;
use dc_sys::files::shared;
use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::path::PathBuf;

pub struct Snapshots {
    directory: PathBuf,
    attempt: Attempt,
    index: SnapshotIndex,
    /// This attempt's file for each of the rank's blocks.
    files: Vec<PathBuf>,
    is_synced: bool,
}

fn first_and_last_step(series: &SnapshotSeries) -> (u64, u64) {
    (series.steps.first().copied().unwrap_or(0), series.steps.last().copied().unwrap_or(0))
}

impl Snapshots {
    pub fn new(directory: PathBuf, attempt: Attempt) -> Self {
        Self { directory, attempt, index: SnapshotIndex::default(), files: Vec::new(), is_synced: true }
    }

    /// Takes the list from the checkpoint of a step.
    pub fn go_on_after(
        &mut self,
        earlier: SnapshotIndex,
        step: u64,
        blocks: &Blocks,
    ) -> Result<(), ArrayError> {
        shared::follow_trusted(&self.directory)?;
        if self.refusal_path(step).exists() {
            return Err(ArrayError::LateSnapshot(step));
        }
        for series in earlier.series {
            if !blocks.mpi().in_any_rank(self.omission_path(&series).exists()) {
                self.index.arrays.clone_from(&earlier.arrays);
                self.check_files(&series, blocks).map_err(|error| self.loss_of(&series, error))?;
                self.index.series.push(series);
            } else if blocks.is_leader() {
                let (first, last) = first_and_last_step(&series);
                eprintln!("dc_state: the snapshots of steps {first} to {last} are left out");
            }
        }
        Ok(())
    }

    /// Fails if one of this rank's share of the files is missing or short.
    fn check_files(&self, series: &SnapshotSeries, blocks: &Blocks) -> Result<(), ArrayError> {
        for piece in series.pieces.iter().skip(blocks.mpi().rank()).step_by(blocks.mpi().size()) {
            let mut reader = SectionReader::open(&self.path(series.attempt, piece.subtask()))?;
            let cells = packed_count(blocks.domain(), piece.block());
            for shape in self.arrays() {
                reader.skip(series.steps.len() * shape.levels, cells * shape.cell_bytes());
            }
            reader.check_length()?;
        }
        Ok(())
    }

    /// The file by which the user gives up these snapshots.
    fn omission_path(&self, series: &SnapshotSeries) -> PathBuf {
        self.directory.join(format!("{}omit-{}", layout::SNAPSHOTS_PREFIX, series.attempt))
    }

    fn loss_of(&self, series: &SnapshotSeries, cause: ArrayError) -> ArrayError {
        let (first, last) = first_and_last_step(series);
        ArrayError::LostSnapshots { source: Box::new(cause), first, last, mark: self.omission_path(series) }
    }

    /// Refuses a snapshot, and leaves a mark: a restart from this step would succeed without it.
    pub fn refuse_after(&self, step: u64) -> ArrayError {
        if let Err(error) = self.check_directory() {
            return error;
        }
        let path = self.refusal_path(step);
        match File::create(&path) {
            Ok(_) => ArrayError::LateSnapshot(step),
            Err(source) => ArrayError::File { path, source },
        }
    }

    fn check_directory(&self) -> Result<(), ArrayError> {
        shared::follow_trusted(&self.directory)?;
        match shared::is_own(&self.directory) && self.directory.is_dir() {
            true => Ok(()),
            false => Err(ArrayError::NotShared(self.directory.clone())),
        }
    }

    fn refusal_path(&self, step: u64) -> PathBuf {
        self.directory.join(format!("{}late-{step}", layout::SNAPSHOTS_PREFIX))
    }

    pub fn arrays(&self) -> &[ArrayShape] {
        &self.index.arrays
    }

    pub fn steps(&self) -> impl DoubleEndedIterator<Item = u64> {
        self.index.series.iter().flat_map(|series| series.steps.iter().copied())
    }

    fn path(&self, attempt: u32, subtask: SubtaskId) -> PathBuf {
        self.directory.join(format!("{}{attempt}-{subtask}", layout::SNAPSHOTS_PREFIX))
    }

    fn begin_series(&mut self, blocks: &Blocks) -> Result<(), ArrayError> {
        self.check_directory()?;
        for own in blocks.own() {
            let path = self.path(self.attempt.0, own.subtask);
            std::fs::write(&path, encode_start(name_as_header(&path))).map_err(ArrayError::file(&path))?;
            self.files.push(path);
        }
        dc_sys::files::OpenDir::open(&self.directory)?.sync()?;
        let pieces = SavedBlock::of_computed(blocks);
        self.index.series.push(SnapshotSeries { attempt: self.attempt.0, pieces, steps: Vec::new() });
        Ok(())
    }

    pub fn add(
        &mut self,
        blocks: &Blocks,
        arrays: &NamedArrays,
        names: &str,
        step: u64,
    ) -> Result<(), ArrayError> {
        // The first snapshot sets the order of the arrays.
        let mut names = Vec::from_iter(split_names(names));
        names.sort_by_key(|name| self.arrays().iter().position(|shape| shape.name == *name));
        let selection = arrays.select(names)?;
        selection.check_same_in_all_ranks(blocks.mpi())?;
        if let Some(before) = self.steps().next_back() {
            if selection.shapes != self.index.arrays {
                return Err(ArrayError::OtherSnapshot);
            }
            if step <= before {
                return Err(ArrayError::StepOrder { step, before });
            }
        }
        if self.files.is_empty() {
            self.begin_series(blocks)?;
        }
        for (block, path) in self.files.iter().enumerate() {
            let mut file = File::options().append(true).open(path).map_err(ArrayError::file(path))?;
            for level in &selection.levels {
                file.write_all(&encode_section(&arrays.pack(block, *level)))
                    .map_err(ArrayError::file(path))?;
            }
        }
        self.is_synced = false;
        self.index.arrays = selection.shapes;
        if let Some(series) = self.index.series.last_mut() {
            series.steps.push(step);
        }
        Ok(())
    }

    /// Makes this rank's snapshots durable, and returns the list for a checkpoint.
    pub fn sync(&mut self) -> Result<&SnapshotIndex, ArrayError> {
        if !std::mem::replace(&mut self.is_synced, true) {
            for path in &self.files {
                File::open(path).and_then(|file| file.sync_data()).map_err(ArrayError::file(path))?;
            }
        }
        Ok(&self.index)
    }

    /// Reads some packed cells of a block. Returns the values of each level, by array, then by time.
    pub fn read(
        &self,
        domain: &Domain,
        block: GridBlock,
        cells: &Range<usize>,
    ) -> Result<Vec<Vec<u8>>, ArrayError> {
        let times = self.steps().count();
        let empty =
            |shape: &ArrayShape| vec![vec![0; cells.len() * shape.cell_bytes()]; times * shape.levels];
        let mut by_array = Vec::from_iter(self.arrays().iter().map(empty));
        let mut first_time = 0;
        for series in &self.index.series {
            for piece in &series.pieces {
                let shared = shared_cells(domain, piece.block(), block);
                let spans = Vec::from_iter(shared.into_iter().filter_map(|span| span.within(cells)));
                if spans.is_empty() {
                    continue;
                }
                let cells_in_file = packed_count(domain, piece.block());
                let lost = |error| self.loss_of(series, error);
                let mut reader =
                    SectionReader::open(&self.path(series.attempt, piece.subtask())).map_err(lost)?;
                reader.check_name().map_err(lost)?;
                for time in first_time..first_time + series.steps.len() {
                    for (shape, levels) in self.arrays().iter().zip(&mut by_array) {
                        for values in &mut levels[time * shape.levels..][..shape.levels] {
                            reader
                                .read_spans(cells_in_file, shape.cell_bytes(), &spans, values)
                                .map_err(lost)?;
                        }
                    }
                }
            }
            first_time += series.steps.len();
        }
        Ok(by_array.into_iter().flatten().collect())
    }
}
