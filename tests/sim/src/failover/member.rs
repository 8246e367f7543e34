//! A simulated fail-over member: the core's rules, driven as dcsched drives them, on a clock of its own.

use super::etcd::{SimEtcdRequest, SimEtcdResponse, SimRecords};
use super::{PlantedFailoverBug, TIMING};
use dc_model::Tick;
use dcsched_core::failover::{
    CommitSpan, IsolationDetector, JournalPosition, LeaderLease, LeaderTerm, LocalJournalState, LogHead,
    LogPoint, Standby, StandbyFault, StandbyStep,
};

/// A request with the time of its first try, and the number and the time of its latest.
pub struct PendingEtcdRequest {
    pub request: SimEtcdRequest,
    first_sent: Tick,
    pub number: u64,
    sent: Tick,
}

pub struct SimLeaderState {
    pub head: LogHead,
    pub lease: LeaderLease,
    pub hearing: IsolationDetector,
    pub deaf: Vec<String>,
    /// The successor, once the leader has stopped acting.
    pub hands_over_to: Option<String>,
    /// Submissions for the next commit.
    pub uncommitted: SimRecords,
}

pub enum SimMemberRole {
    Down,
    Standby { rules: Standby, read_due: Tick },
    Leader(Box<SimLeaderState>),
}

pub struct SimFailoverMember {
    pub name: String,
    pub role: SimMemberRole,
    pub pending_request: Option<PendingEtcdRequest>,
    /// The member's disk: its records; `journal_end` is where they end.
    pub journal: SimRecords,
    pub journal_end: LogPoint,
    pub run: u64,
    pub is_member: bool,
    /// The speed of the member's clock, in thousandths.
    pub clock_speed_permille: u64,
}

impl SimFailoverMember {
    pub fn now(&self, real: Tick) -> Tick {
        real / 1000 * self.clock_speed_permille
    }

    /// Makes the member a standby, as after a start or a step down.
    pub fn become_standby(&mut self, run: u64) {
        self.role =
            SimMemberRole::Standby { rules: Standby::new(self.name.clone(), run, TIMING), read_due: 0 };
        self.pending_request = None;
    }

    fn own_state(&self) -> LocalJournalState {
        LocalJournalState {
            cluster: [1; 16],
            position: self.journal_end.position,
            run_id: self.run,
            is_member: self.is_member,
        }
    }

    fn start_request(&mut self, now: Tick, request: SimEtcdRequest) {
        self.pending_request = Some(PendingEtcdRequest { request, first_sent: now, number: 0, sent: now });
    }

    /// The request to send, if any; `number` is new. A request without an answer is repeated, then abandoned.
    pub fn next_request(&mut self, now: Tick, number: u64) -> Option<SimEtcdRequest> {
        if self.pending_request.as_ref().is_some_and(|it| now - it.first_sent > TIMING.takeover_ns) {
            match self.role {
                SimMemberRole::Leader(_) => self.become_standby(number),
                _ => self.pending_request = None,
            }
        }
        match &mut self.role {
            _ if self.pending_request.is_some() => {}
            SimMemberRole::Standby { read_due, .. } if *read_due <= now => {
                self.start_request(now, SimEtcdRequest::Read { after: self.journal_end.position.record });
            }
            SimMemberRole::Leader(it)
                if !it.uncommitted.is_empty()
                    || it.hands_over_to.is_some()
                    || it.lease.next_heartbeat() <= now =>
            {
                let records = std::mem::take(&mut it.uncommitted);
                let term =
                    it.hands_over_to.clone().map_or(LeaderTerm::Held, |to| LeaderTerm::Released { to });
                let count = records.len() as u64;
                let tick =
                    it.head.end.tick + now.saturating_sub(it.lease.next_heartbeat() - TIMING.heartbeat_ns());
                let new = LogHead {
                    term,
                    isolated_members: it.deaf.clone(),
                    ..it.head.after_commit(count, count, tick)
                };
                let entry = (count > 0)
                    .then_some((CommitSpan::new(Some(&it.head), it.head.end.position, &new), records));
                let old = Some(Box::new(it.head.clone()));
                self.start_request(now, SimEtcdRequest::Swap { old, new: Box::new(new), entry });
            }
            _ => {}
        }
        let pending_request = self
            .pending_request
            .as_mut()
            .filter(|it| it.number == 0 || now - it.sent > TIMING.takeover_ns / 4)?;
        (pending_request.number, pending_request.sent) = (number, now);
        Some(pending_request.request.clone())
    }

