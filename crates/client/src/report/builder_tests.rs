//! Tests that build job reports from sequences of records.

use super::*;
use crate::report::SlownessCause;
use dc_model::{Attempt, CpuSet, GiveUp, Outcome, Rank, Restart, Subtask};

const SECOND_NS: u64 = 1_000_000_000;

fn job(cells: &[u64], cores: u32) -> JobSubtasks {
    JobSubtasks::from_list(cells.iter().map(|cells| Subtask::unnamed(*cells, cores))).unwrap()
}

fn launched(subtask: u32, attempt: u32, cpu: u32) -> [Record; 2] {
    let (subtask, attempt) = (SubtaskId(subtask), Attempt(attempt));
    let cpus = CpuSet::from_iter([cpu]);
    [
        Record::Granted { subtask, attempt },
        Record::Launched { subtask, attempt, rank: Rank(0), cpus, node: 0 },
    ]
}

fn measured(subtask: u32, attempt: u32, ended_ns: u64, ran_ns: u64, kept_ns: u64) -> Record {
    let (subtask, attempt) = (SubtaskId(subtask), Attempt(attempt));
    Record::Measured { subtask, attempt, ended_ns, ran_ns, kept_ns, worked_ns: 0 }
}

fn done(subtask: u32, attempt: u32) -> Record {
    Record::Done { subtask: SubtaskId(subtask), attempt: Attempt(attempt), result: None }
}

fn node(predicted_ns: Option<u64>) -> Record {
    Record::Node { host: "n1".to_owned(), cores: 8, usable: 4, predicted_ns }
}

fn report_builder(job: &JobSubtasks, records: &[Record]) -> JobReportBuilder {
    let mut report_builder = JobReportBuilder::new(job);
    records.iter().for_each(|record| report_builder.on_record(record));
    report_builder
}

#[test]
fn report_counts_lost_time_of_failed_attempt() {
    let mut records = vec![Record::Epoch { epoch: 1 }, node(Some(9 * SECOND_NS))];
    records.extend(launched(0, 1, 0));
    records.extend(launched(1, 1, 2));
    records.extend([measured(1, 1, 3 * SECOND_NS, 3 * SECOND_NS, SECOND_NS)]);
    records.push(Record::AttemptFailed {
        subtask: SubtaskId(1),
        attempt: Attempt(1),
        outcome: Outcome::Signalled(9),
        checkpoint: Some(Restart { attempt: Attempt(1), step: 4 }),
        advanced: true,
        retry: true,
    });
    records.extend(launched(1, 2, 2));
    let from = Some(Restart { attempt: Attempt(1), step: 4 });
    records.push(Record::Started { subtask: SubtaskId(1), attempt: Attempt(2), from });
    records.extend([measured(0, 1, 5 * SECOND_NS, 5 * SECOND_NS, 0), done(0, 1)]);
    records.extend([measured(1, 2, 10 * SECOND_NS, 7 * SECOND_NS, 0), done(1, 2)]);
    let report = report_builder(&job(&[10, 30, 0], 2), &records).report().unwrap();
    assert_eq!((report.runs, report.done, report.subtasks_total, report.restarts), (1, 3, 3, 1));
    assert_eq!((report.wall_ns, report.predicted_ns), (10 * SECOND_NS, Some(9 * SECOND_NS)));
    assert_eq!(report.core_ns, 2 * 15 * SECOND_NS, "two cores each");
    assert_eq!((report.lost_ns, report.attempts_lost, report.unmeasured), (2 * 2 * SECOND_NS, 1, 0));
    assert!((report.efficiency - 30.0 / 40.0).abs() < 1e-9);
    assert!((report.balance - 1.5).abs() < 1e-9 && (report.balance_time.unwrap() - 10.0 / 7.5).abs() < 1e-9);
    let slowest = report.slowest.unwrap();
    assert_eq!(
        (slowest.subtask, slowest.cause),
        (SubtaskId(0), SlownessCause::Unknown),
        "the other is a part"
    );
}

