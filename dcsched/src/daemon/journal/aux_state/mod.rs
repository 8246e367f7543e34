//! Durable state outside the core: the usage ledger, job histories, crontabs, pending notifications, signals, alarms,
//! users' groups and accounts. Its auxiliary records are interleaved with the decisions in the journal, and its bytes
//! follow the core's in a snapshot.

pub mod alarms;
pub mod definitions;
pub mod groups;
pub mod notifications;
pub mod pending_signals;
pub mod sent_signals;

use crate::cron::tables::{self, CronTables};
use alarms::DurableAlarmState;
use dc_model::SegmentedBuffer;
use dc_model::cluster::{ClusterRecord, ResourceRequest, RunId};
use dc_model::codec::{ByteLayout, ByteReader, DecodeError};
use dc_model::stored::StoredFormat;
use dcsched_accounting::history::{JOB_RECORD_BYTES_MAX, JobHistories, SubmittedJob};
use dcsched_accounting::ledger::UsageLedger;
use dcsched_accounting::record;
use dcsched_accounting::record::{AccountingRecord, HistoryRecord};
use dcsched_core::cluster::Cluster;
use definitions::{DEFINITIONS_RECORD_TYPE, DefinitionTable};
use groups::{USER_GROUPS_RECORD_TYPE, UserGroupTable};
use notifications::PendingNotifications;
use pending_signals::{DELIVERED_SIGNALS_RECORD_TYPE, PENDING_SIGNAL_RECORD_TYPE, PendingSignals};
use sent_signals::{SENT_SIGNAL_RECORD_TYPE, SentSignals};

/// Trailer of a snapshot that includes auxiliary state. A byte with the version follows, which is the lowest that has
/// all parts in use. docs/design/accounting.md lists the parts of each version.
const AUX_SNAPSHOT_MAGIC: &[u8] = b"dcnotes";

/// The name of an auxiliary record type; `None` for other types.
pub fn aux_record_name(kind: u16) -> Option<&'static str> {
    match kind {
        tables::CRONTAB_INSTALLED_RECORD_TYPE => Some("cron-table"),
        tables::CRON_RAN_RECORD_TYPE => Some("cron-run"),
        notifications::NOTIFICATION_RECORD_TYPE => Some("notification"),
        USER_GROUPS_RECORD_TYPE => Some("user-groups"),
        DEFINITIONS_RECORD_TYPE => Some("definitions"),
        SENT_SIGNAL_RECORD_TYPE => Some("sent-signal"),
        PENDING_SIGNAL_RECORD_TYPE => Some("pending-signal"),
        DELIVERED_SIGNALS_RECORD_TYPE => Some("delivered-signals"),
        alarms::ALARM_RECORD_TYPE => Some("alarm"),
        alarms::BACKUP_TIMES_RECORD_TYPE => Some("backup"),
        crate::daemon::replication::keys::KEY_FILE_CHANGE_RECORD_TYPE => Some("keys"),
        _ if record::HISTORY_RECORD_KINDS.contains(&kind) => Some("history"),
        _ if record::ACCOUNTING_RECORD_KINDS.contains(&kind) => Some("books"),
        _ => None,
    }
}

/// Encodes a request without the parts that only a run needs. The state that a job resumes from stays if it is small,
/// since its decisions build on it.
pub fn request_for_history(request: &ResourceRequest) -> Vec<u8> {
    let is_small = request.resume_state.len() <= JOB_RECORD_BYTES_MAX;
    let resume_state = if is_small { request.resume_state.clone() } else { Vec::new() };
    ResourceRequest { inputs: Vec::new(), resume_state, ..request.clone() }.to_bytes()
}

#[derive(Default, Debug)]
pub struct AuxiliaryJournalState {
    pub ledger: UsageLedger,
    pub histories: JobHistories,
    pub groups: UserGroupTable,
    pub definitions: DefinitionTable,
    pub sent_signals: SentSignals,
    pub pending_signals: PendingSignals,
    pub cron: CronTables,
    pub notifications: PendingNotifications,
    pub alarms: DurableAlarmState,
}

