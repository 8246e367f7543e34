//! Feeds events to the attempt state machine, and carries out the actions that it returns.

use super::Starter;
use super::attempt::{Act, Event, State, next};
use super::connect::RankEnds;
use super::held::Settled;
use super::job::not_a_string;
use super::lookups::Answer;
use super::memory::{Evidence, Memory};
use super::next::Outputs;
use super::streams::DRAIN_MAX;
use super::table::{AttemptKey, Process, Report};
use super::timers::Timer;
use dc_host::launch::{Launched, Launcher, Plan, Refused};
use dc_host::process::calls::{End, Whose, peek, reap, signal_group, signal_process, usage};
use dc_model::args::Entry;
use dc_model::wire::{FileFootprint, FromStarter, Known, KnownPhase, Launch, Usage};
use dc_model::{Attempt, CpuSet, LaunchStage, Outcome};
use nix::libc::{SIGCONT, SIGINT, SIGKILL, SIGTERM};
use nix::unistd::Pid;
use std::ffi::CString;
use std::time::Instant;

const GONE: Refused = Refused { stage: LaunchStage::Clone, errno: nix::errno::Errno::EINVAL as i32 };

/// A prepared launch.
#[derive(Debug)]
pub(super) struct Made<T> {
    pub it: T,
    pub ends: RankEnds,
    /// The launch's own environment and arguments.
    pub strings: [Vec<CString>; 2],
}

/// What a launch adds to the job's environment and command line.
#[derive(Debug)]
pub(super) struct Strings {
    pub variables: Vec<CString>,
    args: Vec<CString>,
    /// Overrides the job's program.
    program: Option<CString>,
}

impl Starter {
    /// Handles an event of an attempt, and all events that follow from it.
    pub(super) fn on_event(&mut self, key: AttemptKey, event: Event) {
        let mut happened = Some(event);
        while let Some(event) = happened.take() {
            let Some(entry) = self.table.get_mut(key) else { return };
            let was = entry.state;
            let (state, acts) = next(was, event);
            entry.state = state;
            if let Some(report) = entry.report.as_mut().filter(|_| state != was) {
                report.stopped |= match event {
                    Event::Exited | Event::Left | Event::GraceOver => was.is_stopped_by_dc(),
                    event => event == Event::Kill,
                };
                // Stopped for running too long: this counts as the attempt's own failure.
                report.stopped &= !entry.is_late;
                if let (State::Lingering, Event::Exited, Some(process)) = (was, event, entry.process) {
                    // The leftover processes count towards the attempt's run time.
                    report.ran_ns = u64::try_from(process.since.elapsed().as_nanos()).unwrap_or(u64::MAX);
                }
            }
            let left = entry.report.filter(|_| was == State::Leaving && state != was);
            for act in acts {
                happened = self.act(key, *act).or(happened);
            }
            left.into_iter().for_each(|report| self.on_gang_rank_left(key, report));
        }
    }

    /// Carries out one action; returns the event that follows from it immediately, if any.
    fn act(&mut self, key: AttemptKey, act: Act) -> Option<Event> {
        match act {
            Act::Pick => return self.pick(key),
            // The ranks of a gang are launched together, when all are ready.
            Act::Launch => return (!self.is_of_gang(key)).then(|| self.launch(key)),
            Act::AwaitExec => return self.await_exec(key),
            Act::TellStarted => self.tell_started(key),
            Act::Signal => {
                self.sample_usage(key);
                self.signal(key);
                self.dismiss(key);
            }
            Act::Insist => self.insist(key),
            Act::StartGrace => {
                if let Some(job) = &self.job {
                    let now = Instant::now();
                    let granted = self.table.get(key).and_then(|entry| entry.grace_end);
                    self.timers.set(granted.unwrap_or(now).max(now + job.grace), Timer::Grace(key));
                    self.timers.set(now + job.grace / 2, Timer::HalfGrace(key));
                }
            }
            Act::KillGroup => {
                if self.table.get(key).is_some_and(|entry| entry.state == State::Killing) {
                    self.sample_usage(key);
                }
                self.kill_group(key);
            }
            Act::Reap => self.reap_leader(key),
            Act::Watch => self.watch_left(key),
            Act::TellIdle => self.tell_idle(key),
            Act::TellOverdue => self.tell_overdue(key),
            Act::CleanUp => self.clean_up(key),
            Act::LookUp => return self.look_up(key),
            Act::Revoke => self.revoke(key),
            Act::NoteUnlaunched => {
                if let Some(entry) = self.table.get_mut(key) {
                    let outcome = Outcome::Signalled(entry.signal);
                    entry.report = Some(Report { stopped: true, ..Report::bare(outcome) });
                }
            }
            Act::TellEnded => self.tell_ended(key),
        }
        None
    }

