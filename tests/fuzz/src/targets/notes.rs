//! Fuzz target for the auxiliary records 56 to 63 of a scheduler's journal (accounting, cron tables, notifications),
//! and their part of a snapshot.

use dc_model::cluster::books::Entry;
use dc_model::cluster::{ClusterRecord, Wants, cron};
use dc_model::codec::{DecodeError, Reader, Writer};
use dc_model::{Attempt, Record, SubtaskId};
use dcsched::daemon::Noted;
use dcsched_accounting::note::{Clock, Note, Used};

const JOB: u64 = 7;
/// Pseudo record types for decisions of the job, with which auxiliary records take effect.
const DONE: u16 = 0;
const ENDED: u16 = 1;

/// Applies records, each a type and a payload with its length.
fn replay(data: &[u8]) -> Result<Noted, DecodeError> {
    let (mut noted, r) = (Noted::default(), &mut Reader::new(data));
    let decision = |record| ClusterRecord::Job { job: JOB, record };
    while !r.rest().is_empty() {
        match (r.u8()?.into(), r.bytes()?) {
            (DONE, _) => noted.on_decision(&decision(Record::Done {
                subtask: SubtaskId(0),
                attempt: Attempt(1),
                result: None,
            })),
            (ENDED, _) => noted.on_decision(&decision(Record::Ended { status: 0 })),
            (kind, payload) => noted.on_record(kind, payload)?,
        }
    }
    Ok(noted)
}

fn snapshot(noted: &Noted) -> Vec<u8> {
    noted.after(Vec::new().into()).to_vec()
}

/// Reads the input as records and as a snapshot; an accepted state must survive a snapshot.
pub fn run(data: &[u8]) {
    for noted in [replay(data), Noted::split(data).map(|(_, noted)| noted)].into_iter().flatten() {
        let bytes = snapshot(&noted);
        let (_, again) = Noted::split(&bytes).expect("what was written can be read");
        assert_eq!(snapshot(&again), bytes);
        assert_eq!(again.ledger.entry(JOB, 0, u64::MAX), noted.ledger.entry(JOB, 0, u64::MAX));
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let entry = |schedule: &str| cron::Entry {
        schedule: schedule.into(),
        zone: "UTC".into(),
        ..cron::Entry::default()
    };
    let [mut installed, mut owed] = [Writer::new(), Writer::new()];
    // User 0, in 1970.
    installed.raw(&[0; 12]);
    cron::Table { text: "text".into(), entries: ["*/5 1-3 L * fri#2", "@every 90m"].map(entry).into() }
        .encode(&mut installed);
    owed.u64(JOB);
    owed.u32(0);
    owed.bytes(&Wants::default().to_bytes());
    let closing = |position| Note::Closing(vec![Entry { id: JOB, position, ..Entry::default() }]).encode();
    let running = vec![
        Note::Clock(Clock { tick: 1, unix_ms: 2 }).encode(),
        Note::Holds { job: JOB, cores: 4 }.encode(),
        Note::Used { job: JOB, subtask: SubtaskId(0), used: Used::default() }.encode(),
    ];
    let end = vec![
        closing(1),
        (DONE, Vec::new()),
        (63, owed.bytes),
        closing(0),
        (ENDED, Vec::new()),
        Note::Booked { count: 1 }.encode(),
    ];
    let mut seeds = Vec::new();
    for records in [running.clone(), [running, end].concat(), vec![(61, installed.bytes), (62, vec![0; 28])]]
    {
        let mut w = Writer::new();
        for (kind, payload) in records {
            w.u8(kind as u8);
            w.bytes(&payload);
        }
        seeds.extend([snapshot(&replay(&w.bytes).expect("a seed is valid")), w.bytes]);
    }
    seeds
}
