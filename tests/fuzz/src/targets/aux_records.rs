//! Fuzz target for the auxiliary records of a scheduler's journal (accounting, histories, cron tables, notifications),
//! and their part of a snapshot.

use dc_model::cluster::query::accounting::AccountingEntry;
use dc_model::cluster::{ClusterRecord, ResourceRequest, cron};
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use dc_model::usage::{CurrentUsage, UsageSeries};
use dc_model::{Attempt, JobId, NodeId, Record, SubtaskId};
use dcsched::daemon::AuxiliaryJournalState;
use dcsched_accounting::record::{AccountingRecord, HistoryRecord, ResourcesUsed, TickAndUnixTime};

const JOB: JobId = JobId(7);
/// Pseudo record types for decisions of the job, with which auxiliary records take effect.
const DONE: u16 = 0;
const ENDED: u16 = 1;

/// Applies records, each a type and a payload with its length.
fn replay(data: &[u8]) -> Result<AuxiliaryJournalState, DecodeError> {
    let (mut aux_state, r) = (AuxiliaryJournalState::default(), &mut ByteReader::new(data));
    let decision = |record| ClusterRecord::Job { job: JOB, record };
    while !r.rest().is_empty() {
        match (r.u8()?.into(), r.bytes()?) {
            (DONE, _) => aux_state.on_decision(&decision(Record::Done {
                subtask: SubtaskId(0),
                attempt: Attempt(1),
                result: None,
            })),
            (ENDED, _) => aux_state.on_decision(&decision(Record::Ended { status: 0 })),
            (kind, payload) => aux_state.on_record(kind, payload)?,
        }
    }
    Ok(aux_state)
}

fn snapshot(aux_state: &AuxiliaryJournalState) -> Vec<u8> {
    aux_state.append_to_snapshot(Vec::new().into()).to_vec()
}

/// Reads the input as records and as a snapshot; an accepted state must survive a snapshot.
pub fn run(data: &[u8]) {
    for aux_state in
        [replay(data), AuxiliaryJournalState::split_snapshot(data).map(|(_, aux_state)| aux_state)]
            .into_iter()
            .flatten()
    {
        let bytes = snapshot(&aux_state);
        let (_, again) = AuxiliaryJournalState::split_snapshot(&bytes).expect("what was written can be read");
        assert_eq!(snapshot(&again), bytes);
        assert_eq!(
            again.ledger.accounting_entry(JOB, JobId::NONE, u64::MAX),
            aux_state.ledger.accounting_entry(JOB, JobId::NONE, u64::MAX)
        );
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let entry = |schedule: &str| cron::CronEntry {
        schedule: schedule.into(),
        zone: "UTC".into(),
        ..cron::CronEntry::default()
    };
    let [mut installed, mut pending] = [ByteWriter::new(), ByteWriter::new()];
    // User 0, in 1970.
    installed.raw(&[0; 12]);
    cron::CronTable { text: "text".into(), entries: ["*/5 1-3 L * fri#2", "@every 90m"].map(entry).into() }
        .encode(&mut installed);
    pending.u64(JOB.0);
    pending.u32(0);
    pending.bytes(&ResourceRequest::default().to_bytes());
    let closing = |position| {
        AccountingRecord::Closing(vec![AccountingEntry { id: JOB.0, position, ..AccountingEntry::default() }])
            .encode()
    };
    let mut series_tail = UsageSeries::default();
    series_tail.add(0, 3000, CurrentUsage { cores_milli: 1, mem_bytes: 2, ..CurrentUsage::default() });
    let running = vec![
        HistoryRecord::UsageSaved {
            of: Default::default(),
            own: Default::default(),
            peak_node: NodeId(1),
            series_tail,
        }
        .encode(),
        HistoryRecord::Closing(Box::default()).encode(),
        AccountingRecord::Clock(TickAndUnixTime { tick: 1, unix_ms: 2 }).encode(),
        AccountingRecord::Holds { job: JOB, cores: 4 }.encode(),
        AccountingRecord::Used { job: JOB, subtask: SubtaskId(0), used: ResourcesUsed::default() }.encode(),
    ];
    let end = vec![
        closing(1),
        (DONE, Vec::new()),
        (63, pending.bytes),
        closing(0),
        (ENDED, Vec::new()),
        AccountingRecord::Booked { count: 1 }.encode(),
    ];
    let mut seeds = Vec::new();
    for records in [running.clone(), [running, end].concat(), vec![(61, installed.bytes), (62, vec![0; 28])]]
    {
        let mut w = ByteWriter::new();
        for (kind, payload) in records {
            w.u8(kind as u8);
            w.bytes(&payload);
        }
        seeds.extend([snapshot(&replay(&w.bytes).expect("a seed is valid")), w.bytes]);
    }
    seeds
}
