//! `--notify` of scripts and detached jobs. The scheduler runs no command: it submits a job of the same user.
//! That submission is journalled ahead of the job's end, so a kill of dcsched neither loses nor repeats it.

use crate::daemon::{Daemon, DaemonError, clock};
use dc_model::cluster::{ClusterRecord, ResourceRequest};
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use dc_model::job::{
    ContentHash, FailurePolicy, FileIdentity, JobOptions, JobRecord, JobSubtasks, OutputTarget, RunInputs,
    StreamOptions,
};
use dc_model::{JobEndState, Record, RestartCauseSet, Tick, notify};
use dcsched_core::cluster::JobId;
use std::collections::{BTreeMap, BTreeSet};
use tracing::warn;

/// Journal record type of a job's pending `--notify` command.
pub const NOTIFICATION_RECORD_TYPE: u16 = 63;
/// If the job that runs a `--notify` command is refused, it is submitted again at this interval for an hour.
const NOTIFY_RETRY_INTERVAL_NS: u64 = 10_000_000_000;
const NOTIFY_SUBMIT_TRIES_MAX: u32 = 360;
const SUBMISSIONS_PER_ITERATION_MAX: usize = 64;
/// Limit on the environment that a `--notify` command inherits. Further variables are left out, so that the
/// notification fits into one journal record.
const ENV_BYTES_MAX: usize = 512 << 10;
/// Shell script that runs the `--notify` command given as `$1`, and writes its output to a file only if there is any.
const NOTIFY_SCRIPT: &str = r#"out=$(/bin/sh -c "$1" 2>&1); status=$?
[ -z "$out" ] || printf '%s\n' "$out" >"dc-$DC_NOTIFY_JOB.notify"; exit $status"#;

/// Encodes the journal record of a notification that is due once the job has ended.
pub fn encode_notification_record(
    job: JobId,
    uid: u32,
    wants: &ResourceRequest,
    record: &[u8],
) -> (u16, Vec<u8>) {
    let mut w = ByteWriter::new();
    w.u64(job);
    w.u32(uid);
    w.bytes(&wants.to_bytes());
    w.raw(record);
    (NOTIFICATION_RECORD_TYPE, w.bytes)
}

#[derive(Clone, Debug)]
struct NotifyJob {
    uid: u32,
    wants: ResourceRequest,
    record: Vec<u8>,
}

#[derive(Default, Debug)]
pub struct PendingNotifications {
    /// The notification just journalled. It is confirmed or dropped by the next decision.
    announced: Option<(JobId, NotifyJob)>,
    by_job: BTreeMap<JobId, NotifyJob>,
    /// Next submission time, job and number of refusals of each notification. Not durable.
    submit_queue: BTreeSet<(Tick, JobId, u32)>,
}

impl PendingNotifications {
    /// Applies a journal record about a job's `--notify` command. A record with only the job id abandons that command.
    pub fn on_aux_record(&mut self, payload: &[u8]) -> Result<(), DecodeError> {
        let r = &mut ByteReader::new(payload);
        let job = r.u64()?;
        self.by_job.remove(&job);
        if !r.rest().is_empty() {
            let (uid, wants) = (r.u32()?, ResourceRequest::from_bytes(r.bytes()?)?);
            self.announced = Some((job, NotifyJob { uid, wants, record: r.rest().to_vec() }));
        }
        Ok(())
    }

    pub fn on_decision(&mut self, decision: &ClusterRecord) {
        let announced = self.announced.take();
        match decision {
            ClusterRecord::Job { job, record: Record::Ended { .. } } => {
                self.add(announced.filter(|it| it.0 == *job))
            }
            ClusterRecord::Submitted { key, uid, .. } => {
                if let Some(job) = key
                    .strip_prefix(notify::NOTIFY_KEY_PREFIX)
                    .and_then(|job| ByteReader::new(job).u64().ok())
                    && self
                        .by_job
                        .get(&job)
                        .is_some_and(|pending_notification| pending_notification.uid == *uid)
                {
                    self.by_job.remove(&job);
                }
            }
            _ => {}
        }
    }

    fn add(&mut self, announced: Option<(JobId, NotifyJob)>) {
        self.submit_queue.extend(announced.iter().map(|(job, _)| (0, *job, 0)));
        self.by_job.extend(announced);
    }

    pub fn next_submission_due(&self) -> Option<Tick> {
        self.submit_queue.first().map(|(due, ..)| *due)
    }

