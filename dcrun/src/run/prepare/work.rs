//! The subtasks of a new job: plain ones, a list's, or blocks of a domain.

mod mesh;
mod metis;

use super::{SetupError, auto_cores, mpi};
use crate::run::request::{COUNT_MAX, Memory, NewJob, Split, Work};
use crate::signals::let_end;
use dc_domain::file::{DomainFile, DomainFileError};
use dc_domain::{Domain, DomainError, Halo, Meaning, Selection, file};
use dc_lists::{Format, List, ListError, Wishes};
use dc_model::job::{FileIdentity, Subtasks};
use dc_model::{Args, Bind, Block, Subtask, Topology};
use dc_sys::files::shown;
use dcsched_core::partition::{Piece, Splitter, tiles, tiles_total};
use dcsched_core::place::count_units;
use std::ffi::OsStr;
use std::io::{IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The most bytes of arguments a subtask may add.
const ARGUMENT_BYTES_MAX: usize = 1 << 20;

/// The subtasks of a new job, and what was learned while building them.
#[derive(Debug)]
pub struct Made {
    pub subtasks: Subtasks,
    pub ranks: u32,
    pub domain: Option<DomainFile>,
    /// The identity of the subtask list file.
    pub list: Option<FileIdentity>,
    /// The domain's bytes, if no regular file holds them: read from a pipe, or the parts of a mesh.
    pub piped: Option<Vec<u8>>,
    /// A number of blocks with a shorter predicted run time.
    pub better_split: Option<u32>,
    /// How many of the kernel's words all subtasks share; the others precede each subtask's own arguments.
    pub shared_words: usize,
    /// Notes for the user about the list or domain, one per line.
    pub notes: Vec<String>,
}

impl Made {
    /// For these subtasks on this many ranks.
    fn new(job: &NewJob, subtasks: Subtasks, ranks: u32) -> Self {
        let shared_words = job.kernel.len();
        let (domain, list, piped, better_split, notes) = (None, None, None, None, Vec::new());
        Self { subtasks, ranks, domain, list, piped, better_split, shared_words, notes }
    }

    /// The command line shared by all ranks.
    pub fn argv(&self, job: &NewJob) -> Vec<Vec<u8>> {
        job.kernel.iter().take(self.shared_words).map(|word| word.as_bytes().to_vec()).collect()
    }
}

/// Builds the subtasks. The topology is queried only if a number depends on it. `nodes`: in a cluster, the cores of
/// each eligible node, in descending order.
///
/// # Errors
/// If a file cannot be read or used, or too many cores are requested.
pub fn make(job: &NewJob, cwd: &Path, nodes: &[u32], topology: Machine<'_>) -> Result<Made, SetupError> {
    let mut is_first = true;
    let mut made = mpi::make_programs(job, |job| {
        let (made, is_first) = (of_one_program(job, cwd, topology)?, std::mem::take(&mut is_first));
        match made.domain.as_ref().filter(|found| !is_first && found.domain.order().is_some()) {
            Some(found) => Err(SetupError::Domain {
                path: found.file.path.clone(),
                source: DomainError::Mesh("only the first program of a job can have a mesh".to_owned()),
            }),
            None => Ok(made),
        }
    })?;
    if auto_cores::is_asked_for(job) {
        let here = [allowed_cores(job, &topology()?)];
        auto_cores::give(job, &mut made, if nodes.is_empty() { &here } else { nodes });
    }
    Ok(Made { subtasks: with_memory(made.subtasks, job.memory)?, ..made })
}

fn of_one_program(job: &NewJob, cwd: &Path, topology: Machine<'_>) -> Result<Made, SetupError> {
    match &job.work {
        Work::Plain => plain(job, topology),
        Work::List { file, columns } => {
            let (path, bytes) = read_list(file, cwd)?;
            let extension = path.extension().and_then(OsStr::to_str);
            let wishes = Wishes {
                default_cores: job.options.cores,
                columns: columns.clone(),
                kernel: job.kernel.iter().map(|word| word.as_bytes().to_vec()).collect(),
            };
            let list = dc_lists::read_as(Format::of(extension, &bytes), &bytes, &wishes);
            let identity = Some(dc_sys::hash::identify_bytes(&path, &bytes));
            // The list may be large, so free it early.
            drop(bytes);
            listed(job, &path, list, topology).map(|made| Made { list: identity, ..made })
        }
        Work::Commands { file } => {
            let (path, bytes) = read_list(file, cwd)?;
            let subtasks = dc_lists::commands(&bytes, job.options.cores);
            let shared_words = job.kernel.len();
            listed(
                job,
                &path,
                subtasks.map(|subtasks| List { subtasks, shared_words, ..List::default() }),
                topology,
            )
        }
        Work::Pieces { files, piece_bytes } => {
            let subtasks =
                let_end(|| crate::run::map::pieces::cut(files, *piece_bytes, job.options.cores, cwd))?;
            let list = List { subtasks, shared_words: job.kernel.len(), ..List::default() };
            listed(job, Path::new("--map"), Ok(list), topology)
        }
        Work::Weights { file } => {
            let (path, bytes) = read_list(file, cwd)?;
            let list = dc_lists::weights(&bytes, job.options.cores).map(|subtasks| List {
                subtasks,
                shared_words: job.kernel.len(),
                ..List::default()
            });
            let made = listed(job, &path, list, topology)?;
            let weights = made.subtasks.len();
            if made.ranks != weights {
                return Err(SetupError::Weights { path, weights, ranks: made.ranks });
            }
            Ok(made)
        }
        Work::Domain { file, meaning, selection, split } => {
            cut(job, &cwd.join(file), (*meaning, selection), *split, topology)
        }
    }
}

/// Applies the default memory to subtasks that do not specify their own.
fn with_memory(subtasks: Subtasks, memory: Memory) -> Result<Subtasks, SetupError> {
    if memory == Memory::Each(0) {
        return Ok(subtasks);
    }
    let needs_own = |subtask: &&Subtask| subtask.mem_bytes == 0;
    if subtasks.iter().filter(needs_own).any(|subtask| memory.of(subtask.cores).is_none()) {
        return Err(SetupError::MemoryOverflow);
    }
    Ok(subtasks.map(|subtask| match (subtask.mem_bytes, memory.of(subtask.cores)) {
        (0, Some(mem_bytes)) => Subtask { mem_bytes, ..subtask },
        _ => subtask,
    }))
}

type Machine<'a> = &'a mut dyn FnMut() -> Result<Topology, SetupError>;

fn plain(job: &NewJob, topology: Machine<'_>) -> Result<Made, SetupError> {
    if job.options.cores > 1 {
        check_cores(job, &topology()?)?;
    }
    let ranks = match job.ranks {
        Some(ranks) => ranks,
        None if job.options.items.is_some() => (allowed_cores(job, &topology()?) / job.options.cores).max(1),
        None => 1,
    };
    Ok(Made::new(job, Subtasks::plain(ranks, 1, job.options.cores).unwrap_or_default(), ranks))
}

/// The number of units that `-c` counts: cores, or hardware threads if ranks are bound to those. Numbered CPUs are
/// counted later.
fn allowed_cores(job: &NewJob, topology: &Topology) -> u32 {
    count_units(topology, job.options.bind.as_ref().unwrap_or(&Bind::Core))
}

fn check_cores(job: &NewJob, topology: &Topology) -> Result<(), SetupError> {
    let allowed = allowed_cores(job, topology) as usize;
    if job.options.cores as usize <= allowed {
        return Ok(());
    }
    Err(SetupError::Cores { what: "a subtask".to_owned(), cores: job.options.cores, allowed, remedy: "-c" })
}

fn listed(
    job: &NewJob,
    file: &Path,
    list: Result<List, ListError>,
    topology: Machine<'_>,
) -> Result<Made, SetupError> {
    let List { subtasks, shared_words, parameters, notes } =
        list.map_err(|source| SetupError::List { path: file.to_owned(), source })?;
    if subtasks.iter().all(|subtask| subtask.cells == 0) {
        return Err(SetupError::NothingToDo { path: file.to_owned() });
    }
    if let Some(most) = subtasks.iter().filter(|s| s.cores > 1).max_by_key(|s| s.cores) {
        let allowed = allowed_cores(job, &topology()?) as usize;
        if most.cores as usize > allowed {
            let what = format!("subtask {}", most.name.as_deref().unwrap_or("of the list"));
            return Err(SetupError::Cores { what, cores: most.cores, allowed, remedy: IN_LIST });
        }
    }
    for subtask in &subtasks {
        let bytes: usize = subtask.args.iter().map(<[u8]>::len).sum();
        if bytes > ARGUMENT_BYTES_MAX {
            let subtask = subtask.name.as_deref().unwrap_or_default().to_owned();
            return Err(SetupError::Arguments { subtask, bytes, max: ARGUMENT_BYTES_MAX });
        }
    }
    let ranks = job.ranks.unwrap_or(subtasks.len() as u32);
    // The list's reader has counted them.
    let subtasks = Subtasks::from_list(in_pieces(subtasks)).unwrap_or_default().with_parameters(parameters);
    let notes = notes.into_iter().map(|note| format!("{}: {note}", shown(file))).collect();
    Ok(Made { shared_words, notes, ..Made::new(job, subtasks, ranks) })
}

/// Iterates over a list while freeing it in chunks, so that a long list is never in memory twice.
fn in_pieces(mut list: Vec<Subtask>) -> impl Iterator<Item = Subtask> {
    // Small enough not to fragment the heap.
    const PIECE: usize = 1 << 10;
    let mut pieces = Vec::new();
    while list.len() > PIECE {
        pieces.push(list.split_off(list.len() - PIECE));
        list.shrink_to_fit();
    }
    pieces.push(list);
    std::iter::from_fn(move || pieces.pop()).flatten()
}

/// How to ask for fewer cores; a number in a list's third column may be meant as an argument.
const IN_LIST: &str = "-c or in the list, where an argument that is a number must be quoted";

/// Reads a list. Returns its name for messages, and its bytes.
fn read_list(file: &Path, cwd: &Path) -> Result<(PathBuf, Vec<u8>), SetupError> {
    if file.as_os_str() == "-" {
        return Ok(("standard input".into(), let_end(read_stdin)?));
    }
    let file = cwd.join(file);
    let bytes = let_end(|| read(&file))?;
    Ok((file, bytes))
}

fn cut(
    job: &NewJob,
    file: &Path,
    (meaning, selection): (Meaning, &Selection),
    split: Split,
    topology: Machine<'_>,
) -> Result<Made, SetupError> {
    let piped = std::fs::metadata(file).is_ok_and(|meta| !meta.is_file());
    let piped = piped.then(|| let_end(|| read(file))).transpose()?;
    let mesh = file::mesh(file, piped.as_deref(), meaning, selection).map_err(unusable(file))?;
    let mut ranks = || {
        let topology = topology()?;
        check_cores(job, &topology)?;
        let fitting = (allowed_cores(job, &topology) / job.options.cores).max(1);
        Ok::<_, SetupError>((job.ranks.unwrap_or(fitting), fitting))
    };
    if let Some(mesh) = mesh {
        return mesh::cut(job, (file, selection), &mesh, split, ranks()?.0);
    }
    let found = match &piped {
        Some(bytes) => file::of_bytes(file, bytes, meaning, selection.clone()).map_err(unusable(file))?,
        None => read_domain(file, meaning, selection.clone())?,
    };
    let notes = found.notes.iter().map(|note| format!("{}: {note}", shown(file))).collect();
    let (ranks, fitting) = ranks()?;
    let slots = if job.options.oversubscribe { ranks } else { ranks.min(fitting) };
    let (pieces, better_split) = pieces(&found.domain, split, job, slots)?;
    let subtasks = pieces.iter().map(|piece| Subtask {
        block: Some(piece.block),
        args: halo_variables(job.halo, piece.block, &found.domain),
        ..Subtask::plain(piece.cells, job.options.cores)
    });
    let subtasks = Subtasks::from_list(subtasks).unwrap_or_default();
    Ok(Made { domain: Some(found), piped, better_split, notes, ..Made::new(job, subtasks, ranks) })
}

/// The domain's pieces, and a number of them with a shorter predicted run time. Tiles are left as asked for.
fn pieces(
    domain: &Domain,
    split: Split,
    job: &NewJob,
    slots: u32,
) -> Result<(Vec<Piece>, Option<u32>), SetupError> {
    if let Split::Tiles { width, height } = split {
        let total = tiles_total(domain, width, height);
        if total > u64::from(COUNT_MAX) {
            return Err(SetupError::Tiles { width, height, total });
        }
        return Ok((tiles(domain, width, height), None));
    }
    let splitter = Splitter::new(domain);
    let (parts, better_split) = match (split, job.ranks) {
        (Split::Blocks(parts), _) | (Split::Default, Some(parts)) => (parts, better(&splitter, parts, slots)),
        _ => (splitter.choose_parts(slots).parts, None),
    };
    // Ranks of an MPI job exchange halos, and those with near numbers are placed together. Merges other than
    // grids show the order of blocks, which must stay row by row.
    let is_nested = job.options.mpi.is_some() && job.options.merges.iter().all(|merge| merge.kind.is_grid());
    let pieces = if is_nested { splitter.split_nested(parts) } else { splitter.split(parts) };
    Ok((pieces, better_split))
}

/// A number of blocks with a shorter predicted run time, if the requested one is not good.
fn better(splitter: &Splitter<'_>, parts: u32, slots: u32) -> Option<u32> {
    let asked = splitter.predict(parts, slots);
    if asked.is_good() {
        return None;
    }
    let best = splitter.choose_parts(slots);
    (best.makespan < asked.makespan).then_some(best.parts)
}

/// Reads a domain, and identifies its file.
pub fn read_domain(path: &Path, meaning: Meaning, selection: Selection) -> Result<DomainFile, SetupError> {
    file::read(path, meaning, selection).map_err(unusable(path))
}

fn unusable(path: &Path) -> impl Fn(DomainFileError) -> SetupError {
    move |error| match error {
        DomainFileError::Read(source) => SetupError::Read { path: path.to_owned(), source },
        DomainFileError::Format(source) => SetupError::Domain { path: path.to_owned(), source },
    }
}

/// The environment variables that describe a subtask's halo.
pub(super) fn halo_variables(halo: Option<Halo>, block: Block, domain: &Domain) -> Args {
    let both = |halo: Halo| {
        [
            ("DC_HALO", halo.to_string()),
            ("DC_HALO_BLOCK", halo.around(block, domain.nx(), domain.ny()).to_string()),
        ]
    };
    let mark = char::from(dc_model::args::VARIABLE_MARK);
    halo.into_iter().flat_map(both).map(|(name, value)| format!("{mark}{name}={value}")).collect()
}

/// Whether a job's domain is a partitioned mesh rather than a grid.
pub(super) fn is_mesh(domain: &dc_model::job::DomainIdentity) -> bool {
    domain.selection == dc_domain::mesh::Parts::selection().to_string()
}

/// Whether [`halo_variables`] has given these subtasks a halo.
pub(super) fn have_halo(subtasks: &Subtasks) -> bool {
    let first = subtasks.iter().next();
    first.is_some_and(|first| first.args.iter().any(|entry| entry.starts_with(b"\0DC_HALO=")))
}

/// Reads a list from standard input, unless that is a terminal.
fn read_stdin() -> Result<Vec<u8>, SetupError> {
    let mut stdin = std::io::stdin().lock();
    if stdin.is_terminal() {
        return Err(SetupError::ListFromTerminal);
    }
    let mut bytes = Vec::new();
    stdin
        .read_to_end(&mut bytes)
        .map_err(|source| SetupError::Read { path: "standard input".into(), source })?;
    Ok(bytes)
}

/// Reads a whole file of the user's.
pub fn read(path: &Path) -> Result<Vec<u8>, SetupError> {
    std::fs::read(path).map_err(|source| SetupError::Read { path: path.to_owned(), source })
}
