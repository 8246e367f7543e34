//! Measures how long ranks have been silent, and reports it to dcrun or the scheduler, which judge the whole job
//! (docs/design/silence-states.md). Output and progress are read from memory. Only ranks that show neither are looked
//! at in /proc, by a thread, since that may block.

mod files;
mod mappings;
pub(crate) mod orders;
mod probe;
mod process;
mod stacks;

use crate::attempt::processes::ProcessFinder;
use crate::control::socket::ControlSocket;
use crate::helper_events::{Finding, HelperEvent, HelperMailbox, ProbeResult, SilenceEvent};
use crate::job::StarterJob;
use crate::rank_io::RankIo;
use crate::table::state_machine::AttemptState;
use crate::table::{AttemptKey, AttemptTable};
use crate::timers::{StarterTimer, StarterTimers};
use dc_model::wire::{FromStarter, SilenceReport, StarterHello, WatchedRanks, WatchedState};
use probe::{LifeProbe, ProbeTarget};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

/// A look that is later than this has waited for a file system, or the starter was suspended.
const LATENESS_MAX: Duration = Duration::from_secs(2);
/// Looks take at most one part in this many of one core.
const INTERVAL_PER_CPU_TIME_MIN: u32 = 100;

/// The silence of ranks that are watched together.
#[derive(Default, Debug)]
struct SilenceClock {
    silent: Duration,
    is_stopped: bool,
    /// A hash of the ranks' output counts and progress.
    marks: u64,
    /// The silence in the latest report; `None` before the first.
    reported: Option<Duration>,
    /// Whether stacks were asked for in this silence.
    is_examined: bool,
    /// Whether dc has written to the ranks' standard error since the last look.
    has_own_output: bool,
    /// Whether that line is on its way through the ranks' pipe, and will be counted as their output.
    awaits_own_output: bool,
}

impl SilenceClock {
    fn on_finding(&mut self, finding: Finding, elapsed: Duration) {
        match finding {
            // Ranks that continue after a stop get their whole time again.
            Finding::Silence if self.is_stopped => self.on_life(),
            Finding::Life => self.on_life(),
            Finding::Silence => self.silent += elapsed,
            Finding::Stopped => {
                self.silent += elapsed;
                self.is_stopped = true;
            }
            Finding::Waiting => {}
        }
    }

    fn on_life(&mut self) {
        self.silent = Duration::ZERO;
        self.is_stopped = false;
        self.is_examined = false;
    }

    /// Ranks that live are reported only once, after a silence.
    fn report(&mut self, ranks: WatchedRanks) -> Option<SilenceReport> {
        if self.silent.is_zero() && self.reported.unwrap_or_default().is_zero() {
            return None;
        }
        self.reported = Some(self.silent);
        let state = if self.is_stopped { WatchedState::Stopped } else { WatchedState::Running };
        Some(SilenceReport { ranks, state, silent_ms: self.silent.as_millis() as u64 })
    }
}

#[derive(Default, Debug)]
pub(crate) struct SilenceWatch {
    clocks: BTreeMap<WatchedRanks, SilenceClock>,
    /// When the next look is due, and its distance from the last one. `None` while nothing runs.
    next_look: Option<(Instant, Duration)>,
    thread: Option<Sender<Vec<ProbeTarget>>>,
    /// The findings of the current look that needed no probe.
    findings: Vec<(WatchedRanks, Finding)>,
}

impl SilenceWatch {
    pub fn on_attempt_started(&mut self, hello: &StarterHello, timers: &mut StarterTimers) {
        if self.next_look.is_none() && hello.host.silence_look_ms > 0 && !crate::stdio::pty::is_pty_job(hello)
        {
            self.schedule(Duration::from_millis(hello.host.silence_look_ms.into()), timers);
        }
    }

    fn schedule(&mut self, interval: Duration, timers: &mut StarterTimers) {
        let due = Instant::now() + interval;
        self.next_look = Some((due, interval));
        timers.set(due, StarterTimer::LookForLife);
    }

    /// Without a thread nothing is probed, so that no ranks are ever silent.
    fn start_probe(&mut self, targets: Vec<ProbeTarget>, events: &HelperMailbox) -> bool {
        if self.thread.is_none() {
            let (sender, requests) = channel();
            let events = events.clone();
            let thread = std::thread::Builder::new().name("silence".to_owned()).spawn(move || {
                let mut probe = LifeProbe::default();
                for targets in requests {
                    events.push(HelperEvent::Silence(SilenceEvent::Probed(probe.look(targets))));
                }
            });
            self.thread = thread.ok().map(|_| sender);
        }
        match &self.thread {
            Some(thread) => thread.send(targets).is_ok(),
            None => false,
        }
    }

