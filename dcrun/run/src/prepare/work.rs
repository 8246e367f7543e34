//! The subtasks of a new job: plain ones, a list's, or blocks of a domain.

pub(super) mod chunks;
pub(crate) mod mesh;
mod metis;

use super::resources::auto_cores;
use super::{JobSetupError, mpi};
use crate::map::pieces::{MapPieces, UnusableInput, split_into_pieces};
use crate::request::{COUNT_MAX, DomainSplit, NewJobRequest, SubtaskMemory, SubtaskSource};
use crate::signals::with_signals_unblocked;
use dc_domain::file::{DomainFile, DomainFileError};
use dc_domain::{CellInterpretation, Domain, DomainError, DomainSelection, file, halo_variables};
use dc_job::core_pool::count_units;
use dc_job::partition::{DomainBlock, DomainSplitter, split_into_tiles, tile_count};
use dc_lists::{SubtaskList, SubtaskListError, SubtaskListOptions};
use dc_model::job::{FileIdentity, JobOptions, JobSubtasks};
use dc_model::{CpuBind, Subtask, Topology};
use dc_sys::files::{INPUT_BYTES_MAX, escaped, read_input, read_open_input};
use std::ffi::OsStr;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The most bytes of arguments a subtask may add.
const ARGUMENT_BYTES_MAX: usize = 1 << 20;

/// The subtasks of a new job, and what was learned while building them.
#[derive(Debug)]
pub(crate) struct BuiltSubtasks {
    pub subtasks: JobSubtasks,
    pub ranks: u32,
    pub domain: Option<DomainFile>,
    /// The identity of the subtask list file.
    pub list: Option<FileIdentity>,
    /// The domain's bytes, if no regular file holds them: read from a pipe, or the parts of a mesh.
    pub piped_domain: Option<Vec<u8>>,
    /// What `--map` has read from pipes, in files without names.
    pub piped_inputs: Vec<std::fs::File>,
    /// A number of domain blocks with a shorter predicted run time than the requested one.
    pub better_split: Option<u32>,
    /// The columns and rows on whose multiples `--split dynamic` cuts.
    pub cut_step: (u32, u32),
    /// How many words of the kernel's command line all subtasks share. The remaining words precede each subtask's own
    /// arguments.
    pub shared_words: usize,
    /// Notes for the user about the list or domain, one per line.
    pub notes: Vec<String>,
}

impl BuiltSubtasks {
    /// Creates the result for these subtasks and this number of ranks, with no domain, list or notes.
    fn new(job: &NewJobRequest, subtasks: JobSubtasks, ranks: u32) -> Self {
        let shared_words = job.kernel.len();
        let (domain, list, piped_domain, better_split, notes) = (None, None, None, None, Vec::new());
        Self {
            subtasks,
            ranks,
            domain,
            list,
            piped_domain,
            piped_inputs: Vec::new(),
            better_split,
            cut_step: (1, 1),
            shared_words,
            notes,
        }
    }

    /// The command line shared by all ranks.
    pub(crate) fn argv(&self, job: &NewJobRequest) -> Vec<Vec<u8>> {
        job.kernel.iter().take(self.shared_words).map(|word| word.as_bytes().to_vec()).collect()
    }
}

/// Builds the subtasks. The topology is queried only if a number depends on it. `nodes`: in a cluster, the cores of
/// each eligible node, in descending order.
///
/// # Errors
/// If a file cannot be read or used, or too many cores are requested.
pub(crate) fn build_subtasks(
    job: &NewJobRequest,
    cwd: &Path,
    nodes: &[u32],
    topology: TopologyProvider<'_>,
) -> Result<BuiltSubtasks, JobSetupError> {
    let mut is_first = true;
    let mut built = mpi::build_mpmd_subtasks(job, |job| {
        let (built, is_first) =
            (build_for_program(job, cwd, nodes, topology)?, std::mem::take(&mut is_first));
        match built.domain.as_ref().filter(|found| !is_first && found.domain.mesh_order().is_some()) {
            Some(found) => Err(JobSetupError::Domain {
                path: found.file.path.clone(),
                source: DomainError::Mesh("only the first program of a job can have a mesh".to_owned()),
            }),
            None => Ok(built),
        }
    })?;
    if auto_cores::uses_auto_cores(job) {
        let here = [allowed_cores(job, &topology()?)];
        auto_cores::assign_cores(job, &mut built, if nodes.is_empty() { &here } else { nodes });
    }
    Ok(BuiltSubtasks { subtasks: apply_default_memory(built.subtasks, job.memory)?, ..built })
}

