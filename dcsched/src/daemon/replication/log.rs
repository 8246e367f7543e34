//! The log in etcd: its keys, the bytes of their values (docs/formats/journal-format.md), and the transactions on them.

use dc_model::cluster::query::members::HeadHostStatus;
use dc_model::codec::{BoundedText, ByteFormat, ByteLayout, ByteReader, ByteWriter, DecodeError};
use dc_model::layouts;
use dcsched_core::failover::{
    CommitSpan, FailoverMemberReport, JournalPosition, LeaderTerm, LogHead, LogPoint,
};
use dcsched_etcd::{EtcdClient, EtcdErrorCause, EtcdKeyValue, TxnGuard, TxnOp, TxnReply};
use std::time::Duration;
use thiserror::Error;

/// The format version, which is the first byte of every value that dc stores in etcd.
const VALUE_FORMAT_VERSION: u8 = 1;
/// Approximate bytes that etcd stores per entry, besides its records.
const ENTRY_OVERHEAD_BYTES: u64 = 256;
/// The upper bound of ranges of etcd keys: it sorts after all names and numbers.
const KEY_RANGE_END: &str = "~";
/// Each revision takes two of the 128 operations that etcd allows in a transaction by default.
pub const REVISIONS_PER_SEARCH_MAX: usize = 64;
pub const ETCD_FULL_MESSAGE: &str = "etcd is full: make room as in A FULL ETCD of dc-failover(7)";

#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum EtcdLogError {
    #[error("etcd at {0}")]
    Etcd(#[from] dcsched_etcd::EtcdError),
    #[error("a value in etcd {0}: a newer dcsched may have written it, so upgrade this one")]
    Value(#[from] DecodeError),
}

impl EtcdLogError {
    pub fn cause(&self) -> EtcdErrorCause {
        match self {
            Self::Etcd(error) => error.cause(),
            Self::Value(_) => EtcdErrorCause::Unavailable,
        }
    }

    /// Describes the cause of a lasting etcd error and its remedy, for the operator.
    pub fn message_with_remedy(&self) -> String {
        match self.cause() {
            EtcdErrorCause::Full => format!("{ETCD_FULL_MESSAGE} ({self})"),
            EtcdErrorCause::NoGateway => {
                format!("etcd must be 3.4 or later, with its gRPC gateway on ({self})")
            }
            EtcdErrorCause::Unavailable => format!("no quorum of etcd answers ({self})"),
        }
    }
}

/// One entry of the replicated log in etcd: consecutive journal records, each as type and payload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EtcdLogEntry {
    pub span: CommitSpan,
    pub records: Vec<(u16, Vec<u8>)>,
}

/// Returns the number of bytes that these journal records add to the log in etcd.
pub fn log_entry_bytes(records: &[(u16, Vec<u8>)]) -> u64 {
    let payloads: u64 = records.iter().map(|(_, payload)| payload.len() as u64 + 6).sum();
    if records.is_empty() { 0 } else { payloads + ENTRY_OVERHEAD_BYTES }
}

struct EtcdValueFormat;

impl ByteFormat for EtcdValueFormat {}

layouts! { EtcdValueFormat;
    struct JournalPosition { epoch, record }
    struct LogPoint { position, bytes, tick }
    struct CommitSpan { before, before_run_id, end, run_id }
    struct EtcdLogEntry { span, records }
    enum LeaderTerm: u8, "term" { 1 => Held, 2 => Released { to: BoundedText<64> }, 3 => Ended }
    struct LogHead { cluster, member: BoundedText<64>, run_id, commits, end, term, takeover_ns, isolated_members }
    struct FailoverMemberReport { member: BoundedText<64>, journal_end, last_seen_tick, version: BoundedText<64>, settings_digest, host }
    struct HeadHostStatus { state_percent, accounting_percent, backup_s; clock_ahead_s }
}

fn encode<T>(value: &T) -> Vec<u8>
where
    EtcdValueFormat: ByteLayout<T>,
{
    let mut w = ByteWriter::new();
    w.u8(VALUE_FORMAT_VERSION);
    EtcdValueFormat::put(value, &mut w);
    w.bytes
}

