//! Checks that the job in the directory of `--continue` is the one that the command line describes.

use super::check_owner;
use crate::kernel;
use crate::prepare::files::row_files::mark_columns;
use crate::prepare::files::stdin::detect_original_stdin;
use crate::prepare::work::{BuiltSubtasks, build_subtasks, is_mesh};
use crate::prepare::{JobSetupError, LocalMachine, find_mpmd_programs};
use crate::process_env::ProcessEnv;
use crate::recipe::load::recipe_options;
use crate::request::{DomainSplit, NewJobRequest, RunOptions, SubtaskSource};
use dc_domain::{DomainSelection, HaloSpec, file};
use dc_model::args::{SubtaskArgEntry, variable_value};
use dc_model::job::{
    ItemOptions, JobRecord, JobSubtasks, MergeTarget, OriginalStdin, OutputTarget, StdinOption,
};
use dc_model::syntax::shell::quoted;
use dc_spool::layout;
use dc_spool::spool::Spool;
use dc_sys::files::OpenDir;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A difference between the stored job and the command line: what differs, its stored value, and its value on the
/// command line.
type JobDifference = (&'static str, String, String);

/// Refuses a stored job with another command, list, domain or merge target than `typed`. Numbers of ranks, and other
/// options that change no result, may differ from run to run.
pub(crate) fn check_same_job(
    directory: &Path,
    typed: &NewJobRequest,
    at: &ProcessEnv,
    machine: &mut LocalMachine,
) -> Result<(), JobSetupError> {
    let dir = at.cwd.join(directory);
    check_owner(&dir)?;
    // The resume reports a job that cannot be read.
    let Some(mut record) = OpenDir::open(&dir).ok().and_then(|dir| dc_spool::job::load(&dir).ok()) else {
        return Ok(());
    };
    crate::script_step::tmpdir::rename_tmpdir(&mut record, at);
    crate::reuse::OutputFile::at_start();
    let mut marked = typed.clone();
    mark_columns(&mut marked.options.streams, &record.subtasks);
    let difference = command_difference(&record, typed, at, machine)
        .or_else(|| image_difference(&record, typed))
        .or_else(|| domain_difference(&record, typed, &at.cwd))
        .or_else(|| blocks_difference(&record, typed))
        .or_else(|| output_difference(&record, &marked))
        .or_else(|| recipe_input_difference(&record, typed, at))
        .or_else(|| items_difference(&record, typed))
        .or_else(|| chain_difference(&record, typed, &at.cwd))
        .or_else(|| merges_difference(&record, typed, &at.cwd))
        .or_else(|| directory_difference(&record, typed, &at.cwd))
        .or_else(|| stdin_difference(&record, &marked))
        .or_else(|| broadcast_difference(&record, typed, &at.cwd));
    let Some((what, stored, typed)) = difference else { return Ok(()) };
    // Report a running job as running, rather than as different.
    Spool::resume(&dir)?;
    Err(JobSetupError::OtherJob { dir, what, stored, typed })
}

/// Refuses another `--fill` for a job that has succeeded, and so does not merge again.
pub(super) fn check_same_fill(
    record: &JobRecord,
    run_options: &RunOptions,
    dir: &Path,
) -> Result<(), JobSetupError> {
    let mut grids = record.options.merges.iter().filter(|merge| merge.kind.is_grid());
    let Some(other) = grids.find(|merge| merge.fill != run_options.fill) else { return Ok(()) };
    let [stored, typed] =
        [&other.fill, &run_options.fill].map(|fill| fill.as_deref().unwrap_or("none").to_owned());
    Err(JobSetupError::OtherJob { dir: dir.to_owned(), what: "another --fill", stored, typed })
}

fn command_difference(
    record: &JobRecord,
    typed: &NewJobRequest,
    at: &ProcessEnv,
    machine: &mut LocalMachine,
) -> Option<JobDifference> {
    let mut job = typed.clone();
    if let SubtaskSource::Pieces(map) = &mut job.work {
        map.cut_like(record);
    }
    let built =
        find_mpmd_programs(&mut job, at, false).ok().and_then(|()| rebuild_subtasks(job, &at.cwd, machine));
    // Arguments after the shared ones are stored with the subtasks.
    let shared = match &built {
        Some(built) => built.shared_words,
        None => record.argv.len(),
    };
    let words: Vec<&[u8]> = typed.kernel.iter().map(|word| word.as_bytes()).collect();
    let stored: Vec<&[u8]> = record.argv.iter().map(Vec::as_slice).collect();
    let is_same_program = words.first() == stored.first()
        || kernel::find_executable(typed.kernel.first()?, at.var("PATH"), &at.cwd)
            .is_ok_and(|path| is_same_file(&path, &record.kernel.path));
    if !is_same_program || words.get(1..shared) != stored.get(1..) {
        return Some(("other arguments", quoted_line(&stored), quoted_line(&words)));
    }
    let built = built?;
    let old = distinct_subtask_arguments(&record.subtasks);
    let new = distinct_subtask_arguments(&built.subtasks);
    let at = (0..old.len().max(new.len())).find(|at| old.get(*at) != new.get(*at))?;
    let is_map = matches!(typed.work, SubtaskSource::Pieces(_));
    let whole = |own: Option<&Vec<SubtaskArgEntry<'_>>>| {
        let Some(own) = own else { return "the end of the list".to_owned() };
        let mut variables = Vec::new();
        let mut words = if is_map { Vec::new() } else { stored.clone() };
        for entry in own {
            match *entry {
                SubtaskArgEntry::Variable(variable) => variables.push(variable),
                SubtaskArgEntry::Argument(word) => words.push(word),
                SubtaskArgEntry::Program { .. } => {}
            }
        }
        quoted_line(&[variables, words].concat())
    };
    let what =
        if is_map { "a changed input or other options of --map" } else { "other arguments for a subtask" };
    Some((what, whole(old.get(at)), whole(new.get(at))))
}

