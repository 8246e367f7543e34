//! A model of a serving starter's connection and timers, around the real lease table and ledger of reports.

use crate::any::{Wanted, uuid};
use crate::check::Checker;
use crate::faults::Plant;
use crate::machine::{Directory, Socket};
use crate::orders::read_report;
use crate::ranks::{Process, known};
use crate::run::{LEASE, SECOND, SIGKILL};
use dc_model::lease::LeaseTerms;
use dc_model::wire::{FromStarter, Known, KnownPhase, StarterState, ToStarter};
use dc_model::{Attempt, SubtaskId, Tick};
use dc_starter::client::Event;
use dc_starter::rules;
use dc_starter::rules::{Act, Ledger, State};
use dcsched::sim::Random;
use std::collections::BTreeMap;

const FIRST_LEASE: Tick = 30 * SECOND;

/// What a simulated starter can access during one turn.
pub struct Context<'a> {
    /// The node's time.
    pub clock: Tick,
    pub slowness_permille: u64,
    pub starts_fail: bool,
    pub rank_killed: u32,
    pub plant: Plant,
    pub directory: &'a mut Directory,
    pub jobs: &'a mut Vec<Wanted>,
    pub random: &'a mut Random,
    pub checker: &'a mut Checker,
}

#[derive(Debug)]
pub struct Starter {
    pub job: usize,
    pub socket: Option<Socket>,
    /// A connection that is not accepted yet.
    pub backlog: Option<Socket>,
    /// When a killed starter disappears. Until then it keeps its lock and its listener.
    pub dies: Option<Tick>,
    pub processes: BTreeMap<SubtaskId, Process>,
    /// The newest attempt of each subtask that the starter was sent.
    pub fences: BTreeMap<SubtaskId, Attempt>,
    pub ledger: Ledger,
    /// When attempts ended: the ledger's own clock is not virtual.
    pub ended: BTreeMap<(SubtaskId, Attempt), Tick>,
    pub save_due: Option<Tick>,
    pub has_hello: bool,
    has_bye: bool,
    state: State,
    terms: LeaseTerms,
    lease_until: Tick,
    timer: Tick,
    /// Start and end of the latest pause.
    pause: Option<(Tick, Option<Tick>)>,
}

impl Starter {
    pub fn new(job: usize, clock: Tick) -> Self {
        Self {
            job,
            socket: None,
            backlog: None,
            dies: None,
            processes: BTreeMap::new(),
            fences: BTreeMap::new(),
            ledger: Ledger::default(),
            ended: BTreeMap::new(),
            save_due: None,
            has_hello: false,
            has_bye: false,
            state: State::Awaited,
            terms: LeaseTerms::default(),
            lease_until: clock + FIRST_LEASE,
            timer: clock + FIRST_LEASE,
            pause: None,
        }
    }

    pub fn has_lease(&self) -> bool {
        matches!(self.state, State::Awaited | State::Held)
    }

    pub fn paused_since(&self) -> Option<Tick> {
        self.pause.and_then(|(start, end)| end.is_none().then_some(start))
    }

    pub fn has_input(&self) -> bool {
        let is_readable = |socket: &Socket| socket.is_closed() || !socket.0.borrow().to_starter.is_empty();
        self.dies.is_none() && (self.backlog.is_some() || self.socket.as_ref().is_some_and(is_readable))
    }

    /// The time of the starter's next turn, if no input comes.
    pub fn due(&self) -> Tick {
        let ends = self.processes.values().filter_map(|it| it.ends).filter(|_| self.paused_since().is_none());
        self.dies.unwrap_or(ends.chain(self.save_due).fold(self.timer, Tick::min))
    }

    /// Handles timers and input. Returns whether the starter lives on.
    pub fn turn(&mut self, cx: &mut Context) -> bool {
        if let Some(dies) = self.dies {
            return cx.clock < dies;
        }
        self.check_lease(cx);
        self.reap(cx);
        if self.save_due.take_if(|due| *due <= cx.clock).is_some() && self.ledger.has_own_end() {
            cx.directory.ends = self.ledger.own_ends().map(|end| self.aged(end, cx.clock)).collect();
            cx.directory.saved = cx.clock;
        }
        // A new connection may replace the old one before that is read.
        if self.backlog.is_some() && cx.random.chance(500) {
            self.accept(cx);
        }
        while self.state != State::Ended
            && let Some(message) = self.next_message()
        {
            self.on_message(message, cx);
        }
        self.socket.take_if(|socket| socket.is_closed());
        self.accept(cx);
        let is_idle = self.processes.is_empty();
        if is_idle && self.socket.is_none() && !self.ledger.has_own_end() {
            self.on_lease(rules::Event::Unneeded, cx);
        }
        self.state != State::Ended && !(self.has_bye && is_idle && self.ledger.is_empty())
    }

    fn next_message(&self) -> Option<ToStarter> {
        self.socket.as_ref()?.0.borrow_mut().to_starter.pop_front()
    }

    fn accept(&mut self, cx: &mut Context) {
        let Some(socket) = self.backlog.take() else { return };
        self.socket = Some(socket);
        self.tell_pause(cx.clock);
        let phase = |process: &Process| process.ends.map_or(KnownPhase::Waiting, |_| KnownPhase::Running);
        let running = self.processes.values().map(|process| known(&process.launch, phase(process)));
        let mut attempts: Vec<_> = running.chain(self.ledger.ended().cloned()).collect();
        attempts.sort_by_key(|known| (known.subtask, known.attempt));
        if cx.plant == Plant::SilentNode {
            attempts.clear();
        }
        self.send(Event::State(Box::new(StarterState {
            starter_inc: cx.directory.number,
            pid: 1,
            job: self.has_hello.then(|| uuid(self.job)),
            lease_over: !self.has_lease(),
            attempts,
            acked_seq: self.ledger.acked_seq(),
            next_seq: self.ledger.next_seq(),
        })));
        for frame in self.ledger.frames() {
            if let Some(FromStarter::Numbered { seq, report }) = read_report(&frame) {
                self.send(Event::Report { seq, report: self.aged(*report, cx.clock) });
            }
        }
    }

