//! A model of a serving starter's connection and timers, around the real lease table and ledger of reports.

use crate::checker::InvariantChecker;
use crate::faults::PlantedClusterBug;
use crate::features::hooks::NodeHooks;
use crate::machine::{SimJobDirectory, SimSocket};
use crate::orders::read_report;
use crate::random_jobs::{SimJob, job_uuid};
use crate::ranks::{SimProcess, known_attempt};
use crate::run::{LEASE, SECOND, SIGKILL};
use dc_model::lease::LeaseTerms;
use dc_model::wire::{EndReport, FromStarter, StarterAttempt, StarterAttemptPhase, StarterState, ToStarter};
use dc_model::{Attempt, SubtaskId, Tick};
use dc_starter::client::StarterControlEvent;
use dc_starter::rules;
use dc_starter::rules::{ReportLog, StarterLeaseAction, StarterLeaseState};
use dcsched::sim::SimRng;
use std::collections::BTreeMap;

const FIRST_LEASE: Tick = 30 * SECOND;

/// What a simulated starter can access during one turn.
pub struct SimStarterContext<'a> {
    /// The node's time.
    pub clock: Tick,
    /// The simulation's time, which no wrong clock affects.
    pub now: Tick,
    pub memory_bytes: u64,
    pub hooks: Option<&'a NodeHooks>,
    pub slowness_permille: u64,
    pub starts_fail: bool,
    pub rank_killed: u32,
    pub planted_bug: PlantedClusterBug,
    pub directory: &'a mut SimJobDirectory,
    pub jobs: &'a mut Vec<SimJob>,
    pub random: &'a mut SimRng,
    pub checker: &'a mut InvariantChecker,
}

#[derive(Debug)]
pub struct SimStarter {
    pub job: usize,
    pub socket: Option<SimSocket>,
    /// A connection that is not accepted yet.
    pub backlog: Option<SimSocket>,
    /// When a killed starter disappears. Until then it keeps its lock and its listener.
    pub dies_at: Option<Tick>,
    pub processes: BTreeMap<SubtaskId, SimProcess>,
    /// The newest attempt of each subtask that the starter was sent.
    pub newest_attempts: BTreeMap<SubtaskId, Attempt>,
    pub ledger: ReportLog,
    /// When attempts ended: the ledger's own clock is not virtual.
    pub end_times: BTreeMap<(SubtaskId, Attempt), Tick>,
    pub save_deadline: Option<Tick>,
    pub has_hello: bool,
    has_bye: bool,
    state: StarterLeaseState,
    terms: LeaseTerms,
    lease_until: Tick,
    timer: Tick,
    /// Start and end of the latest pause.
    pause: Option<(Tick, Option<Tick>)>,
    previous_pause: Option<(Tick, Option<Tick>)>,
}

impl SimStarter {
    pub fn new(job: usize, clock: Tick) -> Self {
        Self {
            job,
            socket: None,
            backlog: None,
            dies_at: None,
            processes: BTreeMap::new(),
            newest_attempts: BTreeMap::new(),
            ledger: ReportLog::default(),
            end_times: BTreeMap::new(),
            save_deadline: None,
            has_hello: false,
            has_bye: false,
            state: StarterLeaseState::Awaited,
            terms: LeaseTerms::default(),
            lease_until: clock + FIRST_LEASE,
            timer: clock + FIRST_LEASE,
            pause: None,
            previous_pause: None,
        }
    }

    pub fn has_lease(&self) -> bool {
        matches!(self.state, StarterLeaseState::Awaited | StarterLeaseState::Held)
    }

    pub fn paused_since(&self) -> Option<Tick> {
        self.pause.and_then(|(start, end)| end.is_none().then_some(start))
    }

    pub fn has_input(&self) -> bool {
        let is_readable = |socket: &SimSocket| socket.is_closed() || !socket.0.borrow().to_starter.is_empty();
        self.dies_at.is_none() && (self.backlog.is_some() || self.socket.as_ref().is_some_and(is_readable))
    }

    /// The time of the starter's next turn, if no input comes.
    pub fn next_deadline(&self) -> Tick {
        let ends =
            self.processes.values().filter_map(|it| it.ends_at).filter(|_| self.paused_since().is_none());
        self.dies_at.unwrap_or(ends.chain(self.save_deadline).fold(self.timer, Tick::min))
    }