/// How many mappers fit on each of these nodes, or else on this machine. Memory and devices are asked for one.
fn mappers_per_node(
    job: &NewJobRequest,
    nodes: &[u32],
    topology: TopologyProvider<'_>,
) -> Result<u32, JobSetupError> {
    if job.memory.bytes_for(1) != Some(0) || !job.options.resources.is_empty() {
        return Ok(1);
    }
    let cores = nodes.iter().copied().fold(allowed_cores(job, &topology()?), u32::min);
    let limits = [job.ranks.unwrap_or(0), job.nodes.node_request.ranks_per_node];
    Ok(limits.into_iter().filter(|limit| *limit > 0).fold(cores / job.options.cores.max(1), u32::min))
}

fn build_for_program(
    job: &NewJobRequest,
    cwd: &Path,
    nodes: &[u32],
    topology: TopologyProvider<'_>,
) -> Result<BuiltSubtasks, JobSetupError> {
    match &job.work {
        SubtaskSource::Plain => build_plain_subtasks(job, topology),
        SubtaskSource::List { file, columns } => {
            let (path, bytes) = read_list(file, cwd)?;
            let list = parse_list(job, columns, &path, &bytes);
            let identity = Some(dc_sys::hash::identify_bytes(&path, &bytes));
            // The list may be large, so free it early.
            drop(bytes);
            build_from_list(job, &path, list, topology).map(|built| BuiltSubtasks { list: identity, ..built })
        }
        SubtaskSource::Commands { file } => {
            let (path, bytes) = read_list(file, cwd)?;
            let subtasks = dc_lists::parse_commands(&bytes, job.options.cores);
            let shared_word_count = job.kernel.len();
            build_from_list(
                job,
                &path,
                subtasks.map(|subtasks| SubtaskList {
                    subtasks,
                    shared_word_count,
                    ..SubtaskList::default()
                }),
                topology,
            )
            .map(|built| BuiltSubtasks { list: Some(dc_sys::hash::identify_bytes(&path, &bytes)), ..built })
        }
        SubtaskSource::Pieces(map) => {
            let mappers = mappers_per_node(job, nodes, topology)?;
            let MapPieces { subtasks, piped_inputs, notes } =
                with_signals_unblocked(|| split_into_pieces(map, job.options.cores, mappers, COUNT_MAX, cwd))
                    .map_err(|UnusableInput { path, source }| JobSetupError::Read { path, source })?;
            let list = SubtaskList {
                subtasks,
                shared_word_count: job.kernel.len(),
                notes,
                ..SubtaskList::default()
            };
            Ok(BuiltSubtasks {
                piped_inputs,
                ..build_from_list(job, Path::new("--map"), Ok(list), topology)?
            })
        }
        SubtaskSource::Weights { file } => {
            let (path, bytes) = read_list(file, cwd)?;
            let list = dc_lists::parse_weights(&bytes, job.options.cores).map(|subtasks| SubtaskList {
                subtasks,
                shared_word_count: job.kernel.len(),
                ..SubtaskList::default()
            });
            let built = build_from_list(job, &path, list, topology)?;
            let weights = built.subtasks.len();
            if built.ranks != weights {
                return Err(JobSetupError::Weights { path, weights, ranks: built.ranks });
            }
            Ok(built)
        }
        SubtaskSource::Domain { file, meaning, selection, split } => {
            build_from_domain(job, &cwd.join(file), (*meaning, selection), *split, topology)
        }
    }
}

/// Applies the default memory to subtasks that do not specify their own.
fn apply_default_memory(subtasks: JobSubtasks, memory: SubtaskMemory) -> Result<JobSubtasks, JobSetupError> {
    if memory == SubtaskMemory::PerSubtask(0) {
        return Ok(subtasks);
    }
    let needs_own = |subtask: &&Subtask| subtask.mem_bytes == 0;
    if subtasks.iter().filter(needs_own).any(|subtask| memory.bytes_for(subtask.cores).is_none()) {
        return Err(JobSetupError::MemoryOverflow);
    }
    Ok(subtasks.map(|subtask| match (subtask.mem_bytes, memory.bytes_for(subtask.cores)) {
        (0, Some(mem_bytes)) => Subtask { mem_bytes, ..subtask },
        _ => subtask,
    }))
}

