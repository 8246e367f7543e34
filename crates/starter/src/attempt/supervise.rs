//! Feeds events to the attempt state machine, and carries out the actions that it returns.

use super::prelaunch::PrelaunchExit;
use super::state_machine::{AttemptAction, AttemptEvent, AttemptState, transition};
use super::table::{AttemptEndReport, AttemptKey, RankProcess};
use crate::Starter;
use crate::checkpoint::lookups::HelperEvent;
use crate::job::nul_byte_error;
use crate::launch::gpu_env::ALLOWED_GPUS_VARIABLE;
use crate::persistent_worker::OutputFileIds;
use crate::resources::oom::{OomDetector, OomEvidence};
use crate::stdio::pipes::DRAIN_TIMEOUT;
use crate::stdio::setup::RankStdio;
use crate::timers::StarterTimer;
use crate::usage::AttemptMeter;
use dc_host::launch::{LaunchedProcess, ProcessLaunchError, ProcessLaunchPlan, ProcessLauncher};
use dc_host::process::syscalls::{
    ProcessTermination, WaitTarget, child_usage, peek_exited_child, pipe_identity, signal_group,
    signal_process,
};
use dc_model::args::SubtaskArgEntry;
use dc_model::wire::{
    AttemptLaunch, AttemptUsage, FileFootprint, FromStarter, StarterAttempt, StarterAttemptPhase,
};
use dc_model::{Attempt, CpuSet, LaunchStage, Outcome};
use nix::libc::{SIGCONT, SIGINT, SIGKILL, SIGTERM};
use nix::unistd::Pid;
use std::ffi::CString;
use std::os::fd::AsRawFd;
use std::time::Instant;

const UNKNOWN_ATTEMPT_ERROR: ProcessLaunchError =
    ProcessLaunchError { stage: LaunchStage::Clone, errno: nix::errno::Errno::EINVAL as i32 };

/// A newly created rank process, with its standard streams and the strings that its exec needs.
#[derive(Debug)]
pub(crate) struct PreparedLaunch<T> {
    pub process: T,
    pub stdio: RankStdio,
    /// The launch's own environment and arguments.
    pub strings: [Vec<CString>; 2],
}

/// What a launch adds to the job's environment and command line.
#[derive(Debug)]
pub(crate) struct LaunchArgsAndEnv {
    pub variables: Vec<CString>,
    args: Vec<CString>,
    /// Overrides the job's program.
    program: Option<CString>,
}

impl Starter {
    /// Handles an event of an attempt, and all events that follow from it.
    pub(crate) fn on_attempt_event(&mut self, key: AttemptKey, event: AttemptEvent) {
        let mut pending_event = Some(event);
        while let Some(event) = pending_event.take() {
            let Some(entry) = self.table.get_mut(key) else { return };
            let was = entry.state;
            let (state, actions) = transition(was, event);
            entry.state = state;
            entry.was_killed |= state != was && matches!(event, AttemptEvent::Kill | AttemptEvent::GraceOver);
            if let Some(report) = entry.report.as_mut().filter(|_| state != was) {
                report.stopped |= match event {
                    AttemptEvent::Exited | AttemptEvent::Left | AttemptEvent::GraceOver => {
                        was.is_stopped_by_dc()
                    }
                    event => event == AttemptEvent::Kill,
                };
                // Stopped for running too long: this counts as the attempt's own failure.
                report.stopped &= !entry.is_over_time_limit;
                if let (AttemptState::Lingering, AttemptEvent::Exited, Some(process)) =
                    (was, event, entry.process)
                {
                    // The leftover processes count towards the attempt's run time.
                    report.ran_ns =
                        u64::try_from(process.started_at.elapsed().as_nanos()).unwrap_or(u64::MAX);
                }
            }
            let left = entry.report.filter(|_| was.has_leftovers() && !state.has_leftovers());
            for action in actions {
                pending_event = self.perform_attempt_action(key, *action).or(pending_event);
            }
            left.into_iter().for_each(|report| self.on_gang_rank_leftovers_ended(key, report));
        }
    }

