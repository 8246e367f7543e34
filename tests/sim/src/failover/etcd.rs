//! A model of etcd: each request is applied atomically, at some time after it was sent.

use dcsched_core::failover::{CommitSpan, FailoverMemberReport, LogHead, LogPoint};
use std::collections::BTreeMap;

/// Journal records, each modelled as a unique number.
pub type SimRecords = Vec<u64>;

#[derive(Clone, Debug)]
pub enum SimEtcdRequest {
    Read { after: u64 },
    Swap { old: Option<Box<LogHead>>, new: Box<LogHead>, entry: Option<(CommitSpan, SimRecords)> },
}

#[derive(Clone, Debug)]
pub enum SimEtcdResponse {
    Read {
        head: Option<LogHead>,
        entries: Vec<(CommitSpan, SimRecords)>,
    },
    /// Whether the head is the request's new one.
    Swapped(bool),
}

#[derive(Default)]
pub struct SimEtcd {
    pub head: Option<LogHead>,
    /// Log entries, by the number of their last record.
    pub entries: BTreeMap<u64, (CommitSpan, SimRecords)>,
    pub reports: BTreeMap<String, FailoverMemberReport>,
    pub steps: Vec<LogPoint>,
    /// Every record that was ever committed, in order.
    pub history: SimRecords,
}

impl SimEtcd {
    pub fn apply(&mut self, request: &SimEtcdRequest, compares: bool) -> SimEtcdResponse {
        match request {
            SimEtcdRequest::Read { after } => {
                let entries = self.entries.range(after + 1..).take(16).map(|(_, entry)| entry.clone());
                SimEtcdResponse::Read { head: self.head.clone(), entries: entries.collect() }
            }
            SimEtcdRequest::Swap { old, new, entry } => {
                if self.head.as_ref() == old.as_deref() || !compares {
                    self.head = Some(LogHead::clone(new));
                    if let Some((span, records)) = entry {
                        self.history.truncate(span.before.record as usize);
                        self.history.extend(records);
                        self.entries.insert(span.end.position.record, (*span, records.clone()));
                    }
                }
                SimEtcdResponse::Swapped(self.head.as_ref() == Some(&**new))
            }
        }
    }
}
