//! Wrong clocks: the scheduler starts on another boot, whose time of day is hours ahead or behind. The core gets the
//! time axis that the daemon would estimate from that clock.

use crate::faults::PlantedClusterBug;
use crate::run::{ClusterSimulation, SECOND};
use crate::violation::ClusterViolation;
use dc_model::cluster::ClusterRecord;
use dc_model::{JobId, NodeId, Record, StopReason, Tick};
use dcsched_core::cluster::ClusterEvent;
use std::collections::BTreeMap;

const HOUR: Tick = 3600 * SECOND;
/// Offset of the time axis at the start of a run, large enough for the clock to go back.
const INITIAL_AXIS_OFFSET: Tick = 1000 * HOUR;
/// The core leaves an error below 2 s uncorrected, and a run has several restarts.
const EARLY_TIMEOUT_TOLERANCE: Tick = 5 * SECOND;

#[derive(Default, Debug)]
pub struct SimHeadClock {
    boot: u128,
    /// The scheduler's time axis minus the true time.
    offset: Tick,
    /// The time on the axis of each record.
    record_times: Vec<Tick>,
    /// The true time at which each job has first got its cores.
    job_start_times: BTreeMap<JobId, Tick>,
}

impl SimHeadClock {
    /// The true time of a time on the axis.
    pub fn true_time(&self, at: Tick) -> Tick {
        at.saturating_sub(self.offset)
    }
}

impl ClusterSimulation {
    /// The time on the scheduler's axis.
    pub fn axis_now(&self) -> Tick {
        self.queue.now + self.clock.offset
    }

    /// Continues the journal's time axis, before the core starts.
    pub fn set_head_clock(&mut self) {
        self.clock.record_times.truncate(self.disk.records.len());
        let last = self.clock.record_times.last().copied().unwrap_or(0);
        let Some(scheduler) = self.scheduler.as_ref().filter(|_| self.faults.wrong_clocks > 0) else {
            return self.step(ClusterEvent::Resumed { last, is_guessed: false });
        };
        let (known_boot, known_offset) =
            scheduler.cluster.tables().time_axis().unwrap_or(([0; 16], INITIAL_AXIS_OFFSET));
        self.clock.boot += u128::from(self.random.chance(self.faults.wrong_clocks));
        let boot = self.clock.boot.to_le_bytes();
        self.clock.offset = known_offset;
        if boot != known_boot {
            let is_ahead = self.random.chance(600);
            self.checker.count(if is_ahead { "clocks ahead" } else { "clocks behind" });
            let guess = if is_ahead { known_offset + 2 * HOUR } else { known_offset - 2 * HOUR };
            self.clock.offset = guess.max((last + 1).saturating_sub(self.queue.now));
        }
        self.step(ClusterEvent::Resumed {
            last,
            is_guessed: boot != known_boot && self.planted_bug != PlantedClusterBug::ClockTrusted,
        });
        self.step(ClusterEvent::TimeAxis { boot, offset_ns: self.clock.offset });
    }

    /// Sends the core a node's boot time, as the daemon does from the uptime in a heartbeat.
    pub fn report_boot_time(&mut self, node: NodeId) {
        if let Some(&at) = self.node_indices.get(&node).filter(|_| self.faults.wrong_clocks > 0) {
            self.step(ClusterEvent::Booted { node, at: self.nodes[at].booted + self.clock.offset });
        }
    }

    /// Checks that no job is timed out before it has had its cores for its limit. Call before the record is appended.
    pub fn check_time_limit(&mut self, record: &ClusterRecord) {
        let now = self.queue.now;
        self.clock.record_times.push(self.axis_now());
        match *record {
            ClusterRecord::AllocationBegan { allocation: job, .. } | ClusterRecord::JobBegan { job, .. } => {
                self.clock.job_start_times.entry(job).or_insert(now);
            }
            ClusterRecord::AxisGap { error_ns: Some(ns), .. } if ns != 0 => {
                self.checker.count("clocks corrected")
            }
            ClusterRecord::Job { job, record: Record::Stopping { reason: StopReason::TimeLimit } } => {
                let view = self.scheduler.as_ref().and_then(|it| it.cluster.tables().job(job));
                let due =
                    view.and_then(|view| Some(self.clock.job_start_times.get(&job)? + view.time_limit_ns()?));
                self.checker.require(
                    due.is_none_or(|due| due <= now + EARLY_TIMEOUT_TOLERANCE),
                    ClusterViolation::TimedOutEarly(job),
                );
            }
            _ => {}
        }
    }
}
