//! The journalled list of the users' signals whose delivery no starter has confirmed. It outlasts restarts of dcsched
//! and of dcd.

use dc_model::cluster::ClusterRecord;
use dc_model::codec::{ByteLayout, ByteReader, ByteWriter, DecodeError};
use dc_model::stored::StoredFormat;
use dc_model::wire::ToStarter;
use dc_model::{JobId, NodeId, Record, SubtaskId, layouts};
use std::collections::BTreeMap;

pub const PENDING_SIGNAL_RECORD_TYPE: u16 = 108;
pub const DELIVERED_SIGNALS_RECORD_TYPE: u16 = 109;

const FIRST_REAL_TIME_SIGNAL: u8 = 32;

/// A signal of `scancel` or `--signal`. [`ToStarter::Signal`] describes the fields.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UserSignal {
    pub signal: u8,
    pub only: Option<SubtaskId>,
    pub leaders_only: bool,
    pub wants_checkpoint: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NumberedSignal {
    pub number: u64,
    pub signal: UserSignal,
}

/// The record of a signal that a job is to get on these nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PendingSignal {
    pub job: JobId,
    pub nodes: Vec<u32>,
    pub signal: NumberedSignal,
}

/// The record that a job's signals up to a number need not be sent to a node again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeliveredSignals {
    pub job: JobId,
    pub node: u32,
    pub number: u64,
}

layouts! { StoredFormat;
    struct UserSignal { signal, only, leaders_only, wants_checkpoint }
    struct NumberedSignal { number, signal }
    struct PendingSignal { job, nodes, signal }
    struct DeliveredSignals { job, node, number }
}

impl NumberedSignal {
    pub fn to_message(self) -> ToStarter {
        let UserSignal { signal, only, leaders_only, wants_checkpoint } = self.signal;
        ToStarter::Signal { signal, only, leaders_only, wants_checkpoint, number: self.number }
    }
}

impl PendingSignal {
    pub fn to_record(&self) -> (u16, Vec<u8>) {
        (PENDING_SIGNAL_RECORD_TYPE, StoredFormat::to_bytes(self))
    }
}

impl DeliveredSignals {
    pub fn to_record(self) -> (u16, Vec<u8>) {
        (DELIVERED_SIGNALS_RECORD_TYPE, StoredFormat::to_bytes(&self))
    }
}

#[derive(Default, Debug)]
pub struct PendingSignals {
    /// No list is empty, and each is in the order of the numbers.
    by_starter: BTreeMap<(JobId, NodeId), Vec<NumberedSignal>>,
}

impl PendingSignals {
    pub fn is_empty(&self) -> bool {
        self.by_starter.is_empty()
    }

    /// The signals of each job on each node, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (JobId, NodeId, &[NumberedSignal])> {
        self.by_starter.iter().map(|(&(job, node), signals)| (job, node, signals.as_slice()))
    }

    /// The signals of a job on a node, oldest first.
    pub fn of_starter(&self, job: JobId, node: NodeId) -> &[NumberedSignal] {
        match self.by_starter.get(&(job, node)) {
            Some(signals) => signals,
            None => &[],
        }
    }

    pub fn on_aux_record(&mut self, kind: u16, payload: &[u8]) -> Result<(), DecodeError> {
        if kind == PENDING_SIGNAL_RECORD_TYPE {
            self.insert(&StoredFormat::from_bytes(payload)?);
        } else {
            self.remove(StoredFormat::from_bytes(payload)?);
        }
        Ok(())
    }

    /// Forgets the signals for processes that have ended or are given up, so that no later run gets them.
    pub fn on_decision(&mut self, decision: &ClusterRecord) {
        match *decision {
            ClusterRecord::Requeued { job } | ClusterRecord::Job { job, record: Record::Ended { .. } } => {
                let starters = (job, NodeId::MIN)..=(job, NodeId::MAX);
                while let Some((&starter, _)) = self.by_starter.range(starters.clone()).next() {
                    self.by_starter.remove(&starter);
                }
            }
            ClusterRecord::NodeLost { node: lost } => self.by_starter.retain(|&(_, node), _| node != lost),
            _ => {}
        }
    }

    pub fn encode(&self, writer: &mut ByteWriter) {
        let mut all = Vec::new();
        for (job, node, signals) in self.iter() {
            for &signal in signals {
                all.push(PendingSignal { job, nodes: vec![node.0], signal });
            }
        }
        StoredFormat::put(&all, writer);
    }

    pub fn decode(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        let all: Vec<PendingSignal> = StoredFormat::get(reader)?;
        let mut signals = Self::default();
        for pending in &all {
            signals.insert(pending);
        }
        Ok(signals)
    }

    fn insert(&mut self, pending: &PendingSignal) {
        for &node in &pending.nodes {
            let signals = self.by_starter.entry((pending.job, NodeId(node))).or_default();
            // As in Unix, only real-time signals are queued. The later one stays, since the earlier may have arrived.
            if pending.signal.signal.signal < FIRST_REAL_TIME_SIGNAL {
                signals.retain(|earlier| earlier.signal != pending.signal.signal);
            }
            signals.push(pending.signal);
        }
    }

    fn remove(&mut self, delivered: DeliveredSignals) {
        let starter = (delivered.job, NodeId(delivered.node));
        let Some(signals) = self.by_starter.get_mut(&starter) else { return };
        signals.retain(|signal| signal.number > delivered.number);
        if signals.is_empty() {
            self.by_starter.remove(&starter);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: JobId = JobId(1);

    fn apply(signals: &mut PendingSignals, (kind, payload): (u16, Vec<u8>)) {
        signals.on_aux_record(kind, &payload).unwrap();
    }

    /// Signals with the numbers from 1, each for nodes 1 and 2.
    fn pending(sent: &[u8]) -> PendingSignals {
        let mut signals = PendingSignals::default();
        for (number, &signal) in (1..).zip(sent) {
            let signal = UserSignal { signal, only: None, leaders_only: false, wants_checkpoint: false };
            let signal = NumberedSignal { number, signal };
            apply(&mut signals, PendingSignal { job: JOB, nodes: vec![1, 2], signal }.to_record());
        }
        signals
    }

    fn numbers(signals: &PendingSignals, node: u32) -> Vec<u64> {
        signals.of_starter(JOB, NodeId(node)).iter().map(|signal| signal.number).collect()
    }

    #[test]
    fn a_repeated_signal_replaces_the_pending_one_and_outlasts_its_delivery() {
        let mut signals = pending(&[19, 18, 19]);
        apply(&mut signals, DeliveredSignals { job: JOB, node: 1, number: 2 }.to_record());
        assert_eq!((numbers(&signals, 1), numbers(&signals, 2)), (vec![3], vec![2, 3]));
    }

    #[test]
    fn real_time_signals_are_queued() {
        assert_eq!(numbers(&pending(&[40, 10, 40, 10]), 1), [1, 3, 4]);
    }

    #[test]
    fn signals_end_with_their_node_or_their_run() {
        let ended = ClusterRecord::Job { job: JOB, record: Record::Ended { status: 0 } };
        for end in [ended, ClusterRecord::Requeued { job: JOB }] {
            let mut signals = pending(&[10]);
            signals.on_decision(&ClusterRecord::NodeLost { node: NodeId(1) });
            signals.on_decision(&ClusterRecord::Requeued { job: JobId(2) });
            assert_eq!((numbers(&signals, 1), numbers(&signals, 2)), (vec![], vec![1]));
            signals.on_decision(&end);
            assert!(signals.is_empty());
        }
    }
}