type TopologyProvider<'a> = &'a mut dyn FnMut() -> Result<Topology, JobSetupError>;

fn build_plain_subtasks(
    job: &NewJobRequest,
    topology: TopologyProvider<'_>,
) -> Result<BuiltSubtasks, JobSetupError> {
    if job.options.cores > 1 {
        check_cores_per_subtask(job, &topology()?)?;
    }
    let ranks = match job.ranks {
        Some(ranks) => ranks,
        None if job.options.items.is_some() => (allowed_cores(job, &topology()?) / job.options.cores).max(1),
        None => 1,
    };
    Ok(BuiltSubtasks::new(job, JobSubtasks::uniform(ranks, 1, job.options.cores).unwrap_or_default(), ranks))
}

/// The number of units that `-c` counts: cores, or hardware threads if ranks are bound to those. Numbered CPUs are
/// counted later.
fn allowed_cores(job: &NewJobRequest, topology: &Topology) -> u32 {
    count_units(topology, job.options.bind.as_ref().unwrap_or(&CpuBind::Core))
}

fn check_cores_per_subtask(job: &NewJobRequest, topology: &Topology) -> Result<(), JobSetupError> {
    let allowed = allowed_cores(job, topology) as usize;
    if job.options.cores as usize <= allowed {
        return Ok(());
    }
    Err(JobSetupError::Cores {
        what: "a subtask".to_owned(),
        cores: job.options.cores,
        allowed,
        remedy: "-c",
    })
}

fn build_from_list(
    job: &NewJobRequest,
    file: &Path,
    list: Result<SubtaskList, SubtaskListError>,
    topology: TopologyProvider<'_>,
) -> Result<BuiltSubtasks, JobSetupError> {
    let SubtaskList { subtasks, shared_word_count, parameters, notes } =
        list.map_err(|source| JobSetupError::List { path: file.to_owned(), source })?;
    if subtasks.iter().all(|subtask| subtask.cells == 0) {
        return Err(JobSetupError::NothingToDo { path: file.to_owned() });
    }
    if let Some(most) = subtasks.iter().filter(|s| s.cores > 1).max_by_key(|s| s.cores) {
        let allowed = allowed_cores(job, &topology()?) as usize;
        if most.cores as usize > allowed {
            let what = format!("subtask {}", most.name.as_deref().unwrap_or("of the list"));
            return Err(JobSetupError::Cores { what, cores: most.cores, allowed, remedy: LIST_CORES_REMEDY });
        }
    }
    for subtask in &subtasks {
        let bytes: usize = subtask.args.iter().map(<[u8]>::len).sum();
        if bytes > ARGUMENT_BYTES_MAX {
            let subtask = subtask.name.as_deref().unwrap_or_default().to_owned();
            return Err(JobSetupError::Arguments { subtask, bytes, max: ARGUMENT_BYTES_MAX });
        }
    }
    let ranks = job.ranks.unwrap_or(subtasks.len() as u32);
    // The list's reader has counted them.
    let subtasks =
        JobSubtasks::from_list(drain_in_chunks(subtasks)).unwrap_or_default().with_parameters(parameters);
    let notes = notes.into_iter().map(|note| format!("{}: {note}", escaped(file))).collect();
    Ok(BuiltSubtasks { shared_words: shared_word_count, notes, ..BuiltSubtasks::new(job, subtasks, ranks) })
}

/// Iterates over a list while freeing it in chunks, so that a long list is never in memory twice.
fn drain_in_chunks(mut list: Vec<Subtask>) -> impl Iterator<Item = Subtask> {
    // Small enough not to fragment the heap.
    const SUBTASKS_PER_CHUNK: usize = 1 << 10;
    let mut pieces = Vec::new();
    while list.len() > SUBTASKS_PER_CHUNK {
        pieces.push(list.split_off(list.len() - SUBTASKS_PER_CHUNK));
        list.shrink_to_fit();
    }
    pieces.push(list);
    std::iter::from_fn(move || pieces.pop()).flatten()
}

/// The advice in an error message on how a subtask list can ask for fewer cores. A number in a list's third column may
/// have been meant as an argument.
const LIST_CORES_REMEDY: &str = "-c or in the list, where an argument that is a number must be quoted";

