//! Continues a chain of requeued batch jobs (`--requeue`), and ends one whose runs make no progress.

use crate::messages;
use crate::process_env::ProcessEnv;
use crate::script_step::script_run::ScriptRun;
use dc_cli::slurm::{is_in_dc_job, real_command};
use dc_model::{Attempt, Record, SubtaskId};
use dc_spool::checkpoint::CheckpointStore;
use dc_sys::files::OpenDir;
use std::collections::BTreeMap;
use std::path::Path;

/// The environment variable that sets after how many consecutive runs without progress `--requeue` stops requeueing; 0
/// means never.
const REQUEUE_RUNS_VAR: &str = "DC_REQUEUE_RUNS";
const DEFAULT_REQUEUE_RUNS: usize = 3;

/// Has dc's scheduler or Slurm queue the enclosing script again. Does nothing outside a script.
pub(super) fn requeue_script(at: &ProcessEnv) {
    let Some(script) = ScriptRun::find(at) else { return requeue_batch_job() };
    if let Err(error) = script.requeue() {
        messages::print_message(&format!(
            "the script is not queued again: {error}; submit it again to go on"
        ));
    }
}

/// Asks Slurm to requeue the batch job, whose script then resumes the job (`--continue`). Slurm ends this process soon
/// after. Does nothing outside a Slurm job.
fn requeue_batch_job() {
    let Some(job) = dc_cli::slurm::own_slurm_job().filter(|_| !is_in_dc_job()) else { return };
    crate::scheduler::allocation::leave_allocation();
    // A job that was cancelled meanwhile ends here.
    crate::signals::with_signals_unblocked(|| ());
    let error = match real_command("scontrol").arg("requeue").arg(&job).output() {
        Ok(done) if done.status.success() => return,
        Ok(done) => String::from_utf8_lossy(&done.stderr).trim().escape_debug().to_string(),
        Err(error) => error.to_string(),
    };
    messages::print_message(&format!(
        "Slurm has not queued job {} again: scontrol: {error}; submit its script again to go on",
        job.escape_debug()
    ));
}

/// Whether the job in this directory should be requeued for another run. If its last runs made no progress, prints why
/// not.
pub(super) fn should_requeue(directory: &Path, at: &ProcessEnv) -> bool {
    let mut runs = DEFAULT_REQUEUE_RUNS;
    if let Some(given) = at.var(REQUEUE_RUNS_VAR) {
        match given.to_string_lossy().parse() {
            Ok(number) => runs = number,
            Err(_) => messages::print_message(&format!(
                "{REQUEUE_RUNS_VAR} is not a number: {DEFAULT_REQUEUE_RUNS} is used"
            )),
        }
    }
    if runs == 0 || has_progressed(directory, runs) != Some(false) {
        return true;
    }
    messages::print_message(&format!(
        "the job is not queued again: in its last {runs} runs no subtask was completed and no checkpoint got further; \
         give it more time, or set {REQUEUE_RUNS_VAR}=0 if the kernel saves its state without dc"
    ));
    false
}

/// Whether one of the job's last `runs` runs has completed a subtask, logged an item's answer or written a later
/// checkpoint. `None` if there were fewer runs, or the directory cannot be read.
fn has_progressed(directory: &Path, runs: usize) -> Option<bool> {
    let dir = OpenDir::open(directory).ok()?;
    let uuid = dc_spool::job::load(&dir).ok()?.uuid;
    let records = dc_spool::journal::read_whole_journal(&dir, uuid).ok()?.records;
    let all: Vec<_> = records.split_inclusive(|(_, record)| matches!(record, Record::Ended { .. })).collect();
    if crate::items::last_run_with_answers(&dir).is_some_and(|run| run as usize + runs > all.len()) {
        return Some(true);
    }
    // Each subtask's first attempt in these runs, and the step that it resumed from.
    let mut first_attempts = BTreeMap::<SubtaskId, (Attempt, Option<u64>)>::new();
    for (_, record) in all[all.len().checked_sub(runs)?..].iter().copied().flatten() {
        match record {
            Record::Done { .. } => return Some(true),
            Record::Launched { subtask, attempt, .. } => {
                first_attempts.entry(*subtask).or_insert((*attempt, None));
            }
            Record::Started { subtask, from: Some(from), .. } => {
                if let Some((_, step)) =
                    first_attempts.get_mut(subtask).filter(|(first, _)| from.attempt < *first)
                {
                    *step = Some(from.step).max(*step);
                }
            }
            _ => {}
        }
    }
    let checkpoints = CheckpointStore::open(&dir, uuid).ok()?;
    for (subtask, (first, from)) in first_attempts {
        let files = checkpoints.list(subtask).ok()?;
        let furthest =
            |is_new| files.iter().filter(|it| (it.attempt >= first) == is_new).map(|it| it.step).max();
        if furthest(true) > furthest(false).max(from) {
            return Some(true);
        }
    }
    Some(false)
}
