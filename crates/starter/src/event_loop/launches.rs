//! Takes an attempt from the request for its launch to its exec. This is the hot path: each system call or allocation
//! here lowers the launch rate.

use super::{LAUNCHES_PER_ITERATION_MAX, Starter};
use crate::attempt::admission::Admission;
use crate::attempt::command::{RankCommand, UNKNOWN_ATTEMPT_ERROR};
use crate::attempt::pending::has_free_fds;
use crate::attempt::prelaunch;
use crate::control::connection::ClientRefused;
use crate::rank_io::setup::{RankStdio, StdioRequest};
use crate::resources::cpu_binding;
use crate::serve::ServingState;
use crate::table::output_ids::OutputFileIds;
use crate::table::signals::freeze_if_job_frozen;
use crate::table::state_machine::{AttemptEvent, AttemptState};
use crate::table::{AttemptKey, RankProcess};
use dc_host::launch::{HeldLaunchState, ProcessLaunchError, ProcessLaunchPlan, ProcessLauncher};
use dc_host::process::syscalls::pipe_identity;
use dc_model::node::tmpdir::env_value;
use dc_model::wire::{AttemptLaunch, GangLaunch};
use nix::libc::SIGKILL;
use nix::unistd::Pid;
use std::os::fd::AsRawFd;
use std::time::Instant;

/// A newly created rank process, with its standard streams and the strings that its exec needs.
#[derive(Debug)]
pub(super) struct PreparedLaunch<T> {
    pub process: T,
    pub stdio: RankStdio,
    /// A time before the process was created. On a busy node, it may run long before the starter does again.
    pub started_at: Instant,
    command: RankCommand,
}

/// Whether the lease lets a new attempt start. That of a private starter lasts as long as its socket.
fn use_lease(serve: Option<&mut ServingState>) -> bool {
    match serve {
        Some(serve) => serve.use_lease_for_launch(),
        None => true,
    }
}

impl Starter {
    pub(super) fn on_launch(&mut self, mut launch: Box<AttemptLaunch>) -> Result<(), ClientRefused> {
        let Some(job) = &self.job else {
            return Err(ClientRefused::new("the starter was told to launch before it knew the job"));
        };
        cpu_binding::narrow_to_one_thread(&mut launch, job);
        let has_lease = || use_lease(self.serve.as_deref_mut());
        let admission = self.admission.admit_launch(launch, has_lease, &self.table, &mut self.control)?;
        self.perform_admission(admission);
        Ok(())
    }

    pub(super) fn on_gang_launch(&mut self, mut gang: Box<GangLaunch>) -> Result<(), ClientRefused> {
        let Some(job) = &self.job else {
            return Err(ClientRefused::new("a gang was to be launched before the job was known"));
        };
        for launch in gang.ranks.iter_mut().flatten() {
            cpu_binding::narrow_to_one_thread(launch, job);
        }
        let has_lease = || use_lease(self.serve.as_deref_mut());
        let admission = self.admission.admit_gang(gang, has_lease, &self.table, &mut self.control);
        self.perform_admission(admission);
        Ok(())
    }

    fn perform_admission(&mut self, admission: Admission) {
        match admission {
            Admission::Nothing => {}
            Admission::Start(launch) => self.start_attempt(launch),
            Admission::StartGang(gang) => self.start_gang(*gang),
            Admission::KillOlder(keys) => {
                for key in keys {
                    self.stop_with_signal(key, SIGKILL as u8);
                }
            }
        }
    }

    /// Goes on with the launches that have waited: for acknowledgements, older attempts, their predecessor, descriptors
    /// or their exec.
    pub(super) fn launch_waiting_attempts(&mut self) {
        let mut launches = 0;
        while launches < LAUNCHES_PER_ITERATION_MAX
            && let Some(admission) = self.admission.next_deferred_launch(&self.table, &mut self.control)
        {
            if matches!(admission, Admission::Start(_)) {
                launches += 1;
            }
            self.perform_admission(admission);
        }
        if let Some(gang) = self.admission.next_deferred_gang(&self.table, &self.control) {
            self.start_gang(*gang);
        }
        // An attempt's leftover processes are killed before its end is reported to dcrun.
        while self.leftovers.take_scan_request() {
            self.scan_orphans();
        }
        while let Some(key) = self.pending.next_unblocked() {
            self.on_attempt_event(key, AttemptEvent::Freed);
        }
        while let Some(job) = &self.job
            && let Some(key) = self.pending.next_fd_waiter(job, &self.table)
        {
            self.on_attempt_event(key, AttemptEvent::Picked);
        }
        self.poll_pending_execs();
    }