    /// Handles timers and input. Returns whether the starter lives on.
    pub fn run_turn(&mut self, cx: &mut SimStarterContext) -> bool {
        if let Some(dies) = self.dies_at {
            return cx.clock < dies;
        }
        self.check_lease(cx);
        self.reap(cx);
        if self.save_deadline.take_if(|due| *due <= cx.clock).is_some() && self.ledger.has_natural_end() {
            cx.directory.ends = self.ledger.natural_ends().map(|end| self.with_age(end, cx.clock)).collect();
            cx.directory.saved_at = cx.clock;
        }
        // A new connection may replace the old one before that is read.
        if self.backlog.is_some() && cx.random.chance(500) {
            self.accept(cx);
        }
        while self.state != StarterLeaseState::Ended
            && let Some(message) = self.next_message()
        {
            self.on_message(message, cx);
        }
        self.socket.take_if(|socket| socket.is_closed());
        self.accept(cx);
        let is_idle = self.processes.is_empty();
        if is_idle && self.socket.is_none() && !self.ledger.has_natural_end() {
            self.on_lease(rules::StarterLeaseEvent::Unneeded, cx);
        }
        self.state != StarterLeaseState::Ended && !(self.has_bye && is_idle && self.ledger.is_empty())
    }

    fn next_message(&self) -> Option<ToStarter> {
        self.socket.as_ref()?.0.borrow_mut().to_starter.pop_front()
    }

    fn accept(&mut self, cx: &mut SimStarterContext) {
        let Some(socket) = self.backlog.take() else { return };
        self.socket = Some(socket);
        self.report_pause(self.previous_pause, cx.clock);
        self.report_pause(self.pause, cx.clock);
        let phase = |process: &SimProcess| {
            process.ends_at.map_or(StarterAttemptPhase::Waiting, |_| StarterAttemptPhase::Running)
        };
        let running = self.processes.values().map(|process| known_attempt(&process.launch, phase(process)));
        let mut attempts: Vec<_> = running.chain(self.ledger.unacked_ended_attempts().cloned()).collect();
        attempts.sort_by_key(|known| (known.subtask, known.attempt));
        if cx.planted_bug == PlantedClusterBug::SilentNode {
            attempts.clear();
        }
        self.send(StarterControlEvent::State(Box::new(StarterState {
            is_script: false,
            is_step: false,
            starter_incarnation: cx.directory.starter_number,
            pid: 1,
            job: self.has_hello.then(|| job_uuid(self.job)),
            is_lease_expired: !self.has_lease(),
            attempts,
            acked_seq: self.ledger.acked_seq(),
            next_seq: self.ledger.next_seq(),
        })));
        for frame in self.ledger.frames() {
            if let Some(FromStarter::Numbered { seq, report }) = read_report(&frame) {
                self.send(StarterControlEvent::Report { seq, report: self.with_age(*report, cx.clock) });
            }
        }
    }

    fn with_age(&self, mut report: FromStarter, clock: Tick) -> FromStarter {
        if let FromStarter::Ended(EndReport { subtask, attempt, usage, stopped: false, .. }) = &mut report {
            usage.age_ns = (clock - self.end_times[&(*subtask, *attempt)]) / SECOND * SECOND;
        }
        report
    }

    fn send(&self, event: StarterControlEvent) {
        if let Some(socket) = &self.socket {
            socket.0.borrow_mut().to_dcd.push_back(event);
        }
    }

    /// Sends a report, and keeps it until it is acknowledged.
    pub fn send_report(&mut self, report: FromStarter, ended: Option<StarterAttempt>) {
        let seq = self.ledger.next_seq();
        self.ledger.append(&report, ended);
        self.send(StarterControlEvent::Report { seq, report });
    }

    fn report_pause(&self, pause: Option<(Tick, Option<Tick>)>, clock: Tick) {
        let Some((start, end)) = pause else { return };
        let end = end.unwrap_or(clock);
        self.send(StarterControlEvent::Transient(FromStarter::Paused {
            length_ns: end - start,
            age_ns: clock - end,
        }));
    }

