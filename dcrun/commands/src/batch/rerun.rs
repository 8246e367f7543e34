//! The part of dcbatch and sbatch in `dcrun --rerun`: they save their commands, and leave out the tasks that are done.

use super::DcbatchCli;
use super::request::BatchRequest;
use super::script::BatchScript;
use crate::CliError;
use dc_model::job::{Array, JobRecord, JobSubtasks, OutputOpenMode};
use dc_model::syntax::pattern::FilePattern;
use dc_sys::hash::{identify_bytes, identify_file};
use dcrun_run::rerun::{Recording, RerunOrder, row_key};
use dcrun_run::rerun_store::RerunOptions;
use dcrun_run::reuse::note_sources;
use std::path::Path;

/// Changes the saved command line and the script's own options, if this process is a rerun.
pub fn apply_rerun_order(cli: &mut DcbatchCli) {
    let Some(order) = RerunOrder::current() else { return };
    let given = &order.options;
    let options = &mut cli.options;
    if given.changes_memory() {
        options.mem.clone_from(&given.mem);
        options.mem_per_cpu.clone_from(&given.mem_per_cpu);
        options.mem_per_gpu = None;
    }
    RerunOptions::replace(&mut options.time, &given.time);
    RerunOptions::replace(&mut options.cpus_per_task, &given.cores);
    RerunOptions::replace(&mut options.ntasks, &given.ntasks);
    RerunOptions::replace(&mut options.queue, &given.queue);
    RerunOptions::replace(&mut options.account, &given.account);
    RerunOptions::replace(&mut options.policy.qos, &given.qos);
    RerunOptions::replace(&mut options.exclude, &given.exclude);
    RerunOptions::replace(&mut options.notify, &given.notify);
    options.dependency.clone_from(&order.dependency);
    // Nobody has asked for a follower to start sooner than its own command says.
    if !order.is_follower {
        options.begin = None;
        options.hold = false;
    }
    cli.once = None;
    cli.wait &= !order.detach;
}

pub(super) enum RecordedScript {
    ToSubmit(Option<Box<Recording>>),
    AllTasksAreDone,
}

pub(super) fn record_script(
    cli: &DcbatchCli,
    script: &BatchScript,
    request: &mut BatchRequest,
) -> Result<RecordedScript, CliError> {
    let command = if cli.options.is_slurm { "sbatch" } else { "dcbatch" };
    let record = &mut request.record;
    let Some(mut recording) = Recording::begin(command, record.uuid, &request.resource_request.waits)? else {
        return Ok(RecordedScript::ToSubmit(None));
    };
    if !script.path.is_empty() {
        let file = identify_bytes(Path::new(&script.path), &script.text);
        recording.add_program(&file);
        recording.add_copied_file(&file);
    } else if !script.is_wrapped {
        recording.add_piped_script(&script.text);
    }
    if let Some(array) = record.options.array.clone() {
        note_sources(record, &[], &[], request.resource_request.waits != Default::default());
        recording.add_sources(record, &[]);
        recording.add_programs_in(&script.text, &record.cwd);
        let task_file = cli.options.array.as_deref().and_then(super::array::task_file);
        if let Some(path) = task_file.filter(|path| path.is_file()) {
            recording.add_copied_file(&identify_file(&std::path::absolute(path)?)?);
        }
        if task_file.is_none() && !recording.is_rerun() {
            recording.add_plain_tasks();
        } else if !leave_out_done_tasks(&mut recording, record, &array)? {
            return Ok(RecordedScript::AllTasksAreDone);
        }
    }
    Ok(RecordedScript::ToSubmit(Some(Box::new(recording))))
}

/// Returns whether any task is left. The tasks' variables still describe the whole array, since scripts divide their
/// work by its size.
fn leave_out_done_tasks(
    recording: &mut Recording,
    record: &mut JobRecord,
    array: &Array,
) -> Result<bool, CliError> {
    let patterns =
        Vec::from_iter(record.options.streams.file_patterns().filter(|pattern| !pattern.is_per_job()));
    let mut rows = Vec::new();
    for (index, task) in array.indices().zip(record.subtasks.iter()) {
        let key = if task.args.is_empty() { index.into() } else { row_key(task.args.iter()) };
        rows.push((index, key));
    }
    // Without lines, a task is known by its index, and the files of that index are its own.
    let are_kept = recording.add_rows(record, &rows, "task")?;
    if !are_kept.contains(&true) {
        return Ok(true);
    }
    let mut indices = Vec::new();
    let mut tasks = Vec::new();
    for ((index, task), is_kept) in array.indices().zip(record.subtasks.iter()).zip(are_kept) {
        if !is_kept {
            indices.push(index);
            tasks.push(task.clone());
        }
    }
    if tasks.is_empty() {
        return Ok(false);
    }
    record.subtasks = JobSubtasks::from_list(tasks).unwrap_or_default();
    record.options.array = Some(Array::from_indices(indices)?);
    record.options.ranks = record.options.ranks.min(record.subtasks.len());
    // A file of all tasks has the output of the kept ones.
    if !patterns.iter().all(FilePattern::is_per_array_task) {
        record.options.node.open_mode = Some(OutputOpenMode::Append);
    }
    Ok(true)
}
