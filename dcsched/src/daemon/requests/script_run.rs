//! The requests of commands in a batch script about that script: its state, and the record of its finished steps.

use crate::daemon::clock;
use crate::daemon::net::authorization::Permission;
use crate::daemon::net::caller::{Caller, Reply};
use crate::daemon::services::time_limit_warnings::{TimeLimitWarnings, start_and_time_limit};
use dc_model::cluster::ToClient;
use dc_model::cluster::script_run::{DoneStep, ScriptRunState};
use dc_model::{JobUuid, SubtaskId};
use dcsched_accounting::ledger::UsageLedger;
use dcsched_core::cluster::Target;
use dcsched_core::cluster::{Cluster, ClusterEvent, JobView};

/// Finds a script that has not ended and that the client may control.
pub fn authorized_script(
    core: &Cluster,
    caller: Caller,
    job: JobUuid,
    subtask: SubtaskId,
) -> Result<JobView<'_>, String> {
    if let Some(id) = core.tables().job_by_uuid(job)
        && let Some(view) = core.tables().job(id)
        && view.is_script()
        && view.status().is_none()
        && matches!(view.job(), Some(job) if subtask.index() < job.spec().needs.len())
    {
        caller.require(Permission::Stop, Some(view.uid()))?;
        return Ok(view);
    }
    Err("the scheduler runs no such script".to_owned())
}

pub fn on_script_run_query(
    core: &Cluster,
    ledger: &UsageLedger,
    caller: Caller,
    script: &JobView<'_>,
    subtask: SubtaskId,
    command: Option<u64>,
) -> Reply {
    let history = script.step_history();
    let done = history.done_steps(subtask).iter().filter(|step| Some(step.command) == command);
    let mut state = ScriptRunState {
        done_steps: done.map(|step| step.details.clone()).collect(),
        ..ScriptRunState::default()
    };
    if let Some(job) = script.job()
        && let Some(running) = job.running(subtask)
    {
        // Only the stop signal of a script with restart files may come late, since it waits for a save.
        state.is_restarting = job.spec().options.failure.has_restart_files
            && (history.restarted_attempts(subtask).contains(&running.attempt)
                || script.node_of_lost_step(subtask, running.attempt).is_some());
    }
    if let Some((started, limit_ns)) = start_and_time_limit(core, script, ledger, subtask)
        && !core.tables().continues_after_gap(Target::subtask(script.id, subtask))
    {
        state.time_left_ns = Some(started.saturating_add(limit_ns).saturating_sub(clock::now()));
    }
    Reply::WhenDurable(ToClient::ScriptRun { request: caller.request, state })
}

pub fn on_step_done(
    warnings: &TimeLimitWarnings,
    caller: Caller,
    script: &JobView<'_>,
    subtask: SubtaskId,
    step: DoneStep,
) -> Result<Reply, &'static str> {
    let history = script.step_history();
    let reply = caller.text(String::new());
    // A client repeats a request whose answer it has missed.
    if history.done_steps(subtask).contains(&step) {
        return Ok(Reply::WhenDurable(reply));
    }
    if warnings.has_signalled_steps(script.id, subtask) {
        return Err("this or an earlier step has got a signal, and may have stopped early");
    }
    if !history.has_room_for(subtask, &step) {
        return Err("the script has too many finished steps");
    }
    Ok(Reply::AfterEvents(vec![ClusterEvent::StepDone { job: script.id, subtask, step }], reply))
}
