//! The arrays and scalars that a kernel has declared to be its whole state, and how they are saved.

use super::borders::{TIMINGS_MAX, Timing, WorkWindow};
use super::cells::mesh_cells;
use super::header::{SavedBlock, StateHeader};
use super::named::{Level, split_names};
use super::sections::{encode_section, encode_start};
use super::snapshots::Snapshots;
use super::{ArrayError, Blocks, HaloExchanges, NamedArrays, SavedState};
use dc_model::Restart;
use dc_spool::checkpoint::{SavedSet, SavedSetList};
use dc_spool::kernel::Kernel;
use dc_spool::layout;
use dc_spool::pending_state::{PendingState, state_id};
use dc_sys::files::OpenDir;
use nix::unistd::{AccessFlags, access};
use std::io::{self, Cursor, Read};
use std::path::Path;

/// The umask decides who may read a run's last state, as for its other output.
const STATE_FILE_MODE: u32 = 0o666;

/// Reads the parts of a file as they are made, so that only one level is in memory twice.
struct Concatenation<I> {
    parts: I,
    current: Cursor<Vec<u8>>,
}

impl<I: Iterator<Item = Vec<u8>>> Read for Concatenation<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = self.current.read(buffer)?;
        while filled < buffer.len()
            && let Some(part) = self.parts.next()
        {
            self.current = Cursor::new(part);
            filled += self.current.read(&mut buffer[filled..])?;
        }
        Ok(filled)
    }
}

pub struct DeclaredState {
    /// The header of the latest step. It has the timings of earlier attempts only, and no snapshots.
    header: StateHeader,
    levels: Vec<Level>,
    snapshots: Snapshots,
    work: WorkWindow,
    /// The end of the run according to this attempt's latest `dc_step`.
    last_step: Option<u64>,
    /// The latest step of this attempt that may have a checkpoint.
    closed_step: Option<u64>,
    /// The step of the checkpoint from which this attempt goes on.
    restarted_at: Option<u64>,
    /// The leader's list of checkpoints, by which a resume may take other ranks.
    sets: Option<SavedSetList>,
}

/// Fails for the second program of a script that declares a state, since a job has only one series of checkpoints.
fn claim_checkpoints(kernel: &mut Kernel) -> Result<(), ArrayError> {
    let attempt = kernel.attempt()?;
    let directory = kernel.env().spool.join(layout::ARRAY_DIR);
    let mark =
        directory.join(format!("{}begun-{attempt}-{}", layout::SNAPSHOTS_PREFIX, kernel.env().subtask));
    let made = std::fs::create_dir_all(&directory).and_then(|()| std::fs::File::create_new(mark));
    match made {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Err(ArrayError::SecondProgram),
        // A job whose directory takes no files runs on without checkpoints.
        _ => Ok(()),
    }
}

impl DeclaredState {
    pub fn new(
        kernel: &mut Kernel,
        blocks: &Blocks,
        arrays: &NamedArrays,
        names: &str,
    ) -> Result<Self, ArrayError> {
        let (scalars, mut of_arrays): (Vec<_>, Vec<_>) =
            split_names(names).partition(|name| arrays.is_scalar(name));
        of_arrays.sort_unstable();
        let selection = arrays.select(of_arrays)?;
        let mut header = StateHeader {
            arrays: selection.shapes,
            pieces: SavedBlock::of_computed(blocks),
            ..Default::default()
        };
        header.scalars.extend(scalars.iter().map(|name| ((*name).to_owned(), arrays.scalar(name).to_vec())));
        let directory = kernel.env().array_directory();
        let mut sets = None;
        if blocks.is_leader() {
            header.cells_hash = blocks.cells_hash();
            if kernel.env().save_state.is_some() {
                header.coordinates_hash = kernel.coordinates_hash()?;
            }
            // Only snapshots and a resume on other ranks need the directory, and both say so.
            sets = SavedSetList::create(&directory).ok();
            claim_checkpoints(kernel)?;
        }
        let contents = header.contents();
        blocks.mpi().check_same(contents.as_bytes(), &format!("the state, which is here {contents}"))?;
        if let Some(target) = &kernel.env().save_state {
            access(target, AccessFlags::W_OK).map_err(|_| ArrayError::NotShared(target.clone()))?;
        }
        Ok(Self {
            header,
            levels: selection.levels,
            snapshots: Snapshots::new(directory, kernel.attempt()?),
            work: WorkWindow::default(),
            last_step: None,
            closed_step: None,
            restarted_at: None,
            sets,
        })
    }

