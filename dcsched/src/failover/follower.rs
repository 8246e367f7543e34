//! Reads the log into a standby's copy, and claims the leadership when the core's rules allow it.

use super::copy::StateCopy;
use super::log::{Entry, LogError, Swapped, entry_bytes};
use super::member::Member;
use crate::daemon::{Failed, clock};
use dc_model::Tick;
use dcsched_core::date;
use dcsched_core::failover::{Fault, Head, Point, Span, Standby, Step};
use dcsched_store::{TYPE_EPOCH, epoch_payload};

/// Target size of one read of the log. The number of entries to request is derived from the sizes of the last ones.
const READ_BYTES: u64 = 2 << 20;
const READ_ENTRIES_MAX: u32 = 1024;
/// Attempts per claim, since a response may be lost.
const CLAIM_TRIES: usize = 3;

/// The result of reading the etcd log once.
pub enum Polled {
    /// More entries are waiting.
    Behind,
    Waits,
    /// The leadership may be claimed by replacing this head, which may be absent.
    Free(Option<Head>),
    NoAnswer(LogError),
}

/// A claim that etcd has confirmed.
pub struct Claimed {
    pub head: Head,
    pub sent: Tick,
    /// The boot and the offset of the time axis.
    pub axis: ([u8; 16], u64),
}

pub struct Follower {
    pub member: Member,
    pub copy: StateCopy,
    pub standby: Standby,
    /// The end of the standby's journal, once the log has confirmed it.
    has: Option<Point>,
    read_entries: u32,
    report_due: Tick,
}

impl Follower {
    pub fn new(member: Member, copy: StateCopy) -> Result<Self, Failed> {
        let run = getrandom::u64().map_err(|error| Failed::System(format!("getrandom: {error}")))?;
        let standby = Standby::new(member.name.clone(), run.max(1), member.timing);
        Ok(Self { member, copy, standby, has: None, read_entries: 1, report_due: 0 })
    }

    /// Reads the log once, and applies what is new.
    pub fn poll(&mut self) -> Result<Polled, Failed> {
        self.member.maybe_reread();
        let behind =
            self.standby.head().map(|head| head.end.bytes.saturating_sub(self.has.unwrap_or_default().bytes));
        let expected_bytes = behind.unwrap_or(0).min(READ_BYTES);
        let (head, entries) =
            match self.member.log.read(self.copy.own().at.record, self.read_entries, expected_bytes) {
                Ok(read) => read,
                Err(error @ LogError::Value(_)) => return Err(Failed::Begin(error.to_string())),
                Err(error) => {
                    self.read_entries = 1;
                    return Ok(Polled::NoAnswer(error));
                }
            };
        let now = clock::since_boot();
        let mut step = self.standby.on_head(now, head.as_ref(), self.copy.own());
        if step == Step::Read {
            self.apply(&entries)?;
            step = self.standby.on_head(now, head.as_ref(), self.copy.own());
        }
        Ok(match step {
            Step::Stop(fault) => return Err(self.failed(&fault)),
            Step::Claim => Polled::Free(head),
            Step::Read => Polled::Behind,
            Step::Wait => {
                head.iter().try_for_each(|head| self.copy.join(head.end.at.epoch, head.run))?;
                self.has = head.map(|head| head.end);
                Polled::Waits
            }
        })
    }

    fn apply(&mut self, entries: &[Entry]) -> Result<(), Failed> {
        let mut own = self.copy.own();
        let Some(last) = entries.last() else { return Err(self.failed(&Fault::Gap)) };
        for of_epoch in entries.chunk_by(|a, b| a.span.end.at.epoch == b.span.end.at.epoch) {
            let mut skipped = 0;
            for Entry { span, records } in of_epoch {
                skipped += Standby::overlap(own, *span).map_err(|fault| self.failed(&fault))?;
                if span.end.at.record - span.before.record != records.len() as u64 {
                    return Err(self.failed(&Fault::Diverged));
                }
                (own.at, own.run) = (span.end.at, span.run);
            }
            self.copy.append(of_epoch, skipped as usize)?;
        }
        if self.has.replace(last.span.end).is_none_or(|old| old.at.epoch != own.at.epoch) {
            self.report_due = 0;
        }
        let bytes: u64 = entries.iter().map(|entry| entry_bytes(&entry.records)).sum();
        let fitting = READ_BYTES * entries.len() as u64 / bytes.max(1);
        self.read_entries = fitting.clamp(1, (4 * self.read_entries).min(READ_ENTRIES_MAX).into()) as u32;
        Ok(())
    }