    /// Carries out one action of the attempt state machine; returns the event that follows from it immediately, if any.
    fn perform_attempt_action(&mut self, key: AttemptKey, action: AttemptAction) -> Option<AttemptEvent> {
        match action {
            AttemptAction::Pick => return self.pick_checkpoint(key),
            // The ranks of a gang are launched together, when all are ready.
            AttemptAction::Launch => return (!self.is_gang_member(key)).then(|| self.launch_attempt(key)),
            AttemptAction::AwaitExec => return self.await_exec(key),
            AttemptAction::ReportStarted => self.report_attempt_started(key),
            AttemptAction::Signal => {
                self.sample_usage(key);
                if !self.defer_stop_for_save(key) {
                    self.send_stop_signal(key);
                }
                self.dismiss_worker(key);
            }
            AttemptAction::Insist if self.is_stop_still_deferred(key) => {}
            AttemptAction::Insist => self.escalate_to_sigterm(key),
            AttemptAction::StartGrace => {
                let now = Instant::now();
                self.set_grace_timer(key, now);
                if let Some(job) = &self.job {
                    self.timers.set(now + job.grace / 2, StarterTimer::HalfGrace(key));
                }
            }
            AttemptAction::KillGroup => {
                if self.table.get(key).is_some_and(|entry| entry.state == AttemptState::Killing) {
                    self.sample_usage(key);
                    self.killed.on_killed(&mut self.timers);
                }
                self.kill_process_group(key);
            }
            AttemptAction::Reap => self.reap_main_process(key),
            AttemptAction::Watch => self.watch_leftovers(key),
            AttemptAction::ReportIdle => {
                self.sample_usage(key);
                self.report_idle_leftovers(key);
            }
            AttemptAction::ReportOverdue => {
                self.sample_usage(key);
                self.report_overdue_leftovers(key);
            }
            AttemptAction::CleanUp => self.clean_up_attempt(key),
            AttemptAction::LookUp => return self.collect_outcome(key),
            AttemptAction::Revoke => self.kill_prelaunched(key),
            AttemptAction::RecordUnlaunched => {
                if let Some(entry) = self.table.get_mut(key) {
                    let outcome = Outcome::Signalled(entry.stop_signal);
                    entry.report =
                        Some(AttemptEndReport { stopped: true, ..AttemptEndReport::from_outcome(outcome) });
                }
            }
            AttemptAction::ReportEnded => self.report_attempt_ended(key),
        }
        None
    }

    /// Requests the checkpoint to restart from. A first attempt has none.
    fn pick_checkpoint(&mut self, key: AttemptKey) -> Option<AttemptEvent> {
        let is_of_gang = self.is_gang_member(key);
        let (Some(entry), Some(job)) = (self.table.get(key), &mut self.job) else { return None };
        let AttemptLaunch { subtask, attempt, resume_before, .. } = *entry.launch;
        if is_of_gang || self.deferred_launches.is_last_deferred(key) {
            return None;
        }
        if attempt <= Attempt(1) {
            return (!self.watch_restart_files(&[key])).then_some(AttemptEvent::Picked);
        }
        job.start_pruner(self.lookups.helper_events.clone());
        self.lookups.request_restart_checkpoint(job.spool_and_uuid(), key, (subtask, attempt), resume_before);
        None
    }

    fn launch_attempt(&mut self, key: AttemptKey) -> AttemptEvent {
        if let Some(event) = self.launch_in_predecessor(key) {
            return event;
        }
        if !self.has_free_fds() {
            return self.defer_for_fds(key);
        }
        let mut tried = self.try_launch(key);
        if matches!(tried, Err(refused) if self.rebind_if_cpus_gone(key, refused)) {
            tried = self.try_launch(key);
        }
        match tried {
            Ok(process) => {
                self.table.set_process(key, process);
                self.freeze_if_job_frozen(key);
                AttemptEvent::Started
            }
            Err(refused) => self.record_launch_failure(key, refused),
        }
    }

    pub(crate) fn record_launch_failure(
        &mut self,
        key: AttemptKey,
        ProcessLaunchError { stage, errno }: ProcessLaunchError,
    ) -> AttemptEvent {
        if let Some(entry) = self.table.get_mut(key) {
            entry.report = Some(AttemptEndReport::from_outcome(Outcome::NotLaunched { stage, errno }));
        }
        AttemptEvent::Refused
    }

    fn try_launch(&mut self, key: AttemptKey) -> Result<RankProcess, ProcessLaunchError> {
        let made = self.prepare_and_launch(key, |launcher, plan| launcher.launch(plan))?;
        let process =
            RankProcess { pid: made.process.pid, started_at: Instant::now(), streams: made.stdio.streams };
        if let Some(entry) = self.table.get_mut(key) {
            entry.direct_files = made.stdio.direct_files;
        }
        self.request_first_input(key);
        self.on_launched(key, &made.process);
        Ok(process)
    }

