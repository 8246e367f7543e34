//! Three members of a fail-over in virtual time. The core's rules are real; etcd, the network, clocks and disks are
//! models. Requests and answers are lost or arrive late, and members freeze, crash, lose their disks or their nodes.

mod etcd;
mod member;

use dc_model::Tick;
use dcsched::sim::SimRng;
use dcsched_core::failover::{
    self, FailoverMemberReport, FailoverTiming, IsolationVerdict, LogPoint, LogRetentionLimits, StandbyFault,
};
use etcd::{SimEtcd, SimEtcdRequest, SimEtcdResponse, SimRecords};
use member::{SimFailoverMember, SimMemberRole};
use std::collections::BTreeMap;

const MS: u64 = 1_000_000;
const SECOND: u64 = 1000 * MS;
const TIMING: FailoverTiming = FailoverTiming { takeover_ns: 3 * SECOND };
/// Retention limits of the log, in records.
const LIMITS: LogRetentionLimits =
    LogRetentionLimits { step_bytes: 20, retained_bytes_min: 40, lag_bytes_max: 400 };
const STEP_NS: u64 = 20 * MS;
/// Faults start until this time, and last for up to [`FAULT_DURATION_NS_MAX`].
const FAULTS_END: Tick = 90 * SECOND;
const FAULT_DURATION_NS_MAX: u64 = 12 * SECOND;
/// After the last fault, a submission must be acknowledged within this time.
const RECOVERY_NS: u64 = 15 * SECOND;
/// Members that have resigned for lack of nodes may lead again after 200 takeover times, on a clock that may be slow.
const ISOLATION_RETRY_NS: u64 = 220 * TIMING.takeover_ns;

/// A bug planted in the fail-over model, which the checkers must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PlantedFailoverBug {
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
pub enum FailoverViolation {
    /// A member acted after another had taken over.
    TwoLeaders,
    /// An acknowledged submission is not in the log exactly once.
    SubmissionLost(u64),
    /// A member's journal is not a prefix of the log.
    Diverged,
    Stopped(StandbyFault),
    NoLeader,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct FailoverCounts {
    pub acknowledged: u64,
    pub takeovers: u64,
    pub hand_overs: u64,
    pub deletions: u64,
}

/// The times until which a member's faults last.
#[derive(Clone, Copy, Default)]
struct MemberFaults {
    frozen: Tick,
    down: Tick,
    without_etcd: Tick,
    without_answers: Tick,
    slow: Tick,
    without_nodes: Tick,
}

enum EtcdPacket {
    Request(SimEtcdRequest),
    Answer(SimEtcdResponse),
}

struct FailoverSimulation {
    true_time: Tick,
    random: SimRng,
    planted_bug: PlantedFailoverBug,
    etcd: SimEtcd,
    members: Vec<(SimFailoverMember, MemberFaults)>,
    /// Packets in transit with their member, by arrival time and number of the try.
    packets: BTreeMap<(Tick, u64), (usize, EtcdPacket)>,
    last_unique: u64,
    acknowledged: SimRecords,
    last_acknowledged: Tick,
    counts: FailoverCounts,
}

/// Runs one seed. For odd seeds one member never gets its nodes back.
pub fn run(seed: u64, planted_bug: PlantedFailoverBug) -> Result<FailoverCounts, FailoverViolation> {
    let mut random = SimRng::new(seed);
    let member = |nth: u64| {
        let (name, clock_speed_permille) = (format!("head{nth}"), random.between(950, 1050));
        let (journal, journal_end) = (Vec::new(), LogPoint::default());
        let member = SimFailoverMember {
            name,
            role: SimMemberRole::Down,
            pending_request: None,
            journal,
            journal_end,
            run: 0,
            is_member: nth > 0,
            clock_speed_permille,
        };
        // The first member starts the log.
        (member, MemberFaults { down: if nth > 0 { SECOND } else { 0 }, ..MemberFaults::default() })
    };
    let members = (0..3).map(member).collect();
    let (etcd, packets, acknowledged, counts) = Default::default();
    let mut world = FailoverSimulation {
        true_time: 0,
        random,
        planted_bug,
        etcd,
        members,
        packets,
        last_unique: 0,
        acknowledged,
        last_acknowledged: 0,
        counts,
    };
    let end = FAULTS_END + FAULT_DURATION_NS_MAX + RECOVERY_NS;
    while world.true_time < end {
        world.true_time += STEP_NS;
        if world.true_time == FAULTS_END && seed % 2 == 1 {
            let leader = world.leader();
            world.members[leader].1.without_nodes = Tick::MAX;
        }
        world.step()?;
    }
    if world.have_all_others_resigned() {
        while world.true_time < end + ISOLATION_RETRY_NS {
            world.true_time += STEP_NS;
            world.step()?;
        }
    }
    world.check_end()
}

impl FailoverSimulation {
    fn next_unique(&mut self) -> u64 {
        self.last_unique += 1;
        self.last_unique
    }

    fn leader(&self) -> usize {
        let name = self.etcd.head.as_ref().map(|head| &head.member);
        self.members.iter().position(|(it, _)| Some(&it.name) == name).unwrap_or(0)
    }

