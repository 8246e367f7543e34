//! `--notify` of scripts and detached jobs. The scheduler runs no command: it submits a job of the same user.
//! That submission is journalled ahead of the job's end, so a kill of dcsched neither loses nor repeats it.

use super::{Daemon, Failed, clock};
use dc_model::EndState;
use dc_model::cluster::{ClusterRecord, Wants};
use dc_model::codec::{DecodeError, Reader, Writer};
use dc_model::job::{
    ContentHash, FailurePolicy, FileIdentity, JobOptions, JobRecord, OutputTo, RunInputs, StreamOptions,
    Subtasks,
};
use dc_model::{Record, RestartOn, Tick, notify};
use dcsched_core::cluster::JobId;
use std::collections::{BTreeMap, BTreeSet};
use tracing::warn;

/// The record type of a notification.
pub const OWED: u16 = 63;
/// A refused submission is retried at this interval for an hour.
const PAUSE_NS: u64 = 10_000_000_000;
const TRIES_MAX: u32 = 360;
const TURN_MAX: usize = 64;
/// Variables beyond this many bytes are left out, so that the notification fits into one journal record.
const ENV_BYTES_MAX: usize = 512 << 10;
/// Runs the command `$1`; its output gets a file only if there is any.
const SCRIPT: &str = r#"out=$(/bin/sh -c "$1" 2>&1); status=$?
[ -z "$out" ] || printf '%s\n' "$out" >"dc-$DC_NOTIFY_JOB.notify"; exit $status"#;

/// Encodes the journal record of a notification that is due once the job has ended.
pub fn owed(job: JobId, uid: u32, wants: &Wants, record: &[u8]) -> (u16, Vec<u8>) {
    let mut w = Writer::new();
    w.u64(job);
    w.u32(uid);
    w.bytes(&wants.to_bytes());
    w.raw(record);
    (OWED, w.bytes)
}

#[derive(Clone, Debug)]
struct Notification {
    uid: u32,
    wants: Wants,
    record: Vec<u8>,
}

#[derive(Default, Debug)]
pub struct Owed {
    /// The notification just journalled. It is confirmed or dropped by the next decision.
    announced: Option<(JobId, Notification)>,
    by_job: BTreeMap<JobId, Notification>,
    /// Next submission time, job and number of refusals of each notification. Not durable.
    queue: BTreeSet<(Tick, JobId, u32)>,
}

impl Owed {
    /// Applies a notification record. One with only the job id abandons the notification.
    pub fn on_note(&mut self, payload: &[u8]) -> Result<(), DecodeError> {
        let r = &mut Reader::new(payload);
        let job = r.u64()?;
        self.by_job.remove(&job);
        if !r.rest().is_empty() {
            let (uid, wants) = (r.u32()?, Wants::from_bytes(r.bytes()?)?);
            self.announced = Some((job, Notification { uid, wants, record: r.rest().to_vec() }));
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
                if let Some(job) = key.strip_prefix(notify::KEY).and_then(|job| Reader::new(job).u64().ok())
                    && self.by_job.get(&job).is_some_and(|owed| owed.uid == *uid)
                {
                    self.by_job.remove(&job);
                }
            }
            _ => {}
        }
    }

    fn add(&mut self, announced: Option<(JobId, Notification)>) {
        self.queue.extend(announced.iter().map(|(job, _)| (0, *job, 0)));
        self.by_job.extend(announced);
    }

    pub fn due(&self) -> Option<Tick> {
        self.queue.first().map(|(due, ..)| *due)
    }

    pub fn encode(&self, w: &mut Writer) {
        w.u32(self.by_job.len() as u32);
        self.by_job.iter().for_each(|(job, it)| w.bytes(&owed(*job, it.uid, &it.wants, &it.record).1));
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut all = Self::default();
        for _ in 0..r.count(4)? {
            all.on_note(r.bytes()?)?;
            let announced = all.announced.take();
            all.add(announced);
        }
        Ok(all)
    }
}

/// The job that runs the command, in the directory and with the environment of the job that ended.
fn record(job: JobId, of: &JobRecord, command: &[u8], status: u8, state: EndState) -> JobRecord {
    let mut bytes = 0;
    let inherited = of.env.iter().filter(|var| !var.starts_with(b"DC_NOTIFY_")).take_while(|var| {
        bytes += var.len() + 4;
        bytes <= ENV_BYTES_MAX
    });
    let own = notify::variables(Some(job), &of.name, status, state)
        .map(|(name, value)| format!("{name}={value}").into_bytes());
    let nowhere = Some(OutputTo::Nowhere);
    JobRecord {
        name: format!("notify-{job}"),
        kernel: FileIdentity { path: "/bin/sh".into(), len_bytes: 0, hash: ContentHash(0) },
        programs: Vec::new(),
        argv: [b"sh", b"-c", SCRIPT.as_bytes(), b"notify", command].map(<[u8]>::to_vec).into(),
        env: inherited.cloned().chain(own).collect(),
        limits: of.limits.clone(),
        options: JobOptions {
            streams: StreamOptions { stdout: nowhere.clone(), stderr: nowhere, ..StreamOptions::default() },
            failure: FailurePolicy { restarts: 0, restart_on: RestartOn::NONE, ..FailurePolicy::default() },
            ..JobOptions::default()
        },
        domain: None,
        subtasks: Subtasks::plain(1, 1, 1).unwrap_or_default(),
        ..of.of_node()
    }
}

impl Daemon {
    /// Journals a job's `--notify` command, if it has one. Call before the job's end is appended.
    pub(super) fn owe_notification(&mut self, job: JobId, status: u8, state: EndState) -> Result<(), Failed> {
        let described = self.known.described(&self.core, job).filter(|it| !it.inputs.notify.is_empty());
        let (Some(described), Some(view)) = (described, self.core.job(job)) else { return Ok(()) };
        let wants = Wants {
            detached: true,
            time_limit_ns: Some(notify::LIMIT_S * 1_000_000_000),
            inputs: RunInputs::default().encode(),
            ticket: view.wants().ticket.clone(),
            ..Wants::default()
        };
        let record =
            dc_spool::job::encode(&record(job, &described.record, &described.inputs.notify, status, state));
        self.note(owed(job, view.uid(), &wants, &record))
    }

    pub(super) fn submit_notifications(&mut self) -> Result<(), Failed> {
        for _ in 0..TURN_MAX {
            let owed = &mut self.noted.owed;
            if !self.journal.takes_jobs() || owed.due().is_none_or(|due| due > clock::now()) {
                break;
            }
            let Some((_, job, tries)) = owed.queue.pop_first() else { break };
            let Some(Notification { uid, mut wants, record }) = owed.by_job.get(&job).cloned() else {
                continue;
            };
            self.core.fit_time_limit(uid, &mut wants);
            match self.submit_for(uid, [*notify::KEY, job.to_le_bytes()], wants, &record)? {
                Ok(_) => {}
                Err(_) if tries < TRIES_MAX => {
                    self.noted.owed.queue.insert((clock::now() + PAUSE_NS, job, tries + 1));
                }
                Err(why) => {
                    warn!(job, uid, "its --notify command was refused for an hour, and will not run: {why}");
                    self.note((OWED, job.to_le_bytes().to_vec()))?;
                }
            }
        }
        Ok(())
    }
}