/// Reads a subtask list from a file or from stdin. Returns its name for messages, and its bytes.
fn parse_list(
    job: &NewJobRequest,
    columns: &[(String, String)],
    path: &Path,
    bytes: &[u8],
) -> Result<SubtaskList, dc_lists::SubtaskListError> {
    let options = SubtaskListOptions {
        default_cores: job.options.cores,
        columns: columns.to_vec(),
        kernel: job.kernel.iter().map(|word| word.as_bytes().to_vec()).collect(),
    };
    dc_lists::read_list(path.extension().and_then(OsStr::to_str), bytes, &options)
}

/// The rows of a sweep, before the job is built. A list that is wrong has none, and so has one that can be read only once.
pub(crate) fn peek_rows(job: &NewJobRequest, cwd: &Path) -> Vec<Subtask> {
    let read = |file: &Path| {
        if file.as_os_str() != "-" && cwd.join(file).is_file() { read_list(file, cwd).ok() } else { None }
    };
    let rows = match &job.work {
        SubtaskSource::List { file, columns } => {
            read(file).and_then(|(path, bytes)| Some(parse_list(job, columns, &path, &bytes).ok()?.subtasks))
        }
        SubtaskSource::Commands { file } => {
            read(file).and_then(|(_, bytes)| dc_lists::parse_commands(&bytes, job.options.cores).ok())
        }
        _ => None,
    };
    rows.unwrap_or_default()
}

fn read_list(file: &Path, cwd: &Path) -> Result<(PathBuf, Vec<u8>), JobSetupError> {
    if file.as_os_str() == "-" {
        return Ok(("standard input".into(), with_signals_unblocked(read_list_from_stdin)?));
    }
    let file = cwd.join(file);
    let bytes = with_signals_unblocked(|| read_user_file(&file))?;
    Ok((file, bytes))
}

fn build_from_domain(
    job: &NewJobRequest,
    file: &Path,
    (meaning, selection): (CellInterpretation, &DomainSelection),
    split: DomainSplit,
    topology: TopologyProvider<'_>,
) -> Result<BuiltSubtasks, JobSetupError> {
    let piped_domain = match std::fs::metadata(file) {
        Ok(_) if !file::is_stored(file) => Some(with_signals_unblocked(|| read_user_file(file))?),
        _ => None,
    };
    let axes = file::cut_axes(file, piped_domain.as_deref(), selection).map_err(domain_file_error(file))?;
    let mesh = file::read_mesh(file, piped_domain.as_deref(), meaning, selection)
        .map_err(domain_file_error(file))?;
    let mut ranks = || {
        let topology = topology()?;
        check_cores_per_subtask(job, &topology)?;
        let fitting = (allowed_cores(job, &topology) / job.options.cores).max(1);
        Ok::<_, JobSetupError>((job.ranks.unwrap_or(fitting), fitting))
    };
    let slots_of =
        |(ranks, fitting): (u32, u32)| if job.options.oversubscribe { ranks } else { ranks.min(fitting) };
    let is_dynamic = job.split_options.is_dynamic;
    let split = match (split, job.ranks.filter(|_| job.options.node.rebalance)) {
        (DomainSplit::Default | DomainSplit::Auto, Some(ranks)) => {
            DomainSplit::Blocks(ranks.saturating_mul(super::rebalance::BLOCKS_PER_RANK).min(COUNT_MAX))
        }
        _ => split,
    };
    if let Some(mesh) = mesh {
        let counts = ranks()?;
        let split = if is_dynamic { DomainSplit::Blocks(slots_of(counts)) } else { split };
        return mesh::build_from_mesh(job, (file, selection), &mesh, axes.as_ref(), split, counts.0);
    }
    let found = match &piped_domain {
        Some(bytes) => {
            file::from_bytes(file, bytes, meaning, selection.clone()).map_err(domain_file_error(file))?
        }
        None => read_domain(file, meaning, selection.clone())?,
    };
    let (ranks, fitting) = ranks()?;
    let slots = slots_of((ranks, fitting));
    let chunk = if is_dynamic { chunks::followed_chunk(&found, slots) } else { None };
    let (pieces, better_split) =
        match chunk.and_then(|it| chunks::split_along_chunks(&found.domain, it, slots)) {
            Some(pieces) => (pieces, None),
            None if is_dynamic => (DomainSplitter::new(&found.domain).split(slots), None),
            None => split_domain_into_blocks(&found.domain, split, job, slots)?,
        };
    let reads = chunks::repeated_reads_note(&found, &pieces, is_dynamic && chunk.is_none());
    let axes = axes.map(|axes| axes.to_string());
    let notes = found
        .notes
        .iter()
        .chain(&axes)
        .chain(&reads)
        .map(|note| format!("{}: {note}", escaped(file)))
        .collect();
    let subtasks = pieces.iter().map(|piece| Subtask {
        block: Some(piece.block),
        args: halo_variables(job.halo, piece.block, (found.domain.nx(), found.domain.ny())),
        ..Subtask::unnamed(piece.cells, job.options.cores)
    });
    let subtasks = JobSubtasks::from_list(subtasks).unwrap_or_default();
    Ok(BuiltSubtasks {
        domain: Some(found),
        piped_domain,
        better_split,
        cut_step: chunk.unwrap_or((1, 1)),
        notes,
        ..BuiltSubtasks::new(job, subtasks, ranks)
    })
}