    /// Whether the leader has no successor, because each other member has handed over for lack of nodes.
    fn have_all_others_resigned(&self) -> bool {
        let (member, _) = &self.members[self.leader()];
        matches!(&member.role, SimMemberRole::Leader(leader) if leader.deaf.len() + 1 >= self.members.len())
    }

    fn step(&mut self) -> Result<(), FailoverViolation> {
        if (2 * SECOND..FAULTS_END).contains(&self.true_time) && self.random.chance(4) {
            self.inject_random_fault();
        }
        while let Some(entry) = self.packets.first_entry().filter(|it| it.key().0 <= self.true_time) {
            let ((_, number), (nth, packet)) = entry.remove_entry();
            self.deliver(nth, number, packet)?;
        }
        (0..self.members.len()).try_for_each(|nth| self.run_member_turn(nth))
    }

    fn inject_random_fault(&mut self) {
        let nth = if self.random.chance(600) { self.leader() } else { self.random.below(3) as usize };
        let (until, kind) = (self.true_time + self.random.below(FAULT_DURATION_NS_MAX), self.random.below(8));
        let faults = &mut self.members[nth].1;
        match kind {
            0 => faults.frozen = until,
            1 => faults.without_etcd = until,
            2 => faults.without_answers = until,
            3 => faults.slow = until,
            4 => faults.without_nodes = faults.without_nodes.max(until),
            5 => self.members.iter_mut().for_each(|(_, it)| it.without_etcd = until),
            _ => {
                faults.down = until;
                self.members[nth].0.role = SimMemberRole::Down;
                // With the only disk that can follow the log, the records before that log would be lost.
                if kind == 7
                    && (0..self.members.len()).any(|other| other != nth && self.can_follow_log(other))
                {
                    self.restore_from_backup(nth);
                }
            }
        }
    }

    /// Whether the log still has all records that a member lacks.
    fn can_follow_log(&self, nth: usize) -> bool {
        let own = self.members[nth].0.journal_end.position.record;
        self.etcd.entries.values().next().is_none_or(|(span, _)| span.before.record <= own)
    }

    /// Restores a member from a backup of the most advanced other member.
    fn restore_from_backup(&mut self, nth: usize) {
        let others = self.members.iter().enumerate().filter(|(other, _)| *other != nth);
        let backup = others
            .map(|(_, (it, _))| (it.journal.clone(), it.journal_end))
            .max_by_key(|(_, has)| has.position);
        let Some(backup) = backup else { return };
        let last =
            self.etcd.entries.get(&backup.1.position.record).map_or(1, |(_, records)| records.len() as u64);
        self.members[nth].0.restore(backup, self.random.below(last));
        self.etcd.reports.remove(&self.members[nth].0.name);
    }

    fn send(&mut self, nth: usize, number: u64, packet: EtcdPacket) {
        let faults = self.members[nth].1;
        let is_lost = self.true_time < faults.without_etcd
            || (self.true_time < faults.without_answers && matches!(packet, EtcdPacket::Answer(_)));
        let longest = if self.true_time < faults.slow { 5 * SECOND } else { 30 * MS };
        if !is_lost {
            self.packets.insert((self.true_time + self.random.below(longest), number), (nth, packet));
        }
    }

    fn deliver(&mut self, nth: usize, number: u64, packet: EtcdPacket) -> Result<(), FailoverViolation> {
        let (unique, frozen) = (self.next_unique(), self.members[nth].1.frozen);
        let member = &mut self.members[nth].0;
        match packet {
            EtcdPacket::Request(request) => {
                let epoch = self.etcd.head.as_ref().map(|head| head.end.position.epoch);
                let answer = self.etcd.apply(&request, self.planted_bug != PlantedFailoverBug::NoCompare);
                self.counts.takeovers +=
                    u64::from(self.etcd.head.as_ref().map(|head| head.end.position.epoch) != epoch);
                self.send(nth, number, EtcdPacket::Answer(answer));
            }
            packet if self.true_time < frozen => drop(self.packets.insert((frozen, number), (nth, packet))),
            EtcdPacket::Answer(_) if matches!(member.role, SimMemberRole::Down) => {}
            EtcdPacket::Answer(answer)
                if member.pending_request.as_ref().is_some_and(|it| it.number == number) =>
            {
                match member.on_answer(member.now(self.true_time), answer, unique, self.planted_bug) {
                    Ok(stored) => self.acknowledge(nth, stored)?,
                    // Only a member that the leader does not wait for may fall behind the log.
                    Err(StandbyFault::Gap) if !self.is_awaited(nth) => self.restore_from_backup(nth),
                    Err(fault) => return Err(FailoverViolation::Stopped(fault)),
                }
            }
            EtcdPacket::Answer(_) => {}
        }
        Ok(())
    }

    fn is_awaited(&self, nth: usize) -> bool {
        let (report, head) = (self.etcd.reports.get(&self.members[nth].0.name), self.etcd.head.as_ref());
        report
            .zip(head)
            .is_some_and(|(report, head)| head.end.bytes - report.journal_end.bytes <= LIMITS.lag_bytes_max)
    }

