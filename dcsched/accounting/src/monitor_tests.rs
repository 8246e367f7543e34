use super::*;
use crate::history::{HistoryClosing, SubmittedJob};
use dc_model::{Record, SubtaskId};

const SCRIPT: MeasuredJob = MeasuredJob { of: RunId { job: JobId(1), task: Some(7) }, parent: None };
const STEP: MeasuredJob = MeasuredJob { of: RunId { job: JobId(2), task: None }, parent: Some(SCRIPT.of) };
const ARRAY: RunId = RunId { job: JobId(1), task: None };

#[derive(Default)]
struct Leader {
    monitor: UsageMonitor,
    histories: JobHistories,
    /// A standby's copy, which has only the journal.
    standby: JobHistories,
}

impl Leader {
    /// A sample at `second` of a job that has kept `cores` busy since second 0, sampled every 8 s.
    fn sample(&mut self, job: MeasuredJob, node: NodeId, second: u64, cores: u64, mem_bytes: u64) {
        let totals =
            UsageTotals { cpu_us: second * cores * 1_000_000, peak_bytes: mem_bytes, ..Default::default() };
        let current = CurrentUsage { cores_milli: cores * 1000, mem_bytes, ..Default::default() };
        let script = job.parent.is_none().then_some((SubtaskId(0), Attempt(1)));
        let sample = UsageSample { script, interval_ms: 8000, usage: Usage { totals, current } };
        let saved =
            self.monitor.on_sample(&mut self.histories, job, (node, 1), sample, 1_000_000 + second * 1000);
        saved.into_iter().for_each(|record| self.standby.on_history_record(record));
    }

    /// CPU seconds, peak memory, busy cores and memory.
    fn figures(&self, of: RunId) -> [u64; 4] {
        let Usage { totals, current } = self.monitor.usage_with_steps(&self.histories, of);
        [totals.cpu_us / 1_000_000, totals.peak_bytes, current.cores_milli / 1000, current.mem_bytes]
    }

    fn decide(&mut self, job: JobId, record: &Record) {
        self.histories.on_decision(job, record, |_| (0, Vec::new()), SubmittedJob::default);
    }
}

#[test]
fn task_and_array_include_steps_and_the_peak_is_the_sum_on_one_node() {
    let mut leader = Leader::default();
    leader.decide(JobId(1), &Record::Epoch { epoch: 1 });
    for second in [8, 16] {
        leader.sample(SCRIPT, NodeId(1), second, 1, 100);
        leader.sample(STEP, NodeId(1), second, 2, 300);
        leader.sample(STEP, NodeId(2), second, 4, 350);
    }
    assert_eq!(leader.figures(STEP.of), [96, 350, 6, 650]);
    assert_eq!([leader.figures(SCRIPT.of), leader.figures(ARRAY)], [[112, 400, 7, 750]; 2]);
    assert_eq!(leader.monitor.node_usage(NodeId(1)).unwrap().0.mem_bytes, 400);
    assert_eq!(leader.histories.recorded_usage(SCRIPT.of).unwrap().peak_node, NodeId(1));

    let totals = leader.monitor.usage_with_steps(&leader.histories, STEP.of).totals;
    let closing = HistoryClosing { of: STEP.of, parent: STEP.parent, totals, ..Default::default() };
    leader.histories.on_history_record(HistoryRecord::Closing(Box::new(closing)));
    leader.decide(JobId(2), &Record::Ended { status: 0 });
    leader.monitor.on_closed(STEP.of);
    assert_eq!([leader.figures(SCRIPT.of), leader.figures(ARRAY)], [[112, 400, 1, 100]; 2]);

    leader.monitor.on_closed(ARRAY);
    assert!(leader.monitor.jobs.is_empty() && leader.monitor.sources.is_empty());
    assert!(
        [1, 2]
            .iter()
            .all(|node| leader.monitor.node_usage(NodeId(*node)).unwrap().0 == CurrentUsage::default())
    );
}

#[test]
fn memory_that_a_script_had_earlier_is_not_added_to_that_of_a_step() {
    let mut leader = Leader::default();
    leader.sample(SCRIPT, NodeId(1), 8, 1, 1000);
    leader.sample(STEP, NodeId(1), 17, 1, 900);
    assert_eq!(leader.figures(SCRIPT.of)[1], 1000);
}

#[test]
fn new_leader_continues_the_series_and_counts_nothing_twice() {
    let mut leader = Leader::default();
    (1..=100).for_each(|at| leader.sample(SCRIPT, NodeId(1), at * 8, 2, at));
    let mut next = Leader { histories: leader.standby, ..Leader::default() };
    (102..=110).for_each(|at| next.sample(SCRIPT, NodeId(1), at * 8, 2, 5));
    assert_eq!(next.figures(SCRIPT.of)[0], 110 * 8 * 2);
    let series = next.monitor.complete_series(&next.histories, SCRIPT.of);
    let full = series.points().filter(|(_, usage)| usage.is_some_and(|it| it.cores_milli == 2000)).count();
    assert!(
        full as u64 * series.step_ms() >= 880_000 - SAVE_INTERVALS_MS[1] - 2 * series.step_ms(),
        "{series:?}"
    );
    assert!(next.figures(SCRIPT.of)[1] >= 92);
}