    /// Requests the checkpoint to restart from. A first attempt has none.
    fn pick(&mut self, key: AttemptKey) -> Option<Event> {
        let is_of_gang = self.is_of_gang(key);
        let (Some(entry), Some(job)) = (self.table.get(key), &mut self.job) else { return None };
        let Launch { subtask, attempt, before, .. } = *entry.launch;
        if is_of_gang || self.waiting.has_last(key) {
            return None;
        }
        if attempt <= Attempt(1) {
            return Some(Event::Picked);
        }
        job.wake_keeper(self.lookups.way_back());
        self.lookups.pick(job.place(), key, (subtask, attempt), before);
        None
    }

    fn launch(&mut self, key: AttemptKey) -> Event {
        if let Some(event) = self.launch_in_forerunner(key) {
            return event;
        }
        if !self.has_room() {
            return self.put_off(key);
        }
        let mut tried = self.try_launch(key);
        if matches!(tried, Err(refused) if self.maybe_move(key, refused)) {
            tried = self.try_launch(key);
        }
        match tried {
            Ok(process) => {
                self.table.set_process(key, process);
                self.maybe_freeze(key);
                Event::Started
            }
            Err(refused) => self.note_refused(key, refused),
        }
    }

    pub(super) fn note_refused(&mut self, key: AttemptKey, Refused { stage, errno }: Refused) -> Event {
        if let Some(entry) = self.table.get_mut(key) {
            entry.report = Some(Report::bare(Outcome::NotLaunched { stage, errno }));
        }
        Event::Refused
    }

    fn try_launch(&mut self, key: AttemptKey) -> Result<Process, Refused> {
        let made = self.make(key, |launcher, plan| launcher.launch(plan))?;
        let process = Process { pid: made.it.pid, since: Instant::now(), streams: made.ends.streams };
        if let Some(entry) = self.table.get_mut(key) {
            entry.own_files = made.ends.own;
        }
        self.want_first_input(key);
        self.on_launched(key, &made.it);
        Ok(process)
    }

    pub(super) fn strings_of(&self, key: AttemptKey) -> Result<Strings, Refused> {
        let (Some(entry), Some(job)) = (self.table.get(key), &self.job) else { return Err(GONE) };
        let launch = &entry.launch;
        let mut own = job.env.own(launch, entry.local, entry.origin.as_ref()).map_err(not_a_string)?;
        let mut args = Vec::with_capacity(launch.args.len());
        let mut program = None;
        for entry in &launch.args {
            match Entry::from(&entry[..]) {
                Entry::Argument(text) => args.push(CString::new(text).map_err(not_a_string)?),
                Entry::Variable(text) => own.push(CString::new(text).map_err(not_a_string)?),
                Entry::Program { path, .. } => program = Some(job.program_at(path).map_err(not_a_string)?),
            }
        }
        Ok(Strings { variables: own, args, program })
    }