/// Rebuilds the subtasks of the command line's job, to compare their arguments. `None` if its subtask list cannot be
/// read again.
fn rebuild_subtasks(mut job: NewJobRequest, cwd: &Path, machine: &mut LocalMachine) -> Option<BuiltSubtasks> {
    match &mut job.work {
        SubtaskSource::List { file, .. } | SubtaskSource::Commands { file } => {
            let path = cwd.join(&file);
            if !path.is_file() || path.starts_with("/dev") || file == Path::new("-") {
                return None;
            }
        }
        SubtaskSource::Pieces(_) => {}
        SubtaskSource::Plain | SubtaskSource::Domain { .. } | SubtaskSource::Weights { .. } => {
            job.work = SubtaskSource::Plain
        }
    }
    job.options.cores = 1;
    job.auto_cores = false;
    for program in &mut job.other_programs {
        program.work = SubtaskSource::Plain;
        program.cores = 1;
        program.auto_cores = false;
    }
    build_subtasks(&job, cwd, &[], &mut || machine.topology()).ok()
}

/// The subtasks' own arguments and variables, without consecutive repeats, whose number depends on the ranks.
fn distinct_subtask_arguments(subtasks: &JobSubtasks) -> Vec<Vec<SubtaskArgEntry<'_>>> {
    // A program's path depends on `--bcast`; its name as typed is among the arguments. A halo depends on its block,
    // and the mappers behind a decompressor on the machine.
    let counts = |entry: &SubtaskArgEntry<'_>| match entry {
        SubtaskArgEntry::Program { .. } => false,
        SubtaskArgEntry::Variable(variable) => {
            !variable.starts_with(b"DC_HALO") && !variable.starts_with(b"DC_MAP_WORKERS=")
        }
        SubtaskArgEntry::Argument(_) => true,
    };
    let mut all: Vec<Vec<_>> = subtasks
        .iter()
        .map(|it| it.args.iter().map(SubtaskArgEntry::from).filter(counts).collect())
        .collect();
    all.dedup();
    all
}

fn directory_difference(record: &JobRecord, typed: &NewJobRequest, cwd: &Path) -> Option<JobDifference> {
    let given = cwd.join(typed.chdir.clone().unwrap_or_default());
    if is_same_file(&record.cwd, &given) {
        return None;
    }
    Some(("another working directory", quoted(&record.cwd), quoted(given.components().as_path())))
}

/// A resume opens the file of the first run again, whatever its own standard input is.
fn stdin_difference(record: &JobRecord, typed: &NewJobRequest) -> Option<JobDifference> {
    if let [StdinOption::File(stored), StdinOption::File(given)] =
        [&record.options.streams.stdin, &typed.options.streams.stdin]
        && stored != given
    {
        return Some(("another -i", quoted_line(&[stored]), quoted_line(&[given])));
    }
    let OriginalStdin::File { path: stored, .. } = &record.options.streams.original_stdin else {
        return None;
    };
    let OriginalStdin::File { path: given, .. } = detect_original_stdin(&typed.options) else { return None };
    if is_same_file(stored, &given) || record.options.items.is_some() {
        return None;
    }
    Some(("another standard input", quoted(stored), quoted(&given)))
}

