//! The journalled list of the runs that have got their `--signal`. A restarted scheduler sends it to all others, and to
//! none of these.

use dc_model::cluster::ClusterRecord;
use dc_model::codec::{ByteLayout, ByteReader, ByteWriter, DecodeError};
use dc_model::stored::StoredFormat;
use dc_model::{JobId, Record, SubtaskId, layouts};
use std::collections::BTreeMap;

pub const SENT_SIGNAL_RECORD_TYPE: u16 = 107;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SentSignal {
    pub job: JobId,
    /// The task, if each task of an array has a time limit of its own.
    pub task: Option<SubtaskId>,
    /// Whether the steps of a script were among the receivers.
    pub has_reached_steps: bool,
}

layouts! { StoredFormat; struct SentSignal { job, task, has_reached_steps } }

impl SentSignal {
    pub fn to_record(self) -> (u16, Vec<u8>) {
        (SENT_SIGNAL_RECORD_TYPE, StoredFormat::to_bytes(&self))
    }
}

#[derive(Default, Debug)]
pub struct SentSignals {
    by_job: BTreeMap<JobId, BTreeMap<Option<SubtaskId>, SentSignal>>,
}

impl SentSignals {
    pub fn is_empty(&self) -> bool {
        self.by_job.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = SentSignal> + '_ {
        self.by_job.values().flat_map(BTreeMap::values).copied()
    }

    pub fn on_aux_record(&mut self, payload: &[u8]) -> Result<(), DecodeError> {
        self.insert(StoredFormat::from_bytes(payload)?);
        Ok(())
    }

    /// Forgets the signal of a run that ends, so that the next run gets its own.
    pub fn on_decision(&mut self, decision: &ClusterRecord) {
        match *decision {
            ClusterRecord::Requeued { job } | ClusterRecord::Job { job, record: Record::Ended { .. } } => {
                self.by_job.remove(&job);
            }
            ClusterRecord::Job {
                job,
                record:
                    Record::Done { subtask, .. }
                    | Record::AttemptFailed { subtask, .. }
                    | Record::GivenUp { subtask, .. },
            } => {
                if let Some(tasks) = self.by_job.get_mut(&job) {
                    tasks.remove(&Some(subtask));
                }
            }
            _ => {}
        }
    }

    pub fn encode(&self, writer: &mut ByteWriter) {
        let all: Vec<SentSignal> = self.iter().collect();
        StoredFormat::put(&all, writer);
    }

    pub fn decode(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        let all: Vec<SentSignal> = StoredFormat::get(reader)?;
        let mut signals = Self::default();
        for sent in all {
            signals.insert(sent);
        }
        Ok(signals)
    }

    fn insert(&mut self, sent: SentSignal) {
        self.by_job.entry(sent.job).or_default().insert(sent.task, sent);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::{Attempt, GiveUp};

    #[test]
    fn a_signal_is_remembered_until_its_run_ends() {
        let whole = SentSignal { job: JobId(1), task: None, has_reached_steps: true };
        let task = SentSignal { job: JobId(2), task: Some(SubtaskId(3)), has_reached_steps: false };
        let mut signals = SentSignals::default();
        for sent in [whole, task] {
            signals.on_aux_record(&sent.to_record().1).unwrap();
        }
        let given_up = |job, subtask| ClusterRecord::Job {
            job: JobId(job),
            record: Record::GivenUp {
                subtask: SubtaskId(subtask),
                attempt: Attempt(1),
                why: GiveUp::NodeLost,
            },
        };
        for (decision, left) in [
            (given_up(1, 0), vec![whole, task]),
            (given_up(2, 0), vec![whole, task]),
            (given_up(2, 3), vec![whole]),
            (ClusterRecord::Requeued { job: JobId(1) }, vec![]),
        ] {
            signals.on_decision(&decision);
            assert_eq!(signals.iter().collect::<Vec<_>>(), left, "{decision:?}");
        }
        signals.on_decision(&ClusterRecord::Job { job: JobId(2), record: Record::Ended { status: 0 } });
        assert!(signals.is_empty());
    }
}