impl AuxiliaryJournalState {
    /// Applies a record if it is an auxiliary record.
    pub fn on_record(&mut self, kind: u16, payload: &[u8]) -> Result<(), DecodeError> {
        match kind {
            tables::CRONTAB_INSTALLED_RECORD_TYPE => self.cron.apply_installed_record(payload),
            tables::CRON_RAN_RECORD_TYPE => self.cron.apply_ran_record(payload),
            USER_GROUPS_RECORD_TYPE => self.groups.on_aux_record(payload),
            DEFINITIONS_RECORD_TYPE => self.definitions.on_aux_record(payload),
            SENT_SIGNAL_RECORD_TYPE => self.sent_signals.on_aux_record(payload),
            PENDING_SIGNAL_RECORD_TYPE | DELIVERED_SIGNALS_RECORD_TYPE => {
                self.pending_signals.on_aux_record(kind, payload)
            }
            notifications::NOTIFICATION_RECORD_TYPE => self.notifications.on_aux_record(payload),
            alarms::ALARM_RECORD_TYPE | alarms::BACKUP_TIMES_RECORD_TYPE => {
                self.alarms.on_aux_record(kind, payload)
            }
            _ if record::ACCOUNTING_RECORD_KINDS.contains(&kind) => {
                let record = AccountingRecord::decode(kind, payload)?;
                if let AccountingRecord::Booked { count } = record {
                    let written = self.ledger.unwritten_entries().iter().take(count as usize);
                    for entry in written.filter(|entry| entry.run == 0) {
                        self.histories.on_written(RunId::of_entry(entry));
                    }
                }
                self.ledger.on_accounting_record(record);
                Ok(())
            }
            _ if record::HISTORY_RECORD_KINDS.contains(&kind) => {
                HistoryRecord::decode(kind, payload).map(|record| self.histories.on_history_record(record))
            }
            _ => Ok(()),
        }
    }

    pub fn on_decision(&mut self, decision: &ClusterRecord) {
        self.ledger.on_decision(decision);
        self.notifications.on_decision(decision);
        self.sent_signals.on_decision(decision);
        self.pending_signals.on_decision(decision);
    }

    /// Adds a decision to its job's history. `core` must still have the job's whole record.
    pub fn add_to_history(&mut self, decision: &ClusterRecord, core: &Cluster) {
        let ClusterRecord::Job { job, record } = decision else { return };
        let submitted = || {
            let Some((request, bytes)) = core.tables().submitted_job(*job) else {
                return SubmittedJob::default();
            };
            let job_record = dc_spool::job::abridge_for_history(&bytes, JOB_RECORD_BYTES_MAX);
            SubmittedJob { request: request_for_history(request), job_record }
        };
        self.histories.on_decision(*job, record, dc_spool::journal::to_payload, submitted);
    }

    /// Appends the auxiliary state to the core's encoded state.
    pub fn append_to_snapshot(&self, mut state: SegmentedBuffer) -> SegmentedBuffer {
        let core_bytes = state.len() as u64;
        let w = state.writer();
        StoredFormat::put(&self.ledger, w);
        let version = if self.histories.is_empty() { 1 + u8::from(!self.ledger.bills.is_empty()) } else { 3 };
        let version = if self.groups.is_empty() && self.ledger.released_ms.is_empty() { version } else { 4 };
        let version = if self.ledger.reruns.is_empty() { version } else { 5 };
        let version = if self.definitions.version() == 0 { version } else { 6 };
        let version =
            if self.sent_signals.is_empty() && self.pending_signals.is_empty() { version } else { 7 };
        let version = if self.ledger.cancelled_tasks.is_empty() { version } else { 8 };
        if version > 1 {
            StoredFormat::put(&self.ledger.bills, w);
        }
        if version > 2 {
            StoredFormat::put(&self.histories, w);
        }
        if version > 3 {
            self.groups.encode(w);
            StoredFormat::put(&self.ledger.released_ms, w);
        }
        if version > 4 {
            StoredFormat::put(&self.ledger.reruns, w);
        }
        if version > 5 {
            self.definitions.encode(w);
        }
        if version > 6 {
            self.sent_signals.encode(w);
            self.pending_signals.encode(w);
        }
        if version > 7 {
            StoredFormat::put(&self.ledger.cancelled_tasks, w);
        }
        self.cron.encode(w);
        self.notifications.encode(w);
        self.alarms.encode(w);
        w.u64(core_bytes);
        w.raw(AUX_SNAPSHOT_MAGIC);
        w.u8(version);
        state
    }

