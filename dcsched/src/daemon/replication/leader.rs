//! The leader's side of the log: commits the journal's records to etcd, and knows whether it may still act.

use super::log::{EtcdLog, EtcdLogEntry, HeadSwapOutcome, log_entry_bytes};
use super::member::FailoverMember;
use crate::daemon::clock;
use dc_model::Tick;
use dc_model::cluster::query::members;
use dcsched_core::failover::{CommitSpan, FailoverTiming, LeaderLease, LeaderTerm, LogHead};
use dcsched_store::{JournalMirror, PAYLOAD_BYTES_MAX};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tracing::debug;

/// A standby's claim to the leadership, once etcd has confirmed it.
pub struct LeadershipClaim {
    pub head: LogHead,
    pub sent: Tick,
    /// The boot ID and the offset in ns of the scheduler's time axis.
    pub axis: ([u8; 16], u64),
}

/// Limit on the bytes of journal records in one commit to etcd. A commit of a single record may exceed it. etcd refuses
/// requests above 1.5 MiB.
const COMMIT_BYTES_MAX: usize = PAYLOAD_BYTES_MAX / 2;

/// State shared by the leader's threads.
#[derive(Debug)]
pub struct LeaderStatus {
    pub lease: LeaderLease,
    /// The last head of the replicated log that etcd has confirmed.
    pub head: LogHead,
    /// Members that could not hear most nodes while they led. The next commit writes this list to etcd.
    pub deaf_members: Vec<String>,
    /// Why the leadership is lost.
    pub lost_reason: Option<String>,
    /// The event loop is running and requests its own commits.
    pub is_loop_running: bool,
    /// A signal has asked the process to end.
    pub is_ending: bool,
    pub members: Vec<members::FailoverMemberRow>,
    /// A member whose lag has filled the log.
    pub blocked_by: Option<String>,
    /// The bytes of the log that etcd keeps.
    pub kept_bytes: u64,
}

#[derive(Debug)]
pub struct FailoverLeader {
    pub timing: FailoverTiming,
    /// Held during a commit.
    pub log: Mutex<EtcdLog>,
    status: Mutex<LeaderStatus>,
    status_changed: Condvar,
}

impl FailoverLeader {
    pub fn new(member: &FailoverMember, claimed: &LeadershipClaim) -> Arc<Self> {
        let status = LeaderStatus {
            lease: LeaderLease::new(member.timing, claimed.sent),
            head: claimed.head.clone(),
            deaf_members: claimed.head.isolated_members.clone(),
            lost_reason: None,
            is_loop_running: false,
            is_ending: false,
            members: Vec::new(),
            blocked_by: None,
            kept_bytes: 0,
        };
        let log = Mutex::new(member.log.clone());
        let status = Mutex::new(status);
        Arc::new(Self { timing: member.timing, log, status, status_changed: Condvar::new() })
    }

    pub fn status(&self) -> MutexGuard<'_, LeaderStatus> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the leader's lease is valid, so that it may act. A commit to etcd must be under way if the lease has
    /// ended.
    ///
    /// # Errors
    /// Returns the reason why this member must step down.
    pub fn wait_for_lease(&self) -> Result<(), String> {
        let waits =
            |it: &mut LeaderStatus| it.lost_reason.is_none() && !it.lease.is_valid(clock::ns_since_boot());
        let timeout = Duration::from_nanos(self.timing.takeover_ns);
        let (status, waited) = self
            .status_changed
            .wait_timeout_while(self.status(), timeout, waits)
            .unwrap_or_else(PoisonError::into_inner);
        match &status.lost_reason {
            Some(why) => Err(why.clone()),
            None if waited.timed_out() => {
                Err("no commit is confirmed: etcd has no quorum, or a disk hangs".to_owned())
            }
            None => Ok(()),
        }
    }

    /// Commits journal records, possibly none, to the log in etcd, and sets the state of the leader's term to `term`.
    /// Repeats the request until etcd answers.
    pub fn commit(&self, records: Vec<(u16, Vec<u8>)>, term: LeaderTerm) -> Result<(), String> {
        let mut log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        let (old, deaf) = match &*self.status() {
            LeaderStatus { lost_reason: Some(why), .. } => return Err(why.clone()),
            LeaderStatus { head, deaf_members: deaf, .. } => (head.clone(), deaf.clone()),
        };
        let new = LogHead {
            term,
            isolated_members: deaf,
            ..old.after_commit(records.len() as u64, log_entry_bytes(&records), clock::now())
        };
        let span = CommitSpan::new(Some(&old), old.end.position, &new);
        let entry = if records.is_empty() { None } else { Some(EtcdLogEntry { span, records }) };
        let sent = clock::ns_since_boot();
        let result = self.retry_commit(sent, || log.commit(Some(&old), &new, entry.as_ref()));
        let status = &mut *self.status();
        match &result {
            Ok(()) if new.term == LeaderTerm::Held => status.lease.on_commit_confirmed(sent),
            Ok(()) => status.lost_reason = Some("it has given up the leadership".to_owned()),
            Err(why) => status.lost_reason = Some(why.clone()),
        }
        status.head = new;
        self.status_changed.notify_all();
        result
    }

    fn retry_commit(
        &self,
        sent: Tick,
        mut commit: impl FnMut() -> Result<HeadSwapOutcome, super::log::EtcdLogError>,
    ) -> Result<(), String> {
        loop {
            match commit() {
                Ok(HeadSwapOutcome::Done) => return Ok(()),
                Ok(HeadSwapOutcome::Conflict(Some(head))) if head.member != self.status().head.member => {
                    return Err(format!("{} has taken over", head.member));
                }
                Ok(HeadSwapOutcome::Conflict(_)) => {
                    return Err("the head of etcd's log was changed or lost".to_owned());
                }
                Err(error) if clock::ns_since_boot() - sent >= self.timing.takeover_ns => {
                    return Err(format!("no commit is confirmed: {error}"));
                }
                Err(error) => debug!("a commit is repeated: {error}"),
            }
            std::thread::sleep(Duration::from_nanos(self.timing.poll_ns() / 4));
        }
    }
}

/// Mirrors the store's records into the etcd log.
pub struct EtcdMirror(pub Arc<FailoverLeader>);

impl JournalMirror for EtcdMirror {
    fn commit(&mut self, records: &mut dyn Iterator<Item = (u16, &[u8])>) -> Result<(), String> {
        let mut part = Vec::new();
        let mut bytes = 0;
        for (kind, payload) in records {
            let framed = payload.len() + 6;
            if bytes > 0 && bytes + framed > COMMIT_BYTES_MAX {
                self.0.commit(std::mem::take(&mut part), LeaderTerm::Held)?;
                bytes = 0;
            }
            part.push((kind, payload.to_vec()));
            bytes += framed;
        }
        self.0.commit(part, LeaderTerm::Held)
    }
}