    /// Publishes the standby's position once per heartbeat. A failure shows at the next read.
    pub fn maybe_report(&mut self) {
        let now = clock::since_boot();
        if let Some((has, head)) = self.has.zip(self.standby.head()).filter(|_| now >= self.report_due) {
            self.report_due = now + self.member.timing.beat_ns();
            let date_ns = clock::offset_ns(self.copy.replay.noted.ledger.clock());
            let own_ns = clock::own_offset_ns(self.standby.tick_min(now));
            // An older leader cannot read a report that has this field, so a right clock leaves it out.
            let ahead_ns = if date::agree(own_ns, date_ns) { 0 } else { own_ns.saturating_sub(date_ns) };
            let _ = self.member.report(has, head.end.tick, ahead_ns / 1_000_000_000);
        }
    }

    /// Tries to replace the head, and to begin the next epoch. If the answers are lost although the claim was
    /// applied, this member reads the claim like another's.
    pub fn claim(&mut self, old: Option<&Head>) -> Result<Result<Option<Claimed>, LogError>, Failed> {
        let (own, sent) = (self.copy.own(), clock::since_boot());
        let noted = self.copy.replay.noted.ledger.clock();
        let axis = clock::set_axis(self.copy.replay.core.axis(), noted, self.standby.tick_min(sent));
        // A copy of this state that continues alone never reaches the epochs of a new log.
        let first_epoch = self.copy.replica.next_epoch()?.max(clock::epoch_of_day());
        let mut head = self
            .standby
            .claim(own, first_epoch, clock::now())
            .ok_or_else(|| Failed::Begin("the cluster has no number left for another epoch".to_owned()))?;
        let records = vec![(TYPE_EPOCH, epoch_payload(head.end.at.epoch))];
        head.end.bytes += entry_bytes(&records);
        let entry = Entry { span: Span::of(self.standby.head(), own.at, &head), records };
        let mut commit = || self.member.log.commit(old, &head, Some(&entry));
        match (1..CLAIM_TRIES).find_map(|_| commit().ok()).map_or_else(commit, Ok) {
            Ok(Swapped::Done) => {
                self.copy.append(&[entry], 0)?;
                Ok(Ok(Some(Claimed { head, sent, axis })))
            }
            Ok(Swapped::Lost(_)) => Ok(Ok(None)),
            Err(error) => Ok(Err(error)),
        }
    }

    fn failed(&self, fault: &Fault) -> Failed {
        const REPLACE: &str = "move its files away, and run dcsched restore --standby with a new backup";
        const RESET: &str = "stop all dcscheds, and run dcsched failover off --force on the last leader";
        let record = self.copy.own().at.record;
        Failed::Begin(match fault {
            Fault::NoLog => format!(
                "etcd has no log of this cluster: check failover.etcd and cluster.name; if etcd has lost its data, {RESET}"
            ),
            Fault::OtherCluster => format!(
                "etcd has the log of another cluster with this name: change cluster.name, or if this host is to join that cluster, {REPLACE}"
            ),
            Fault::Ended(member) => {
                format!("fail-over was turned off on {member}, so this state is out of date: {REPLACE}")
            }
            Fault::SameName => format!(
                "another dcsched leads as {}: give each its own name in [failover], or leave it out",
                self.member.name
            ),
            Fault::Ahead if !self.copy.own().is_member => format!(
                "this state was restored or has run alone, and etcd has an older log: to join the others, {REPLACE}; to replace them, stop them and run dcsched failover off --force here"
            ),
            Fault::Ahead => format!(
                "this state has record {record}, which etcd's log lacks: etcd was rolled back; {RESET}"
            ),
            Fault::Gap => {
                format!("etcd's log does not reach back to record {record} of this state: {REPLACE}")
            }
            Fault::Diverged => format!("this state differs from etcd's log at record {record}: {REPLACE}"),
        })
    }
}