    pub fn encode(&self, w: &mut ByteWriter) {
        w.u32(self.by_job.len() as u32);
        self.by_job.iter().for_each(|(job, it)| {
            w.bytes(&encode_notification_record(*job, it.uid, &it.wants, &it.record).1)
        });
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

/// Builds the record of the job that runs a `--notify` command, in the directory and with the environment of the job
/// that ended.
fn notify_job_record(
    job: JobId,
    of: &JobRecord,
    command: &[u8],
    status: u8,
    state: JobEndState,
) -> JobRecord {
    let mut bytes = 0;
    let inherited = of.env.iter().filter(|var| !var.starts_with(b"DC_NOTIFY_")).take_while(|var| {
        bytes += var.len() + 4;
        bytes <= ENV_BYTES_MAX
    });
    let own = notify::notify_variables(Some(job), &of.name, status, state)
        .map(|(name, value)| format!("{name}={value}").into_bytes());
    let nowhere = Some(OutputTarget::Nowhere);
    JobRecord {
        name: format!("notify-{job}"),
        kernel: FileIdentity { path: "/bin/sh".into(), len_bytes: 0, hash: ContentHash(0) },
        programs: Vec::new(),
        argv: [b"sh", b"-c", NOTIFY_SCRIPT.as_bytes(), b"notify", command].map(<[u8]>::to_vec).into(),
        env: inherited.cloned().chain(own).collect(),
        limits: of.limits.clone(),
        options: JobOptions {
            streams: StreamOptions { stdout: nowhere.clone(), stderr: nowhere, ..StreamOptions::default() },
            failure: FailurePolicy {
                restarts: 0,
                restart_on: RestartCauseSet::NONE,
                ..FailurePolicy::default()
            },
            ..JobOptions::default()
        },
        domain: None,
        subtasks: JobSubtasks::uniform(1, 1, 1).unwrap_or_default(),
        ..of.abridged_for_node()
    }
}

impl Daemon {
    /// Journals a job's `--notify` command, if it has one. Call before the job's end is appended.
    pub(crate) fn journal_notification(
        &mut self,
        job: JobId,
        status: u8,
        state: JobEndState,
    ) -> Result<(), DaemonError> {
        let described =
            self.job_cache.decoded_job(&self.core, job).filter(|it| !it.inputs.notify_command.is_empty());
        let (Some(described), Some(view)) = (described, self.core.jobs().get(job)) else { return Ok(()) };
        let wants = ResourceRequest {
            detached: true,
            time_limit_ns: Some(notify::NOTIFY_TIME_LIMIT_S * 1_000_000_000),
            inputs: RunInputs::default().encode(),
            scheduling: view.resource_request().scheduling.clone(),
            ..ResourceRequest::default()
        };
        let record = dc_spool::job::encode(&notify_job_record(
            job,
            &described.record,
            &described.inputs.notify_command,
            status,
            state,
        ));
        self.append_aux_record(encode_notification_record(job, view.uid(), &wants, &record))
    }

    pub(crate) fn submit_notifications(&mut self) -> Result<(), DaemonError> {
        for _ in 0..SUBMISSIONS_PER_ITERATION_MAX {
            let pending_notification = &mut self.aux_state.notifications;
            if !self.journal.can_accept_jobs()
                || pending_notification.next_submission_due().is_none_or(|due| due > clock::now())
            {
                break;
            }
            let Some((_, job, tries)) = pending_notification.submit_queue.pop_first() else { break };
            let Some(NotifyJob { uid, mut wants, record }) = pending_notification.by_job.get(&job).cloned()
            else {
                continue;
            };
            self.core.admission().clamp_time_limit(uid, &mut wants);
            match self.submit_on_behalf_of(
                uid,
                [*notify::NOTIFY_KEY_PREFIX, job.to_le_bytes()],
                wants,
                &record,
            )? {
                Ok(_) => {}
                Err(_) if tries < NOTIFY_SUBMIT_TRIES_MAX => {
                    self.aux_state.notifications.submit_queue.insert((
                        clock::now() + NOTIFY_RETRY_INTERVAL_NS,
                        job,
                        tries + 1,
                    ));
                }
                Err(why) => {
                    warn!(job, uid, "its --notify command was refused for an hour, and will not run: {why}");
                    self.append_aux_record((NOTIFICATION_RECORD_TYPE, job.to_le_bytes().to_vec()))?;
                }
            }
        }
        Ok(())
    }
}