    fn start_attempt(&mut self, launch: Box<AttemptLaunch>) {
        let AttemptLaunch { subtask, attempt, predecessor, .. } = *launch;
        let predecessor =
            predecessor.and_then(|(subtask, attempt)| self.table.find_attempt(subtask, attempt));
        let Some(key) = self.table.add(launch) else {
            return self
                .control
                .send_notice(format!("subtask {subtask} runs already; attempt {attempt} was not launched"));
        };
        // An attempt that has ended, and only has to be reported, need not be waited for.
        let Some(predecessor) = predecessor.filter(|ahead| self.table.state(*ahead).holds_cores()) else {
            return self.on_attempt_event(key, AttemptEvent::Freed);
        };
        let predecessor = self.table.last_successor(predecessor);
        self.table.link_successor(predecessor, key);
        if self.offer_successor(predecessor) {
            return;
        }
        // No process is held behind an attempt that waits itself: if that one is stopped, this one must not start.
        if !matches!(self.table.state(predecessor), AttemptState::Following | AttemptState::Held)
            && let Some(process) = self.table.process(predecessor)
            && self.try_prelaunch(key, process.pid)
        {
            self.on_attempt_event(key, AttemptEvent::Made);
        }
    }

    pub(super) fn launch_attempt(&mut self, key: AttemptKey) -> AttemptEvent {
        if let Some(event) = self.launch_in_predecessor(key) {
            return event;
        }
        if let Some(job) = &self.job
            && !has_free_fds(job, &self.table)
        {
            self.pending.defer_for_fds(key, job, &mut self.control);
            return AttemptEvent::Unmade;
        }
        let mut launched = self.try_launch(key);
        if let Err(refused) = launched
            && cpu_binding::rebind_if_cpus_gone(&mut self.table, key, refused, &mut self.control)
        {
            launched = self.try_launch(key);
        }
        match launched {
            Ok(process) => {
                self.table.set_process(key, process);
                freeze_if_job_frozen(&self.table, key);
                AttemptEvent::Started
            }
            Err(refused) => self.table.record_launch_failure(key, refused),
        }
    }

    fn try_launch(&mut self, key: AttemptKey) -> Result<RankProcess, ProcessLaunchError> {
        let made = self.prepare_and_launch(key, |launcher, plan| launcher.launch(plan))?;
        let process =
            RankProcess { pid: made.process.pid, started_at: made.started_at, streams: made.stdio.streams };
        if let Some(entry) = self.table.get_mut(key) {
            entry.direct_files = made.stdio.direct_files;
        }
        self.io.request_input(key, 0, &mut self.table, &mut self.control);
        if let Some(job) = &mut self.job {
            cpu_binding::on_launched(&mut self.table, key, &made.process, job, &mut self.control);
        }
        Ok(process)
    }

    pub(super) fn set_up_stdio(&mut self, key: AttemptKey) -> Result<RankStdio, ProcessLaunchError> {
        let job = self.job.as_mut().ok_or(UNKNOWN_ATTEMPT_ERROR)?;
        let entry = self.table.get(key).ok_or(UNKNOWN_ATTEMPT_ERROR)?;
        let request = StdioRequest {
            key,
            launch: &entry.launch,
            is_from_save: entry.restart_checkpoint.is_some() || self.file_watches.has_earlier_files(key),
            is_first_run: self.scripts.is_first_run(job, &self.table, key),
            wants_terminal: job.hello.options.output_is_terminal
                || !job.hello.options.output_is_data
                    && matches!(&self.gang, Some(gang) if gang.needs_terminals()),
        };
        self.io.set_up(request, job, &mut self.control)
    }

