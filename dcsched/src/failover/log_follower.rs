//! Reads the log into a standby's copy, and claims the leadership when the core's rules allow it.

use super::standby_state::{AppendOutcome, StandbyState};
use crate::daemon::replication::leader::LeadershipClaim;
use crate::daemon::replication::log::{EtcdLogEntry, EtcdLogError, HeadSwapOutcome, log_entry_bytes};
use crate::daemon::replication::member::FailoverMember;
use crate::daemon::{DaemonError, clock};
use dc_model::Tick;
use dcsched_core::failover::{CommitSpan, LogHead, LogPoint, Standby, StandbyFault, StandbyStep};
use dcsched_core::wall_clock;
use dcsched_store::{EPOCH_RECORD_TYPE, epoch_payload};

/// Target size of one read of the log in etcd. The number of entries to request is derived from the sizes of the last
/// ones.
const READ_TARGET_BYTES: u64 = 2 << 20;
const READ_ENTRIES_MAX: u32 = 1024;
/// How often the etcd request that claims the leadership is tried, since a response may be lost.
const LEADERSHIP_CLAIM_TRIES: usize = 3;

pub const DATABASE_LOCKED_MESSAGE: &str =
    "another process keeps the accounting database locked: end it, or wait for it";

/// The result of reading the etcd log once.
pub enum LogPollOutcome {
    /// More entries are waiting.
    Behind,
    UpToDate,
    /// The leadership may be claimed by replacing this head of the etcd log, which may be absent.
    Claimable(Option<LogHead>),
    NoAnswer(EtcdLogError),
    /// The next record has to wait until another process unlocks the accounting database.
    DatabaseLocked,
}

pub struct LogFollower {
    pub member: FailoverMember,
    pub copy: StandbyState,
    pub standby: Standby,
    /// The end of the standby's journal, once the log has confirmed it.
    confirmed_end: Option<LogPoint>,
    read_entries: u32,
    report_due: Tick,
}

impl LogFollower {
    pub fn new(member: FailoverMember, copy: StandbyState) -> Result<Self, DaemonError> {
        let run = getrandom::u64().map_err(|error| DaemonError::System(format!("getrandom: {error}")))?;
        let standby = Standby::new(member.name.clone(), run.max(1), member.timing);
        Ok(Self { member, copy, standby, confirmed_end: None, read_entries: 1, report_due: 0 })
    }

    /// Reads the log in etcd once, and applies its new records to the standby's copy of the state.
    pub fn poll(&mut self) -> Result<LogPollOutcome, DaemonError> {
        self.member.reload_config_if_due();
        let behind = self
            .standby
            .head()
            .map(|head| head.end.bytes.saturating_sub(self.confirmed_end.unwrap_or_default().bytes));
        let expected_bytes = behind.unwrap_or(0).min(READ_TARGET_BYTES);
        let (head, entries) = match self.member.log.read(
            self.copy.local_journal_state().position.record,
            self.read_entries,
            expected_bytes,
        ) {
            Ok(read) => read,
            Err(error @ EtcdLogError::Value(_)) => return Err(DaemonError::Startup(error.to_string())),
            Err(error) => {
                self.read_entries = 1;
                return Ok(LogPollOutcome::NoAnswer(error));
            }
        };
        let now = clock::ns_since_boot();
        let mut step = self.standby.on_log_head(now, head.as_ref(), self.copy.local_journal_state());
        if step == StandbyStep::Read {
            if self.apply(&entries)? == AppendOutcome::DatabaseLocked {
                self.read_entries = 1;
                return Ok(LogPollOutcome::DatabaseLocked);
            }
            step = self.standby.on_log_head(now, head.as_ref(), self.copy.local_journal_state());
        }
        Ok(match step {
            StandbyStep::Stop(fault) => return Err(self.fault_to_error(&fault)),
            StandbyStep::Claim => LogPollOutcome::Claimable(head),
            StandbyStep::Read => LogPollOutcome::Behind,
            StandbyStep::Wait => {
                head.iter()
                    .try_for_each(|head| self.copy.mark_as_member(head.end.position.epoch, head.run_id))?;
                self.confirmed_end = head.map(|head| head.end);
                LogPollOutcome::UpToDate
            }
        })
    }

    fn apply(&mut self, entries: &[EtcdLogEntry]) -> Result<AppendOutcome, DaemonError> {
        let mut own = self.copy.local_journal_state();
        let Some(last) = entries.last() else { return Err(self.fault_to_error(&StandbyFault::Gap)) };
        for of_epoch in entries.chunk_by(|a, b| a.span.end.position.epoch == b.span.end.position.epoch) {
            let mut skipped = 0;
            for EtcdLogEntry { span, records } in of_epoch {
                skipped += Standby::records_already_applied(own, *span)
                    .map_err(|fault| self.fault_to_error(&fault))?;
                if span.end.position.record - span.before.record != records.len() as u64 {
                    return Err(self.fault_to_error(&StandbyFault::Diverged));
                }
                own.position = span.end.position;
                own.run_id = span.run_id;
            }
            if self.copy.append(of_epoch, skipped as usize)? == AppendOutcome::DatabaseLocked {
                return Ok(AppendOutcome::DatabaseLocked);
            }
        }
        let old_epoch = self.confirmed_end.replace(last.span.end).map(|old| old.position.epoch);
        if old_epoch != Some(own.position.epoch) {
            self.report_due = 0;
        }
        let bytes: u64 = entries.iter().map(|entry| log_entry_bytes(&entry.records)).sum();
        let fitting = READ_TARGET_BYTES * entries.len() as u64 / bytes.max(1);
        self.read_entries = fitting.clamp(1, (4 * self.read_entries).min(READ_ENTRIES_MAX).into()) as u32;
        Ok(AppendOutcome::Complete)
    }

