//! Finds processes that do not end after SIGKILL, and reports them to dcd, which drains the node.

use crate::table::AttemptTable;
use crate::timers::{StarterTimer, StarterTimers};
use dc_host::process::{children, tree};
use dc_model::wire::FromStarter;
use nix::unistd::{Pid, getpid};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default, Debug)]
pub struct KilledProcesses {
    is_timer_set: bool,
    /// When each process was first seen to have outlived its SIGKILL.
    stuck_since: BTreeMap<Pid, Instant>,
}

impl KilledProcesses {
    pub fn on_killed(&mut self, timers: &mut StarterTimers) {
        if !std::mem::replace(&mut self.is_timer_set, true) {
            timers.set(Instant::now() + CHECK_INTERVAL, StarterTimer::CheckKilled);
        }
    }

    /// Returns a report for each process that was stuck at the last check too.
    pub fn check(&mut self, job: u64, table: &AttemptTable, timers: &mut StarterTimers) -> Vec<FromStarter> {
        let before = std::mem::take(&mut self.stuck_since);
        let now = Instant::now();
        let stuck = children::descendants(getpid()).into_iter().filter(|pid| tree::has_sigkill_pending(*pid));
        self.stuck_since = stuck.map(|pid| (pid, before.get(&pid).copied().unwrap_or(now))).collect();
        self.is_timer_set = false;
        if !self.stuck_since.is_empty() {
            self.on_killed(timers);
        }
        let report = |(pid, since): (&Pid, &Instant)| {
            let entry = table.find_by_pid(*pid).and_then(|key| table.get(key));
            FromStarter::Unkillable {
                text: format!("{} of job {job}", super::leftovers::describe_process(*pid)),
                since_ms: now.duration_since(*since).as_millis() as u64,
                attempt: entry.map(|entry| (entry.launch.subtask, entry.launch.attempt)),
            }
        };
        self.stuck_since.iter().filter(|(pid, _)| before.contains_key(pid)).map(report).collect()
    }
}