    /// Prepares an attempt's pipes and everything else that its launch needs, and passes the launch plan to `create`,
    /// which creates the process.
    pub(super) fn prepare_and_launch<T>(
        &mut self,
        key: AttemptKey,
        create: impl FnOnce(&mut ProcessLauncher, &ProcessLaunchPlan<'_>) -> Result<T, ProcessLaunchError>,
    ) -> Result<PreparedLaunch<T>, ProcessLaunchError> {
        self.scripts.on_attempts_changed(&self.table);
        let entry = self.table.get_mut(key).ok_or(UNKNOWN_ATTEMPT_ERROR)?;
        let tmpdir = self.scripts.make_tmpdir(&entry.launch, &mut self.control)?;
        self.cgroups.assign(entry, &mut self.control);
        let job = self.job.as_mut().ok_or(UNKNOWN_ATTEMPT_ERROR)?;
        let mut command = self.file_watches.rank_command(job, &self.table, key, key)?;
        command.enter_container(job, &tmpdir, &mut self.launcher)?;
        command.variables.extend(tmpdir);
        let stdio = self.set_up_stdio(key)?;
        let job = self.job.as_ref().ok_or(UNKNOWN_ATTEMPT_ERROR)?;
        if let Some(entry) = self.table.get_mut(key) {
            entry.outputs = OutputFileIds::from_fds(stdio.stdout(), stdio.stderr());
            // The input of a script's step comes from the job itself, so a wait for it does not excuse a silence.
            let is_step_of_script =
                job.hello.options.mpi.is_step() && env_value(&job.hello.env, "ENVIRONMENT") == Some(b"BATCH");
            entry.stdin_pipe = stdio
                .stdin()
                .filter(|_| !is_step_of_script)
                .and_then(|fd| pipe_identity(format!("/proc/self/fd/{}", fd.as_raw_fd()).as_ref()));
        }
        let restart_lines = self.file_watches.take_early_lines(key);
        self.scripts.keep_stderr(job, &mut self.table, key, stdio.stderr(), restart_lines);
        let entry = self.table.get(key).ok_or(UNKNOWN_ATTEMPT_ERROR)?;
        self.footprints.watch_writes(key, entry, None, job);
        let started_at = Instant::now();
        match create(&mut self.launcher, &command.plan(job, entry, &stdio)) {
            Ok(process) => Ok(PreparedLaunch { process, stdio, started_at, command }),
            Err(refused) => {
                self.io.discard(key, stdio.streams);
                Err(refused)
            }
        }
    }

    /// Prelaunches the attempt's process. If that fails, the attempt is launched normally when its turn comes.
    fn try_prelaunch(&mut self, key: AttemptKey, predecessor: Pid) -> bool {
        let Some(job) = &self.job else { return false };
        let Some(entry) = self.table.get(key) else { return false };
        if !prelaunch::is_possible(&entry.launch, job)
            || !has_free_fds(job, &self.table)
            || self.cgroups.has_memory_limit(&entry.launch)
            || self.workers.contains(predecessor)
        {
            return false;
        }
        let Ok(made) = self.prepare_and_launch(key, |launcher, plan| launcher.launch_held(plan, predecessor))
        else {
            return false;
        };
        let PreparedLaunch { process: pid, stdio, started_at, command } = made;
        self.launcher.keep_strings(pid, command.into_strings());
        self.io.on_prelaunched(stdio.streams);
        self.table.set_process(key, RankProcess { pid, started_at, streams: stdio.streams });
        freeze_if_job_frozen(&self.table, key);
        true
    }

    /// Checks whether the prelaunched processes that were released have called exec, and marks those attempts as
    /// started.
    pub(super) fn poll_pending_execs(&mut self) {
        for key in self.pending.take_awaiting_exec() {
            if self.table.state(key) != AttemptState::Launching {
                continue;
            }
            if self.confirm_exec(key) {
                self.on_attempt_event(key, AttemptEvent::Started);
            } else {
                self.pending.await_exec(key);
            }
        }
    }

    /// Returns whether the attempt's prelaunched process has called exec; if so, frees its launch memory.
    pub(super) fn confirm_exec(&mut self, key: AttemptKey) -> bool {
        let Some(process) = self.table.get_mut(key).and_then(|entry| entry.process.as_mut()) else {
            return false;
        };
        let pid = process.pid;
        let Some(HeldLaunchState::Executed(launched, since)) = self.launcher.held_state(pid) else {
            return false;
        };
        process.started_at = since;
        self.io.on_prelaunched_exec(process.streams);
        if let Some(job) = &mut self.job {
            cpu_binding::on_launched(&mut self.table, key, &launched, job, &mut self.control);
        }
        self.launcher.release_context(pid);
        true
    }
}