    /// `holder` is the attempt that has the control group of the process.
    pub(crate) fn launch_args_and_env(
        &self,
        key: AttemptKey,
        holder: AttemptKey,
    ) -> Result<LaunchArgsAndEnv, ProcessLaunchError> {
        let (Some(entry), Some(job)) = (self.table.get(key), &self.job) else {
            return Err(UNKNOWN_ATTEMPT_ERROR);
        };
        let launch = &entry.launch;
        let mut own = job
            .env
            .launch_vars(launch, entry.local_rank, entry.restart_checkpoint.as_ref())
            .map_err(nul_byte_error)?;
        own.extend(job.env.gpus.vars(launch, self.table.get(holder).and_then(|it| it.cgroup.as_ref())));
        let mut args = Vec::with_capacity(launch.args.len());
        let mut program = None;
        for entry in &launch.args {
            match SubtaskArgEntry::from(&entry[..]) {
                SubtaskArgEntry::Argument(text) => args.push(CString::new(text).map_err(nul_byte_error)?),
                SubtaskArgEntry::Variable(text) if text.starts_with(ALLOWED_GPUS_VARIABLE.as_bytes()) => {}
                SubtaskArgEntry::Variable(text) => own.push(CString::new(text).map_err(nul_byte_error)?),
                SubtaskArgEntry::Program { path, .. } => {
                    program = Some(job.resolve_program(path).map_err(nul_byte_error)?)
                }
            }
        }
        let command_line = || {
            let words = job.argv.iter().filter(|_| program.is_none()).chain(&args).skip(1);
            [program.as_ref().unwrap_or(&job.program)].into_iter().chain(words).cloned().collect()
        };
        if let Some((shell, args)) = self.restart_command_line(key, command_line)? {
            return Ok(LaunchArgsAndEnv { variables: own, args, program: Some(shell) });
        }
        Ok(LaunchArgsAndEnv { variables: own, args, program })
    }