    pub fn array_names(&self) -> String {
        Vec::from_iter(self.header.arrays.iter().map(|shape| shape.name.as_str())).join(" ")
    }

    /// Returns the step of the saved state.
    pub fn restore(
        &mut self,
        saved: SavedState,
        blocks: &Blocks,
        arrays: &mut NamedArrays,
    ) -> Result<u64, ArrayError> {
        let is_checkpoint = saved.is_checkpoint();
        let earlier = saved.read_into(&self.header, &self.levels, blocks, arrays)?;
        self.header.step = earlier.step;
        self.header.first_step = earlier.step;
        if is_checkpoint {
            self.restarted_at = Some(earlier.step);
            self.header.first_step = earlier.first_step;
            self.header.timings = earlier.timings;
            self.snapshots.go_on_after(earlier.snapshots, earlier.step, blocks)?;
        }
        Ok(earlier.step)
    }

    pub fn snapshot(
        &mut self,
        blocks: &Blocks,
        arrays: &NamedArrays,
        names: &str,
        step: u64,
    ) -> Result<(), ArrayError> {
        if let Some(closed) = self.closed_step
            && step <= closed
        {
            return Err(self.snapshots.refuse_after(closed));
        }
        // A restarted kernel passes the snapshot of its initial state again.
        if self.restarted_at >= Some(step) {
            return Ok(());
        }
        self.snapshots.add(blocks, arrays, names, step)
    }

    /// Reports the progress, and writes a checkpoint if one is due in all ranks.
    pub fn end_step(
        &mut self,
        kernel: &mut Kernel,
        blocks: &Blocks,
        arrays: &NamedArrays,
        exchanges: &HaloExchanges,
        step: u64,
        last_step: u64,
    ) -> Result<(), ArrayError> {
        if i64::try_from(step).is_err() {
            return Err(ArrayError::Argument("the step is negative"));
        }
        if step <= self.header.step {
            return Err(ArrayError::StepOrder { step, before: self.header.step });
        }
        self.header.step = step;
        // A kernel that does not know its end may call each step its last, and still needs checkpoints.
        let announced = self.last_step.replace(last_step).unwrap_or(last_step);
        let is_last = step == last_step && step == announced;
        if !is_last {
            self.closed_step = Some(step);
        }

        kernel.report_steps(
            blocks.own_subtasks(),
            step - self.header.first_step,
            last_step.saturating_sub(self.header.first_step),
        );
        let worked_ns = kernel.worked_ns();
        let window_ns = self.work.on_step(worked_ns);
        // The rank that writes longest sets the pace. The last step has no checkpoint, so that a snapshot may follow it.
        if !blocks.mpi().in_any_rank(is_last || !kernel.checkpoint_due()) {
            exchanges.check_same_in_all_ranks()?;
            self.write_checkpoint(kernel, blocks, arrays, window_ns)?;
            self.work.skip(kernel.worked_ns().saturating_sub(worked_ns));
        }
        Ok(())
    }

    /// The header with the scalars' present values.
    fn current_header(&self, blocks: &Blocks, arrays: &NamedArrays) -> Result<StateHeader, ArrayError> {
        let mut header = self.header.clone();
        blocks.mpi().check_same(&header.step.to_le_bytes(), "the step")?;
        for (name, value) in &mut header.scalars {
            *value = arrays.scalar(name).to_vec();
            blocks.mpi().check_same(value, &format!("the scalar {name}"))?;
        }
        Ok(header)
    }

    fn sections<'a>(&'a self, arrays: &'a NamedArrays, block: usize) -> impl Iterator<Item = Vec<u8>> + 'a {
        self.levels.iter().map(move |level| encode_section(&arrays.pack(block, *level)))
    }

    fn write_checkpoint(
        &mut self,
        kernel: &mut Kernel,
        blocks: &Blocks,
        arrays: &NamedArrays,
        window_ns: u64,
    ) -> Result<(), ArrayError> {
        let mut header = self.current_header(blocks, arrays)?;
        header.snapshots = self.snapshots.sync()?.clone();
        if kernel.env().rebalances && super::has_own_block() {
            add_timing(&mut header, blocks, window_ns);
        }
        if let Some(sets) = &mut self.sets {
            let restart = Restart { attempt: kernel.attempt()?, step: header.step };
            sets.append(SavedSet { restart, subtasks: blocks.of_subtasks().len() as u32 });
        }
        crate::flush::flush_output();
        for own in blocks.own_subtasks() {
            let text =
                if own.subtask == blocks.of_subtasks()[0].subtask { header.encode() } else { Vec::new() };
            let parts =
                blocks.own_index(own.subtask).into_iter().flat_map(|block| self.sections(arrays, block));
            let mut stream = Concatenation { parts, current: Cursor::new(encode_start(&text)) };
            if let Err(error) = kernel.checkpoint_stream_of(own.subtask, header.step, &mut stream) {
                eprintln!("dc_step: {error}; the kernel goes on without this checkpoint");
            }
        }
        Ok(())
    }

