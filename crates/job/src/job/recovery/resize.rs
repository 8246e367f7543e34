//! Raises the memory or time of a subtask that had too little, and adapts the requests of later subtasks to what
//! earlier ones used. docs/design/job-states.md has the table.

use super::restart;
use crate::job::gang::assignment;
use crate::job::state::adjustments::{scale_by_permille, scale_bytes_by_permille};
use crate::job::{Job, JobAction};
use dc_model::{Adjustment, LaunchStage, Outcome, Record, SubtaskId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Later subtasks get this multiple of the memory or time that an earlier one took, in thousandths.
const REQUEST_MARGIN_PERMILLE: u32 = 1250;
/// Memory and time requests change only by this ratio or more, in thousandths, so that they change only a few times in
/// a job.
const REQUEST_CHANGE_PERMILLE_MIN: u32 = 1100;
/// How many subtasks must have succeeded before the requests of later ones are lowered.
const SAMPLES_TO_LOWER_REQUESTS: u32 = 3;
const TIMED_OUT_OUTCOME: Outcome = Outcome::NotLaunched { stage: LaunchStage::Time, errno: 0 };

/// The subtasks' memory use as observed in this run.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct ObservedMemoryUse {
    /// The most memory that a node of the cluster can give.
    pub node_bytes: Option<u64>,
    /// The largest memory request that the user made.
    max_requested_bytes: u64,
    samples: u32,
    /// The largest share of its request that a subtask needed, with the margin.
    max_needed_permille: u32,
}

fn ratio_permille(node_share: u64, whole: u64) -> u32 {
    u32::try_from(u128::from(node_share) * 1000 / u128::from(whole.max(1))).unwrap_or(u32::MAX)
}

impl Job {
    /// Whether [`crate::job::JobEvent::NodeMemory`] should precede an end with this outcome.
    #[must_use]
    pub fn needs_node_memory(&self, outcome: Outcome) -> bool {
        self.spec.options.failure.growth.grows_memory()
            && (outcome == Outcome::OutOfMemory || self.observed_memory.node_bytes.is_none())
    }

    fn node_bytes(&self) -> Option<u64> {
        if self.spec.releases_cores {
            return self.observed_memory.node_bytes;
        }
        let all = self.spec.topology.numa.iter().map(|numa| numa.memory_bytes).fold(0, u64::saturating_add);
        Some(all.min(self.spec.memory_max_bytes.unwrap_or(all)))
    }

    fn requested_bytes(&self, subtask: SubtaskId) -> u64 {
        self.spec
            .requested_bytes
            .get(subtask.index())
            .copied()
            .unwrap_or(self.spec.needs[subtask.index()].mem_bytes)
    }

    /// Raises the time limit of a subtask that is retried after running out of time, or of its whole gang.
    pub(super) fn raise_time_limit(
        &mut self,
        subtask: SubtaskId,
        outcome: Outcome,
        out: &mut Vec<JobAction>,
    ) {
        let permille = self.spec.options.failure.growth.time_permille;
        if let Outcome::NotLaunched { stage: LaunchStage::Time, errno: had_s } = outcome
            && permille > 1000
        {
            let time_s = scale_by_permille(had_s.unsigned_abs().into(), permille).min(i32::MAX as u64) as u32;
            for subtask in self.subtasks_restarted_with(subtask) {
                self.commit_record(Record::Raised { subtask, mem_bytes: 0, time_s }, out);
            }
        }
    }

    /// Returns the subtasks that restart together with this one: itself, or its whole gang. Their limits are also
    /// raised together, since the ranks of a gang mostly need alike.
    pub(crate) fn subtasks_restarted_with(&self, subtask: SubtaskId) -> Vec<SubtaskId> {
        self.gang.as_ref().map_or_else(|| vec![subtask], |gang| gang.subtasks_by_rank.concat())
    }

    /// Raises the memory of a failed subtask, or of its whole gang. Returns whether more memory was available.
    pub(super) fn raise_memory(&mut self, failed: SubtaskId, out: &mut Vec<JobAction>) -> bool {
        let subtasks = self.subtasks_restarted_with(failed);
        let had = |id: SubtaskId| {
            self.live.running(id).map_or(self.spec.needs[id.index()].mem_bytes, |it| it.placement.mem_bytes())
        };
        let mut on_nodes: BTreeMap<u32, u128> = BTreeMap::new();
        for id in &subtasks {
            *on_nodes.entry(self.durable.subtasks[id.index()].node).or_default() += u128::from(had(*id));
        }
        let fullest = on_nodes.into_values().max().unwrap_or(0).max(1);
        let more = |id: SubtaskId| {
            let share = u128::from(self.node_bytes().unwrap_or(0)) * u128::from(had(id)) / fullest;
            let grown = scale_bytes_by_permille(had(id), self.spec.options.failure.growth.mem_permille);
            grown.max(self.requested_bytes(id)).min(share as u64 >> 20 << 20)
        };
        if more(failed) <= had(failed) {
            return false;
        }
        let raise = |id: &SubtaskId| Record::Raised { subtask: *id, mem_bytes: more(*id), time_s: 0 };
        let records: Vec<Record> = subtasks.iter().filter(|id| had(**id) > 0).map(raise).collect();
        records.into_iter().for_each(|record| self.commit_record(record, out));
        self.apply_adjustments(subtasks);
        true
    }