    /// Prepares an attempt's pipes and everything else that its launch needs, and passes the launch plan to `how`,
    /// which creates the process.
    pub(crate) fn prepare_and_launch<T>(
        &mut self,
        key: AttemptKey,
        how: impl FnOnce(&mut ProcessLauncher, &ProcessLaunchPlan<'_>) -> Result<T, ProcessLaunchError>,
    ) -> Result<PreparedLaunch<T>, ProcessLaunchError> {
        let tmpdir = self.make_tmpdir(key)?;
        self.assign_cgroup(key);
        let LaunchArgsAndEnv { variables: mut own, mut args, mut program } =
            self.launch_args_and_env(key, key)?;
        if let Some((container, job)) = self.container.as_mut().zip(self.job.as_ref()) {
            container.start(&mut self.launcher, job, &tmpdir)?;
            let argv = [if program.is_some() { &[] } else { &job.argv[..] }, &args].concat();
            let (entry, entry_args) = container.wrap(program.as_ref().unwrap_or(&job.program), &argv);
            (program, args) = (Some(entry), entry_args);
        }
        own.extend(tmpdir);
        let stdio = self.set_up_stdio(key)?;
        if let Some(entry) = self.table.get_mut(key) {
            entry.outputs = OutputFileIds::from_stdio(&stdio);
            entry.stdin_pipe = stdio
                .stdin()
                .and_then(|fd| pipe_identity(format!("/proc/self/fd/{}", fd.as_raw_fd()).as_ref()));
        }
        self.keep_stderr(key, stdio.stderr());
        self.watch_writes(key);
        let (Some(entry), Some(job)) = (self.table.get(key), &self.job) else {
            return Err(UNKNOWN_ATTEMPT_ERROR);
        };
        let launch = &entry.launch;
        let unbound = CpuSet::new();
        let plan = ProcessLaunchPlan {
            program: program.as_ref().unwrap_or(&job.program),
            argv: [if program.is_some() { &[] } else { &job.argv }, &args],
            env: [job.env.shared_vars(), &own],
            pid_variable: None,
            cwd: crate::launch::env::own_directory(&own).or(job.cwd.as_deref()),
            cgroup_join_files: entry.cgroup.as_ref().map_or(&[], |group| &group.join_files),
            cpus: if self.binds_cpus { &launch.cpus } else { &unbound },
            numa: launch.numa.filter(|_| job.prefers_memory && self.binds_cpus),
            stdin: stdio.stdin(),
            stdout: stdio.stdout(),
            stderr: stdio.stderr(),
            signal_mask: &self.rank_mask,
            files_max: job.rank_nofile_limits,
            pmi: None,
        };
        match how(&mut self.launcher, &plan) {
            Ok(process) => {
                args.extend(program);
                Ok(PreparedLaunch { process, stdio, strings: [own, args] })
            }
            Err(refused) => {
                self.discard_stdio(key, stdio.streams);
                Err(refused)
            }
        }
    }

    /// Reports problems found during the launch: a refused NUMA policy, or a different CPU binding.
    pub(crate) fn on_launched(&mut self, key: AttemptKey, launched: &LaunchedProcess) {
        let Some(entry) = self.table.get_mut(key) else { return };
        let launch = &mut entry.launch;
        if let (Some(errno), Some(job)) = (launched.mempolicy_errno, &mut self.job) {
            // The system's answer is the same for all ranks: reported once, and not tried again.
            job.prefers_memory = false;
            let why = std::io::Error::from_raw_os_error(errno);
            self.control.send_notice(format!("cannot set the ranks' NUMA memory policy: {why}"));
        }
        if let Some(found) = &launched.bound_cpus
            && *found != launch.cpus
        {
            // The actual CPUs become the binding, so that the difference is reported only once.
            let requested = std::mem::replace(&mut launch.cpus, found.clone());
            let (subtask, rank, found) = (launch.subtask, launch.rank, found.clone());
            self.control.send(&FromStarter::BindingChanged { subtask, rank, wanted: requested, found });
        }
    }

    pub(crate) fn report_attempt_started(&mut self, key: AttemptKey) {
        self.schedule_binding_check(key);
        self.watch_for_mpi(key);
        if self.hello.as_ref().is_some_and(|hello| hello.options.watches_launchers) {
            self.launcher_watch.start(&mut self.timers);
        }
        if let Some(hello) = &self.hello {
            self.silence.on_attempt_started(hello, &mut self.timers);
        }
        let script = self.is_script().then_some(key);
        let Some(entry) = self.table.get_mut(key) else { return };
        let Some(process) = entry.process else { return };
        entry.is_start_reported = true;
        script.iter().for_each(|_| entry.meter.mark_as_script());
        self.sampler.on_attempt_started(script);
        let restart_lines = self.file_watches.on_started(key, process.pid);
        self.control.send(&FromStarter::Started {
            subtask: entry.launch.subtask,
            attempt: entry.launch.attempt,
            pid: process.pid.as_raw().unsigned_abs(),
            from: entry.restart_checkpoint.as_ref().map(|origin| origin.from),
        });
        self.arm_time_limit(key);
        restart_lines.iter().for_each(|line| self.write_to_script_stderr(key, line));
    }

    pub(crate) fn send_stop_signal(&mut self, key: AttemptKey) {
        let Some((pid, signal)) = self.table.get(key).and_then(|e| Some((e.process?.pid, e.stop_signal)))
        else {
            return;
        };
        if let (Some(entry), Some(slots)) =
            (self.table.get(key), self.job.as_ref().and_then(|j| j.progress_slots.as_ref()))
        {
            // The rank's dcspool library then reports that a checkpoint is due.
            slots.request_checkpoint(entry.launch.rank, entry.launch.subtask, entry.launch.attempt);
        }
        self.file_watches.on_signalled(key);
        self.signal_spawned(key, signal);
        self.signal_spawned(key, SIGCONT as u8);
        self.signal_processes(key, pid, signal);
    }

    /// Sends SIGTERM to a process that ignores SIGINT, as shells make background processes do.
    fn escalate_to_sigterm(&mut self, key: AttemptKey) {
        let Some(entry) = self.table.get_mut(key).filter(|entry| i32::from(entry.stop_signal) == SIGINT)
        else {
            return;
        };
        entry.stop_signal = SIGTERM as u8;
        self.send_stop_signal(key);
    }

    pub(crate) fn kill_process_group(&mut self, key: AttemptKey) {
        let Some(entry) = self.table.get(key) else { return };
        // Once the process is reaped its pid may belong to another process.
        let is_its_own = |process: &RankProcess| self.table.find_by_pid(process.pid) == Some(key);
        let Some(RankProcess { pid, .. }) = entry.process.filter(is_its_own) else { return };
        let _ = signal_group(pid, SIGKILL as u8);
        if entry.report.is_none() {
            // The process may have left its group.
            let _ = signal_process(pid, SIGKILL as u8);
        }
    }

    fn clean_up_attempt(&mut self, key: AttemptKey) {
        let Some(process) = self.table.get(key).and_then(|entry| entry.process) else { return };
        // Once the process is reaped its pid may belong to another process.
        if self.table.find_by_pid(process.pid) == Some(key) {
            self.table.get_mut(key).into_iter().for_each(|entry| entry.reap_main_process(process.pid));
            self.table.forget_pid(process.pid);
            self.launcher.release_context(process.pid);
        }
        self.table.forget_group(process.pid, key);
        self.kill_hosted_processes(key);
        if let Some(report) = self.table.get(key).and_then(|entry| entry.report) {
            for line in self.file_watches.closing_lines(key, report) {
                self.write_to_script_stderr(key, &line);
                self.control.send_notice(line);
            }
        }
        if let Some(entry) = self.table.get_mut(key) {
            entry.memory_stat_file().iter().for_each(|file| entry.meter.add_cgroup_peak(file));
            entry.stderr = None;
        }
        self.release_cgroup(key);
        self.unblock_successor(key);
        self.orphans.request_scan();
        let now = Instant::now();
        for stream in process.streams.into_iter().flatten() {
            self.streams.on_rank_ended(stream, now, &mut self.output, &mut self.timers);
        }
        self.end_input(key);
        if self.drains.is_draining(key) {
            let entry = self.table.get(key);
            let counts = entry.is_some_and(|entry| {
                entry.forced_failure.is_none()
                    && entry.report.is_some_and(|r| r.outcome.is_success() && !r.stopped)
            });
            self.drains.on_rank_ended(key, counts);
            if counts && self.drains.try_release_early(key) {
                self.report_cores_released(key);
            }
            self.timers.set(now + DRAIN_TIMEOUT, StarterTimer::ThreadDrainTimeout(key));
        }
    }

    /// Collects an ended attempt's progress (in memory) and result (one system call if there is none). Checkpoints are
    /// looked up by a helper thread.
    pub(crate) fn collect_outcome(&mut self, key: AttemptKey) -> Option<AttemptEvent> {
        if self.drains.is_draining(key) || self.awaits_restart_files(key) || self.awaits_footprint(key) {
            // The lookup is repeated when the output or the restart files are stored, or the footprint is known.
            return None;
        }
        let (Some(entry), Some(job)) = (self.table.get_mut(key), &mut self.job) else { return None };
        let AttemptLaunch { subtask, attempt, rank, .. } = *entry.launch;
        let own_files = std::mem::take(&mut entry.direct_files);
        let report = entry.report.as_mut()?;
        if let Some(error) = own_files.iter().find_map(|file| file.check_disk_space().err()) {
            // An attempt that failed by itself keeps its outcome: the full disk may be why it failed.
            if report.outcome.is_success() {
                entry.forced_failure.get_or_insert((LaunchStage::Output, error.errno as i32));
            }
            self.control.send_notice(error.text);
        }
        if let (Some((stage, errno)), false) = (entry.forced_failure, report.stopped) {
            report.outcome = Outcome::NotLaunched { stage, errno };
        }
        if let Some(slots) = job.progress_slots.as_ref().filter(|_| !job.gang_subtasks.is_empty()) {
            let so_far = slots.worked_ns_so_far(rank, attempt).filter(|_| report.stopped);
            report.usage.worked_ns = so_far.unwrap_or_else(|| slots.worked_ns(rank, attempt));
        }
        let progress = job.progress_slots.as_ref().and_then(|slots| slots.read(rank));
        if let Some(progress) = progress.filter(|p| (p.subtask, p.attempt) == (subtask, attempt)) {
            report.progress_cells = progress.cells;
            if progress.checkpoints > 0 {
                job.start_pruner(self.lookups.helper_events.clone());
            }
        }
        if !report.outcome.is_success() {
            self.lookups.request_last_checkpoint(
                job.spool_and_uuid(),
                key,
                (subtask, attempt),
                !job.gang_subtasks.is_empty(),
            );
            return None;
        }
        match job.results.as_ref().map_or(Ok(None), |results| results.meta(subtask, attempt)) {
            Ok(result) => report.result = result,
            Err(e) => self.control.send_notice(format!("subtask {subtask}: its result cannot be used: {e}")),
        }
        job.pruner.on_subtask_idle(subtask);
        Some(AttemptEvent::Found)
    }

    /// Unblocks the successor that waits for this attempt's cores.
    fn unblock_successor(&mut self, key: AttemptKey) {
        self.unblocked_attempts.extend(self.table.take_successor(key));
    }

    /// Reports to dcrun that another subtask may use an attempt's cores while its result is still being synced.
    fn report_cores_released(&mut self, key: AttemptKey) {
        if let Some(launch) = self.table.get(key).map(|entry| &entry.launch) {
            let (subtask, attempt) = (launch.subtask, launch.attempt);
            self.control.send(&FromStarter::Vacated { subtask, attempt, is_persistent: false });
        }
    }

    fn report_attempt_ended(&mut self, key: AttemptKey) {
        self.unblock_successor(key);
        let Some(mut entry) = self.table.remove(key) else { return };
        self.file_watches.remove(key);
        self.sampler.on_attempt_ended(self.is_script().then_some(key), &mut entry);
        let sample = self.table.is_empty().then(|| self.sampler.final_sample());
        self.report_sample(sample.flatten());
        if let Some((hello, job)) = self.hello.as_ref().zip(self.job.as_ref()) {
            self.block_times.on_attempt_ended(hello, &entry, !job.gang_subtasks.is_empty());
        }
        if entry.process.is_none() && self.protects_files() {
            entry.footprint.get_or_insert(FileFootprint::NoFiles);
        }
        self.remove_files_of_run(&entry.launch);
        let ended = || StarterAttempt { phase: StarterAttemptPhase::Ended, ..entry.summary() };
        entry.end_message().iter().for_each(|message| self.control.send_end_report(message, ended()));
        if entry.report.as_ref().is_some_and(|report| !report.stopped) {
            self.output.on_natural_end();
            self.schedule_end_report_save();
        }
        self.on_subtask_free(entry.launch.subtask);
    }

    /// Handles all children that have ended: ranks, and orphans reparented to the starter.
    pub(crate) fn reap_exited_children(&mut self) {
        self.read_signals();
        self.reap_children(false);
    }

    /// Like [`Self::reap_exited_children`], but inside Slurm reaping may be delayed.
    pub(crate) fn on_signals(&mut self) {
        self.read_signals();
        if self.reap_at.is_none_or(|at| at <= Instant::now()) {
            self.reap_children(self.reap_at.is_none());
        }
    }

    fn reap_children(&mut self, may_wait: bool) {
        self.reap_at = None;
        while let Ok(Some((pid, end))) = peek_exited_child(WaitTarget::Any) {
            if may_wait && let Some(wait) = self.reap_delay(pid, end) {
                self.reap_at = Some(Instant::now() + wait);
                return;
            }
            match self.table.find_by_pid(pid) {
                Some(key) => self.on_rank_exited(key, end, child_usage(pid)),
                None if self.on_launcher_exited(pid, end) || self.on_spawned_exited(pid, end) => {}
                None if self.on_save_command_exited(pid, end) => {}
                None => self.on_orphan_exited(pid),
            }
        }
    }

    pub(crate) fn on_rank_exited(&mut self, key: AttemptKey, end: ProcessTermination, usage: AttemptUsage) {
        self.dismiss_worker(key);
        if self.resolve_prelaunched_exit(key) == PrelaunchExit::NeverStarted {
            return;
        }
        // The lease's watchdog may kill a rank before this loop sees the lease end: that is no failure of the rank.
        let runs = self.table.get(key).is_some_and(|entry| entry.state == AttemptState::Running);
        if runs && end == ProcessTermination::Signalled(SIGKILL as u8) && self.may_watchdog_have_killed() {
            self.stop_with_signal(key, SIGKILL as u8);
        }
        let (late, is_script, now) = (self.timeout_outcome(key), self.is_script(), self.rank_clock());
        let exited = match end {
            ProcessTermination::Exited(status) => Outcome::Exited(status),
            ProcessTermination::Signalled(signal) => Outcome::Signalled(signal),
        };
        let in_gang = Some(self.outcome_in_gang(key, exited)).filter(|outcome| *outcome != exited);
        if let Some(entry) = self.table.get_mut(key) {
            let is_free = !entry.state.is_stopped_by_dc();
            let memory = self.oom_detector.as_mut().filter(|_| is_free);
            let (outcome, memory_short) = outcome_with_oom_check(end, entry.process, memory);
            // A shell continues after one of its commands was killed.
            let has_run_out = is_free
                && (is_script || !outcome.is_success())
                && entry.cgroup.as_ref().is_some_and(|it| it.was_oom_killed());
            let outcome = if has_run_out { Outcome::OutOfMemory } else { outcome };
            let outcome =
                if entry.is_over_time_limit { late } else { in_gang.filter(|_| is_free).unwrap_or(outcome) };
            let ran = entry
                .process
                .map(|process| now.saturating_duration_since(process.started_at))
                .unwrap_or_default();
            let ran_ns = u64::try_from(ran.as_nanos()).unwrap_or(u64::MAX);
            entry.report = Some(AttemptEndReport {
                ran_ns,
                memory_short,
                usage,
                ..AttemptEndReport::from_outcome(outcome)
            });
        }
        self.fail_if_subtasks_ignored(key);
        let report = self.table.get(key).and_then(|entry| entry.report);
        if report.is_some_and(|report| report.outcome == Outcome::OutOfMemory) {
            self.write_to_script_stderr(
                key,
                "out of memory: a process of the script was killed; raise --mem",
            );
        }
        if report.is_some_and(|report| matches!(report.outcome, Outcome::Exited(1..)))
            && let Some(warning) = self.hello.as_ref().and_then(|hello| self.setuid_warning.on_failure(hello))
        {
            match is_script {
                true => self.write_to_script_stderr(key, &warning),
                false => self.control.send_notice(warning),
            }
        }
        let event = if self.has_leftovers_to_await(key) { AttemptEvent::Left } else { AttemptEvent::Exited };
        self.on_attempt_event(key, event);
        if let Some(report) = report.filter(|_| self.gang.is_some() && !self.is_kept_by_leftovers(key)) {
            self.on_gang_rank_exited(key, report);
            self.finish_gang_if_done();
        }
    }

    /// Whether a rank's main process has ended, while processes that it started are in their grace period. Spawned
    /// processes do not keep a rank that has ended by itself: they belong to the job.
    pub(crate) fn is_kept_by_leftovers(&self, key: AttemptKey) -> bool {
        self.table.get(key).is_some_and(|entry| match entry.state {
            AttemptState::Lingering => self.spawned_pids(key).is_empty(),
            state => state == AttemptState::Leaving,
        })
    }

    fn on_orphan_exited(&mut self, pid: Pid) {
        let owner = self.orphans.owner_of_zombie(pid, &self.table);
        let usage = AttemptMeter::reap_other_process(pid);
        owner.and_then(|key| self.table.get_mut(key)).into_iter().for_each(|entry| entry.meter.add(usage));
        self.launcher.release_context(pid);
        self.orphans.forget(pid);
        self.exec_sessions.forget(pid);
    }

    pub(crate) fn on_timer(&mut self, timer: StarterTimer, now: Instant) {
        match timer {
            StarterTimer::Grace(key) => self.on_attempt_event(key, AttemptEvent::GraceOver),
            StarterTimer::HalfGrace(key) => self.on_attempt_event(key, AttemptEvent::HalfGraceOver),
            StarterTimer::TimeLimit(key) => self.on_time_limit_reached(key),
            StarterTimer::WorkerWaitTimeout(key) => self.dismiss_worker(key),
            StarterTimer::CreateCgroup => self.enter_job_cgroup(),
            StarterTimer::CheckCheckpoint(asked) => self.poll_checkpoint_request(asked, now),
            StarterTimer::SaveEnds(seq) => self.save_end_reports(seq),
            StarterTimer::Gang(serial, deadline) => self.on_gang_deadline(serial, deadline),
            StarterTimer::CheckBinding(key) => self.check_binding(key, now),
            StarterTimer::CheckMpiLaunchers => {
                let report = self.launcher_watch.search(&mut self.table, &mut self.timers, now);
                if let Some(report) =
                    report.filter(|_| self.control.client_version() >= dc_model::versions::VERSION_7)
                {
                    self.control.send(&report);
                }
            }
            StarterTimer::CheckKilled => {
                let job = self.hello.as_ref().and_then(|it| it.placement.as_ref()).map_or(0, |it| it.job);
                let reports = self.killed.check(job, &self.table, &mut self.timers);
                if self.is_serving() && self.control.client_version() >= dc_model::versions::VERSION_7 {
                    reports.iter().for_each(|report| self.control.send(report));
                }
            }
            StarterTimer::CheckMpiLibraries(key) => self.check_for_mpi_library(key, now),
            StarterTimer::CheckLeftovers(key) => self.check_leftovers(key, now),
            StarterTimer::CheckWrappers(key) => self.check_suspended_wrappers(key, now),
            StarterTimer::LookForLife => crate::silence::look_for_life(self),
            StarterTimer::Footprint => self.poll_footprint(now),
            StarterTimer::PipeDrainTimeout(key) => self.streams.on_drain_timeout(key, &mut self.output),
            StarterTimer::ThreadDrainTimeout(key) => self.on_drain_timeout(key, now),
        }
    }

    /// Handles the events from helper threads.
    pub(crate) fn on_helper_events(&mut self) {
        for answer in self.lookups.helper_events.take() {
            self.on_helper_event(answer);
        }
    }

    pub(crate) fn on_helper_event(&mut self, answer: HelperEvent) {
        match answer {
            HelperEvent::Picked { key, origin } => {
                if let Some(entry) = self.table.get_mut(key) {
                    entry.restart_checkpoint = origin;
                }
                if !self.watch_restart_files(&[key]) {
                    self.on_attempt_event(key, AttemptEvent::Picked);
                }
            }
            HelperEvent::RestartFiles(key, event) => self.on_watcher_event(key, event),
            HelperEvent::SetPart { attempt, part } => self.send_safe_set_contribution(attempt, &part),
            HelperEvent::PickedSets(sets) => self.on_restart_sets_found(sets),
            HelperEvent::LastCheckpoint { key, checkpoint, age } => {
                if let Some(report) = self.table.get_mut(key).and_then(|entry| entry.report.as_mut()) {
                    report.checkpoint = checkpoint;
                    report.usage.checkpointed_ns =
                        age.map_or(0, |age| report.ran_ns.saturating_sub(age.as_nanos() as u64));
                }
                self.on_attempt_event(key, AttemptEvent::Found);
            }
            HelperEvent::Drained { key, failed } => {
                let is_last = self.drains.on_drained(key);
                if let Some(next) = self.drains.next_early_release() {
                    self.report_cores_released(next);
                }
                failed.into_iter().for_each(|failed| self.on_stream_failed(key, failed));
                let is_over = self.table.get(key).is_some_and(|entry| entry.state == AttemptState::Looking);
                if is_last
                    && is_over
                    && let Some(event) = self.collect_outcome(key)
                {
                    self.on_attempt_event(key, event);
                }
            }
            HelperEvent::InputConsumed { key, at } => self.request_more_input(key, at),
            HelperEvent::WriteSearchDone { deadline, is_found } => {
                self.on_write_search_done(deadline, is_found)
            }
            HelperEvent::Sampled(result) => {
                let sample = self.sampler.on_sampled(result, &mut self.table);
                self.report_sample(sample);
            }
            HelperEvent::Silence(event) => crate::silence::on_event(self, event),
            HelperEvent::Notice(text) => self.control.send_notice(text),
        }
    }
}

/// Returns an attempt's outcome, and whether some other OOM kill happened meanwhile. A shell whose command was killed
/// exits with 128 + 9, and so do programs that imitate shells.
fn outcome_with_oom_check(
    end: ProcessTermination,
    process: Option<RankProcess>,
    memory: Option<&mut OomDetector>,
) -> (Outcome, bool) {
    const KILLED: u8 = SIGKILL as u8;
    const COMMAND_KILLED: u8 = dc_model::exit::SIGNAL_BASE + KILLED;
    let plain = match end {
        ProcessTermination::Exited(status) => Outcome::Exited(status),
        ProcessTermination::Signalled(signal) => Outcome::Signalled(signal),
    };
    let (Some(memory), Some(process)) = (memory, process) else { return (plain, false) };
    let evidence = match end {
        ProcessTermination::Signalled(KILLED) => memory.find_evidence(Some(process.pid), process.started_at),
        ProcessTermination::Exited(COMMAND_KILLED) => memory.find_evidence(None, process.started_at),
        _ => return (plain, false),
    };
    match evidence {
        OomEvidence::Nothing => (plain, false),
        OomEvidence::OtherProcess => (plain, true),
        OomEvidence::ThisProcess => (Outcome::OutOfMemory, false),
    }
}