    /// Advances the clocks by the findings of one look, and returns the reports.
    fn finish_look(&mut self, probed: Vec<(WatchedRanks, Finding)>) -> Vec<SilenceReport> {
        let elapsed = match self.next_look {
            Some((due, interval)) if due.elapsed() <= LATENESS_MAX => interval + due.elapsed(),
            _ => Duration::ZERO,
        };
        let findings: BTreeMap<WatchedRanks, Finding> = self.findings.drain(..).chain(probed).collect();
        let mut reports = Vec::new();
        self.clocks.retain(|ranks, clock| match findings.get(ranks) {
            Some(finding) => {
                clock.on_finding(*finding, elapsed);
                reports.extend(clock.report(*ranks));
                true
            }
            None => {
                if clock.reported.is_some() {
                    reports.push(SilenceReport { ranks: *ranks, state: WatchedState::Ended, silent_ms: 0 });
                }
                false
            }
        });
        reports
    }

    /// Begins a look at all running attempts.
    pub fn look_for_life(
        &mut self,
        finder: &mut ProcessFinder<'_>,
        io: &RankIo,
        job: &StarterJob,
        table: &AttemptTable,
        control: &mut ControlSocket,
        timers: &mut StarterTimers,
    ) {
        let mut targets = Vec::new();
        for (ranks, keys) in running_attempts(table, finder.has_gang()) {
            let marks = output_and_progress(&keys, io, job, table);
            let is_held_up = keys.iter().any(|key| table.is_stopped(*key))
                || io.socket().is_full()
                || keys.iter().any(|key| io.drains().is_writing(*key));
            let clock = self.clocks.entry(ranks).or_default();
            let has_own_output = std::mem::take(&mut clock.has_own_output) || clock.awaits_own_output;
            let has_new_marks = std::mem::replace(&mut clock.marks, marks) != marks;
            if has_new_marks && !std::mem::take(&mut clock.awaits_own_output) {
                self.findings.push((ranks, Finding::Life));
            } else if is_held_up {
                self.findings.push((ranks, Finding::Waiting));
            } else {
                let mut target =
                    ProbeTarget { ranks, roots: Vec::new(), input_pipes: Vec::new(), has_own_output };
                for key in keys {
                    target.roots.extend(finder.processes(table, key));
                    target.roots.extend(finder.spawned(key));
                    target.input_pipes.extend(table.get(key).and_then(|entry| entry.stdin_pipe));
                }
                targets.push(target);
            }
        }
        if targets.is_empty() || !self.start_probe(targets, &job.helper_events) {
            self.on_probed(ProbeResult::default(), job, table, control, timers);
        }
    }

    /// Ends a look: reports its findings, and schedules the next one.
    pub fn on_probed(
        &mut self,
        result: ProbeResult,
        job: &StarterJob,
        table: &AttemptTable,
        control: &mut ControlSocket,
        timers: &mut StarterTimers,
    ) {
        let reports = self.finish_look(result.findings);
        // Reports must not pile up while dcd does not read.
        if !control.is_backed_up() && !reports.is_empty() {
            control.send(&FromStarter::Silences(reports));
        }
        self.next_look = None;
        if !table.is_empty() || !self.clocks.is_empty() {
            let interval = Duration::from_millis(job.hello.host.silence_look_ms.into());
            self.schedule(interval.max(result.cost * INTERVAL_PER_CPU_TIME_MIN), timers);
        }
    }
}

/// The running attempts, by the ranks that they are watched with.
pub(crate) fn running_attempts(
    table: &AttemptTable,
    has_gang: bool,
) -> BTreeMap<WatchedRanks, Vec<AttemptKey>> {
    let mut groups: BTreeMap<WatchedRanks, Vec<AttemptKey>> = BTreeMap::new();
    for key in table.keys() {
        let Some(entry) = table.get(key) else { continue };
        if entry.state == AttemptState::Running && entry.process.is_some() {
            let subtask = if has_gang { None } else { Some(entry.launch.subtask) };
            groups.entry(WatchedRanks { subtask, attempt: entry.launch.attempt }).or_default().push(key);
        }
    }
    groups
}

/// A hash that changes when these attempts write output that passes the starter, report progress or checkpoints, or end.
fn output_and_progress(keys: &[AttemptKey], io: &RankIo, job: &StarterJob, table: &AttemptTable) -> u64 {
    let mut hasher = DefaultHasher::new();
    for key in keys {
        let Some(entry) = table.get(*key) else { continue };
        for stream in entry.process.iter().flat_map(|process| process.streams).flatten() {
            io.pipes().bytes_read(stream).hash(&mut hasher);
        }
        io.drains().chunks_written(*key).hash(&mut hasher);
        if let Some(progress) = job.progress(entry.launch.rank) {
            (progress.subtask.0, progress.cells, progress.step, progress.checkpoints).hash(&mut hasher);
        }
    }
    hasher.finish()
}