    /// Adapts the memory requests of later subtasks to the peak memory of an attempt that has succeeded.
    pub(crate) fn adapt_memory_requests(
        &mut self,
        subtask: SubtaskId,
        peak_bytes: u64,
        out: &mut Vec<JobAction>,
    ) {
        let (growth, asked) = (self.spec.options.failure.growth, self.requested_bytes(subtask));
        if !growth.grows_memory()
            || asked == 0
            || peak_bytes == 0
            || self.gang.is_some()
            || self.live.has_no_waiting_subtasks()
        {
            return;
        }
        // The peak is that of one process. If the subtask failed with more than that, it has several.
        let raised = self.durable.sizes.raised_limits(subtask).mem_bytes;
        let needs = if scale_by_permille(peak_bytes, growth.mem_permille) < raised {
            raised
        } else {
            scale_by_permille(peak_bytes, REQUEST_MARGIN_PERMILLE)
        };
        self.observed_memory.samples = self.observed_memory.samples.saturating_add(1);
        self.observed_memory.max_needed_permille =
            self.observed_memory.max_needed_permille.max(ratio_permille(needs, asked)).max(1);
        let (later, wanted) =
            (self.durable.sizes.for_later_subtasks, self.observed_memory.max_needed_permille);
        let is_above =
            |a: u32, b: u32| u64::from(a) >= scale_by_permille(b.into(), REQUEST_CHANGE_PERMILLE_MIN);
        let changes = match later.mem_permille {
            0 => {
                is_above(wanted, 1000)
                    || self.observed_memory.samples >= SAMPLES_TO_LOWER_REQUESTS && is_above(1000, wanted)
            }
            present => is_above(wanted, present),
        };
        if changes {
            let mem_max_bytes = self.node_bytes().unwrap_or(0);
            self.commit_record(
                Record::Adjusted(Adjustment { mem_permille: wanted, mem_max_bytes, ..later }),
                out,
            );
            self.apply_all_adjustments();
            self.live.allocator().retire_node_shares();
        }
    }

    /// Raises the time limit of later subtasks if a successful attempt came close to it. Time is never lowered: that
    /// would free nothing.
    pub(crate) fn adapt_time_limits(&mut self, ran_ns: u64, out: &mut Vec<JobAction>) {
        let (policy, later) = (self.spec.options.failure, self.durable.sizes.for_later_subtasks);
        let Some(asked_s) = policy.subtask_time_s.filter(|_| policy.growth.time_permille > 1000) else {
            return;
        };
        let needs_ms = scale_by_permille(ran_ns / 1_000_000, REQUEST_MARGIN_PERMILLE);
        let is_more =
            needs_ms >= u64::from(asked_s.max(later.time_s)) * u64::from(REQUEST_CHANGE_PERMILLE_MIN);
        if is_more
            && !self.live.has_no_waiting_subtasks()
            && restart::should_retry(&policy, TIMED_OUT_OUTCOME, false, 1)
        {
            let time_s = u32::try_from(needs_ms.div_ceil(1000)).unwrap_or(u32::MAX);
            self.commit_record(Record::Adjusted(Adjustment { time_s, ..later }), out);
        }
    }

    pub(crate) fn apply_all_adjustments(&mut self) {
        self.apply_adjustments((0..self.spec.needs.len() as u32).map(SubtaskId));
    }

    /// Updates the needs of these subtasks from the resource adjustments in the durable state.
    pub(crate) fn apply_adjustments(&mut self, subtasks: impl IntoIterator<Item = SubtaskId>) {
        if !self.spec.options.failure.growth.grows_memory() {
            return;
        }
        // A job may be resumed on a smaller machine.
        let limit = self.node_bytes().filter(|_| !self.spec.releases_cores).unwrap_or(u64::MAX);
        let (spec, sizes) = (Arc::make_mut(&mut self.spec), &self.durable.sizes);
        if spec.requested_bytes.is_empty() {
            spec.requested_bytes = spec.needs.iter().map(|need| need.mem_bytes).collect();
        }
        if self.observed_memory.max_requested_bytes == 0 {
            self.observed_memory.max_requested_bytes =
                spec.requested_bytes.iter().copied().max().unwrap_or(0);
        }
        for id in subtasks {
            let adjusted = sizes.adjusted_bytes(spec.requested_bytes[id.index()]);
            spec.needs[id.index()].mem_bytes = adjusted.max(sizes.raised_limits(id).mem_bytes).min(limit);
        }
        let raised = sizes.raised.values().map(|raise| raise.mem_bytes);
        self.max_need.mem_bytes =
            raised.fold(sizes.adjusted_bytes(self.observed_memory.max_requested_bytes), u64::max);
        if let Some(gang) = &mut self.gang {
            gang.rank_needs = assignment::needs_per_rank(&gang.subtasks_by_rank, &spec.needs);
        }
        self.live.on_needs_changed();
    }
}

#[cfg(test)]
#[path = "resize_tests.rs"]
mod tests;