/// Splits the domain into blocks. Also returns a block count with a shorter predicted run time, if there is one. Tiles
/// are cut exactly as requested.
fn split_domain_into_blocks(
    domain: &Domain,
    split: DomainSplit,
    job: &NewJobRequest,
    slots: u32,
) -> Result<(Vec<DomainBlock>, Option<u32>), JobSetupError> {
    if let DomainSplit::Tiles { width, height } = split {
        let total = tile_count(domain, width, height);
        if total > u64::from(COUNT_MAX) {
            return Err(JobSetupError::Tiles { width, height, total });
        }
        return Ok((split_into_tiles(domain, width, height), None));
    }
    let splitter = DomainSplitter::new(domain);
    let (parts, is_requested) = match (split, job.ranks) {
        (DomainSplit::Blocks(parts), _) | (DomainSplit::Default, Some(parts)) => (parts, true),
        _ => (splitter.choose_block_count(slots).block_count, false),
    };
    let pieces =
        if has_nested_blocks(&job.options) { splitter.split_nested(parts) } else { splitter.split(parts) };
    if !is_requested {
        return Ok((pieces, None));
    }
    let requested = splitter.makespan_of(&pieces, slots);
    let better = splitter.better_block_count(&requested);
    Ok((pieces, better.map(|choice| choice.block_count)))
}

/// Whether neighbouring blocks get near numbers, so that they are placed together and exchange their halos nearby. Merges
/// other than grids show the order of blocks, which stays row by row unless subtasks move between ranks.
pub(super) fn has_nested_blocks(options: &JobOptions) -> bool {
    options.mpi.is_some()
        && (options.node.rebalance || options.merges.iter().all(|merge| merge.kind.is_grid()))
}

/// Reads a domain, and identifies its file.
pub(crate) fn read_domain(
    path: &Path,
    meaning: CellInterpretation,
    selection: DomainSelection,
) -> Result<DomainFile, JobSetupError> {
    file::read(path, meaning, selection).map_err(domain_file_error(path))
}

fn domain_file_error(path: &Path) -> impl Fn(DomainFileError) -> JobSetupError {
    move |error| match error {
        DomainFileError::Read(source) => JobSetupError::Read { path: path.to_owned(), source },
        DomainFileError::Format(source) => JobSetupError::Domain { path: path.to_owned(), source },
    }
}

/// Whether a job's domain is a partitioned mesh rather than a grid.
pub(super) fn is_mesh(domain: &dc_model::job::DomainIdentity) -> bool {
    domain.selection == dc_domain::mesh::PartitionedMesh::selection().to_string()
}

/// Whether [`halo_variables`] has given these subtasks a halo.
pub(super) fn have_halo(subtasks: &JobSubtasks) -> bool {
    let first = subtasks.iter().next();
    first.is_some_and(|first| first.args.iter().any(|entry| entry.starts_with(b"\0DC_HALO=")))
}

/// Reads a subtask list from standard input. Fails if that is a terminal.
fn read_list_from_stdin() -> Result<Vec<u8>, JobSetupError> {
    let stdin = std::io::stdin();
    if stdin.is_terminal() {
        return Err(JobSetupError::ListFromTerminal);
    }
    let read = stdin.as_fd().try_clone_to_owned().and_then(|fd| read_open_input(&fd.into(), INPUT_BYTES_MAX));
    read.map_err(|source| JobSetupError::Read { path: "standard input".into(), source })
}

/// Reads the whole of a file that the user has named.
pub(crate) fn read_user_file(path: &Path) -> Result<Vec<u8>, JobSetupError> {
    read_input(path).map_err(|source| JobSetupError::Read { path: path.to_owned(), source })
}
