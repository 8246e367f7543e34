//! A standby's decisions: read the log, wait, take over, or stop.

use super::{Head, Point, Position, Span, Term, Timing};
use dc_model::Tick;

/// The facts of a member's state directory that are compared with the log head.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Own {
    pub cluster: [u8; 16],
    /// The end of the member's journal.
    pub at: Position,
    /// The [`LogHead::run_id`] that wrote the journal's last epoch; 0 if unknown, as in a backup.
    pub run: u64,
    /// The member has followed or written the log, so other members may have records that it lacks.
    pub is_member: bool,
}

impl Own {
    /// Compares the run id too: after a rollback of the log, two leaders may have used the same epoch.
    fn is_in(self, epoch: u32, run: u64) -> bool {
        self.at.epoch == epoch && (self.run == run || self.run == 0 || run == 0)
    }
}

/// Why a state directory cannot follow the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fault {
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
pub enum Step {
    /// Apply the next entries.
    Read,
    Wait,
    /// Replace the log head that was read, if any, by [`Standby::claim`].
    Claim,
    Stop(Fault),
}

#[derive(Clone, Debug)]
pub struct Standby {
    name: String,
    run: u64,
    timing: Timing,
    /// The newest log head, and when it was first seen.
    seen: Option<(Head, Tick)>,
    /// The leader's count of commits when this member first saw it.
    first_commits: u64,
}

impl Standby {
    /// `run_id` is a random number above 0.
    #[must_use]
    pub fn new(name: String, run: u64, timing: Timing) -> Self {
        Self { name, run, timing, seen: None, first_commits: 0 }
    }

    /// Decides the next step from the log head that was just read. `now` must be taken after the answer has arrived.
    pub fn on_head(&mut self, now: Tick, head: Option<&Head>, own: Own) -> Step {
        if self.seen.as_ref().map(|(seen, _)| seen) != head {
            if let Some(head) =
                head.filter(|head| self.seen.as_ref().is_none_or(|(seen, _)| seen.run != head.run))
            {
                self.first_commits = head.commits;
            }
            self.seen = head.map(|head| (head.clone(), now));
        }
        let Some((head, since)) = &self.seen else {
            return if own.is_member { Step::Stop(Fault::NoLog) } else { Step::Claim };
        };
        let is_ours = head.cluster == own.cluster;
        let has_waited = now.saturating_sub(*since) >= self.timing.takeover_ns.max(head.takeover_ns);
        match &head.term {
            Term::Ended if own.is_member || (is_ours && own.at < head.end.at) => {
                Step::Stop(Fault::Ended(head.member.clone()))
            }
            Term::Ended => Step::Claim,
            _ if !is_ours => Step::Stop(Fault::OtherCluster),
            // One commit of this member's previous process may still have been under way.
            _ if head.member == self.name && head.commits > self.first_commits + 1 => {
                Step::Stop(Fault::SameName)
            }
            _ if own.at.record > head.end.at.record || own.at > head.end.at => Step::Stop(Fault::Ahead),
            _ if own.at.record < head.end.at.record => Step::Read,
            _ if !own.is_in(head.end.at.epoch, head.run) => Step::Stop(Fault::Diverged),
            Term::Released { to } if to.is_empty() || *to == self.name => Step::Claim,
            _ if has_waited => Step::Claim,
            _ => Step::Wait,
        }
    }

    /// Returns how many of an entry's leading records the local journal already has.
    pub fn overlap(own: Own, entry: Span) -> Result<u64, Fault> {
        let Some(overlap) = own.at.record.checked_sub(entry.before.record) else { return Err(Fault::Gap) };
        let continues = match overlap {
            0 => own.is_in(entry.before.epoch, entry.before_run),
            _ => own.is_in(entry.end.at.epoch, entry.run) && own.at.record < entry.end.at.record,
        };
        if continues { Ok(overlap) } else { Err(Fault::Diverged) }
    }

    /// The head of the log that this standby follows; `None` if it would start a new log.
    #[must_use]
    pub fn head(&self) -> Option<&Head> {
        self.seen.as_ref().map(|(head, _)| head).filter(|head| head.term != Term::Ended)
    }

    /// A lower bound for the current time on the scheduler's axis.
    #[must_use]
    pub fn tick_min(&self, now: Tick) -> Tick {
        let of_head = |(head, since): &(Head, Tick)| head.end.tick.saturating_add(now.saturating_sub(*since));
        self.seen.as_ref().filter(|_| self.head().is_some()).map_or(0, of_head)
    }

    /// Builds the log head that makes this member the leader, including the record that opens its epoch. A new log
    /// starts at `first_epoch` or later. Returns `None` if the epochs are used up.
    #[must_use]
    pub fn claim(&self, own: Own, first_epoch: u32, tick: Tick) -> Option<Head> {
        let old = self.head();
        let epoch = own.at.epoch.checked_add(1)?.max(if old.is_some() { 0 } else { first_epoch });
        let at = Position { epoch, record: own.at.record + 1 };
        Some(Head {
            cluster: own.cluster,
            member: self.name.clone(),
            run: self.run,
            commits: 0,
            end: Point { at, bytes: old.map_or(0, |old| old.end.bytes), tick },
            term: Term::Held,
            takeover_ns: self.timing.takeover_ns,
            deaf: old.map(|old| old.deaf.clone()).unwrap_or_default(),
        })
    }
}
