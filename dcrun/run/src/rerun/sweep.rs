//! Saves a job of dcrun for a rerun. The kept rows of a sweep become subtasks without cells, which never run.

use super::{Recording, RerunError, row_key};
use crate::process_env::ProcessEnv;
use crate::request::{NewJobRequest, SubtaskSource};
use crate::rerun_store::SavedInput;
use dc_client::ALLOCATION_VARIABLE;
use dc_model::args::SubtaskArgEntry;
use dc_model::job::{FileIdentity, JobRecord, JobSubtasks, OriginalStdin, OutputOpenMode, StdinOption};
use dc_model::syntax::pattern::{FilePattern, PatternValues};
use dc_model::{Rank, Subtask, SubtaskId};
use std::collections::HashSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

/// The arguments of this many rows are searched for programs.
const SEARCHED_ROWS_MAX: usize = 20;

/// Also notes in the record of any new job what a resume compares. `list` is the file with the job's rows.
pub(crate) fn record_dcrun_job(
    job: &NewJobRequest,
    record: &mut JobRecord,
    list: Option<&FileIdentity>,
    at: &ProcessEnv,
) -> Result<Option<Recording>, RerunError> {
    let sent = Vec::from_iter(job.nodes.bcast.iter().map(|file| at.cwd.join(file)));
    crate::reuse::note_sources(
        record,
        &sent,
        &job.files_of_recipe,
        job.nodes.dependencies != Default::default(),
    );
    let list_file = match &job.work {
        SubtaskSource::List { file, .. } | SubtaskSource::Commands { file } => Some(file),
        _ => None,
    };
    // The ranks of an MPI job need each other.
    let is_sweep = list_file.is_some() && record.options.mpi.is_none();
    let is_sweep_of_script = is_sweep && at.var(ALLOCATION_VARIABLE).is_some();
    let is_inside_job = at.var("DC_JOB_UUID").is_some() && !is_sweep_of_script;
    let is_of_program = matches!(&record.options.items, Some(items) if items.is_framed);
    let is_mpiexec = crate::cli::mpiexec::is_invoked_as_mpiexec(&Vec::from_iter(std::env::args_os()));
    if (is_inside_job || is_of_program || is_mpiexec) && super::RerunOrder::current().is_none() {
        return Ok(None);
    }
    let Some(mut recording) = Recording::begin("dcrun", record.uuid, &job.nodes.dependencies)? else {
        return Ok(None);
    };
    recording.add_program(&record.kernel);
    record.programs.iter().for_each(|file| recording.add_program(file));
    record.domain.iter().for_each(|domain| recording.add_program(&domain.file));
    recording.add_sources(record, &sent);
    list.iter().for_each(|file| recording.add_copied_file(file));
    let reads_stdin =
        !is_sweep || matches!(record.options.streams.stdin, StdinOption::Own(_) | StdinOption::OwnForAll);
    recording.set_input(match &record.options.streams.original_stdin {
        _ if matches!(list_file, Some(file) if file.as_os_str() == "-") => SavedInput::Pipe,
        OriginalStdin::File { path, offset } => SavedInput::File(path.as_path().into(), *offset),
        OriginalStdin::Stream if reads_stdin && super::launch::is_stdin_given() => SavedInput::Pipe,
        OriginalStdin::Stream | OriginalStdin::Nothing => SavedInput::Unused,
    });
    if is_sweep {
        add_rows(&mut recording, record)?;
    } else {
        // The rerun of a sweep merges in any case.
        for merge in record.options.merges.iter().filter(|merge| merge.kind.is_command()) {
            recording.add_programs_in(merge.path.as_os_str().as_encoded_bytes(), &record.cwd);
        }
        recording.check_restart_files_of_ranks(record)?;
    }
    Ok(Some(recording))
}

fn arguments(subtask: &Subtask) -> impl Iterator<Item = &[u8]> {
    subtask.args.iter().filter(|entry| !matches!((*entry).into(), SubtaskArgEntry::Variable(_)))
}

