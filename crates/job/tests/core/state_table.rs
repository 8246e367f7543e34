//! Checks docs/design/job-states.md against the code: every cell of its two tables is tried.

use dc_job::job::{DurableSubtaskState, JobPhase, SubtaskPhase};
use dc_model::{Attempt, CpuSet, GiveUp, Outcome, Rank, Record, StopReason, SubtaskId};

const DOCUMENT: &str = include_str!("../../../../docs/design/job-states.md");

/// Parses the state table under `heading` into column names and rows.
fn parse_table(heading: &str) -> (Vec<String>, Vec<(String, Vec<String>)>) {
    let cells = |line: &str| -> Vec<String> {
        line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect()
    };
    let section = DOCUMENT.split(heading).nth(1).expect("the section is there");
    let section = section.split("\n## ").next().unwrap();
    let mut lines =
        section.lines().skip_while(|line| !line.starts_with("| | ")).take_while(|line| line.starts_with('|'));
    let columns = cells(lines.next().expect("a table")).split_off(1);
    let rows = lines
        .skip(1)
        .map(|line| {
            let mut row = cells(line);
            (row.remove(0), row)
        })
        .collect();
    (columns, rows)
}

fn record(column: &str, phase: SubtaskPhase, entry: &DurableSubtaskState) -> Record {
    let (subtask, attempt) = (SubtaskId(0), entry.attempt);
    let failed = |retry| Record::AttemptFailed {
        subtask,
        attempt,
        outcome: Outcome::Signalled(9),
        checkpoint: None,
        advanced: false,
        retry,
    };
    match column {
        "epoch" => Record::Epoch { epoch: 2 },
        "granted" => Record::Granted { subtask, attempt: attempt.next() },
        "launched" => Record::Launched { subtask, attempt, rank: Rank(0), cpus: CpuSet::new(), node: 0 },
        "started" => Record::Started { subtask, attempt, from: None },
        "measured" => Record::Measured { subtask, attempt, ended_ns: 9, ran_ns: 8, kept_ns: 0, worked_ns: 0 },
        "done" => Record::Done { subtask, attempt, result: None },
        "attempt-failed (retry)" => failed(true),
        "attempt-failed (final)" => failed(false),
        "given-up" => {
            let why = if phase == SubtaskPhase::Granted { GiveUp::RunLost } else { GiveUp::Stopped };
            Record::GivenUp { subtask, attempt, why }
        }
        "merging" => Record::Merging,
        "merged" => Record::Merged,
        "result-lost" => Record::ResultLost { subtask, attempt },
        "requeued" => Record::Requeued { subtask },
        other => panic!("the document names a record {other:?} that the code does not have"),
    }
}

#[test]
fn subtask_transitions_match_documented_table() {
    let (columns, rows) = parse_table("## A subtask");
    assert_eq!(columns.len(), 13);
    let documented: Vec<_> = rows.iter().map(|(phase, _)| phase.as_str()).collect();
    assert_eq!(documented, SubtaskPhase::ALL.map(SubtaskPhase::name));
    for ((_, row), phase) in rows.iter().zip(SubtaskPhase::ALL) {
        for (column, expected) in columns.iter().zip(row) {
            let mut entry = DurableSubtaskState { phase, attempt: Attempt(3), ..DurableSubtaskState::new(1) };
            let before = entry.clone();
            let record = record(column, phase, &entry);
            let got = match entry.update(&record) {
                Ok(()) => entry.phase.name(),
                Err(_) => {
                    assert_eq!(entry, before, "a refused record changes nothing");
                    "-"
                }
            };
            assert_eq!(got, expected, "{} on {column}", phase.name());
        }
    }
}

#[test]
fn records_of_other_attempts_are_rejected() {
    for phase in [SubtaskPhase::Granted, SubtaskPhase::Computing] {
        for attempt in [Attempt(2), Attempt(4)] {
            let mut entry = DurableSubtaskState { phase, attempt: Attempt(3), ..DurableSubtaskState::new(1) };
            let other = DurableSubtaskState { attempt, ..entry.clone() };
            for column in ["launched", "started", "measured", "done", "attempt-failed (retry)", "given-up"] {
                let record = record(column, phase, &other);
                assert!(entry.update(&record).is_err(), "{column} of attempt {attempt} while 3 is current");
            }
        }
    }
    let mut waiting = DurableSubtaskState { attempt: Attempt(3), ..DurableSubtaskState::new(1) };
    for attempt in [Attempt(2), Attempt(3)] {
        assert!(waiting.update(&Record::Granted { subtask: SubtaskId(0), attempt }).is_err());
    }
}

#[test]
fn job_transitions_match_documented_table() {
    let (columns, rows) = parse_table("## The job");
    let phases = [
        JobPhase::New,
        JobPhase::Running,
        JobPhase::Stopping(StopReason::TimeLimit),
        JobPhase::Merging,
        JobPhase::Merged,
        JobPhase::Ended(0),
    ];
    let documented: Vec<_> = rows.iter().map(|(phase, _)| phase.as_str()).collect();
    assert_eq!(documented, phases.map(JobPhase::name));
    for ((_, row), phase) in rows.iter().zip(phases) {
        for (column, expected) in columns.iter().zip(row) {
            let record = match column.as_str() {
                "epoch" => Record::Epoch { epoch: 2 },
                "stopping" => Record::Stopping { reason: StopReason::Interrupted },
                "merging" => Record::Merging,
                "merged" => Record::Merged,
                "result-lost" => Record::ResultLost { subtask: SubtaskId(0), attempt: Attempt(1) },
                "ended" => Record::Ended { status: 3 },
                "requeued" => Record::Requeued { subtask: SubtaskId(0) },
                other => panic!("the document names a record {other:?} that the code does not have"),
            };
            let got = phase.after_record(&record).map_or("-", JobPhase::name);
            assert_eq!(got, expected, "{} on {column}", phase.name());
        }
    }
}