    /// Splits a snapshot into the scheduler core's bytes and the decoded auxiliary state. The first release wrote only
    /// the former.
    pub fn split_snapshot(state: &[u8]) -> Result<(&[u8], Self), DecodeError> {
        let trailer =
            state.split_last().map(|(version, rest)| (*version, rest.strip_suffix(AUX_SNAPSHOT_MAGIC)));
        let Some((version @ 1..=8, Some(rest))) = trailer else { return Ok((state, Self::default())) };
        let (both, core_bytes) = rest.split_last_chunk().ok_or(DecodeError::Truncated)?;
        let r = &mut ByteReader::new(both);
        let core = r.raw(u64::from_le_bytes(*core_bytes) as usize)?;
        let mut ledger: UsageLedger = StoredFormat::get(r)?;
        if version > 1 {
            ledger.bills = StoredFormat::get(r)?;
        }
        let histories = if version > 2 { StoredFormat::get(r)? } else { JobHistories::default() };
        let mut groups = UserGroupTable::default();
        if version > 3 {
            groups = UserGroupTable::decode(r)?;
            ledger.released_ms = StoredFormat::get(r)?;
        }
        if version > 4 {
            ledger.reruns = StoredFormat::get(r)?;
        }
        let definitions = if version > 5 { DefinitionTable::decode(r)? } else { DefinitionTable::default() };
        let sent_signals = if version > 6 { SentSignals::decode(r)? } else { SentSignals::default() };
        let pending_signals =
            if version > 6 { PendingSignals::decode(r)? } else { PendingSignals::default() };
        if version > 7 {
            ledger.cancelled_tasks = StoredFormat::get(r)?;
        }
        let aux_state = Self {
            definitions,
            sent_signals,
            pending_signals,
            ledger,
            histories,
            groups,
            cron: CronTables::decode(r)?,
            notifications: PendingNotifications::decode(r)?,
            alarms: DurableAlarmState::decode(r)?,
        };
        r.expect_end()?;
        Ok((core, aux_state))
    }
}

#[cfg(test)]
mod tests {
    use super::pending_signals::{NumberedSignal, PendingSignal, UserSignal};
    use super::sent_signals::SentSignal;
    use super::*;
    use dc_model::JobId;
    use dc_model::Record;
    use dc_model::cluster::cron;
    use dc_model::cluster::definitions::{Definition, DefinitionChange, QosDefinition};
    use dc_model::cluster::query::accounting::AccountingEntry;

    #[test]
    fn aux_state_round_trips_through_snapshot() {
        let entry = cron::CronEntry { line: 2, schedule: "@daily".into(), ..cron::CronEntry::default() };
        let signal = UserSignal { signal: 10, only: None, leaders_only: true, wants_checkpoint: false };
        let signal = NumberedSignal { number: 5, signal };
        let mut aux_state = AuxiliaryJournalState::default();
        for (kind, payload) in [
            tables::encode_installed_record(
                5,
                1000,
                &cron::CronTable { text: "text".into(), entries: vec![entry] },
            ),
            tables::encode_ran_record(
                5,
                0,
                &tables::CronRunHistory { until_s: 2000, job: JobId(3), note: "why".into() },
            ),
            notifications::encode_notification_record(
                notifications::NotificationId::new(JobId(7), 0),
                5,
                &ResourceRequest::default(),
                b"record",
            ),
            alarms::encode_alarm_record(
                alarms::BACKUP_TIMES_RECORD_TYPE,
                &alarms::BackupTimes { taken_s: 8, watched_s: 9 },
            ),
            SentSignal { job: JobId(8), task: None, has_reached_steps: true }.to_record(),
            PendingSignal { job: JobId(8), nodes: vec![1, 2], signal }.to_record(),
            UserGroupTable::record(5, &["hpc".to_owned()].into()),
            DefinitionTable::record(&vec![DefinitionChange::Put(Definition::Qos(QosDefinition::new(
                "q".into(),
            )))]),
            (alarms::ALARM_RECORD_TYPE, [&[1, 2][..], &[0; 24]].concat()),
            AccountingRecord::Billed { job: JobId(8), resources: Default::default() }.encode(),
            AccountingRecord::Closing(vec![AccountingEntry { id: 7, ..AccountingEntry::default() }]).encode(),
        ] {
            aux_state.on_record(kind, &payload).unwrap();
        }
        aux_state.on_decision(&ClusterRecord::Job { job: JobId(7), record: Record::Ended { status: 0 } });
        aux_state.on_decision(&ClusterRecord::Job {
            job: JobId(7),
            record: Record::Requeued { subtask: dc_model::SubtaskId(0) },
        });
        assert!(
            aux_state.ledger.unwritten_entries().len() == 1
                && aux_state.notifications.next_submission_due().is_some()
                && aux_state.cron.next_due_s().is_some()
        );
        let bytes = aux_state.append_to_snapshot(b"core".to_vec().into()).to_vec();
        let (core, again) = AuxiliaryJournalState::split_snapshot(&bytes).unwrap();
        assert_eq!((core, format!("{again:?}")), (&b"core"[..], format!("{aux_state:?}")));
        let released = include_bytes!("../../../../tests/formats/old/cluster.state");
        assert_eq!(AuxiliaryJournalState::split_snapshot(released).unwrap().0, released);
    }
}