    /// Whether a member may act; checks that no other has taken over.
    fn can_act(&self, nth: usize) -> Result<bool, FailoverViolation> {
        let member = &self.members[nth].0;
        let SimMemberRole::Leader(it) = &member.role else { return Ok(false) };
        let holds = it.lease.is_valid(member.now(self.true_time))
            || self.planted_bug == PlantedFailoverBug::IgnoresLease;
        if !holds || it.hands_over_to.is_some() {
            return Ok(false);
        }
        let is_current = self.etcd.head.as_ref().is_some_and(|head| head.run_id == it.head.run_id);
        if is_current { Ok(true) } else { Err(FailoverViolation::TwoLeaders) }
    }

    fn acknowledge(&mut self, nth: usize, submissions: SimRecords) -> Result<(), FailoverViolation> {
        if !submissions.is_empty() && self.can_act(nth)? {
            self.acknowledged.extend(submissions);
            self.last_acknowledged = self.true_time;
        }
        Ok(())
    }

    fn run_member_turn(&mut self, nth: usize) -> Result<(), FailoverViolation> {
        let (unique, faults) = (self.next_unique(), self.members[nth].1);
        if self.true_time < faults.frozen.max(faults.down) {
            return Ok(());
        }
        if matches!(self.members[nth].0.role, SimMemberRole::Down) {
            self.members[nth].0.become_standby(unique);
        }
        let hears_nodes = self.true_time >= faults.without_nodes;
        if self.can_act(nth)? && hears_nodes && self.random.chance(400) {
            if let SimMemberRole::Leader(it) = &mut self.members[nth].0.role {
                it.uncommitted.push(unique);
            }
            if self.planted_bug == PlantedFailoverBug::AcknowledgesEarly {
                self.acknowledge(nth, vec![unique])?;
            }
        }
        if self.true_time.is_multiple_of(TIMING.heartbeat_ns()) && self.true_time >= faults.without_etcd {
            self.on_heartbeat(nth, hears_nodes)?;
        }
        let member = &mut self.members[nth].0;
        if let Some(request) = member.next_request(member.now(self.true_time), unique) {
            self.send(nth, unique, EtcdPacket::Request(request));
        }
        Ok(())
    }

    /// Runs once per heartbeat: a member reports, and a leader trims the log and counts its nodes.
    fn on_heartbeat(&mut self, nth: usize, hears_nodes: bool) -> Result<(), FailoverViolation> {
        let (can_act, is_in_log) = (self.can_act(nth)?, self.can_follow_log(nth));
        let (member, etcd) = (&mut self.members[nth].0, &mut self.etcd);
        let (now, Some(head)) = (member.now(self.true_time), &etcd.head) else { return Ok(()) };
        if is_in_log {
            let (name, version) = (member.name.clone(), String::new());
            let report = FailoverMemberReport {
                member: name.clone(),
                journal_end: member.journal_end,
                last_seen_tick: head.end.tick,
                version,
                settings_digest: 0,
                host: Default::default(),
            };
            etcd.reports.insert(name, report);
        }
        let (true, SimMemberRole::Leader(it)) = (can_act, &mut member.role) else { return Ok(()) };
        let reports: Vec<_> = etcd.reports.values().cloned().collect();
        let heeded = if self.planted_bug == PlantedFailoverBug::IgnoresReports { &[][..] } else { &reports };
        let retention = failover::plan_log_retention(LIMITS, head, heeded, &etcd.steps);
        etcd.steps = retention.steps;
        if let Some(up_to) = retention.delete_through {
            etcd.entries = etcd.entries.split_off(&(up_to + 1));
            self.counts.deletions += 1;
        }
        let members = failover::member_statuses(head, &reports);
        let ready = failover::ready_successors(&members, TIMING).into_iter().map(|it| it.name.as_str());
        match it.hearing.on_node_counts(
            now,
            TIMING,
            if hears_nodes { (5, 0) } else { (0, 5) },
            &it.deaf,
            ready,
        ) {
            IsolationVerdict::HandOver(to) if self.planted_bug != PlantedFailoverBug::NeverHandsOver => {
                it.deaf.push(member.name.clone());
                it.hands_over_to = Some(to);
                self.counts.hand_overs += 1;
            }
            IsolationVerdict::ClearIsolated => it.deaf.clear(),
            _ => {}
        }
        Ok(())
    }

    fn check_end(self) -> Result<FailoverCounts, FailoverViolation> {
        let mut history = self.etcd.history.clone();
        if !self.members.iter().all(|(it, _)| history.starts_with(&it.journal)) {
            return Err(FailoverViolation::Diverged);
        }
        history.sort_unstable();
        let count =
            |id: u64| history.partition_point(|it| *it <= id) - history.partition_point(|it| *it < id);
        if let Some(id) = self.acknowledged.iter().find(|id| count(**id) != 1) {
            return Err(FailoverViolation::SubmissionLost(*id));
        }
        if self.true_time - self.last_acknowledged > SECOND {
            return Err(FailoverViolation::NoLeader);
        }
        Ok(FailoverCounts { acknowledged: self.acknowledged.len() as u64, ..self.counts })
    }
}