fn decode<T>(pair: &EtcdKeyValue) -> Result<T, DecodeError>
where
    EtcdValueFormat: ByteLayout<T>,
{
    let r = &mut ByteReader::new(&pair.value);
    if r.u8()? != VALUE_FORMAT_VERSION {
        return Err(DecodeError::Unknown("version"));
    }
    let value = EtcdValueFormat::get(r)?;
    r.expect_end().map(|()| value)
}

/// Decodes the values that operation number `op` of an etcd transaction has read.
fn decode_values<T>(reply: &TxnReply, op: usize) -> Result<Vec<T>, DecodeError>
where
    EtcdValueFormat: ByteLayout<T>,
{
    reply.read_results.get(op).into_iter().flatten().map(decode).collect()
}

/// The head of the log, the members' reports, and the points at which the log is trimmed, all read at one etcd
/// revision.
#[derive(Debug)]
pub struct EtcdLogOverview {
    pub head: Option<LogHead>,
    pub reports: Vec<FailoverMemberReport>,
    pub steps: Vec<LogPoint>,
    pub revision: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HeadSwapOutcome {
    Done,
    /// The log's head in etcd was not the expected one; holds the head that was found.
    Conflict(Option<LogHead>),
}

/// The replicated log in etcd. Each call is one request, which may have been applied even if it fails.
#[derive(Clone, Debug)]
pub struct EtcdLog {
    pub etcd: EtcdClient,
    prefix: String,
    timeout: Duration,
}

impl EtcdLog {
    pub fn new(etcd: EtcdClient, cluster_name: &str, timeout: Duration) -> Self {
        Self { etcd, prefix: format!("dc/{cluster_name}/"), timeout }
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Returns the etcd key of a log entry. An entry is named by its last record, so the first key at or after a
    /// record's number is the entry that holds that record.
    fn entry_key(&self, last_record: u64) -> String {
        self.key(&format!("log/{last_record:020}"))
    }

    fn report_key(&self, member: &str) -> String {
        self.key(&format!("members/{member}"))
    }

    /// Returns the timeout for an etcd request that transfers `bytes`, allowing a second per megabyte.
    fn timeout_for(&self, bytes: u64) -> Duration {
        self.timeout + Duration::from_micros(bytes)
    }

    /// Reads the log's head from etcd, and up to `limit` entries with journal records after number `after`. `bytes` is
    /// their expected size.
    pub fn read(
        &mut self,
        after: u64,
        limit: u32,
        bytes: u64,
    ) -> Result<(Option<LogHead>, Vec<EtcdLogEntry>), EtcdLogError> {
        let head = self.key("head");
        let from = self.entry_key(after + 1);
        let to = self.entry_key(u64::MAX);
        let ops = [TxnOp::Get(&head), TxnOp::List { from: &from, to: &to, limit }];
        let reply = self.etcd.txn(None, &ops, &[], self.timeout_for(bytes))?;
        Ok((decode_values(&reply, 0)?.pop(), decode_values(&reply, 1)?))
    }

    /// Atomically replaces the log's head in etcd if it is still `old`, and appends `entry`. May be repeated after an
    /// error.
    pub fn commit(
        &mut self,
        old: Option<&LogHead>,
        new: &LogHead,
        entry: Option<&EtcdLogEntry>,
    ) -> Result<HeadSwapOutcome, EtcdLogError> {
        let put = entry.map(|entry| (self.entry_key(entry.span.end.position.record), encode(entry)));
        let op = put.as_ref().map(|(key, value)| TxnOp::Put(key, value));
        let bytes = match &put {
            Some((_, value)) => value.len() as u64,
            None => 0,
        };
        self.swap_head(old, new, op.as_slice(), bytes)
    }

    /// Atomically replaces the log's head in etcd if it is still `old`, and deletes the cluster's other keys.
    pub fn clear(&mut self, old: Option<&LogHead>, new: &LogHead) -> Result<HeadSwapOutcome, EtcdLogError> {
        // All other keys sort after the head's.
        let from = self.key("log/");
        let to = self.key(KEY_RANGE_END);
        self.swap_head(old, new, &[TxnOp::Delete { from: &from, to: &to }], 10 << 20)
    }

    fn swap_head(
        &mut self,
        old: Option<&LogHead>,
        new: &LogHead,
        also: &[TxnOp<'_>],
        bytes: u64,
    ) -> Result<HeadSwapOutcome, EtcdLogError> {
        let key = self.key("head");
        let old = old.map(encode);
        let value = encode(new);
        let then = [&[TxnOp::Put(&key, &value)], also].concat();
        let guard = TxnGuard { key: &key, value: old.as_deref() };
        let reply = self.etcd.txn(Some(guard), &then, &[TxnOp::Get(&key)], self.timeout_for(bytes))?;
        if reply.guard_held {
            return Ok(HeadSwapOutcome::Done);
        }
        let found = decode_values(&reply, 0)?.pop();
        Ok(if found.as_ref() == Some(new) { HeadSwapOutcome::Done } else { HeadSwapOutcome::Conflict(found) })
    }

    pub fn publish_report(&mut self, report: &FailoverMemberReport) -> Result<(), EtcdLogError> {
        let key = self.report_key(&report.member);
        let value = encode(report);
        self.etcd.txn(None, &[TxnOp::Put(&key, &value)], &[], self.timeout)?;
        Ok(())
    }

    pub fn forget_member(&mut self, member: &str) -> Result<(), EtcdLogError> {
        let from = self.report_key(member);
        self.etcd.txn(None, &[TxnOp::Delete { from: &from, to: &format!("{from}\0") }], &[], self.timeout)?;
        Ok(())
    }

    pub fn read_overview(&mut self) -> Result<EtcdLogOverview, EtcdLogError> {
        let head = self.key("head");
        let steps = self.key("steps");
        let from = self.report_key("");
        let to = self.report_key(KEY_RANGE_END);
        let ops = [TxnOp::Get(&head), TxnOp::List { from: &from, to: &to, limit: 0 }, TxnOp::Get(&steps)];
        let reply = self.etcd.txn(None, &ops, &[], self.timeout)?;
        Ok(EtcdLogOverview {
            head: decode_values(&reply, 0)?.pop(),
            reports: decode_values(&reply, 1)?,
            steps: decode_values(&reply, 2)?.pop().unwrap_or_default(),
            revision: reply.revision,
        })
    }

    /// Trims the log in etcd: replaces the list of retention points if it is still `old`, and deletes the entries up to
    /// journal record `up_to`.
    pub fn trim(
        &mut self,
        old: &Vec<LogPoint>,
        new: &Vec<LogPoint>,
        up_to: Option<u64>,
    ) -> Result<(), EtcdLogError> {
        let key = self.key("steps");
        let was = encode(old);
        let value = encode(new);
        let from = self.entry_key(0);
        let to = self.entry_key(up_to.unwrap_or(0) + 1);
        let guard = TxnGuard { key: &key, value: if old.is_empty() { None } else { Some(&was[..]) } };
        let ops = [TxnOp::Put(&key, &value), TxnOp::Delete { from: &from, to: &to }];
        self.etcd.txn(Some(guard), &ops, &[], self.timeout)?;
        Ok(())
    }

    pub fn compact(&mut self, revision: u64) -> Result<(), EtcdLogError> {
        Ok(self.etcd.compact(revision, self.timeout)?)
    }

    /// A key that belongs to no cluster of dc, if etcd had any at one of these revisions. Takes up to
    /// [`REVISIONS_PER_SEARCH_MAX`] of them.
    pub fn find_non_dc_key(&mut self, revisions: &[u64]) -> Result<Option<String>, EtcdLogError> {
        // "0" follows "/".
        let outside = |&revision| {
            [("\0", "dc/"), ("dc0", "\0")].map(|(from, to)| TxnOp::FirstKey { from, to, revision })
        };
        let ops: Vec<_> = revisions.iter().flat_map(outside).collect();
        let reply = self.etcd.txn(None, &ops, &[], self.timeout)?;
        Ok(reply
            .read_results
            .iter()
            .flatten()
            .next()
            .map(|pair| String::from_utf8_lossy(&pair.key).into_owned()))
    }

    pub fn is_full(&mut self) -> Result<bool, EtcdLogError> {
        Ok(self.etcd.is_full(self.timeout)?)
    }

    /// Lets a full etcd accept writes again if it has enough space. Returns whether it did.
    pub fn disarm_alarm_if_space_is_free(&mut self) -> Result<bool, EtcdLogError> {
        Ok(self.etcd.disarm_alarm_if_space_is_free(self.timeout)?)
    }
}

#[cfg(test)]
#[path = "log_tests.rs"]
mod tests;