    fn aged(&self, mut report: FromStarter, clock: Tick) -> FromStarter {
        if let FromStarter::Ended { subtask, attempt, usage, stopped: false, .. } = &mut report {
            usage.age_ns = (clock - self.ended[&(*subtask, *attempt)]) / SECOND * SECOND;
        }
        report
    }

    fn send(&self, event: Event) {
        if let Some(socket) = &self.socket {
            socket.0.borrow_mut().to_dcd.push_back(event);
        }
    }

    /// Sends a report, and keeps it until it is acknowledged.
    pub fn tell(&mut self, report: FromStarter, ended: Option<Known>) {
        let seq = self.ledger.next_seq();
        self.ledger.keep(&report, ended);
        self.send(Event::Report { seq, report });
    }

    fn tell_pause(&self, clock: Tick) {
        let Some((start, end)) = self.pause else { return };
        let end = end.unwrap_or(clock);
        self.send(Event::Said(FromStarter::Paused { length_ns: end - start, age_ns: clock - end }));
    }

    fn on_message(&mut self, message: ToStarter, cx: &mut Context) {
        match message {
            ToStarter::Hello(_) => self.has_hello = true,
            ToStarter::Launch(launch) => self.launch(*launch, cx),
            ToStarter::Gang(gang) => {
                gang.ranks.into_iter().flatten().for_each(|launch| self.launch(launch, cx))
            }
            ToStarter::Stop { subtask, attempt, signal } if self.outruns(subtask, attempt, signal, cx) => {}
            ToStarter::Stop { subtask, attempt, signal } => self.stop(subtask, attempt, signal, cx),
            // Some kernels checkpoint at once, and the others never answer.
            ToStarter::Save { subtask, attempt, .. } if cx.random.chance(700) => {
                self.send(Event::Said(FromStarter::Saved { subtask, attempt, has_checkpoint: true }));
            }
            ToStarter::Ack { seq } => {
                let kept: Vec<_> = self.ledger.ended().map(|it| (self.job, it.subtask, it.attempt)).collect();
                assert!(self.ledger.ack(seq).is_ok(), "report {seq} is acknowledged, and was never made");
                for key in kept {
                    cx.checker.run(key).is_acknowledged = self.ledger.end_of(key.1, key.2).is_none();
                }
            }
            ToStarter::Lease { until_boottime_ns } => {
                let until = if cx.plant == Plant::LeaseFromReceipt {
                    cx.clock + LEASE * 3 / 2
                } else {
                    until_boottime_ns
                };
                if self.state == State::Awaited || until > self.lease_until.max(cx.clock) {
                    self.lease_until = until;
                    self.on_lease(rules::Event::Renewed, cx);
                    if cx.plant == Plant::ResumeByLease {
                        self.on_lease(rules::Event::Resumed, cx);
                    }
                    self.check_lease(cx);
                }
            }
            ToStarter::Terms(terms) if cx.plant != Plant::TermsIgnored => self.terms = terms,
            ToStarter::Resume if cx.clock < self.lease_until => self.on_lease(rules::Event::Resumed, cx),
            ToStarter::Bye => self.has_bye = cx.plant != Plant::ByeIgnored,
            ToStarter::Close => {
                self.kill_all(cx);
                self.state = State::Ended;
            }
            _ => {}
        }
    }

    pub fn check_lease(&mut self, cx: &mut Context) {
        if self.timer > cx.clock {
            return;
        }
        if cx.plant == Plant::NoLeaseKill {
            self.timer = cx.clock + LEASE;
            return;
        }
        self.on_lease(
            if self.terms.keeps_ranks() { rules::Event::Expired } else { rules::Event::RanOut },
            cx,
        );
    }

    fn on_lease(&mut self, event: rules::Event, cx: &mut Context) {
        let (state, acts) = rules::next(self.state, event);
        self.state = state;
        for act in acts {
            match act {
                Act::SetTimer => self.timer = self.lease_until,
                Act::Stay => self.timer = cx.clock + Tick::from(rules::STORY_LEASES) * LEASE,
                Act::End => {}
                Act::KillAll => {
                    for key in self.begun() {
                        cx.checker.count("ranks killed at a lease's end");
                        cx.checker.run(key).is_excused |= cx.plant != Plant::TermsIgnored;
                    }
                    self.kill_all(cx);
                }
                Act::Pause => {
                    self.timer = cx.clock + self.terms.outage_max_ns;
                    self.drop_unstarted(cx);
                    for key in self.begun() {
                        self.pause = Some((cx.clock, None));
                        cx.checker.count("ranks paused");
                        cx.checker.on_halted(key);
                    }
                }
                Act::Thaw => {
                    let Some(since) = self.paused_since() else { continue };
                    self.pause = Some((since, Some(cx.clock)));
                    self.processes
                        .values_mut()
                        .flat_map(|it| &mut it.ends)
                        .for_each(|ends| *ends += cx.clock - since);
                    for key in self.begun() {
                        cx.checker.count("ranks resumed");
                        cx.checker.on_running(key, cx.jobs);
                    }
                    self.tell_pause(cx.clock);
                }
            }
        }
    }

    fn kill_all(&mut self, cx: &mut Context) {
        self.drop_unstarted(cx);
        self.begun().into_iter().for_each(|(_, subtask, attempt)| self.stop(subtask, attempt, SIGKILL, cx));
    }
}