    /// Handles the answer to the latest try, and returns the submissions that were stored. `unique` is a new number.
    pub fn on_answer(
        &mut self,
        now: Tick,
        answer: SimEtcdResponse,
        unique: u64,
        planted_bug: PlantedFailoverBug,
    ) -> Result<SimRecords, StandbyFault> {
        let Some(PendingEtcdRequest { request, first_sent, .. }) = self.pending_request.take() else {
            return Ok(Vec::new());
        };
        let sent = if planted_bug == PlantedFailoverBug::LeaseFromAnswer { now } else { first_sent };
        match (request, answer) {
            (_, SimEtcdResponse::Read { head, entries }) => self.on_read(now, head, entries, unique)?,
            (SimEtcdRequest::Swap { new, entry, .. }, SimEtcdResponse::Swapped(true)) => {
                let records = entry.map(|(_, records)| records).unwrap_or_default();
                self.journal.extend(&records);
                (self.journal_end, self.run, self.is_member) = (new.end, new.run_id, true);
                match &mut self.role {
                    _ if new.term != LeaderTerm::Held => self.become_standby(unique),
                    SimMemberRole::Leader(it) => {
                        it.head = *new;
                        it.lease.on_commit_confirmed(sent);
                        return Ok(records);
                    }
                    role => {
                        let (hearing, hands_over_to, uncommitted) = Default::default();
                        let (lease, deaf) = (LeaderLease::new(TIMING, sent), new.isolated_members.clone());
                        *role = SimMemberRole::Leader(Box::new(SimLeaderState {
                            head: *new,
                            lease,
                            hearing,
                            deaf,
                            hands_over_to,
                            uncommitted,
                        }));
                    }
                }
            }
            _ if matches!(self.role, SimMemberRole::Leader(_)) => self.become_standby(unique),
            _ => {}
        }
        Ok(Vec::new())
    }

    fn on_read(
        &mut self,
        now: Tick,
        head: Option<LogHead>,
        entries: Vec<(CommitSpan, SimRecords)>,
        unique: u64,
    ) -> Result<(), StandbyFault> {
        let own = self.own_state();
        let SimMemberRole::Standby { rules, read_due } = &mut self.role else { return Ok(()) };
        match rules.on_log_head(now, head.as_ref(), own) {
            StandbyStep::Stop(fault) => return Err(fault),
            StandbyStep::Read if entries.is_empty() => return Err(StandbyFault::Gap),
            StandbyStep::Read => {
                for (span, records) in entries {
                    let overlap = Standby::records_already_applied(
                        LocalJournalState { position: self.journal_end.position, run_id: self.run, ..own },
                        span,
                    )?;
                    self.journal.extend(&records[overlap as usize..]);
                    (self.journal_end, self.run) = (span.end, span.run_id);
                }
            }
            StandbyStep::Wait => {
                *read_due = now + TIMING.poll_ns();
                self.journal_end = head.map_or(self.journal_end, |head| head.end);
            }
            StandbyStep::Claim => {
                let Some(new) = rules.claim_leadership(own, 1, rules.current_tick_min(now)) else {
                    return Ok(());
                };
                let entry = Some((CommitSpan::new(head.as_ref(), own.position, &new), vec![unique]));
                self.start_request(
                    now,
                    SimEtcdRequest::Swap { old: head.map(Box::new), new: Box::new(new), entry },
                );
            }
        }
        Ok(())
    }

    /// Replaces the member's disk by a backup of another member, which may end inside of a commit.
    pub fn restore(&mut self, (journal, has): (SimRecords, LogPoint), lacking: u64) {
        let position = JournalPosition { record: has.position.record - lacking, ..has.position };
        (self.journal, self.journal_end, self.is_member) = (journal, LogPoint { position, ..has }, true);
        self.run = 0;
        self.journal.truncate(position.record as usize);
    }
}
