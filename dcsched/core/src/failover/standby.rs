//! A standby's decisions: read the log, wait, take over, or stop.

use super::{CommitSpan, FailoverTiming, JournalPosition, LeaderTerm, LogHead, LogPoint};
use dc_model::Tick;

/// The facts of a member's state directory that are compared with the log head.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalJournalState {
    pub cluster: [u8; 16],
    /// The end of the member's journal.
    pub position: JournalPosition,
    /// The [`LogHead::run_id`] that wrote the journal's last epoch; 0 if unknown, as in a backup.
    pub run_id: u64,
    /// The member has followed or written the log, so other members may have records that it lacks.
    pub is_member: bool,
}

impl LocalJournalState {
    /// Whether the local journal ends in this epoch. Compares the run id too: after a rollback of the log, two leaders
    /// may have used the same epoch.
    fn is_in_epoch(self, epoch: u32, run_id: u64) -> bool {
        self.position.epoch == epoch && (self.run_id == run_id || self.run_id == 0 || run_id == 0)
    }
}

/// Why a standby cannot follow the shared log with its state directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StandbyFault {
    /// The store has lost the log.
    NoLog,
    OtherCluster,
    /// The named member turned fail-over off.
    Ended(String),
    /// The directory has records that the log lacks.
    Ahead,
    /// The records that the directory needs next were deleted from the log.
    Gap,
    /// The directory's journal and the log differ.
    Diverged,
    /// The leader has this member's name.
    SameName,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StandbyStep {
    /// Read the next entries of the shared log and apply them.
    Read,
    Wait,
    /// Take the leadership: replace the log head that was read, if any, by the one from [`Standby::claim_leadership`].
    Claim,
    Stop(StandbyFault),
}

#[derive(Clone, Debug)]
pub struct Standby {
    name: String,
    run_id: u64,
    timing: FailoverTiming,
    /// The newest log head, and when it was first seen.
    last_head: Option<(LogHead, Tick)>,
    /// The leader's count of commits when this member first saw it.
    first_commits: u64,
}

impl Standby {
    /// Creates a standby that has not read the shared log yet. `run_id` is a random number above 0.
    #[must_use]
    pub fn new(name: String, run_id: u64, timing: FailoverTiming) -> Self {
        Self { name, run_id, timing, last_head: None, first_commits: 0 }
    }

    /// Decides the next step from the log head that was just read. `now` must be taken after the answer has arrived.
    pub fn on_log_head(&mut self, now: Tick, head: Option<&LogHead>, own: LocalJournalState) -> StandbyStep {
        if self.last_head.as_ref().map(|(seen, _)| seen) != head {
            if let Some(head) =
                head.filter(|head| self.last_head.as_ref().is_none_or(|(seen, _)| seen.run_id != head.run_id))
            {
                self.first_commits = head.commits;
            }
            self.last_head = head.map(|head| (head.clone(), now));
        }
        let Some((head, since)) = &self.last_head else {
            return if own.is_member { StandbyStep::Stop(StandbyFault::NoLog) } else { StandbyStep::Claim };
        };
        let is_ours = head.cluster == own.cluster;
        let has_waited = now.saturating_sub(*since) >= self.timing.takeover_ns.max(head.takeover_ns);
        match &head.term {
            LeaderTerm::Ended if own.is_member || (is_ours && own.position < head.end.position) => {
                StandbyStep::Stop(StandbyFault::Ended(head.member.clone()))
            }
            LeaderTerm::Ended => StandbyStep::Claim,
            _ if !is_ours => StandbyStep::Stop(StandbyFault::OtherCluster),
            // One commit of this member's previous process may still have been under way.
            _ if head.member == self.name && head.commits > self.first_commits + 1 => {
                StandbyStep::Stop(StandbyFault::SameName)
            }
            _ if own.position.record > head.end.position.record || own.position > head.end.position => {
                StandbyStep::Stop(StandbyFault::Ahead)
            }
            _ if own.position.record < head.end.position.record => StandbyStep::Read,
            _ if !own.is_in_epoch(head.end.position.epoch, head.run_id) => {
                StandbyStep::Stop(StandbyFault::Diverged)
            }
            LeaderTerm::Released { to } if to.is_empty() || *to == self.name => StandbyStep::Claim,
            _ if has_waited => StandbyStep::Claim,
            _ => StandbyStep::Wait,
        }
    }

    /// Returns how many of an entry's leading records the local journal already has.
    pub fn records_already_applied(own: LocalJournalState, entry: CommitSpan) -> Result<u64, StandbyFault> {
        let Some(overlap) = own.position.record.checked_sub(entry.before.record) else {
            return Err(StandbyFault::Gap);
        };
        let continues = match overlap {
            0 => own.is_in_epoch(entry.before.epoch, entry.before_run_id),
            _ => {
                own.is_in_epoch(entry.end.position.epoch, entry.run_id)
                    && own.position.record < entry.end.position.record
            }
        };
        if continues { Ok(overlap) } else { Err(StandbyFault::Diverged) }
    }

    /// The head of the log that this standby follows; `None` if it would start a new log.
    #[must_use]
    pub fn head(&self) -> Option<&LogHead> {
        self.last_head.as_ref().map(|(head, _)| head).filter(|head| head.term != LeaderTerm::Ended)
    }

    /// A lower bound for the current time on the scheduler's axis.
    #[must_use]
    pub fn current_tick_min(&self, now: Tick) -> Tick {
        let of_head =
            |(head, since): &(LogHead, Tick)| head.end.tick.saturating_add(now.saturating_sub(*since));
        self.last_head.as_ref().filter(|_| self.head().is_some()).map_or(0, of_head)
    }

    /// Builds the log head that makes this member the leader, including the record that opens its epoch. A new log
    /// starts at `first_epoch` or later. Returns `None` if the epochs are used up.
    #[must_use]
    pub fn claim_leadership(&self, own: LocalJournalState, first_epoch: u32, tick: Tick) -> Option<LogHead> {
        let old = self.head();
        let epoch = own.position.epoch.checked_add(1)?.max(if old.is_some() { 0 } else { first_epoch });
        let position = JournalPosition { epoch, record: own.position.record + 1 };
        Some(LogHead {
            cluster: own.cluster,
            member: self.name.clone(),
            run_id: self.run_id,
            commits: 0,
            end: LogPoint { position, bytes: old.map_or(0, |old| old.end.bytes), tick },
            term: LeaderTerm::Held,
            takeover_ns: self.timing.takeover_ns,
            isolated_members: old.map(|old| old.isolated_members.clone()).unwrap_or_default(),
        })
    }
}
