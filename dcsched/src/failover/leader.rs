//! The leader's side of the log: commits the journal's records to etcd, and knows whether it may still act.

use super::follower::Claimed;
use super::log::{Entry, Log, Swapped, entry_bytes};
use super::member::Member;
use crate::daemon::clock;
use dc_model::Tick;
use dc_model::cluster::members;
use dcsched_core::failover::{Head, Lease, Span, Term, Timing};
use dcsched_store::{Mirror, PAYLOAD_BYTES_MAX};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tracing::debug;

/// Limit on the record bytes in one commit, unless it has a single record: etcd refuses requests above 1.5 MiB.
const COMMIT_BYTES_MAX: usize = PAYLOAD_BYTES_MAX / 2;

/// State shared by the leader's threads.
#[derive(Debug)]
pub struct Status {
    pub lease: Lease,
    /// The last head that etcd has confirmed.
    pub head: Head,
    /// Members that could not hear most nodes while leading, for the next commit.
    pub deaf: Vec<String>,
    /// Why the leadership is lost.
    pub lost: Option<String>,
    /// The event loop is running and requests its own commits.
    pub has_begun: bool,
    /// A signal has asked the process to end.
    pub is_ending: bool,
    pub members: Vec<members::Member>,
    /// A member whose lag has filled the log.
    pub blocked_by: Option<String>,
    /// The bytes of the log that etcd keeps.
    pub kept_bytes: u64,
}

#[derive(Debug)]
pub struct Leader {
    pub timing: Timing,
    /// Held during a commit.
    pub log: Mutex<Log>,
    status: Mutex<Status>,
    news: Condvar,
}

impl Leader {
    pub fn new(member: &Member, claimed: &Claimed) -> Arc<Self> {
        let status = Status {
            lease: Lease::new(member.timing, claimed.sent),
            head: claimed.head.clone(),
            deaf: claimed.head.deaf.clone(),
            lost: None,
            has_begun: false,
            is_ending: false,
            members: Vec::new(),
            blocked_by: None,
            kept_bytes: 0,
        };
        let (log, status) = (Mutex::new(member.log.clone()), Mutex::new(status));
        Arc::new(Self { timing: member.timing, log, status, news: Condvar::new() })
    }

    pub fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until this member may act. A commit must be under way if its lease has ended.
    ///
    /// # Errors
    /// Returns the reason why this member must step down.
    pub fn wait_for_lease(&self) -> Result<(), String> {
        let waits = |it: &mut Status| it.lost.is_none() && !it.lease.holds(clock::since_boot());
        let patience = Duration::from_nanos(self.timing.takeover_ns);
        let (status, waited) = self
            .news
            .wait_timeout_while(self.status(), patience, waits)
            .unwrap_or_else(PoisonError::into_inner);
        match &status.lost {
            Some(why) => Err(why.clone()),
            None if waited.timed_out() => {
                Err("no commit is confirmed: etcd has no quorum, or a disk hangs".to_owned())
            }
            None => Ok(()),
        }
    }

    /// Commits records, which may be none, with a term. Repeats the request until etcd answers.
    pub fn commit(&self, records: Vec<(u16, Vec<u8>)>, term: Term) -> Result<(), String> {
        let mut log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        let (old, deaf) = match &*self.status() {
            Status { lost: Some(why), .. } => return Err(why.clone()),
            Status { head, deaf, .. } => (head.clone(), deaf.clone()),
        };
        let new = Head { term, deaf, ..old.after(records.len() as u64, entry_bytes(&records), clock::now()) };
        let span = Span::of(Some(&old), old.end.at, &new);
        let entry = (!records.is_empty()).then_some(Entry { span, records });
        let sent = clock::since_boot();
        let result = self.repeat(sent, || log.commit(Some(&old), &new, entry.as_ref()));
        let status = &mut *self.status();
        match &result {
            Ok(()) if new.term == Term::Held => status.lease.on_confirmed(sent),
            Ok(()) => status.lost = Some("it has given up the leadership".to_owned()),
            Err(why) => status.lost = Some(why.clone()),
        }
        status.head = new;
        self.news.notify_all();
        result
    }

    fn repeat(
        &self,
        sent: Tick,
        mut commit: impl FnMut() -> Result<Swapped, super::log::LogError>,
    ) -> Result<(), String> {
        loop {
            match commit() {
                Ok(Swapped::Done) => return Ok(()),
                Ok(Swapped::Lost(Some(head))) if head.member != self.status().head.member => {
                    return Err(format!("{} has taken over", head.member));
                }
                Ok(Swapped::Lost(_)) => return Err("the head of etcd's log was changed or lost".to_owned()),
                Err(error) if clock::since_boot() - sent >= self.timing.takeover_ns => {
                    return Err(format!("no commit is confirmed: {error}"));
                }
                Err(error) => debug!("a commit is repeated: {error}"),
            }
            std::thread::sleep(Duration::from_nanos(self.timing.poll_ns() / 4));
        }
    }
}

/// Mirrors the store's records into the etcd log.
pub struct ToLog(pub Arc<Leader>);

impl Mirror for ToLog {
    fn commit(&mut self, records: &mut dyn Iterator<Item = (u16, &[u8])>) -> Result<(), String> {
        let (mut part, mut bytes) = (Vec::new(), 0);
        for (kind, payload) in records {
            let framed = payload.len() + 6;
            if bytes > 0 && bytes + framed > COMMIT_BYTES_MAX {
                self.0.commit(std::mem::take(&mut part), Term::Held)?;
                bytes = 0;
            }
            part.push((kind, payload.to_vec()));
            bytes += framed;
        }
        self.0.commit(part, Term::Held)
    }
}
