//! The log in etcd: its keys, the bytes of their values (docs/formats/journal-format.md), and the transactions on them.

use dc_model::cluster::members::HostFacts;
use dc_model::codec::{DecodeError, Format, Layout, Reader, Text, Writer};
use dc_model::layouts;
use dcsched_core::failover::{Head, Point, Position, Report, Span, Term};
use dcsched_etcd::{ErrorCause, Etcd, Guard, Op, Pair, Reply};
use std::time::Duration;
use thiserror::Error;

/// The first byte of every value.
const VERSION: u8 = 1;
/// Approximate bytes that etcd stores per entry, besides its records.
const ENTRY_OVERHEAD_BYTES: u64 = 256;
/// Sorts after all names and numbers.
const LAST: &str = "~";
pub const FULL_TEXT: &str = "etcd is full: make room as in A FULL ETCD of dc-failover(7)";

#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum LogError {
    #[error("etcd at {0}")]
    Etcd(#[from] dcsched_etcd::Error),
    #[error("a value in etcd {0}: a newer dcsched may have written it, so upgrade this one")]
    Value(#[from] DecodeError),
}

impl LogError {
    pub fn cause(&self) -> ErrorCause {
        match self {
            Self::Etcd(error) => error.cause(),
            Self::Value(_) => ErrorCause::Unavailable,
        }
    }

    /// The cause and its remedy, for an error that has lasted.
    pub fn explained(&self) -> String {
        match self.cause() {
            ErrorCause::Full => format!("{FULL_TEXT} ({self})"),
            ErrorCause::NoGateway => format!("etcd must be 3.4 or later, with its gRPC gateway on ({self})"),
            ErrorCause::Unavailable => format!("no quorum of etcd answers ({self})"),
        }
    }
}

/// Consecutive records, as type and payload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    pub span: Span,
    pub records: Vec<(u16, Vec<u8>)>,
}

/// The number of bytes that these records add to the log.
pub fn entry_bytes(records: &[(u16, Vec<u8>)]) -> u64 {
    let payloads: u64 = records.iter().map(|(_, payload)| payload.len() as u64 + 6).sum();
    if records.is_empty() { 0 } else { payloads + ENTRY_OVERHEAD_BYTES }
}

struct InEtcd;

impl Format for InEtcd {}

layouts! { InEtcd;
    struct Position { epoch, record }
    struct Point { at, bytes, tick }
    struct Span { before, before_run, end, run }
    struct Entry { span, records }
    enum Term: u8, "term" { 1 => Held, 2 => Released { to: Text<64> }, 3 => Ended }
    struct Head { cluster, member: Text<64>, run, commits, end, term, takeover_ns, deaf }
    struct Report { member: Text<64>, has, seen, version: Text<64>, settings, host }
    struct HostFacts { state_percent, books_percent, backup_s; clock_ahead_s }
}

fn encode<T>(value: &T) -> Vec<u8>
where
    InEtcd: Layout<T>,
{
    let mut w = Writer::new();
    w.u8(VERSION);
    InEtcd::put(value, &mut w);
    w.bytes
}

fn decode<T>(pair: &Pair) -> Result<T, DecodeError>
where
    InEtcd: Layout<T>,
{
    let r = &mut Reader::new(&pair.value);
    if r.u8()? != VERSION {
        return Err(DecodeError::Unknown("version"));
    }
    let value = InEtcd::get(r)?;
    r.end().map(|()| value)
}

/// The values that an operation has read.
fn values<T>(reply: &Reply, op: usize) -> Result<Vec<T>, DecodeError>
where
    InEtcd: Layout<T>,
{
    reply.read.get(op).into_iter().flatten().map(decode).collect()
}

