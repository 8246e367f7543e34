//! Starters: they start ranks, keep reports until they are acknowledged, and kill ranks when the lease ends.

use super::faults::Plant;
use super::link::Up;
use super::node::Process;
use super::run::{SIGKILL, What, World};
use dc_model::wire::FromStarter;
use dc_model::{Attempt, JobUuid, Outcome, ResultMeta, SubtaskId};

impl World {
    /// A process begins to run.
    pub(super) fn begin(&mut self, at: usize, job: JobUuid, subtask: SubtaskId) {
        let node = &mut self.nodes[at];
        let Some(process) = node.starters.get_mut(&job).and_then(|s| s.processes.get_mut(&subtask)) else {
            return;
        };
        process.behind = None;
        let lasts = (process.cells * 1000 * 1000).max(1000) * node.slowness_permille / 1000;
        let (attempt, cpus, number) = (process.attempt, process.cpus.clone(), process.number);
        self.checker.on_start((job, subtask), attempt, &node.name, &cpus);
        self.queue.after(lasts, What::Ends(at, job, subtask, number));
    }

    pub(super) fn ends(&mut self, at: usize, job: JobUuid, subtask: SubtaskId, number: u64) {
        let node = &mut self.nodes[at];
        let Some(starter) = node.starters.get_mut(&job) else { return };
        if starter.processes.get(&subtask).is_none_or(|process| process.number != number) {
            return;
        }
        let Some(process) = starter.processes.remove(&subtask) else { return };
        let is_killed = self.random.chance(self.faults.rank_killed);
        let is_told = self.plant != Plant::KilledEndedWell;
        let outcome = match (process.is_stopped, is_killed) {
            (true, _) | (_, true) if is_told => Outcome::Signalled(SIGKILL),
            _ => Outcome::Exited(0),
        };
        let is_success = !is_killed && !process.is_stopped;
        self.checker.on_end((job, subtask), process.attempt, is_success);
        let attempt = match self.plant {
            Plant::LateEndAccepted => Attempt(process.attempt.0 + u32::from(self.random.chance(100))),
            _ => process.attempt,
        };
        let result = outcome.success().then_some(ResultMeta { len: 1, crc: process.attempt.0 });
        let report = FromStarter::Ended {
            subtask,
            attempt,
            outcome,
            ran_ns: process.cells.max(1) * 1_000_000,
            stopped: process.is_stopped,
            checkpoint: None,
            progress_cells: 0,
            result,
            memory_short: false,
            usage: Default::default(),
        };
        self.tell(at, job, report);
        self.free(at, job, subtask, process.attempt);
    }

    /// Starts the process that waited for this attempt's end.
    pub(super) fn free(&mut self, at: usize, job: JobUuid, subtask: SubtaskId, attempt: Attempt) {
        let Some(starter) = self.nodes[at].starters.get(&job) else { return };
        let waits = |process: &Process| process.behind == Some((subtask, attempt));
        let next = starter.processes.iter().find(|(_, process)| waits(process)).map(|(id, _)| *id);
        if let Some(next) = next {
            self.begin(at, job, next);
        }
    }

    /// Sends a starter's report, which is kept until it is acknowledged.
    pub(super) fn tell(&mut self, at: usize, job: JobUuid, report: FromStarter) {
        let node = &mut self.nodes[at];
        let Some(starter) = node.starters.get_mut(&job) else { return };
        starter.told += 1;
        let (seq, number) = (starter.told, starter.number);
        starter.reports.push_back((seq, report.clone()));
        if node.has_dcd {
            self.send_up(at, Up::Report(job, number, seq, Box::new(report)));
        }
    }

    pub(super) fn lease_ends(&mut self, at: usize, job: JobUuid, number: u64) {
        let now = self.queue.now;
        let node = &mut self.nodes[at];
        let clock = node.clock(now);
        let Some(starter) = node.starters.get_mut(&job) else { return };
        if starter.number != number || starter.lease_until > clock || self.plant == Plant::NoLeaseKill {
            return;
        }
        let processes = std::mem::take(&mut starter.processes);
        self.report.leases_ended += u32::from(!processes.is_empty());
        for (subtask, process) in processes {
            self.checker.on_end((job, subtask), process.attempt, false);
            let report = FromStarter::Ended {
                subtask,
                attempt: process.attempt,
                outcome: Outcome::Signalled(SIGKILL),
                ran_ns: 1,
                stopped: true,
                checkpoint: None,
                progress_cells: 0,
                result: None,
                memory_short: false,
                usage: Default::default(),
            };
            self.tell(at, job, report);
        }
    }

    /// A starter dies, and its ranks with it.
    pub(super) fn kill_starter(&mut self, at: usize, job: JobUuid) {
        if let Some(starter) = self.nodes[at].starters.remove(&job) {
            for (subtask, process) in starter.processes {
                self.checker.on_end((job, subtask), process.attempt, false);
            }
        }
    }
}