/// A resume reads the copies that the first run has made.
fn broadcast_difference(record: &JobRecord, typed: &NewJobRequest, cwd: &Path) -> Option<JobDifference> {
    for path in &typed.nodes.bcast {
        let Ok(hash) = dc_client::broadcast::hash(&cwd.join(path)) else { continue };
        if record.options.node.broadcast.iter().all(|file| file.hash != hash) {
            return Some(("other files of --bcast", "those of its first run".to_owned(), quoted(path)));
        }
    }
    None
}

fn chain_difference(record: &JobRecord, typed: &NewJobRequest, cwd: &Path) -> Option<JobDifference> {
    let stored = crate::arrays::ChainOptions::of_job(record);
    for (what, old, new) in [
        ("another --start-from", stored.start_from, &typed.chain.start_from),
        ("another --save-state", stored.save_state, &typed.chain.save_state),
    ] {
        let [old, new] =
            [old, new.as_ref().map(|path| cwd.join(path))].map(|path| path.unwrap_or_else(|| "none".into()));
        if !is_same_file(&old, &new) {
            return Some((what, quoted(&old), quoted(&new)));
        }
    }
    None
}

fn image_difference(record: &JobRecord, typed: &NewJobRequest) -> Option<JobDifference> {
    let [stored, given] = [&record.options, &typed.options].map(|options| match &options.node.container {
        Some(container) => quoted(&container.image),
        None => "none".to_owned(),
    });
    if stored == given { None } else { Some(("another container", stored, given)) }
}

fn domain_difference(record: &JobRecord, typed: &NewJobRequest, cwd: &Path) -> Option<JobDifference> {
    let SubtaskSource::Domain { file, selection, .. } = &typed.work else { return None };
    let path = cwd.join(file);
    let named = |path: &Path, selection: &str| match selection {
        "" => quoted(path),
        _ => format!("{} ({})", quoted(path), selection.escape_debug()),
    };
    let given = named(&path, &selection.to_string());
    let Some(stored) = &record.domain else { return Some(("another domain", "none".to_owned(), given)) };
    // A mesh from a pipe has no origin.
    let mesh = if is_mesh(stored) { Some(file::mesh_origin(&stored.file.path)?) } else { None };
    let is_copy = stored.file.path.ends_with(layout::DOMAIN_FILE)
        && stored.file.path.with_file_name(layout::JOB_FILE).exists();
    let (old_path, old_selection) = match &mesh {
        Some(origin) => (Some(&origin.path), &origin.selection),
        None if is_copy => (None, &stored.selection),
        None => (Some(&stored.file.path), &stored.selection),
    };
    // The stored selection names the variable that dcrun has found by itself.
    let is_selected = |old: DomainSelection| {
        old == DomainSelection {
            variable: selection.variable.clone().or(old.variable.clone()),
            ..selection.clone()
        }
    };
    let has_same_path = match old_path {
        Some(old_path) => is_same_file(&path, old_path),
        None => true,
    };
    if has_same_path
        && let Ok(old) = DomainSelection::parse(old_selection)
        && is_selected(old)
    {
        return None;
    }
    Some(("another domain", named(old_path.unwrap_or(&stored.file.path), old_selection), given))
}

/// A resume keeps the blocks of the first run, with their halos.
fn blocks_difference(record: &JobRecord, typed: &NewJobRequest) -> Option<JobDifference> {
    let SubtaskSource::Domain { split, .. } = typed.work else { return None };
    let stored = if is_mesh(record.domain.as_ref()?) {
        let width = super::check_domain_unchanged(record, true).ok()??.domain.mesh_halo_rings();
        Some(HaloSpec { width, ..HaloSpec::NONE })
    } else {
        variable_value(&record.subtasks.iter().next()?.args.to_vec(), "DC_HALO").and_then(HaloSpec::parse)
    };
    let [stored, given] = [stored, typed.halo].map(|halo| halo.unwrap_or(HaloSpec::NONE).to_string());
    if stored != given {
        return Some(("another --halo or --periodic", stored, given));
    }
    let stored = record.domain.as_ref()?.blocks.as_ref()?.tile;
    let given = if let DomainSplit::Tiles { width, height } = split { Some((width, height)) } else { None };
    let [stored, given] = [stored, given].map(|tile| match tile {
        Some((width, height)) => format!("{width}x{height}"),
        None => "no tiles".to_owned(),
    });
    if stored == given { None } else { Some(("another --split", stored, given)) }
}

