//! Three members of a fail-over in virtual time. The core's rules are real; etcd, the network, clocks and disks are
//! models. Requests and answers are lost or arrive late, and members freeze, crash, lose their disks or their nodes.

mod etcd;
mod member;

use dc_model::Tick;
use dcsched::sim::Random;
use dcsched_core::failover::{self, Fault, Limits, Point, Report, Timing, Verdict};
use etcd::{Answer, Etcd, Records, Request};
use member::{Member, Role};
use std::collections::BTreeMap;

const MS: u64 = 1_000_000;
const S: u64 = 1000 * MS;
const TIMING: Timing = Timing { takeover_ns: 3 * S };
/// Retention limits of the log, in records.
const LIMITS: Limits = Limits { step: 20, kept: 40, lag: 400 };
const STEP_NS: u64 = 20 * MS;
/// Faults start until this time, and last for up to [`FAULT_DURATION_NS_MAX`].
const FAULTS_END: Tick = 90 * S;
const FAULT_NS: u64 = 12 * S;
/// After the last fault, a submission must be acknowledged within this time.
const RECOVERY_NS: u64 = 15 * S;

/// A bug planted in the fail-over model, which the checkers must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Plant {
    Nothing,
    /// The lease counts from a commit's answer, not from its first try.
    LeaseFromAnswer,
    IgnoresLease,
    AcknowledgesEarly,
    /// etcd replaces the head without comparing it.
    NoCompare,
    /// Entries are deleted whatever the standbys have.
    IgnoresReports,
    NeverHandsOver,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Violation {
    /// A member acted after another had taken over.
    TwoLeaders,
    /// An acknowledged submission is not in the log exactly once.
    Lost(u64),
    /// A member's journal is not a prefix of the log.
    Diverged,
    Stopped(Fault),
    NoLeader,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Counts {
    pub acknowledged: u64,
    pub takeovers: u64,
    pub hand_overs: u64,
    pub deletions: u64,
}

/// The times until which a member's faults last.
#[derive(Clone, Copy, Default)]
struct Trouble {
    frozen: Tick,
    down: Tick,
    without_etcd: Tick,
    without_answers: Tick,
    slow: Tick,
    without_nodes: Tick,
}

enum Packet {
    Request(Request),
    Answer(Answer),
}

struct World {
    real: Tick,
    random: Random,
    plant: Plant,
    etcd: Etcd,
    members: Vec<(Member, Trouble)>,
    /// Packets in transit with their member, by arrival time and number of the try.
    packets: BTreeMap<(Tick, u64), (usize, Packet)>,
    last_unique: u64,
    acknowledged: Records,
    last_acknowledged: Tick,
    counts: Counts,
}

/// Runs one seed. For odd seeds one member never gets its nodes back.
pub fn run(seed: u64, plant: Plant) -> Result<Counts, Violation> {
    let mut random = Random::new(seed);
    let member = |nth: u64| {
        let (name, speed) = (format!("head{nth}"), random.between(950, 1050));
        let (journal, has) = (Vec::new(), Point::default());
        let member =
            Member { name, role: Role::Down, asked: None, journal, has, run: 0, is_member: nth > 0, speed };
        // The first member starts the log.
        (member, Trouble { down: if nth > 0 { S } else { 0 }, ..Trouble::default() })
    };
    let members = (0..3).map(member).collect();
    let (etcd, packets, acknowledged, counts) = Default::default();
    let mut world = World {
        real: 0,
        random,
        plant,
        etcd,
        members,
        packets,
        last_unique: 0,
        acknowledged,
        last_acknowledged: 0,
        counts,
    };
    let end = FAULTS_END + FAULT_NS + RECOVERY_NS;
    while world.real < end {
        world.real += STEP_NS;
        if world.real == FAULTS_END && seed % 2 == 1 {
            let leader = world.leader();
            world.members[leader].1.without_nodes = Tick::MAX;
        }
        world.step()?;
    }
    world.check_end()
}

impl World {
    fn unique(&mut self) -> u64 {
        self.last_unique += 1;
        self.last_unique
    }

    fn leader(&self) -> usize {
        let name = self.etcd.head.as_ref().map(|head| &head.member);
        self.members.iter().position(|(it, _)| Some(&it.name) == name).unwrap_or(0)
    }

    fn step(&mut self) -> Result<(), Violation> {
        if (2 * S..FAULTS_END).contains(&self.real) && self.random.chance(4) {
            self.break_something();
        }
        while let Some(entry) = self.packets.first_entry().filter(|it| it.key().0 <= self.real) {
            let ((_, number), (nth, packet)) = entry.remove_entry();
            self.deliver(nth, number, packet)?;
        }
        (0..self.members.len()).try_for_each(|nth| self.turn(nth))
    }

    fn break_something(&mut self) {
        let nth = if self.random.chance(600) { self.leader() } else { self.random.below(3) as usize };
        let (until, kind) = (self.real + self.random.below(FAULT_NS), self.random.below(8));
        let trouble = &mut self.members[nth].1;
        match kind {
            0 => trouble.frozen = until,
            1 => trouble.without_etcd = until,
            2 => trouble.without_answers = until,
            3 => trouble.slow = until,
            4 => trouble.without_nodes = trouble.without_nodes.max(until),
            5 => self.members.iter_mut().for_each(|(_, it)| it.without_etcd = until),
            _ => {
                trouble.down = until;
                self.members[nth].0.role = Role::Down;
                if kind == 7 {
                    self.replace(nth);
                }
            }
        }
    }

    /// Restores a member from a backup of the most advanced other member.
    fn replace(&mut self, nth: usize) {
        let others = self.members.iter().enumerate().filter(|(other, _)| *other != nth);
        let backup = others.map(|(_, (it, _))| (it.journal.clone(), it.has)).max_by_key(|(_, has)| has.at);
        let Some(backup) = backup else { return };
        let last = self.etcd.entries.get(&backup.1.at.record).map_or(1, |(_, records)| records.len() as u64);
        self.members[nth].0.restore(backup, self.random.below(last));
        self.etcd.reports.remove(&self.members[nth].0.name);
    }

    fn send(&mut self, nth: usize, number: u64, packet: Packet) {
        let trouble = self.members[nth].1;
        let is_lost = self.real < trouble.without_etcd
            || (self.real < trouble.without_answers && matches!(packet, Packet::Answer(_)));
        let longest = if self.real < trouble.slow { 5 * S } else { 30 * MS };
        if !is_lost {
            self.packets.insert((self.real + self.random.below(longest), number), (nth, packet));
        }
    }

    fn deliver(&mut self, nth: usize, number: u64, packet: Packet) -> Result<(), Violation> {
        let (unique, frozen) = (self.unique(), self.members[nth].1.frozen);
        let member = &mut self.members[nth].0;
        match packet {
            Packet::Request(request) => {
                let epoch = self.etcd.head.as_ref().map(|head| head.end.at.epoch);
                let answer = self.etcd.apply(&request, self.plant != Plant::NoCompare);
                self.counts.takeovers +=
                    u64::from(self.etcd.head.as_ref().map(|head| head.end.at.epoch) != epoch);
                self.send(nth, number, Packet::Answer(answer));
            }
            packet if self.real < frozen => drop(self.packets.insert((frozen, number), (nth, packet))),
            Packet::Answer(_) if matches!(member.role, Role::Down) => {}
            Packet::Answer(answer) if member.asked.as_ref().is_some_and(|it| it.number == number) => {
                match member.on_answer(member.now(self.real), answer, unique, self.plant) {
                    Ok(stored) => self.acknowledge(nth, stored)?,
                    // Only a member that the leader does not wait for may fall behind the log.
                    Err(Fault::Gap) if !self.is_awaited(nth) => self.replace(nth),
                    Err(fault) => return Err(Violation::Stopped(fault)),
                }
            }
            Packet::Answer(_) => {}
        }
        Ok(())
    }

    fn is_awaited(&self, nth: usize) -> bool {
        let (report, head) = (self.etcd.reports.get(&self.members[nth].0.name), self.etcd.head.as_ref());
        report.zip(head).is_some_and(|(report, head)| head.end.bytes - report.has.bytes <= LIMITS.lag)
    }

    /// Whether a member may act; checks that no other has taken over.
    fn acts(&self, nth: usize) -> Result<bool, Violation> {
        let member = &self.members[nth].0;
        let Role::Leader(it) = &member.role else { return Ok(false) };
        let holds = it.lease.holds(member.now(self.real)) || self.plant == Plant::IgnoresLease;
        if !holds || it.hands_over_to.is_some() {
            return Ok(false);
        }
        let is_current = self.etcd.head.as_ref().is_some_and(|head| head.run == it.head.run);
        if is_current { Ok(true) } else { Err(Violation::TwoLeaders) }
    }

    fn acknowledge(&mut self, nth: usize, submissions: Records) -> Result<(), Violation> {
        if !submissions.is_empty() && self.acts(nth)? {
            self.acknowledged.extend(submissions);
            self.last_acknowledged = self.real;
        }
        Ok(())
    }

    fn turn(&mut self, nth: usize) -> Result<(), Violation> {
        let (unique, trouble) = (self.unique(), self.members[nth].1);
        if self.real < trouble.frozen.max(trouble.down) {
            return Ok(());
        }
        if matches!(self.members[nth].0.role, Role::Down) {
            self.members[nth].0.begin(unique);
        }
        let hears = self.real >= trouble.without_nodes;
        if self.acts(nth)? && hears && self.random.chance(400) {
            if let Role::Leader(it) = &mut self.members[nth].0.role {
                it.waiting.push(unique);
            }
            if self.plant == Plant::AcknowledgesEarly {
                self.acknowledge(nth, vec![unique])?;
            }
        }
        if self.real.is_multiple_of(TIMING.beat_ns()) && self.real >= trouble.without_etcd {
            self.keep(nth, hears)?;
        }
        let member = &mut self.members[nth].0;
        if let Some(request) = member.next_request(member.now(self.real), unique) {
            self.send(nth, unique, Packet::Request(request));
        }
        Ok(())
    }

    /// Runs once per heartbeat: a member reports, and a leader trims the log and counts its nodes.
    fn keep(&mut self, nth: usize, hears: bool) -> Result<(), Violation> {
        let acts = self.acts(nth)?;
        let (member, etcd) = (&mut self.members[nth].0, &mut self.etcd);
        let (now, Some(head)) = (member.now(self.real), &etcd.head) else { return Ok(()) };
        let is_in_log =
            etcd.entries.values().next().is_none_or(|(span, _)| span.before.record <= member.has.at.record);
        if is_in_log {
            let (name, version) = (member.name.clone(), String::new());
            let report = Report {
                member: name.clone(),
                has: member.has,
                seen: head.end.tick,
                version,
                settings: 0,
                host: Default::default(),
            };
            etcd.reports.insert(name, report);
        }
        let (true, Role::Leader(it)) = (acts, &mut member.role) else { return Ok(()) };
        let reports: Vec<_> = etcd.reports.values().cloned().collect();
        let heeded = if self.plant == Plant::IgnoresReports { &[][..] } else { &reports };
        let retention = failover::retain(LIMITS, head, heeded, &etcd.steps);
        etcd.steps = retention.steps;
        if let Some(up_to) = retention.delete {
            etcd.entries = etcd.entries.split_off(&(up_to + 1));
            self.counts.deletions += 1;
        }
        let members = failover::members(head, &reports);
        let ready = failover::successors(&members, TIMING).into_iter().map(|it| it.name.as_str());
        match it.hearing.on_count(now, TIMING, if hears { (5, 0) } else { (0, 5) }, &it.deaf, ready) {
            Verdict::HandOver(to) if self.plant != Plant::NeverHandsOver => {
                it.deaf.push(member.name.clone());
                it.hands_over_to = Some(to);
                self.counts.hand_overs += 1;
            }
            Verdict::Forgive => it.deaf.clear(),
            _ => {}
        }
        Ok(())
    }

    fn check_end(self) -> Result<Counts, Violation> {
        let mut history = self.etcd.history.clone();
        if !self.members.iter().all(|(it, _)| history.starts_with(&it.journal)) {
            return Err(Violation::Diverged);
        }
        history.sort_unstable();
        let count =
            |id: u64| history.partition_point(|it| *it <= id) - history.partition_point(|it| *it < id);
        if let Some(id) = self.acknowledged.iter().find(|id| count(**id) != 1) {
            return Err(Violation::Lost(*id));
        }
        if self.real - self.last_acknowledged > S {
            return Err(Violation::NoLeader);
        }
        Ok(Counts { acknowledged: self.acknowledged.len() as u64, ..self.counts })
    }
}