    /// Prepares the pipes and everything else that a launch needs, and passes the plan to `how`.
    pub(super) fn make<T>(
        &mut self,
        key: AttemptKey,
        how: impl FnOnce(&mut Launcher, &Plan<'_>) -> Result<T, Refused>,
    ) -> Result<Made<T>, Refused> {
        let tmpdir = self.make_tmpdir(key)?;
        let Strings { variables: mut own, mut args, program } = self.strings_of(key)?;
        own.extend(tmpdir);
        let ends = self.connect(key)?;
        self.table.get_mut(key).into_iter().for_each(|entry| entry.outputs = Outputs::of(&ends));
        self.keep_stderr(key, ends.stderr());
        self.confine(key);
        self.watch_writes(key);
        let (Some(entry), Some(job)) = (self.table.get(key), &self.job) else { return Err(GONE) };
        let launch = &entry.launch;
        let unbound = CpuSet::new();
        let plan = Plan {
            program: program.as_ref().unwrap_or(&job.program),
            argv: [if program.is_some() { &[] } else { &job.argv }, &args],
            env: [job.env.shared(), &own],
            cwd: job.cwd.as_deref(),
            groups: entry.group.as_ref().map_or(&[], |group| &group.entrances),
            cpus: if self.binds { &launch.cpus } else { &unbound },
            numa: launch.numa.filter(|_| job.prefers_memory && self.binds),
            stdin: ends.stdin(),
            stdout: ends.stdout(),
            stderr: ends.stderr(),
            mask: &self.rank_mask,
            files_max: job.files_max,
            pmi: None,
        };
        match how(&mut self.launcher, &plan) {
            Ok(it) => {
                args.extend(program);
                Ok(Made { it, ends, strings: [own, args] })
            }
            Err(refused) => {
                self.disconnect(key, ends.streams);
                Err(refused)
            }
        }
    }

    /// Reports problems found during the launch: a refused NUMA policy, or a different CPU binding.
    pub(super) fn on_launched(&mut self, key: AttemptKey, launched: &Launched) {
        let Some(entry) = self.table.get_mut(key) else { return };
        let launch = &mut entry.launch;
        if let (Some(errno), Some(job)) = (launched.memory_refused, &mut self.job) {
            // The system's answer is the same for all ranks: reported once, and not tried again.
            job.prefers_memory = false;
            let why = std::io::Error::from_raw_os_error(errno);
            self.control.notice(format!("cannot set the ranks' NUMA memory policy: {why}"));
        }
        if let Some(found) = &launched.bound
            && *found != launch.cpus
        {
            // The actual CPUs become the binding, so that the difference is reported only once.
            let wanted = std::mem::replace(&mut launch.cpus, found.clone());
            let (subtask, rank, found) = (launch.subtask, launch.rank, found.clone());
            self.control.tell(&FromStarter::Rebound { subtask, rank, wanted, found });
        }
    }

    pub(super) fn tell_started(&mut self, key: AttemptKey) {
        self.want_first_look(key);
        self.watch_for_mpi(key);
        if self.hello.as_ref().is_some_and(|hello| hello.options.watches_launchers) {
            self.launcher_watch.begin(&mut self.timers);
        }
        let Some(entry) = self.table.get_mut(key) else { return };
        let Some(process) = entry.process else { return };
        entry.told_started = true;
        self.control.tell(&FromStarter::Started {
            subtask: entry.launch.subtask,
            attempt: entry.launch.attempt,
            pid: process.pid.as_raw().unsigned_abs(),
            from: entry.origin.as_ref().map(|origin| origin.from),
        });
        self.limit_time(key);
    }

    pub(super) fn signal(&mut self, key: AttemptKey) {
        let Some((pid, signal)) = self.table.get(key).and_then(|e| Some((e.process?.pid, e.signal))) else {
            return;
        };
        if let (Some(entry), Some(slots)) =
            (self.table.get(key), self.job.as_ref().and_then(|j| j.slots.as_ref()))
        {
            // The rank's dcspool library then reports that a checkpoint is due.
            slots.want_checkpoint(entry.launch.rank, entry.launch.subtask, entry.launch.attempt);
        }
        self.signal_spawned(key, signal);
        self.signal_spawned(key, SIGCONT as u8);
        self.signal_processes(key, pid, signal);
    }

    /// Sends SIGTERM to a process that ignores SIGINT, as shells make background processes do.
    fn insist(&mut self, key: AttemptKey) {
        let Some(entry) = self.table.get_mut(key).filter(|entry| i32::from(entry.signal) == SIGINT) else {
            return;
        };
        entry.signal = SIGTERM as u8;
        self.signal(key);
    }

    pub(super) fn kill_group(&mut self, key: AttemptKey) {
        let Some(entry) = self.table.get(key) else { return };
        // Once the process is reaped its pid may belong to another process.
        let is_its_own = |process: &Process| self.table.of_pid(process.pid) == Some(key);
        let Some(Process { pid, .. }) = entry.process.filter(is_its_own) else { return };
        let _ = signal_group(pid, SIGKILL as u8);
        if entry.report.is_none() {
            // The process may have left its group.
            let _ = signal_process(pid, SIGKILL as u8);
        }
    }

    fn clean_up(&mut self, key: AttemptKey) {
        let Some(process) = self.table.get(key).and_then(|entry| entry.process) else { return };
        // Once the process is reaped its pid may belong to another process.
        if self.table.of_pid(process.pid) == Some(key) {
            let _ = reap(Whose::Pid(process.pid));
            self.table.forget_pid(process.pid);
            self.launcher.forget(process.pid);
        }
        self.table.forget_group(process.pid, key);
        self.end_hosting(key);
        self.release_group(key);
        if let Some(entry) = self.table.get_mut(key) {
            entry.stderr = None;
        }
        self.free_follower(key);
        self.orphans.want_look();
        let now = Instant::now();
        for stream in process.streams.into_iter().flatten() {
            self.streams.on_rank_ended(stream, now, &mut self.output, &mut self.timers);
        }
        self.end_input(key);
        if self.drains.holds(key) {
            let entry = self.table.get(key);
            let counts = entry.is_some_and(|entry| {
                entry.verdict.is_none() && entry.report.is_some_and(|r| r.outcome.success() && !r.stopped)
            });
            self.drains.on_rank_ended(key, counts);
            if counts && self.drains.may_vacate(key) {
                self.tell_vacated(key);
            }
            self.timers.set(now + DRAIN_MAX, Timer::DrainOver(key));
        }
    }

    /// Collects an ended attempt's progress (in memory) and result (one system call if there is none). Checkpoints are
    /// looked up by a helper thread.
    pub(super) fn look_up(&mut self, key: AttemptKey) -> Option<Event> {
        if self.drains.holds(key) || self.awaits_footprint(key) {
            // The lookup is repeated when the output is completely written, or the footprint is known.
            return None;
        }
        let (Some(entry), Some(job)) = (self.table.get_mut(key), &mut self.job) else { return None };
        let Launch { subtask, attempt, rank, .. } = *entry.launch;
        let own_files = std::mem::take(&mut entry.own_files);
        let report = entry.report.as_mut()?;
        if let Some(trouble) = own_files.iter().find_map(|file| file.check_room().err()) {
            // An attempt that failed by itself keeps its outcome: the full disk may be why it failed.
            if report.outcome.success() {
                entry.verdict.get_or_insert((LaunchStage::Output, trouble.errno as i32));
            }
            self.control.notice(trouble.text);
        }
        if let (Some((stage, errno)), false) = (entry.verdict, report.stopped) {
            report.outcome = Outcome::NotLaunched { stage, errno };
        }
        if let Some(slots) = job.slots.as_ref().filter(|_| !job.gang.is_empty()) {
            report.usage.worked_ns = slots.worked_ns(rank, attempt);
        }
        let progress = job.slots.as_ref().and_then(|slots| slots.read(rank));
        if let Some(progress) = progress.filter(|p| (p.subtask, p.attempt) == (subtask, attempt)) {
            report.progress_cells = progress.cells;
            if progress.checkpoints > 0 {
                job.wake_keeper(self.lookups.way_back());
            }
        }
        if !report.outcome.success() {
            self.lookups.left(job.place(), key, (subtask, attempt), !job.gang.is_empty());
            return None;
        }
        match job.results.as_ref().map_or(Ok(None), |results| results.meta(subtask, attempt)) {
            Ok(result) => report.result = result,
            Err(e) => self.control.notice(format!("subtask {subtask}: its result cannot be used: {e}")),
        }
        job.pruner.on_at_rest(subtask);
        Some(Event::Found)
    }

    /// Unblocks the successor that waits for this attempt's cores.
    fn free_follower(&mut self, key: AttemptKey) {
        self.freed.extend(self.table.take_follower(key));
    }

    /// Reports that another subtask may use the cores while the result is still being synced.
    fn tell_vacated(&mut self, key: AttemptKey) {
        if let Some(launch) = self.table.get(key).map(|entry| &entry.launch) {
            let (subtask, attempt) = (launch.subtask, launch.attempt);
            self.control.tell(&FromStarter::Vacated { subtask, attempt, stays: false });
        }
    }

    fn tell_ended(&mut self, key: AttemptKey) {
        self.free_follower(key);
        let Some(mut entry) = self.table.remove(key) else { return };
        if entry.process.is_none() && self.protects_files() {
            entry.footprint.get_or_insert(FileFootprint::NoFiles);
        }
        self.scripts.tmpdirs.iter_mut().for_each(|dirs| dirs.end(&entry.launch));
        let ended = || Known { phase: KnownPhase::Ended, ..entry.known() };
        entry.ended().iter().for_each(|message| self.control.tell_end(message, ended()));
        if entry.report.as_ref().is_some_and(|report| !report.stopped) {
            self.output.on_own_end();
            self.want_ends_saved();
        }
        self.on_subtask_free(entry.launch.subtask);
    }

    /// Handles all children that have ended: ranks, and orphans reparented to the starter.
    pub(super) fn on_children(&mut self) {
        self.read_signals();
        self.reap_children(false);
    }

    /// Like [`Self::reap_exited_children`], but inside Slurm reaping may be delayed.
    pub(super) fn on_signals(&mut self) {
        self.read_signals();
        if self.reap_at.is_none_or(|at| at <= Instant::now()) {
            self.reap_children(self.reap_at.is_none());
        }
    }

    fn reap_children(&mut self, may_wait: bool) {
        self.reap_at = None;
        while let Ok(Some((pid, end))) = peek(Whose::Any) {
            if may_wait && let Some(wait) = self.wait_for_sigterm(pid, end) {
                self.reap_at = Some(Instant::now() + wait);
                return;
            }
            match self.table.of_pid(pid) {
                Some(key) => self.on_rank_exited(key, end, usage(pid)),
                None if self.on_launcher_exited(pid, end) || self.on_spawned_exited(pid, end) => {}
                None => self.on_orphan_exited(pid),
            }
        }
    }

    pub(super) fn on_rank_exited(&mut self, key: AttemptKey, end: End, usage: Usage) {
        self.dismiss(key);
        if self.settle_held(key) == Settled::Over {
            return;
        }
        // The lease's watchdog may kill a rank before this loop sees the lease end: that is no failure of the rank.
        let runs = self.table.get(key).is_some_and(|entry| entry.state == State::Running);
        if runs && end == End::Signalled(SIGKILL as u8) && self.may_watch_have_killed() {
            self.stop_by(key, SIGKILL as u8);
        }
        let (late, is_script, now) = (self.late_outcome(key), self.is_script(), self.rank_clock());
        let exited = match end {
            End::Exited(status) => Outcome::Exited(status),
            End::Signalled(signal) => Outcome::Signalled(signal),
        };
        let in_gang = Some(self.outcome_in_gang(key, exited)).filter(|outcome| *outcome != exited);
        if let Some(entry) = self.table.get_mut(key) {
            let is_free = !entry.state.is_stopped_by_dc();
            let memory = self.memory.as_mut().filter(|_| is_free);
            let (outcome, memory_short) = outcome(end, entry.process, memory);
            // A shell continues after one of its commands was killed.
            let has_run_out = is_free
                && (is_script || !outcome.success())
                && entry.group.as_ref().is_some_and(|it| it.has_run_out());
            let outcome = if has_run_out { Outcome::OutOfMemory } else { outcome };
            let outcome = if entry.is_late { late } else { in_gang.filter(|_| is_free).unwrap_or(outcome) };
            let ran =
                entry.process.map(|process| now.saturating_duration_since(process.since)).unwrap_or_default();
            let ran_ns = u64::try_from(ran.as_nanos()).unwrap_or(u64::MAX);
            entry.report = Some(Report { ran_ns, memory_short, usage, ..Report::bare(outcome) });
        }
        let report = self.table.get(key).and_then(|entry| entry.report);
        if report.is_some_and(|report| report.outcome == Outcome::OutOfMemory) {
            self.remark(key, "out of memory: a process of the script was killed; raise --mem");
        }
        let event = if self.has_left(key) { Event::Left } else { Event::Exited };
        self.on_event(key, event);
        if let Some(report) = report.filter(|_| self.gang.is_some() && !self.is_leaving(key)) {
            self.on_gang_rank_exited(key, report);
            self.maybe_gang_over();
        }
    }

    /// Whether the programs behind an attempt's dead shell are still in their grace period.
    pub(super) fn is_leaving(&self, key: AttemptKey) -> bool {
        self.table.get(key).is_some_and(|entry| entry.state == State::Leaving)
    }

    fn on_orphan_exited(&mut self, pid: Pid) {
        let _ = reap(Whose::Pid(pid));
        self.launcher.forget(pid);
        self.orphans.forget(pid);
        self.visits.forget(pid);
    }

    pub(super) fn on_timer(&mut self, timer: Timer, now: Instant) {
        match timer {
            Timer::Grace(key) => self.on_event(key, Event::GraceOver),
            Timer::HalfGrace(key) => self.on_event(key, Event::HalfGraceOver),
            Timer::Late(key) => self.on_late(key),
            Timer::Unanswered(key) => self.dismiss(key),
            Timer::Group => self.enter_group(),
            Timer::Save(asked) => self.on_look_for_save(asked, now),
            Timer::SaveEnds(seq) => self.save_ends(seq),
            Timer::Gang(serial, deadline) => self.on_gang_deadline(serial, deadline),
            Timer::Look(key) => self.on_look(key, now),
            Timer::Launchers => self.launcher_watch.search(&mut self.table, &mut self.timers, now),
            Timer::Libraries(key) => self.on_look_for_mpi(key, now),
            Timer::Left(key) => self.on_look_at_left(key, now),
            Timer::Wrappers(key) => self.on_look_at_wrappers(key, now),
            Timer::Footprint => self.on_look_for_footprint(now),
            Timer::Drain(key) => self.streams.on_drain_over(key, &mut self.output),
            Timer::DrainOver(key) => self.on_drains_over(key, now),
        }
    }

    /// Handles the events from helper threads.
    pub(super) fn on_answers(&mut self) {
        for answer in self.lookups.take() {
            self.on_answer(answer);
        }
    }

    pub(super) fn on_answer(&mut self, answer: Answer) {
        match answer {
            Answer::Picked { key, origin } => {
                if let Some(entry) = self.table.get_mut(key) {
                    entry.origin = origin;
                }
                self.on_event(key, Event::Picked);
            }
            Answer::SetPart { attempt, part } => self.on_set_part(attempt, &part),
            Answer::PickedSets(sets) => self.on_sets_picked(sets),
            Answer::Left { key, checkpoint, age } => {
                if let Some(report) = self.table.get_mut(key).and_then(|entry| entry.report.as_mut()) {
                    report.checkpoint = checkpoint;
                    report.usage.kept_ns =
                        age.map_or(0, |age| report.ran_ns.saturating_sub(age.as_nanos() as u64));
                }
                self.on_event(key, Event::Found);
            }
            Answer::Drained { key, failed } => {
                let is_last = self.drains.on_drained(key);
                if let Some(next) = self.drains.next_vacated() {
                    self.tell_vacated(next);
                }
                failed.into_iter().for_each(|failed| self.on_stream_failed(key, failed));
                let is_over = self.table.get(key).is_some_and(|entry| entry.state == State::Looking);
                if is_last
                    && is_over
                    && let Some(event) = self.look_up(key)
                {
                    self.on_event(key, event);
                }
            }
            Answer::Hungry { key, at } => self.on_hungry(key, at),
            Answer::Searched { deadline, is_found } => self.on_searched(deadline, is_found),
            Answer::Notice(text) => self.control.notice(text),
        }
    }
}

/// Returns an attempt's outcome, and whether some other OOM kill happened meanwhile. A shell whose command was killed
/// exits with 128 + 9, and so do programs that imitate shells.
fn outcome(end: End, process: Option<Process>, memory: Option<&mut Memory>) -> (Outcome, bool) {
    const KILLED: u8 = SIGKILL as u8;
    const COMMAND_KILLED: u8 = dc_model::exit::SIGNAL_BASE + KILLED;
    let plain = match end {
        End::Exited(status) => Outcome::Exited(status),
        End::Signalled(signal) => Outcome::Signalled(signal),
    };
    let (Some(memory), Some(process)) = (memory, process) else { return (plain, false) };
    let evidence = match end {
        End::Signalled(KILLED) => memory.explain(Some(process.pid), process.since),
        End::Exited(COMMAND_KILLED) => memory.explain(None, process.since),
        _ => return (plain, false),
    };
    match evidence {
        Evidence::Nothing => (plain, false),
        Evidence::Somebody => (plain, true),
        Evidence::This => (Outcome::OutOfMemory, false),
    }
}
