//! A model of etcd: each request is applied atomically, at some time after it was sent.

use dcsched_core::failover::{Head, Point, Report, Span};
use std::collections::BTreeMap;

/// Journal records, each modelled as a unique number.
pub type Records = Vec<u64>;

#[derive(Clone, Debug)]
pub enum Request {
    Read { after: u64 },
    Swap { old: Option<Box<Head>>, new: Box<Head>, entry: Option<(Span, Records)> },
}

#[derive(Clone, Debug)]
pub enum Answer {
    Read {
        head: Option<Head>,
        entries: Vec<(Span, Records)>,
    },
    /// Whether the head is the request's new one.
    Swapped(bool),
}

#[derive(Default)]
pub struct Etcd {
    pub head: Option<Head>,
    /// Log entries, by the number of their last record.
    pub entries: BTreeMap<u64, (Span, Records)>,
    pub reports: BTreeMap<String, Report>,
    pub steps: Vec<Point>,
    /// Every record that was ever committed, in order.
    pub history: Records,
}

impl Etcd {
    pub fn apply(&mut self, request: &Request, compares: bool) -> Answer {
        match request {
            Request::Read { after } => {
                let entries = self.entries.range(after + 1..).take(16).map(|(_, entry)| entry.clone());
                Answer::Read { head: self.head.clone(), entries: entries.collect() }
            }
            Request::Swap { old, new, entry } => {
                if self.head.as_ref() == old.as_deref() || !compares {
                    self.head = Some(Head::clone(new));
                    if let Some((span, records)) = entry {
                        self.history.truncate(span.before.record as usize);
                        self.history.extend(records);
                        self.entries.insert(span.end.at.record, (*span, records.clone()));
                    }
                }
                Answer::Swapped(self.head.as_ref() == Some(&**new))
            }
        }
    }
}