    /// Publishes the standby's position once per heartbeat. A failure shows at the next read.
    pub fn report_position_if_due(&mut self) {
        let now = clock::ns_since_boot();
        if let Some((has, head)) =
            self.confirmed_end.zip(self.standby.head()).filter(|_| now >= self.report_due)
        {
            self.report_due = now + self.member.timing.heartbeat_ns();
            let date_ns = clock::recorded_offset_ns(self.copy.replay.aux_state.ledger.clock());
            let own_ns = clock::host_offset_ns(self.standby.current_tick_min(now));
            // An older leader cannot read a report that has this field, so a right clock leaves it out.
            let ahead_ns =
                if wall_clock::clocks_agree(own_ns, date_ns) { 0 } else { own_ns.saturating_sub(date_ns) };
            let _ = self.member.publish_report(has, head.end.tick, ahead_ns / 1_000_000_000);
        }
    }

    /// Tries to become the leader by replacing the head of the etcd log, which begins the next epoch. If etcd applied
    /// the request but its answers were lost, this member later reads its own claim like another member's.
    pub fn claim_leadership(
        &mut self,
        old: Option<&LogHead>,
    ) -> Result<Result<Option<LeadershipClaim>, EtcdLogError>, DaemonError> {
        let own = self.copy.local_journal_state();
        let sent = clock::ns_since_boot();
        let recorded_clock = self.copy.replay.aux_state.ledger.clock();
        let axis = clock::init_time_axis(
            self.copy.replay.core.tables().time_axis(),
            recorded_clock,
            self.standby.current_tick_min(sent),
        );
        // A copy of this state that continues alone never reaches the epochs of a new log.
        let first_epoch = self.copy.replica.next_epoch()?.max(clock::epoch_from_wall_clock());
        let mut head = self.standby.claim_leadership(own, first_epoch, clock::now()).ok_or_else(|| {
            DaemonError::Startup("the cluster has no number left for another epoch".to_owned())
        })?;
        let records = vec![(EPOCH_RECORD_TYPE, epoch_payload(head.end.position.epoch))];
        head.end.bytes += log_entry_bytes(&records);
        let entry = EtcdLogEntry { span: CommitSpan::new(self.standby.head(), own.position, &head), records };
        let mut commit = || self.member.log.commit(old, &head, Some(&entry));
        let mut outcome = commit();
        for _ in 1..LEADERSHIP_CLAIM_TRIES {
            if outcome.is_err() {
                outcome = commit();
            }
        }
        match outcome {
            Ok(HeadSwapOutcome::Done) => {
                self.copy.append(&[entry], 0)?;
                Ok(Ok(Some(LeadershipClaim { head, sent, axis })))
            }
            Ok(HeadSwapOutcome::Conflict(_)) => Ok(Ok(None)),
            Err(error) => Ok(Err(error)),
        }
    }

    fn fault_to_error(&self, fault: &StandbyFault) -> DaemonError {
        const REPLACE_STATE_ADVICE: &str =
            "move its files away, and run dcsched restore --standby with a new backup";
        const RESET_FAILOVER_ADVICE: &str =
            "stop all dcscheds, and run dcsched failover off --force on the last leader";
        let record = self.copy.local_journal_state().position.record;
        DaemonError::Startup(match fault {
            StandbyFault::NoLog => format!(
                "etcd has no log of this cluster: check failover.etcd and cluster.name; if etcd has lost its data, {RESET_FAILOVER_ADVICE}"
            ),
            StandbyFault::OtherCluster => format!(
                "etcd has the log of another cluster with this name: change cluster.name, or if this host is to join that cluster, {REPLACE_STATE_ADVICE}"
            ),
            StandbyFault::Ended(member) => {
                format!(
                    "fail-over was turned off on {member}, so this state is out of date: {REPLACE_STATE_ADVICE}"
                )
            }
            StandbyFault::SameName => format!(
                "another dcsched leads as {}: give each its own name in [failover], or leave it out",
                self.member.name
            ),
            StandbyFault::Ahead if !self.copy.local_journal_state().is_member => format!(
                "this state was restored or has run alone, and etcd has an older log: to join the others, {REPLACE_STATE_ADVICE}; to replace them, stop them and run dcsched failover off --force here"
            ),
            StandbyFault::Ahead => format!(
                "this state has record {record}, which etcd's log lacks: etcd was rolled back; {RESET_FAILOVER_ADVICE}"
            ),
            StandbyFault::Gap => {
                format!(
                    "etcd's log does not reach back to record {record} of this state: {REPLACE_STATE_ADVICE}"
                )
            }
            StandbyFault::Diverged => {
                format!("this state differs from etcd's log at record {record}: {REPLACE_STATE_ADVICE}")
            }
        })
    }
}
