use super::table::{self, HistoryBatch};
use super::*;
use dc_model::codec::ByteLayout;
use dc_model::{Attempt, SubtaskId};

fn decide(histories: &mut JobHistories, job: JobId, record: &Record) {
    let submitted = || SubmittedJob { request: b"request".to_vec(), job_record: b"record".to_vec() };
    histories.on_decision(job, record, |_| (5, vec![0; 1000]), submitted);
}

fn announce_end(histories: &mut JobHistories, of: RunId) {
    let closing = HistoryClosing { of, cause: "why".to_owned(), ..HistoryClosing::default() };
    histories.on_history_record(HistoryRecord::Closing(Box::new(closing)));
}

#[test]
fn history_is_closed_by_its_decision_and_bounded() {
    let (mut histories, job) = (JobHistories::default(), RunId::of_job(JobId(3)));
    let granted = Record::Granted { subtask: SubtaskId(0), attempt: Attempt(1) };
    decide(&mut histories, JobId(3), &Record::Epoch { epoch: 1 });
    // A crash has cut the journal before the job's end.
    announce_end(&mut histories, job);
    (0..5000).for_each(|_| decide(&mut histories, JobId(3), &granted));
    assert!(histories.unwritten(job).is_none() && histories.lacks_decisions_of(JobId(3)));
    assert_eq!(StoredFormat::from_bytes(&StoredFormat::to_bytes(&histories)).as_ref(), Ok(&histories));

    announce_end(&mut histories, job);
    decide(&mut histories, JobId(3), &Record::Ended { status: 1 });
    let history = histories.unwritten(job).unwrap();
    assert_eq!((&*history.cause, &history.records.job_record[..]), ("why", &b"record"[..]));
    assert_eq!(history.records.decisions.len(), (DECISION_BYTES_MAX / 1006 + 1) * 1006);
    histories.on_written(job);
    assert_eq!(histories, JobHistories::default());
}

#[test]
fn table_drops_the_oldest_histories() {
    let database = rusqlite::Connection::open_in_memory().unwrap();
    assert_eq!(table::read(&database, RunId::of_job(JobId(1))), Ok(None));
    let history = |id: u64| StoredHistory { cause: format!("{id:900}"), ..StoredHistory::default() };
    for first in (0..100).step_by(10) {
        let histories =
            (first..first + 10).map(|id| (RunId::of_job(JobId(id)), Arc::new(history(id)))).collect();
        table::write(&database, &HistoryBatch { histories, table_bytes_max: 25_000 }).unwrap();
    }
    let is_kept = |id: &u64| table::read(&database, RunId::of_job(JobId(*id))).unwrap() == Some(history(*id));
    assert_eq!((0..100).filter(is_kept).collect::<Vec<_>>(), (76..100).collect::<Vec<_>>());
}

#[test]
fn stored_history_matches_golden_bytes() {
    let mut series = UsageSeries::default();
    series.add(
        1000,
        1500,
        dc_model::usage::CurrentUsage { cores_milli: 2, mem_bytes: 4, ..Default::default() },
    );
    let records = JobHistoryRecords {
        job_record: vec![0xa],
        decisions: vec![0xb],
        is_truncated: true,
        state: vec![0xc],
        nodes: vec![(3, "n".to_owned())],
    };
    let totals = UsageTotals {
        cpu_us: 1,
        read_bytes: 2,
        written_bytes: 3,
        gpu_us: 4,
        peak_bytes: 5,
        rank_peak_bytes: 6,
        gpu_peak_bytes: 7,
    };
    let history = StoredHistory { cause: "c".to_owned(), totals, series, request: vec![9], records };
    let numbers = |numbers: &[u64]| numbers.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>();
    let expected = [
        &b"\x01\0\0\0c"[..],
        &numbers(&[1, 2, 3, 4, 5, 6, 7]),
        b"\x01\0\0\0\x11\0\0\0\x40\0\0\x80\x40",
        &numbers(&[1000, 500, 1500]),
        b"\x01\0\0\0\x09\x01\0\0\0\x0a\x01\0\0\0\x0b\x01\x01\0\0\0\x0c\x01\0\0\0\x03\0\0\0\x01\0\0\0n",
    ];
    assert_eq!(StoredFormat::to_bytes(&history), expected.concat());
}