#[test]
fn a_run_keeps_its_most_cores_after_a_restart_of_the_scheduler() {
    let mut records = vec![Record::Epoch { epoch: 1 }, node(None)];
    records.extend(launched(0, 1, 0));
    records.extend(launched(1, 1, 2));
    records.extend([measured(0, 1, SECOND_NS, SECOND_NS, 0), done(0, 1)]);
    records.push(Record::Node { host: "n1".to_owned(), cores: 2, usable: 2, predicted_ns: None });
    records.extend([measured(1, 1, 2 * SECOND_NS, 2 * SECOND_NS, 0), done(1, 1)]);
    let report = report_builder(&job(&[10, 20], 2), &records).report().unwrap();
    assert!((report.efficiency - 0.75).abs() < 1e-9, "{}", report.efficiency);
}

#[test]
fn report_sums_runs_and_keeps_first_prediction() {
    let mut records = vec![Record::Epoch { epoch: 1 }, node(Some(9 * SECOND_NS))];
    records.extend(launched(0, 1, 0));
    let (subtask, attempt) = (SubtaskId(0), Attempt(1));
    records.extend([measured(0, 1, 4 * SECOND_NS, 3 * SECOND_NS, 0)]);
    records.push(Record::GivenUp { subtask, attempt, why: GiveUp::Stopped });
    records.extend([Record::Epoch { epoch: 2 }, node(Some(SECOND_NS))]);
    records.extend(launched(0, 2, 0));
    // This dcrun dies. The next one knows that the attempt ran, but not for how long.
    records.extend([Record::Epoch { epoch: 3 }]);
    records.push(Record::GivenUp { subtask, attempt: Attempt(2), why: GiveUp::RunLost });
    records.extend(launched(0, 3, 0));
    records.extend([measured(0, 3, 2 * SECOND_NS, 2 * SECOND_NS, 0), done(0, 3)]);
    let report = report_builder(&job(&[10], 1), &records).report().unwrap();
    assert_eq!((report.runs, report.wall_ns, report.predicted_ns), (3, 6 * SECOND_NS, Some(9 * SECOND_NS)));
    assert_eq!((report.lost_ns, report.attempts_lost, report.unmeasured), (3 * SECOND_NS, 2, 1));
    assert!((report.efficiency - 5.0 / 24.0).abs() < 1e-9);
}

#[test]
fn no_report_without_a_measured_attempt() {
    let job = job(&[1, 0], 1);
    assert_eq!(report_builder(&job, &[]).report(), None);
    let mut records = vec![Record::Epoch { epoch: 1 }];
    records.push(Record::Granted { subtask: SubtaskId(0), attempt: Attempt(1) });
    // Granted in advance but never launched: only the attempt's number is used up.
    let why = GiveUp::RunLost;
    records.push(Record::Epoch { epoch: 2 });
    records.push(Record::GivenUp { subtask: SubtaskId(0), attempt: Attempt(1), why });
    assert_eq!(report_builder(&job, &records).report(), None);
    // An old journal has no measurements.
    records.extend(launched(0, 2, 0));
    assert!(!report_builder(&job, &records).is_from_unmeasured_run(), "nothing has ended");
    records.extend([done(0, 2), done(77, 1)]);
    assert_eq!(report_builder(&job, &records).report(), None);
    assert!(report_builder(&job, &records).is_from_unmeasured_run());
}

#[test]
fn report_leaves_out_unmeasured_attempts_of_old_runs() {
    let subtasks = job(&[10, 10, 10], 1);
    let mut records = vec![Record::Epoch { epoch: 1 }];
    records.extend(launched(0, 1, 0));
    records.extend(launched(1, 1, 2));
    records.push(done(0, 1));
    let (subtask, attempt) = (SubtaskId(1), Attempt(1));
    let why = GiveUp::Stopped;
    records.push(Record::GivenUp { subtask, attempt, why });
    assert_eq!(report_builder(&subtasks, &records).report(), None, "not 0.000 s on 0 cores");
    assert!(report_builder(&subtasks, &records).is_from_unmeasured_run());
    // Resume the job with a dc that records times.
    records.extend([Record::Epoch { epoch: 2 }, node(None)]);
    records.extend(launched(1, 2, 2));
    records.extend([measured(1, 2, SECOND_NS, SECOND_NS, 0), done(1, 2)]);
    records.extend(launched(2, 1, 2));
    records.extend([measured(2, 1, 2 * SECOND_NS, SECOND_NS, 0), done(2, 1)]);
    let report = report_builder(&subtasks, &records).report().unwrap();
    assert!((report.balance_time.unwrap() - 1.0).abs() < 1e-9, "of the two that were measured: {report:?}");
    assert_eq!((report.done, report.unmeasured), (3, 1));
}