/// A resume writes to the files of the first run.
fn output_difference(record: &JobRecord, typed: &NewJobRequest) -> Option<JobDifference> {
    let (stored, given) = (&record.options.streams, &typed.options.streams);
    for (what, stored, given) in
        [("another -o", &stored.stdout, &given.stdout), ("another -e", &stored.stderr, &given.stderr)]
    {
        let [stored, given] = [stored, given].map(|target| match target {
            Some(OutputTarget::File(pattern)) => quoted_line(&[pattern]),
            _ => "none".to_owned(),
        });
        if stored != given {
            return Some((what, stored, given));
        }
    }
    None
}

/// A restart reads the input as its recipe rewrote it at the first run, and would miss an edit.
fn recipe_input_difference(
    record: &JobRecord,
    typed: &NewJobRequest,
    at: &ProcessEnv,
) -> Option<JobDifference> {
    let stored = record.options.node.restart_files.as_ref()?;
    let given = recipe_options(typed, at)?.unwrap_or_default();
    // The data may have been removed since: a restart does not read it.
    if let Some((old, new)) = stored.data_file.as_ref().zip(given.data_file).filter(|(old, new)| *old != new)
    {
        return Some(("another input", quoted(old), quoted(&new)));
    }
    let stored = stored.restart_input.as_ref()?;
    let given = given.restart_input.unwrap_or_default();
    if *stored == given {
        return None;
    }
    let line = |text: &str, at| match text.lines().nth(at) {
        Some(line) => quoted(line),
        None => "its end".to_owned(),
    };
    let at = stored.lines().zip(given.lines()).take_while(|(old, new)| old == new).count();
    Some(("another input", line(stored, at), line(&given, at)))
}

/// Compares the `--items` options of the stored job and the command line. The items themselves are compared with the
/// answer log as they are read.
fn items_difference(record: &JobRecord, typed: &NewJobRequest) -> Option<JobDifference> {
    let words = |items: &Option<ItemOptions>| {
        let Some(items) = items else { return "none".to_owned() };
        let path = |path: &Option<PathBuf>| match path {
            Some(path) => quoted(path),
            None => "-".to_owned(),
        };
        let frames = if items.is_framed { " --frames" } else { "" };
        let unordered = if items.is_unordered { " --unordered" } else { "" };
        format!("--items {}{frames}{unordered} --merge concat:{}", path(&items.input), path(&items.output))
    };
    let stored = words(&record.options.items);
    let given = words(&typed.options.items);
    if stored == given { None } else { Some(("other items", stored, given)) }
}

fn merges_difference(record: &JobRecord, typed: &NewJobRequest, cwd: &Path) -> Option<JobDifference> {
    let target = |merge: &MergeTarget| match merge.kind {
        kind if kind.is_command() => merge.path.clone(),
        _ => cwd.join(&merge.path),
    };
    let stored = &record.options.merges;
    let given = &typed.options.merges;
    let is_stored = |new: &MergeTarget| {
        stored.iter().any(|old| old.kind == new.kind && is_same_file(&old.path, &target(new)))
    };
    let all = |merges: &[MergeTarget]| match merges {
        [] => "none".to_owned(),
        _ => merges.iter().map(|merge| quoted(&target(merge))).collect::<Vec<_>>().join(" "),
    };
    if given.iter().all(is_stored) { None } else { Some(("another --merge", all(stored), all(given))) }
}

/// Whether two paths name the same file. A merge target need not exist yet; then its directory is resolved instead.
fn is_same_file(one: &Path, other: &Path) -> bool {
    let real = |path: &Path| {
        path.canonicalize().ok().or_else(|| Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?)))
    };
    one == other || real(one).is_some_and(|one| Some(one) == real(other))
}

fn quoted_line(words: &[&[u8]]) -> String {
    words.iter().map(|word| quoted(OsStr::from_bytes(word))).collect::<Vec<_>>().join(" ")
}