/// A row is known by what its program gets. The order of the columns does not count, nor do cores and memory.
fn key_of(subtask: &Subtask) -> u128 {
    let mut parameters = Vec::from_iter(subtask.args.parameters().filter(|(name, _)| name != b"MEM"));
    parameters.sort_unstable();
    let head = format!("{} {}", subtask.cells, parameters.len());
    let mut values = vec![head.as_bytes(), subtask.name.as_deref().unwrap_or_default().as_bytes()];
    values.extend(parameters.into_iter().flat_map(|(name, value)| [name, value]));
    values.extend(arguments(subtask));
    row_key(values)
}

fn add_rows(recording: &mut Recording, record: &mut JobRecord) -> Result<(), RerunError> {
    for subtask in record.subtasks.iter().take(SEARCHED_ROWS_MAX) {
        let words = Vec::from_iter(record.argv.iter().map(Vec::as_slice).chain(arguments(subtask)));
        let argv = Vec::from_iter(words.iter().map(|word| OsString::from_vec(word.to_vec())));
        recording.add_program_of(&argv, &record.cwd);
        for pair in words.windows(2).filter(|pair| pair[0] == b"-c") {
            recording.add_programs_in(pair[1], &record.cwd);
        }
    }
    let patterns =
        Vec::from_iter(record.options.streams.file_patterns().filter(|pattern| !pattern.is_per_job()));
    let mut rows = Vec::new();
    for (number, subtask) in (0..).zip(record.subtasks.iter()).filter(|(_, subtask)| subtask.cells > 0) {
        rows.push((number, key_of(subtask)));
    }
    let are_kept = recording.add_rows(record, &rows, "row")?;
    record.options.rows_file = recording.rows_file().unwrap_or_default().into_os_string().into_vec();
    let running = rows.iter().zip(&are_kept).filter(|(_, is_kept)| !**is_kept);
    mention_overruled_options(
        record,
        running.filter_map(|((number, _), _)| record.subtasks.get(SubtaskId(*number))),
    );
    if !are_kept.contains(&true) {
        return Ok(());
    }
    let mut are_kept = are_kept.into_iter();
    let subtasks = record.subtasks.iter().map(|subtask| {
        let is_kept = subtask.cells > 0 && are_kept.next() == Some(true);
        Subtask { cells: if is_kept { 0 } else { subtask.cells }, ..subtask.clone() }
    });
    let parameters = record.subtasks.parameters().to_vec();
    record.subtasks = JobSubtasks::from_list(subtasks).unwrap_or_default().with_parameters(parameters);
    record.options.has_kept_rows = true;
    if patterns.iter().any(|pattern| is_shared_with_kept_row(pattern, &record.subtasks)) {
        record.options.node.open_mode = Some(OutputOpenMode::Append);
    }
    Ok(())
}

/// Says so if the table overrules the `--mem` or `-c` of a rerun for a row that runs.
fn mention_overruled_options<'a>(record: &JobRecord, mut running: impl Iterator<Item = &'a Subtask> + Clone) {
    let Some(order) = super::RerunOrder::current() else { return };
    let has_own_memory = |subtask: &Subtask| {
        subtask.args.parameters().any(|(name, value)| name == b"MEM" && !value.is_empty())
    };
    if order.options.changes_memory() && running.clone().any(has_own_memory) {
        crate::messages::print_message("rows with a value in the column mem keep it: change it in the table");
    }
    if order.options.cores.is_some() && running.any(|subtask| subtask.cores != record.options.cores) {
        crate::messages::print_message(
            "rows with a value in the column cores keep it: change it in the table",
        );
    }
}

/// Whether a row that runs may write into the file of a kept row.
fn is_shared_with_kept_row(pattern: &FilePattern, subtasks: &JobSubtasks) -> bool {
    if !pattern.has_column() {
        return !pattern.is_per_subtask();
    }
    let mut kept = HashSet::new();
    let mut written = HashSet::new();
    for (number, subtask) in (0..).zip(subtasks.iter()) {
        let values = PatternValues { row: subtask.args.clone(), ..PatternValues::default() };
        let names = if subtask.cells == 0 { &mut kept } else { &mut written };
        names.extend(pattern.expand(&values, Rank(0), SubtaskId(number)));
    }
    !kept.is_disjoint(&written)
}
