//! A model of the starter and its ranks as the core sees them: what runs, its files on disk, and how it ends.

use super::faults::JobFaultRates;
use dc_model::{Attempt, LaunchStage, Outcome, Restart, ResultMeta, SubtaskId, Tick};
use dcsched::sim::SimRng;
use std::collections::BTreeMap;

/// A running rank and its planned end.
#[derive(Clone, Debug)]
pub struct SimRankProcess {
    pub attempt: Attempt,
    /// The checkpoint that the attempt restarted from.
    pub from: Option<Restart>,
    /// How the process will end, unless it is killed earlier.
    pub outcome: Outcome,
    /// The planned run time, in ns.
    pub duration_ns: Tick,
    /// The checkpoints that the process will have written by its end.
    pub checkpoints: Vec<Restart>,
}

/// The simulated ranks and their checkpoint files.
#[derive(Default, Debug)]
pub struct SimRanks {
    pub processes: BTreeMap<SubtaskId, SimRankProcess>,
    checkpoints: BTreeMap<SubtaskId, Vec<Restart>>,
}

impl SimRanks {
    /// Starts a simulated attempt from the newest usable checkpoint that earlier attempts left, and draws its outcome,
    /// run time and checkpoints.
    pub fn launch(
        &mut self,
        random: &mut SimRng,
        faults: &JobFaultRates,
        subtask: SubtaskId,
        attempt: Attempt,
        before: Option<Restart>,
        cells: u64,
    ) -> SimRankProcess {
        let on_disk = self.checkpoints.get(&subtask).map_or(&[][..], Vec::as_slice);
        let usable = on_disk.iter().filter(|at| at.attempt < attempt && before.is_none_or(|b| **at < b));
        let from = usable.max().copied();
        self.launch_from(random, faults, (subtask, attempt), from, cells)
    }

    /// The newest checkpoint that every one of these subtasks has left.
    #[must_use]
    pub fn newest_common_checkpoint(
        &self,
        subtasks: &[SubtaskId],
        attempt: Attempt,
        before: Option<Restart>,
    ) -> Option<Restart> {
        let of = |id: &SubtaskId| self.checkpoints.get(id).map_or(&[][..], Vec::as_slice);
        let usable = |at: &&Restart| at.attempt < attempt && before.is_none_or(|b| **at < b);
        let by_all = |at: &&Restart| subtasks.iter().all(|id| of(id).contains(at));
        of(subtasks.first()?).iter().filter(usable).filter(by_all).max().copied()
    }

    /// Starts a simulated attempt from the checkpoint `from`, and draws its outcome, run time and checkpoints.
    pub fn launch_from(
        &mut self,
        random: &mut SimRng,
        faults: &JobFaultRates,
        (subtask, attempt): (SubtaskId, Attempt),
        from: Option<Restart>,
        cells: u64,
    ) -> SimRankProcess {
        let start = from.map_or(0, |at| at.step);
        let outcome = if random.chance(faults.rank_killed) {
            if random.chance(200) { Outcome::OutOfMemory } else { Outcome::Signalled(9) }
        } else if random.chance(faults.rank_fails) {
            Outcome::Exited(random.between(1, 255) as u8)
        } else if random.chance(faults.rank_fails / 8) {
            Outcome::NotLaunched { stage: LaunchStage::Clone, errno: 11 }
        } else {
            Outcome::Exited(0)
        };
        let steps = random.below(5);
        let checkpoints = match outcome {
            Outcome::NotLaunched { .. } => Vec::new(),
            _ => (1..=steps).map(|n| Restart { attempt, step: start + n }).collect(),
        };
        let whole_ns = cells.saturating_mul(1_000).max(1);
        let duration_ns = if outcome.is_success() { whole_ns } else { random.between(1, whole_ns) };
        let process = SimRankProcess { attempt, from, outcome, duration_ns, checkpoints };
        self.processes.insert(subtask, process.clone());
        process
    }

    /// Ends a rank as planned, with its checkpoints on disk. Returns `None` if it had already ended.
    pub fn end(&mut self, subtask: SubtaskId, attempt: Attempt) -> Option<SimRankProcess> {
        if self.processes.get(&subtask)?.attempt != attempt {
            return None;
        }
        let process = self.processes.remove(&subtask)?;
        self.checkpoints.entry(subtask).or_default().extend(&process.checkpoints);
        Some(process)
    }

    /// Kills a simulated rank at a random moment, so that only some of its checkpoints are on disk.
    pub fn kill(&mut self, random: &mut SimRng, subtask: SubtaskId) -> Option<SimRankProcess> {
        let process = self.processes.remove(&subtask)?;
        let left = random.below(process.checkpoints.len() as u64 + 1) as usize;
        self.checkpoints.entry(subtask).or_default().extend(&process.checkpoints[..left]);
        Some(process)
    }

    /// The newest checkpoint an attempt left.
    #[must_use]
    pub fn newest_checkpoint_of(&self, subtask: SubtaskId, attempt: Attempt) -> Option<Restart> {
        self.checkpoints.get(&subtask)?.iter().filter(|at| at.attempt == attempt).max().copied()
    }

    /// The result that a successful attempt leaves.
    #[must_use]
    pub fn result_of(subtask: SubtaskId, attempt: Attempt) -> ResultMeta {
        ResultMeta { len: u64::from(subtask.0), crc: attempt.0 }
    }
}
