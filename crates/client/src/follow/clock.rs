//! Maps a job's times onto one axis. The scheduler counts from its own start at the earliest, so its clock restarts
//! with it. This process's clock then tells how much time has passed.

use dc_model::{Rank, SubtaskId};
use std::collections::BTreeMap;

/// Converts the scheduler's times into times since the job's first attempt. All times are in ns.
#[derive(Clone, Default, Debug)]
pub struct JobClock {
    /// The offset added to the scheduler's times.
    offset_ns: u64,
    /// When the last attempt ended: on the job's time axis, and by this process's clock.
    last_ns: Option<(u64, u64)>,
    /// Whether the scheduler may have restarted, so that the offset must be computed again.
    needs_resync: bool,
    /// When the first measured attempt started.
    started_ns: Option<u64>,
    /// The rank of each running subtask, and the time that each rank has run.
    ranks: BTreeMap<SubtaskId, Rank>,
    busy_ns: BTreeMap<Rank, u64>,
}

impl JobClock {
    /// Handles a reconnect to the scheduler.
    pub fn on_connected(&mut self) {
        self.needs_resync = true;
    }

    pub fn on_launched(&mut self, subtask: SubtaskId, rank: Rank) {
        self.ranks.insert(subtask, rank);
    }

    /// Adds a subtask's run time to its rank's total, and returns the total. The subtasks of an MPI rank each have a
    /// share of its time.
    pub fn add_rank_time(&mut self, subtask: SubtaskId, ran_ns: u64) -> u64 {
        let Some(rank) = self.ranks.remove(&subtask) else { return ran_ns };
        let busy_ns = self.busy_ns.entry(rank).or_default();
        *busy_ns = busy_ns.saturating_add(ran_ns);
        *busy_ns
    }

    /// Converts an attempt's end into the time since the start of the job's first attempt. The attempt ended at
    /// `ended_ns` by the scheduler's clock and at `now_ns` by this process's, after its rank had run for `ran_ns`.
    pub fn on_ended(&mut self, ended_ns: u64, ran_ns: u64, now_ns: u64) -> u64 {
        if std::mem::take(&mut self.needs_resync)
            && let Some((last_ns, at_ns)) = self.last_ns
        {
            self.offset_ns = last_ns.saturating_add(now_ns.saturating_sub(at_ns)).saturating_sub(ended_ns);
        }
        let ended_ns = ended_ns.saturating_add(self.offset_ns);
        self.last_ns = Some((ended_ns, now_ns));
        let started_ns = ended_ns.saturating_sub(ran_ns);
        let first_ns = match self.started_ns {
            Some(earlier_ns) => earlier_ns.min(started_ns),
            None => started_ns,
        };
        self.started_ns = Some(first_ns);
        ended_ns - first_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_clock_is_monotonic_across_scheduler_restart() {
        let mut clock = JobClock::default();
        assert_eq!(clock.on_ended(1000, 100, 50), 100);
        assert_eq!(clock.on_ended(1300, 400, 350), 400);
        // Reconnect to the same scheduler, whose clock continues.
        clock.on_connected();
        assert_eq!(clock.on_ended(1500, 100, 550), 600);
        clock.on_connected();
        assert_eq!(clock.on_ended(20, 10, 750), 800, "another, whose clock has just begun");
        assert_eq!(clock.on_ended(120, 10, 850), 900);
    }
}
