//! The journalled list of the `--notify` commands whose jobs are still to be submitted.

use crate::daemon::clock;
use crate::daemon::error::DaemonError;
use crate::daemon::journal::SchedulerJournal;
use dc_model::cluster::{ClusterRecord, ResourceRequest};
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use dc_model::{JobId, Record, Tick, notify};
use std::collections::{BTreeMap, BTreeSet};
use tracing::warn;

/// Journal record type of a job's pending `--notify` command.
pub const NOTIFICATION_RECORD_TYPE: u16 = 63;
/// If the job that runs a `--notify` command is refused, it is submitted again at this interval for an hour.
const NOTIFY_RETRY_INTERVAL_NS: u64 = 10_000_000_000;
const NOTIFY_SUBMIT_TRIES_MAX: u32 = 360;

/// Names the notification of one end of a job. A script that is requeued after its end has another end.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct NotificationId(u64);

impl NotificationId {
    /// The job's number has the low bits, and the count of its reruns the others.
    const JOB_BITS: u32 = 40;

    pub fn new(job: JobId, reruns: u64) -> Self {
        Self(job.0 | reruns << Self::JOB_BITS)
    }

    fn job(self) -> JobId {
        JobId(self.0 & ((1 << Self::JOB_BITS) - 1))
    }
}

/// Encodes the journal record of a notification that is due once the job has ended.
pub fn encode_notification_record(
    id: NotificationId,
    uid: u32,
    wants: &ResourceRequest,
    record: &[u8],
) -> (u16, Vec<u8>) {
    let mut w = ByteWriter::new();
    w.u64(id.0);
    w.u32(uid);
    w.bytes(&wants.to_bytes());
    w.raw(record);
    (NOTIFICATION_RECORD_TYPE, w.bytes)
}

#[derive(Clone, Debug)]
pub struct NotifyJob {
    pub uid: u32,
    pub wants: ResourceRequest,
    pub record: Vec<u8>,
}

/// A notification whose job is to be submitted.
#[derive(Clone, Copy)]
pub struct DueNotification {
    id: NotificationId,
    refusals: u32,
}

impl DueNotification {
    /// The key of the submission, by which a replay knows that the notification is done.
    pub fn key(self) -> [u8; 16] {
        let mut key = [0; 16];
        key[..8].copy_from_slice(notify::NOTIFY_KEY_PREFIX);
        key[8..].copy_from_slice(&self.id.0.to_le_bytes());
        key
    }

    /// Has a refused submission tried again later, or gives it up.
    pub fn on_refused(self, journal: &mut SchedulerJournal, uid: u32, why: &str) -> Result<(), DaemonError> {
        let Self { id, refusals } = self;
        if refusals < NOTIFY_SUBMIT_TRIES_MAX {
            journal.notifications_mut().submit_queue.insert((
                clock::now() + NOTIFY_RETRY_INTERVAL_NS,
                id,
                refusals + 1,
            ));
            return Ok(());
        }
        warn!(job = %id.job(), uid, "its --notify command was refused for an hour, and will not run: {why}");
        journal.append_aux_record((NOTIFICATION_RECORD_TYPE, id.0.to_le_bytes().to_vec()))
    }
}

#[derive(Default, Debug)]
pub struct PendingNotifications {
    /// The notification just journalled. It is confirmed or dropped by the next decision.
    announced: Option<(NotificationId, NotifyJob)>,
    by_id: BTreeMap<NotificationId, NotifyJob>,
    /// Next submission time, id and number of refusals of each notification. Not durable.
    submit_queue: BTreeSet<(Tick, NotificationId, u32)>,
}

impl PendingNotifications {
    /// Applies a journal record about a job's `--notify` command. A record with only the id abandons that command.
    pub fn on_aux_record(&mut self, payload: &[u8]) -> Result<(), DecodeError> {
        let r = &mut ByteReader::new(payload);
        let id = NotificationId(r.u64()?);
        self.by_id.remove(&id);
        if !r.rest().is_empty() {
            let uid = r.u32()?;
            let wants = ResourceRequest::from_bytes(r.bytes()?)?;
            self.announced = Some((id, NotifyJob { uid, wants, record: r.rest().to_vec() }));
        }
        Ok(())
    }

    pub fn on_decision(&mut self, decision: &ClusterRecord) {
        let announced = self.announced.take();
        match decision {
            ClusterRecord::Job { job, record: Record::Ended { .. } } => {
                self.add(announced.filter(|(id, _)| id.job() == *job))
            }
            ClusterRecord::Submitted { key, uid, .. } => {
                if let Some(id) = key
                    .strip_prefix(notify::NOTIFY_KEY_PREFIX)
                    .and_then(|id| ByteReader::new(id).u64().ok())
                    .map(NotificationId)
                    && matches!(self.by_id.get(&id), Some(pending) if pending.uid == *uid)
                {
                    self.by_id.remove(&id);
                }
            }
            _ => {}
        }
    }

    fn add(&mut self, announced: Option<(NotificationId, NotifyJob)>) {
        self.submit_queue.extend(announced.iter().map(|(id, _)| (0, *id, 0)));
        self.by_id.extend(announced);
    }

    pub fn next_submission_due(&self) -> Option<Tick> {
        self.submit_queue.first().map(|(due, ..)| *due)
    }

    /// Takes the next notification off the schedule, if it is due.
    pub fn take_due(&mut self) -> Option<DueNotification> {
        if self.next_submission_due()? > clock::now() {
            return None;
        }
        let (_, id, refusals) = self.submit_queue.pop_first()?;
        Some(DueNotification { id, refusals })
    }

    /// The job that runs a notification's command; `None` if it has been submitted.
    pub fn job_of(&self, due: DueNotification) -> Option<NotifyJob> {
        self.by_id.get(&due.id).cloned()
    }

    pub fn encode(&self, w: &mut ByteWriter) {
        w.u32(self.by_id.len() as u32);
        for (id, pending) in &self.by_id {
            let (_, payload) = encode_notification_record(*id, pending.uid, &pending.wants, &pending.record);
            w.bytes(&payload);
        }
    }

    pub fn decode(r: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        let mut all = Self::default();
        for _ in 0..r.count(4)? {
            all.on_aux_record(r.bytes()?)?;
            let announced = all.announced.take();
            all.add(announced);
        }
        Ok(all)
    }
}