/// The head, the members' reports, and the steps of retention, at one revision.
#[derive(Debug)]
pub struct Overview {
    pub head: Option<Head>,
    pub reports: Vec<Report>,
    pub steps: Vec<Point>,
    pub revision: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Swapped {
    Done,
    /// The head was not the expected one, but this.
    Lost(Option<Head>),
}

/// The replicated log in etcd. Each call is one request, which may have been applied even if it fails.
#[derive(Clone, Debug)]
pub struct Log {
    pub etcd: Etcd,
    prefix: String,
    timeout: Duration,
}

impl Log {
    pub fn new(etcd: Etcd, cluster_name: &str, timeout: Duration) -> Self {
        Self { etcd, prefix: format!("dc/{cluster_name}/"), timeout }
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// An entry is named by its last record, so the first key from a record's on is the entry that holds it.
    fn entry_key(&self, last_record: u64) -> String {
        self.key(&format!("log/{last_record:020}"))
    }

    fn report_key(&self, member: &str) -> String {
        self.key(&format!("members/{member}"))
    }

    /// The timeout for a request that moves so many bytes, at a megabyte a second.
    fn timeout_for(&self, bytes: u64) -> Duration {
        self.timeout + Duration::from_micros(bytes)
    }

    /// The head, and up to `limit` entries with records after this one. `bytes`: their expected size.
    pub fn read(
        &mut self,
        after: u64,
        limit: u32,
        bytes: u64,
    ) -> Result<(Option<Head>, Vec<Entry>), LogError> {
        let (head, from, to) = (self.key("head"), self.entry_key(after + 1), self.entry_key(u64::MAX));
        let ops = [Op::Get(&head), Op::List { from: &from, to: &to, limit }];
        let reply = self.etcd.txn(None, &ops, &[], self.timeout_for(bytes))?;
        Ok((values(&reply, 0)?.pop(), values(&reply, 1)?))
    }

    /// Replaces the head if it is `old`, and adds the entry. May be repeated after an error.
    pub fn commit(
        &mut self,
        old: Option<&Head>,
        new: &Head,
        entry: Option<&Entry>,
    ) -> Result<Swapped, LogError> {
        let put = entry.map(|entry| (self.entry_key(entry.span.end.at.record), encode(entry)));
        let op = put.as_ref().map(|(key, value)| Op::Put(key, value));
        self.swap(old, new, op.as_slice(), put.as_ref().map_or(0, |(_, value)| value.len() as u64))
    }

    /// Replaces the head if it is `old`, and deletes all else.
    pub fn clear(&mut self, old: Option<&Head>, new: &Head) -> Result<Swapped, LogError> {
        // All other keys sort after the head's.
        let (from, to) = (self.key("log/"), self.key(LAST));
        self.swap(old, new, &[Op::Delete { from: &from, to: &to }], 10 << 20)
    }

    fn swap(
        &mut self,
        old: Option<&Head>,
        new: &Head,
        also: &[Op<'_>],
        bytes: u64,
    ) -> Result<Swapped, LogError> {
        let (key, old, value) = (self.key("head"), old.map(encode), encode(new));
        let then = [&[Op::Put(&key, &value)], also].concat();
        let guard = Guard { key: &key, value: old.as_deref() };
        let reply = self.etcd.txn(Some(guard), &then, &[Op::Get(&key)], self.timeout_for(bytes))?;
        if reply.guard_held {
            return Ok(Swapped::Done);
        }
        let found = values(&reply, 0)?.pop();
        Ok(if found.as_ref() == Some(new) { Swapped::Done } else { Swapped::Lost(found) })
    }

    pub fn publish(&mut self, report: &Report) -> Result<(), LogError> {
        let (key, value) = (self.report_key(&report.member), encode(report));
        self.etcd.txn(None, &[Op::Put(&key, &value)], &[], self.timeout)?;
        Ok(())
    }

    pub fn forget(&mut self, member: &str) -> Result<(), LogError> {
        let from = self.report_key(member);
        self.etcd.txn(None, &[Op::Delete { from: &from, to: &format!("{from}\0") }], &[], self.timeout)?;
        Ok(())
    }

    pub fn overview(&mut self) -> Result<Overview, LogError> {
        let (head, steps) = (self.key("head"), self.key("steps"));
        let (from, to) = (self.report_key(""), self.report_key(LAST));
        let ops = [Op::Get(&head), Op::List { from: &from, to: &to, limit: 0 }, Op::Get(&steps)];
        let reply = self.etcd.txn(None, &ops, &[], self.timeout)?;
        Ok(Overview {
            head: values(&reply, 0)?.pop(),
            reports: values(&reply, 1)?,
            steps: values(&reply, 2)?.pop().unwrap_or_default(),
            revision: reply.revision,
        })
    }

    /// Replaces the steps if they are `old`, and deletes the entries up to a record.
    pub fn trim(&mut self, old: &Vec<Point>, new: &Vec<Point>, up_to: Option<u64>) -> Result<(), LogError> {
        let (key, was, value) = (self.key("steps"), encode(old), encode(new));
        let (from, to) = (self.entry_key(0), self.entry_key(up_to.unwrap_or(0) + 1));
        let guard = Guard { key: &key, value: (!old.is_empty()).then_some(&was[..]) };
        let ops = [Op::Put(&key, &value), Op::Delete { from: &from, to: &to }];
        self.etcd.txn(Some(guard), &ops, &[], self.timeout)?;
        Ok(())
    }

    pub fn compact(&mut self, revision: u64) -> Result<(), LogError> {
        Ok(self.etcd.compact(revision, self.timeout)?)
    }

    /// A key that belongs to no cluster of dc, if etcd has any.
    pub fn foreign_key(&mut self) -> Result<Option<String>, LogError> {
        // "0" follows "/".
        let ops = [Op::FirstKey { from: "\0", to: "dc/" }, Op::FirstKey { from: "dc0", to: "\0" }];
        let reply = self.etcd.txn(None, &ops, &[], self.timeout)?;
        Ok(reply.read.iter().flatten().next().map(|pair| String::from_utf8_lossy(&pair.key).into_owned()))
    }

    pub fn is_full(&mut self) -> Result<bool, LogError> {
        Ok(self.etcd.is_full(self.timeout)?)
    }

    /// Lets a full etcd accept writes again if it has enough space. Returns whether it did.
    pub fn disarm_if_room(&mut self) -> Result<bool, LogError> {
        Ok(self.etcd.disarm_if_room(self.timeout)?)
    }
}

#[cfg(test)]
#[path = "log_tests.rs"]
mod tests;
