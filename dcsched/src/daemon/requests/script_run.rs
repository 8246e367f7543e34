//! The requests of commands in a batch script about that script: its state, and the record of its finished steps.

use crate::daemon::net::authorization::{Permission, Principal};
use crate::daemon::net::connections::ConnectionId;
use crate::daemon::{Daemon, DaemonError, clock};
use dc_model::cluster::ToClient;
use dc_model::cluster::script_run::{DoneStep, ScriptRunState};
use dc_model::{JobUuid, SubtaskId};
use dcsched_core::cluster::{ClusterEvent, JobId};

impl Daemon {
    /// Finds a script that has not ended and that the client may control, or refuses the request.
    fn find_script_or_refuse(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        (job, subtask): (JobUuid, SubtaskId),
    ) -> Option<JobId> {
        let view = self.core.jobs().job_by_uuid(job).and_then(|id| self.core.jobs().get(id));
        let script = view.filter(|view| {
            let subtask_count = view.job().map_or(0, |job| job.spec().needs.len());
            view.is_script() && view.status().is_none() && subtask.index() < subtask_count
        });
        let Some(id) = script.map(|view| view.id) else {
            self.refuse_request(connection, request, "the scheduler runs no such script");
            return None;
        };
        self.authorize_or_refuse(connection, principal, request, Permission::Stop, Some(id)).then_some(id)
    }

    pub(crate) fn on_script_run_query(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        script @ (_, subtask): (JobUuid, SubtaskId),
        command: Option<u64>,
    ) {
        let Some(id) = self.find_script_or_refuse(connection, principal, request, script) else { return };
        let Some(view) = self.core.jobs().get(id) else { return };
        let history = view.step_history();
        let done = history.done_steps(subtask).iter().filter(|step| Some(step.command) == command);
        let mut state = ScriptRunState {
            done_steps: done.map(|step| step.details.clone()).collect(),
            ..ScriptRunState::default()
        };
        if let Some(running) = view.job().and_then(|job| job.running(subtask)) {
            state.is_restarting = history.restarted_attempts(subtask).contains(&running.attempt);
        }
        if let Some((started, limit_ns)) = self.start_and_time_limit(id, subtask)
            && !self.core.jobs().continues_after_gap(id)
        {
            state.time_left_ns = Some(started.saturating_add(limit_ns).saturating_sub(clock::now()));
        }
        self.reply_when_durable(connection, &ToClient::ScriptRun { request, state });
    }

    pub(crate) fn on_step_done(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        script @ (_, subtask): (JobUuid, SubtaskId),
        step: DoneStep,
        ran_ns: u64,
    ) -> Result<(), DaemonError> {
        let Some(id) = self.find_script_or_refuse(connection, principal, request, script) else {
            return Ok(());
        };
        let Some(history) = self.core.jobs().get(id).map(|view| view.step_history()) else { return Ok(()) };
        // A client repeats a request whose answer it has missed.
        if !history.done_steps(subtask).contains(&step) {
            if self.warnings.has_signalled_steps_since(id, subtask, clock::now().saturating_sub(ran_ns)) {
                self.refuse_request(
                    connection,
                    request,
                    "it has got the job's --signal, and may have stopped early",
                );
                return Ok(());
            }
            if !history.has_room_for(subtask, &step) {
                self.refuse_request(connection, request, "the script has too many finished steps");
                return Ok(());
            }
            self.step_core(ClusterEvent::StepDone { job: id, subtask, step })?;
        }
        self.reply_when_durable(connection, &ToClient::Text { request, text: String::new() });
        Ok(())
    }
}
