//! Connects a gang to its attempts: passes it their events, and carries out its actions.

use super::Starter;
use crate::checkpoint::RestartCheckpoint;
use crate::gang::{
    FenceContributions, GangAction, GangEffects, GangEnd, KernelLaunch, LocalGang, ShimLaunch,
    launcher_error, launcher_failure,
};
use crate::resources::cpu_binding;
use crate::table::signals::{freeze_if_job_frozen, kill_process_group};
use crate::table::state_machine::{AttemptEvent, AttemptState};
use crate::table::{AttemptEndReport, AttemptKey, launch_failure};
use dc_host::launch::{LaunchedProcess, ProcessLaunchError};
use dc_model::Attempt;
use dc_model::wire::{AttemptLaunch, GangLaunch};
use nix::errno::Errno;

impl Starter {
    /// Calls the gang, if there is one, and then performs the actions that it has asked for.
    pub(super) fn with_gang<T>(
        &mut self,
        call: impl FnOnce(&mut LocalGang, &mut GangEffects<'_>) -> T,
    ) -> Option<T> {
        let gang = self.gang.as_mut()?;
        let mut effects = GangEffects {
            job: self.job.as_ref()?,
            table: &mut self.table,
            control: &mut self.control,
            timers: &mut self.timers,
            launcher: &mut self.launcher,
            fences: &mut self.fences,
            actions: Vec::new(),
        };
        let result = call(gang, &mut effects);
        for action in effects.actions {
            self.perform_gang_action(action);
        }
        Some(result)
    }

    fn perform_gang_action(&mut self, action: GangAction) {
        match action {
            GangAction::Attempt(key, event) => self.on_attempt_event(key, event),
            GangAction::RestartFrom(origins) => self.on_checkpoint_set_chosen(origins),
            GangAction::StartKernels => {
                let slots = self.with_gang(|gang, effects| gang.on_kernels_starting(effects));
                for slot in 0..slots.unwrap_or(0) {
                    if let Err(refused) = self.try_start_kernel(slot) {
                        let outcome = launch_failure(refused);
                        self.with_gang(|gang, effects| {
                            gang.end_unstarted_rank(slot, outcome, false, effects)
                        });
                    }
                }
            }
            GangAction::KernelStarted { slot, launched } => self.on_kernel_started(slot, &launched),
            GangAction::KernelEnded { key, end, usage } => self.on_rank_exited(key, end, usage),
            GangAction::ReleaseShim { slot } => {
                self.with_gang(|gang, effects| gang.release_shim_unless_kept(slot, effects.table));
            }
            GangAction::RestartFilesExchanged(bytes) => self.file_watches.on_exchanged(&bytes),
            GangAction::ReapChildren => self.reap_exited_children(),
        }
    }

    /// Handles a new gang: its checkpoints are picked first, all from one set.
    pub(super) fn start_gang(&mut self, mut spec: GangLaunch) {
        self.drop_gang();
        let Some(job) = &mut self.job else { return };
        let lists = std::mem::take(&mut spec.ranks);
        let mut gang = match LocalGang::new(spec, &lists, job) {
            Ok(gang) => gang,
            Err(errno) => {
                for launch in lists.into_iter().flatten() {
                    if let Some(key) = self.table.add(Box::new(launch)) {
                        self.table.record_unstarted(key, launcher_failure(errno), false);
                        self.on_attempt_event(key, AttemptEvent::Refused);
                    }
                }
                return;
            }
        };
        let Some(&AttemptLaunch { attempt, resume_before, .. }) = lists.iter().flatten().next() else {
            return;
        };
        gang.add_ranks(lists, self.serve.is_some(), job, &mut self.table);
        let keys = gang.keys();
        self.fences = FenceContributions::default();
        self.gang = Some(gang);
        for key in &keys {
            self.on_attempt_event(*key, AttemptEvent::Freed);
        }
        if attempt <= Attempt(1) {
            return self.on_checkpoint_set_chosen(Vec::new());
        }
        if let Some(job) = &mut self.job {
            job.start_pruner();
            let members = keys.into_iter().zip(job.gang_subtasks.iter().copied()).collect();
            self.lookups.request_restart_sets(
                job.spool_and_uuid(),
                members,
                attempt,
                resume_before,
                job.saved_sets.clone(),
            );
        }
    }

    fn on_checkpoint_set_chosen(&mut self, origins: Vec<(AttemptKey, RestartCheckpoint)>) {
        let Some(job) = &mut self.job else { return };
        let Some(gang) = self.gang.as_ref().filter(|gang| gang.is_picking()) else { return };
        gang.restart_from(origins, job, &mut self.table);
        if !self.file_watches.start(&gang.keys(), Some(gang), job, &self.table, &mut self.control) {
            self.launch_gang();
        }
    }

    /// Starts the launcher or the ranks, once their checkpoints and restart files are ready.
    pub(super) fn launch_gang(&mut self) {
        let Some(gang) = self.gang.as_ref().filter(|gang| gang.is_picking()) else { return };
        for key in gang.keys() {
            self.on_attempt_event(key, AttemptEvent::Picked);
        }
        self.with_gang(LocalGang::start);
    }

    /// Handles messages from shims, ranks, launcher and PMIx server.
    pub(super) fn on_gang_sockets_readable(&mut self) {
        let Some(gang) = &mut self.gang else { return };
        for event in gang.take_socket_events() {
            self.with_gang(|gang, effects| gang.on_socket_event(event, effects));
        }
        self.finish_gang_if_done();
    }

    fn try_start_kernel(&mut self, slot: usize) -> Result<(), ProcessLaunchError> {
        let no_gang = launcher_error(Errno::ECHILD);
        let (key, kernel) =
            self.with_gang(|gang, effects| gang.prepare_kernel(slot, effects)).ok_or(no_gang)??;
        match kernel {
            KernelLaunch::Native(rank) => {
                let made = self.prepare_and_launch(key, |launcher, plan| rank.launch(launcher, plan))?;
                self.gang.as_mut().ok_or(no_gang)?.on_launching(slot, &made.stdio, made.started_at);
                if let Some(entry) = self.table.get_mut(key) {
                    entry.direct_files = made.stdio.direct_files;
                }
                self.io.request_input(key, 0, &mut self.table, &mut self.control);
                self.on_kernel_started(slot, &made.process);
            }
            KernelLaunch::Shim { connection, list_variable } => {
                let mut made =
                    self.prepare_and_launch(key, |_, plan| ShimLaunch::from_plan(plan, list_variable))?;
                if let Some(entry) = self.table.get_mut(key) {
                    entry.direct_files = std::mem::take(&mut made.stdio.direct_files);
                }
                let gang = self.gang.as_mut().ok_or(no_gang)?;
                if let Err(errno) = gang.send_to_shim(connection, &made.process) {
                    self.io.discard(key, made.stdio.streams);
                    return Err(launcher_error(errno));
                }
                gang.on_launching(slot, &made.stdio, made.started_at);
                self.io.request_input(key, 0, &mut self.table, &mut self.control);
            }
        }
        Ok(())
    }

    fn on_kernel_started(&mut self, slot: usize, launched: &LaunchedProcess) {
        let Some(job) = &mut self.job else { return };
        let Some(gang) = &self.gang else { return };
        let keys = gang.keys_of_slot(slot).to_vec();
        let Some((&lead_key, secondary_keys)) = keys.split_first() else { return };
        let Some(lead) = self.table.get(lead_key).filter(|entry| entry.process.is_none()) else { return };
        let state_before = lead.state;
        let process = gang.rank_process(slot, launched.pid);
        self.table.set_process(lead_key, process);
        cpu_binding::on_launched(&mut self.table, lead_key, launched, job, &mut self.control);
        freeze_if_job_frozen(&self.table, lead_key);
        self.on_attempt_event(lead_key, AttemptEvent::Started);
        for key in secondary_keys {
            self.on_attempt_event(*key, AttemptEvent::Started);
            if let Some(entry) = self.table.get_mut(*key) {
                self.control.send(&entry.report_start(launched.pid));
            }
        }
        // A stop that arrived before the process existed is delivered here.
        match state_before {
            AttemptState::Stopping => self.send_stop_signal(lead_key),
            AttemptState::Killing => kill_process_group(&self.table, lead_key),
            _ => {}
        }
    }

    /// Ends all subtasks of a gang rank whose process has exited.
    pub(super) fn on_gang_rank_exited(&mut self, lead_key: AttemptKey, report: AttemptEndReport) {
        let Some(gang) = &mut self.gang else { return };
        let Some(secondary_keys) = gang.on_rank_exited(lead_key, report.outcome) else { return };
        let shared =
            AttemptEndReport { ran_ns: report.ran_ns, ..AttemptEndReport::from_outcome(report.outcome) };
        for key in secondary_keys {
            self.table.set_report(key, shared);
            self.on_attempt_event(key, AttemptEvent::Exited);
        }
        self.with_gang(|gang, effects| gang.kill_ranks_stranded_by(report.outcome, effects));
    }

    /// Handles the end of a rank's last process. Until then the rank needed its shim, PMI and shared memory.
    pub(super) fn on_gang_rank_leftovers_ended(&mut self, lead_key: AttemptKey, report: AttemptEndReport) {
        let Some(slot) = self.gang.as_ref().and_then(|gang| gang.running_slot(lead_key)) else { return };
        self.on_gang_rank_exited(lead_key, report);
        if let Some(gang) = &self.gang {
            gang.release_shim(slot);
        }
        self.finish_gang_if_done();
    }

    /// Drops the gang once all its ranks have ended and its MPI launcher has exited too.
    pub(super) fn finish_gang_if_done(&mut self) {
        let Some(gang) = &mut self.gang else { return };
        match gang.check_end(self.file_watches.is_any_running(), &mut self.timers) {
            GangEnd::Pending => {}
            GangEnd::ServerKilled => self.reap_exited_children(),
            GangEnd::Done => self.drop_gang(),
        }
    }

    /// Drops the gang. Its launcher is killed if it still runs, as it may before another gang or the starter's end.
    pub(super) fn drop_gang(&mut self) {
        let Some(mut gang) = self.gang.take() else { return };
        gang.kill_and_reap_launcher(&mut self.launcher);
        if let Some(job) = &mut self.job {
            job.end_checkpoint_agreement();
        }
        gang.finish(&mut self.control);
        self.leftovers.request_scan();
    }
}