    fn on_message(&mut self, message: ToStarter, cx: &mut SimStarterContext) {
        match message {
            ToStarter::Hello(_) => self.has_hello = true,
            // Simulated tasks have no time limits, and are not suspended singly.
            ToStarter::Task(_) => {}
            ToStarter::Launch(launch) => self.launch(*launch, cx),
            ToStarter::Gang(gang) => {
                gang.ranks.into_iter().flatten().for_each(|launch| self.launch(launch, cx))
            }
            ToStarter::Stop { subtask, attempt, signal }
                if self.maybe_end_before_signal(subtask, attempt, signal, cx) => {}
            ToStarter::Stop { subtask, attempt, signal } => self.stop(subtask, attempt, signal, cx),
            ToStarter::Save { subtask, attempt, .. } => {
                let Some(has_checkpoint) = cx.jobs[self.job].saving.answer(cx.random) else { return };
                if let Some(run) = cx.checker.attempts.get_mut(&(self.job, subtask, attempt)) {
                    run.has_saved |= has_checkpoint;
                }
                let report = FromStarter::Saved { subtask, attempt, has_checkpoint };
                self.send(StarterControlEvent::Transient(report));
            }
            ToStarter::Ack { seq } => {
                let unacknowledged: Vec<_> = self
                    .ledger
                    .unacked_ended_attempts()
                    .map(|it| (self.job, it.subtask, it.attempt))
                    .collect();
                assert!(self.ledger.ack(seq).is_ok(), "report {seq} is acknowledged, and was never made");
                for key in unacknowledged {
                    cx.checker.attempt_mut(key).is_acknowledged =
                        self.ledger.end_frame(key.1, key.2).is_none();
                }
            }
            ToStarter::Lease { until_boottime_ns } => {
                let until = if cx.planted_bug == PlantedClusterBug::LeaseFromReceipt {
                    cx.clock + LEASE * 3 / 2
                } else {
                    until_boottime_ns
                };
                if self.state == StarterLeaseState::Awaited || until > self.lease_until.max(cx.clock) {
                    self.lease_until = until;
                    self.on_lease(rules::StarterLeaseEvent::Renewed, cx);
                    if cx.planted_bug == PlantedClusterBug::ResumeByLease {
                        self.on_lease(rules::StarterLeaseEvent::Resumed, cx);
                    }
                    self.check_lease(cx);
                }
            }
            ToStarter::LeaseTerms(terms) if cx.planted_bug != PlantedClusterBug::TermsIgnored => {
                self.terms = terms
            }
            ToStarter::Resume if cx.clock < self.lease_until => {
                self.on_lease(rules::StarterLeaseEvent::Resumed, cx)
            }
            ToStarter::Bye => self.has_bye = cx.planted_bug != PlantedClusterBug::ByeIgnored,
            ToStarter::Close => {
                self.kill_all(cx);
                self.state = StarterLeaseState::Ended;
            }
            _ => {}
        }
    }

    pub fn check_lease(&mut self, cx: &mut SimStarterContext) {
        if self.timer > cx.clock {
            return;
        }
        if cx.planted_bug == PlantedClusterBug::NoLeaseKill {
            self.timer = cx.clock + LEASE;
            return;
        }
        self.on_lease(
            if self.terms.keeps_ranks() {
                rules::StarterLeaseEvent::Expired
            } else {
                rules::StarterLeaseEvent::RanOut
            },
            cx,
        );
    }

    fn on_lease(&mut self, event: rules::StarterLeaseEvent, cx: &mut SimStarterContext) {
        let (state, acts) = rules::transition(self.state, event);
        self.state = state;
        for act in acts {
            match act {
                StarterLeaseAction::SetTimer => self.timer = self.lease_until,
                StarterLeaseAction::Stay => {
                    self.timer = cx.clock + Tick::from(rules::REPORT_RETENTION_LEASES) * LEASE
                }
                StarterLeaseAction::End => {}
                StarterLeaseAction::KillAll => {
                    for key in self.started_attempts() {
                        cx.checker.count("ranks killed at a lease's end");
                        cx.checker.attempt_mut(key).is_excused |=
                            cx.planted_bug != PlantedClusterBug::TermsIgnored;
                    }
                    self.kill_all(cx);
                }
                StarterLeaseAction::Pause => {
                    self.timer = cx.clock + self.terms.outage_max_ns;
                    self.drop_unstarted(cx);
                    for key in self.started_attempts() {
                        self.previous_pause = self.pause.replace((cx.clock, None));
                        cx.checker.count("ranks paused");
                        cx.checker.on_halted(key);
                    }
                }
                StarterLeaseAction::Thaw => {
                    let Some(since) = self.paused_since() else { continue };
                    self.pause = Some((since, Some(cx.clock)));
                    self.processes
                        .values_mut()
                        .flat_map(|it| &mut it.ends_at)
                        .for_each(|ends| *ends += cx.clock - since);
                    for key in self.started_attempts() {
                        cx.checker.count("ranks resumed");
                        cx.checker.on_running(key, cx.jobs);
                    }
                    self.report_pause(self.pause, cx.clock);
                }
            }
        }
    }

    fn kill_all(&mut self, cx: &mut SimStarterContext) {
        self.drop_unstarted(cx);
        self.started_attempts()
            .into_iter()
            .for_each(|(_, subtask, attempt)| self.stop(subtask, attempt, SIGKILL, cx));
    }
}
