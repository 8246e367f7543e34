//! Hands attempts to persistent workers: processes that have finished a subtask and wait in `dc_next`.

use super::Starter;
use crate::attempt::command::UNKNOWN_ATTEMPT_ERROR;
use crate::attempt::prelaunch;
use crate::persistent_worker::{
    ReadyWorkerSocket, WorkerReuse, WorkerReuseObstacle, process_reuse_obstacle, request_successor,
};
use crate::table::AttemptKey;
use crate::table::state_machine::{AttemptEvent, AttemptState};
use dc_host::launch::ProcessLaunchError;

impl Starter {
    pub(super) fn on_workers_ready(&mut self) {
        for socket in self.workers.ready_sockets() {
            match socket {
                ReadyWorkerSocket::Listener => self.accept_worker(),
                ReadyWorkerSocket::Worker(pid) => {
                    if let Some(key) = self.workers.read_request(pid, &self.table) {
                        self.on_next_requested(key);
                    }
                }
            }
        }
    }

    fn accept_worker(&mut self) {
        let Some((pid, socket)) = self.workers.accept(&mut self.control) else { return };
        // The ranks of a gang have all their subtasks from the start.
        if self.gang.is_some() {
            return;
        }
        let Some(key) = self.table.find_by_pid(pid) else {
            return self.workers.report_obstacle(WorkerReuseObstacle::Wrapper, &mut self.control);
        };
        if let Some(job) = &mut self.job {
            job.raise_nofile_for_sockets(job.hello.ranks);
        }
        // The exec of a prelaunched process may not have been noticed yet.
        self.on_attempt_event(key, AttemptEvent::Freed);
        self.poll_pending_execs();
        if let Some(job) = &self.job
            && let Ok(command) = self.file_watches.rank_command(job, &self.table, key, key)
        {
            self.workers.add(pid, socket, command.variables);
        }
    }

    /// Handles a worker that has finished its subtask and waits for the next.
    fn on_next_requested(&mut self, key: AttemptKey) {
        let Some(job) = &mut self.job else { return };
        let mut finder = self.leftovers.finder(job, self.gang.as_ref());
        if let Some(obstacle) = process_reuse_obstacle(&mut finder, job, &self.table, key) {
            self.workers.report_obstacle(obstacle, &mut self.control);
            return self.workers.dismiss(&self.table, key);
        }
        // The next subtask overwrites the progress slot.
        if let Some(entry) = self.table.get(key)
            && let Some(progress) = job.progress(entry.launch.rank)
            && progress.checkpoints > 0
        {
            job.start_pruner();
        }
        if !self.offer_successor(key) {
            request_successor(&self.table, key, &mut self.control, &mut self.timers);
        }
    }

    /// Starts an attempt's successor, if it has one and the attempt's process waits in `dc_next`. Returns whether that
    /// is so.
    pub(super) fn offer_successor(&mut self, key: AttemptKey) -> bool {
        if self.workers.waiting_pid(&self.table, key).is_none() {
            return false;
        }
        let Some(successor) = self.table.get(key).and_then(|entry| entry.successor) else { return false };
        let Some(entry) = self.table.get(successor) else { return false };
        if entry.state == AttemptState::Held
            && let Some(held) = entry.process
        {
            // The prelaunched process can have resumed only if the waiting process has died.
            if !self.launcher.try_revoke(held.pid) {
                return true;
            }
            if let Some(streams) = prelaunch::kill(&mut self.table, successor) {
                self.io.discard_prelaunched(streams);
            }
            self.on_attempt_event(successor, AttemptEvent::Unmade);
        }
        self.on_attempt_event(successor, AttemptEvent::Freed);
        true
    }

    /// Hands an attempt to its predecessor's process, which waits in `dc_next`. Returns `None` if that process is gone.
    pub(super) fn launch_in_predecessor(&mut self, key: AttemptKey) -> Option<AttemptEvent> {
        let job = self.job.as_ref()?;
        match self.workers.check_reuse(key, job, &self.table, &mut self.control) {
            WorkerReuse::NoProcess => None,
            WorkerReuse::Busy => Some(AttemptEvent::Early),
            WorkerReuse::Unfit(ahead) => {
                self.workers.dismiss(&self.table, ahead);
                Some(AttemptEvent::Early)
            }
            WorkerReuse::Fit(ahead) => {
                let event = match self.hand_attempt_to_worker(ahead, key) {
                    Ok(event) => event,
                    Err(refused) => self.table.record_launch_failure(key, refused),
                };
                self.workers.dismiss(&self.table, ahead);
                Some(event)
            }
        }
    }

    /// Sends a waiting process the variables and streams of the attempt `key`, and ends the attempt `ahead`.
    fn hand_attempt_to_worker(
        &mut self,
        ahead: AttemptKey,
        key: AttemptKey,
    ) -> Result<AttemptEvent, ProcessLaunchError> {
        let job = self.job.as_ref().ok_or(UNKNOWN_ATTEMPT_ERROR)?;
        let variables = self.file_watches.rank_command(job, &self.table, key, ahead)?.variables;
        let Some(mut handover) = self.workers.prepare_handover(ahead, key, variables, &self.table) else {
            return Ok(AttemptEvent::Early);
        };
        let stdio = self.set_up_stdio(key)?;
        if let Some(job) = &self.job
            && let Some(entry) = self.table.get(key)
            && entry.launch.block.is_some()
        {
            self.footprints.watch_writes(key, entry, self.table.unreaped_pid(ahead), job);
        }
        self.workers.send_handover(&mut handover, &stdio, &self.table);
        // Processes that the kernel has left running stay with it.
        if let Some(job) = &self.job {
            self.leftovers.transfer_orphans(ahead, key, job, &self.table);
        }
        handover.move_process(stdio, &mut self.table);
        self.on_attempt_event(ahead, AttemptEvent::Passed);
        Ok(AttemptEvent::Started)
    }
}