    /// Saves the last state if the job asks for that. Returns the snapshots, of which all ranks' files are complete.
    pub fn finish(
        &mut self,
        kernel: &mut Kernel,
        blocks: &Blocks,
        arrays: &NamedArrays,
    ) -> Result<&Snapshots, ArrayError> {
        self.snapshots.sync()?;
        blocks.mpi().barrier();
        if let Some(directory) = kernel.env().save_state.clone() {
            let mut header = self.current_header(blocks, arrays)?;
            if self.last_step > Some(header.step) {
                return Err(ArrayError::UnreportedStep(header.step));
            }
            let job = kernel.job_uuid()?;
            let id = state_id(kernel.env().state_id.as_deref(), job);
            let pending = PendingState::new(&directory, id, kernel.attempt()?);
            header.timings.clear();
            pending.prefix().clone_into(&mut header.file_prefix);
            if blocks.is_leader() {
                pending.begin(blocks.of_subtasks().iter().map(|placed| placed.subtask))?;
            }
            blocks.mpi().barrier();
            self.write_last_state(&directory, &pending, header, blocks, arrays)?;
            // No rank may end before the state is whole, because its starter then looks for it.
            blocks.mpi().barrier();
            if blocks.is_leader() && kernel.env().job.is_none() {
                pending.commit()?;
            }
        }
        // A detached job without a merge has no dcrun that would remove the directory.
        if kernel.env().array_directory.is_some()
            && let Some(sets) = self.sets.take_if(|_| self.snapshots.arrays().is_empty())
        {
            sets.remove();
        }
        Ok(&self.snapshots)
    }

    /// Writes the state beside the directory's earlier one.
    fn write_last_state(
        &self,
        path: &Path,
        pending: &PendingState,
        mut header: StateHeader,
        blocks: &Blocks,
        arrays: &NamedArrays,
    ) -> Result<(), ArrayError> {
        let directory = OpenDir::open(path)?;
        for (block, own) in blocks.own().iter().enumerate() {
            let name = header.file_name(own.subtask);
            write_file(&directory, &name, name.as_bytes(), self.sections(arrays, block))?;
        }
        blocks.mpi().barrier();
        if !blocks.is_leader() {
            return Ok(());
        }
        if !header.pieces.iter().all(|piece| path.join(header.file_name(piece.subtask())).exists()) {
            return Err(ArrayError::NotShared(path.to_owned()));
        }
        let mut numbers = Vec::new();
        for piece in header.pieces.iter().filter(|_| blocks.layout().is_mesh()) {
            let cells = mesh_cells(blocks.domain(), piece.block());
            header.mesh_cells.push(cells.len());
            numbers.push(encode_section(&Vec::from_iter(cells.into_iter().flat_map(u32::to_le_bytes))));
        }
        write_file(
            &OpenDir::open(&pending.path())?,
            layout::STATE_FILE,
            &header.encode(),
            numbers.into_iter(),
        )
    }
}

fn write_file(
    directory: &OpenDir,
    name: &str,
    header: &[u8],
    sections: impl Iterator<Item = Vec<u8>>,
) -> Result<(), ArrayError> {
    let mut file = directory.new_file(STATE_FILE_MODE)?;
    file.append(&encode_start(header))?;
    for section in sections {
        file.append(&section)?;
    }
    Ok(file.commit(name)?)
}

/// Adds the times of the present blocks, if all ranks have one.
fn add_timing(header: &mut StateHeader, blocks: &Blocks, window_ns: u64) {
    let by_rank = blocks.mpi().gather_numbers(window_ns);
    if by_rank.contains(&0) {
        return;
    }
    let times = blocks.computed().iter().map(|placed| by_rank[placed.rank]);
    header.timings.push(Timing(header.pieces.iter().copied().zip(times).collect()));
    header.timings.drain(..header.timings.len().saturating_sub(TIMINGS_MAX));
}
