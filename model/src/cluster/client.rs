//! Messages between a user's command and dcsched. A command numbers its requests, and an answer repeats the
//! number; messages about a job to its attached followers carry none.
//!
//! A follower of a job keeps a replica of its durable state: [`ToClient::Records`] brings the job's decisions
//! in order, numbered within the job. After a lost connection it resumes after the last decision it has
//! (`after`).

use super::books::{Entry, Query, Row, Sum};
use super::cron::{self, NextRun};
use super::lists::{get_list, get_option, get_text, get_texts, put_list, put_option, put_text, put_texts};
use super::said::{get_said, put_said};
use super::standing::{Inquiry, QueueRow, ShareRow};
use super::ticket::get_label;
use super::{
    Cancelled, Change, Enrol, JobRow, Kind, NODE_NAME_BYTES_MAX, NodeRow, SUBMIT_BYTES_MAX, Said, SubtaskRow,
    Wants,
};
use crate::codec::{DecodeError, Reader, Writer};
use crate::job::Array;
use crate::{JobUuid, SubtaskId};

/// What a command may send.
pub const FROM_CLIENT: &[Kind] = &[
    (0x40, "submit", SUBMIT_BYTES_MAX + (512 << 10)),
    (0x41, "attach", 64),
    (0x42, "stop", 64),
    (0x43, "signal", 64),
    (0x44, "merged", 64),
    (0x45, "list nodes", 16),
    (0x46, "list jobs", 1 << 20),
    (0x47, "list subtasks", 64),
    (0x48, "drain", 5 << 20),
    (0x49, "explain", 8 << 10),
    (0x4a, "reload", 16),
    (0x4b, "window", 64),
    (0x4c, "results lost", 8 << 20),
    (0x4d, "forget", 5 << 20),
    (0x4e, "cancel", 8 << 20),
    (0x4f, "list held nodes", 16),
    (ENROL, "enrol", 256),
    (0x51, "change", 8 << 20),
    (0x57, "inquire", 8 << 20),
    (0x58, "books", 1 << 20),
    (0x59, "cron", cron::TABLE_BYTES_MAX + 16),
    (0x5b, "cancel tasks", 8 << 20),
    (0x5d, "horizon", 64),
    (0x5f, "results refused", 8 << 20),
];

/// The only kind that submit hosts and nodes may send too.
pub const ENROL: u8 = 0x50;

/// The first version with [`FromClient::ListHeld`] and [`Wants::holds`].
pub const ALLOCATIONS_SINCE: u16 = 5;

/// What dcsched may send to a command.
pub const TO_CLIENT: &[Kind] = &[
    (0x60, "accepted", 64),
    (0x61, "refused", 8 << 10),
    (0x62, "records", 8 << 20),
    (0x63, "report", 8 << 20),
    (0x64, "merge", 64),
    (0x65, "ended", 64),
    (0x66, "nodes", 8 << 20),
    (0x67, "jobs", 8 << 20),
    (0x68, "subtasks", 8 << 20),
    (0x69, "text", 1 << 20),
    (0x6a, "attached", 15 << 20),
    (0x6b, "progress", 512 << 10),
    (0x6c, "cancelled", 15 << 20),
    (0x6e, "labels", 1 << 20),
    (0x6f, "standing", 15 << 20),
    (0x70, "enrolled", 64),
    (0x78, "entries", 15 << 20),
    (0x79, "sums", 15 << 20),
    (0x7a, "next runs", 8 << 20),
];

/// The request number of a [`ToClient::Text`] that warns about a job before it is accepted.
pub const WARNING: u64 = 0;

/// The longest reason of a drain, in bytes.
pub const REASON_BYTES_MAX: usize = 1000;

/// A job, by its number or its uuid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WhichJob {
    Id(u64),
    Uuid(JobUuid),
}

/// A job's decision: spool's number for its kind, and its payload (docs/spool-format.md).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordBytes {
    pub kind: u16,
    pub payload: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FromClient {
    /// Submits a job. The same key again means the same job, so a command that missed the answer can repeat
    /// this.
    Submit {
        request: u64,
        /// 128 random bits, made once for this job.
        key: [u8; 16],
        /// What the job requires of the cluster.
        wants: Box<Wants>,
        /// The job record in spool's format; it contains the job's uuid.
        record: Vec<u8>,
    },
    /// Follows a job, from the decision after `after` on.
    Attach {
        request: u64,
        job: WhichJob,
        /// The last decision that the follower has; 0: none.
        after: u64,
    },
    Stop {
        request: u64,
        job: WhichJob,
        /// 1 time limit, 2 interrupted, 3 signal, 4 broken pipe, 5 error, 6 cancelled.
        reason: u8,
        /// The signal, where that is the reason.
        signal: u8,
    },
    /// Cancels jobs in one step, so that no waiting job starts because another ends.
    Cancel {
        request: u64,
        jobs: Vec<u64>,
        /// Only jobs in one of these states, named as in lists; empty: any state.
        states: Vec<String>,
    },
    /// Cancels tasks of an array. Since version [`ALLOCATIONS_SINCE`].
    CancelTasks {
        request: u64,
        job: u64,
        tasks: Array,
    },
    /// Changes jobs that wait: all of them, or none. Since version [`ALLOCATIONS_SINCE`].
    Change {
        request: u64,
        jobs: Vec<u64>,
        change: Box<Change>,
    },
    /// Sends a signal to all ranks of a job, or to one subtask's. It does not count as a stop by dc: how the
    /// ranks end is judged as if they had not been signalled.
    Signal {
        request: u64,
        job: WhichJob,
        signal: u8,
        subtask: Option<SubtaskId>,
        /// Only to the ranks' first processes, not to their process groups.
        leaders_only: bool,
        /// Whether the ranks are asked for a checkpoint too.
        wants_checkpoint: bool,
    },
    /// The merge requested by [`ToClient::Merge`] has ended.
    Merged {
        job: JobUuid,
        /// 0: all merged files are in place.
        status: u8,
    },
    /// Results that the merge needs are on nodes that are lost: these subtasks are to be computed again.
    ResultsLost {
        job: JobUuid,
        subtasks: Vec<SubtaskId>,
    },
    /// The merge has failed, and refuses these results: a resume is to compute them again. Since version 6.
    ResultsRefused {
        job: JobUuid,
        subtasks: Vec<SubtaskId>,
    },
    ListNodes {
        request: u64,
    },
    /// Lists the nodes of an allocation, with the cores that it holds there. Since version
    /// [`ALLOCATIONS_SINCE`].
    ListHeld {
        request: u64,
        allocation: u64,
    },
    /// Since version [`ALLOCATIONS_SINCE`].
    Inquire {
        request: u64,
        inquiry: Inquiry,
    },
    ListJobs {
        request: u64,
        /// The jobs' numbers; empty: all jobs.
        ids: Vec<u64>,
        /// Whether to include jobs that have ended.
        ended: bool,
    },
    /// Lists subtasks of a job, in the order of their numbers.
    ListSubtasks {
        request: u64,
        job: WhichJob,
        from: u32,
        /// The most subtasks to list.
        count_max: u32,
    },
    /// Starts nothing new on these nodes, or uses them again.
    Drain {
        request: u64,
        nodes: Vec<String>,
        drain: bool,
        reason: String,
    },
    /// Removes nodes that are gone for good from the scheduler's records.
    Forget {
        request: u64,
        nodes: Vec<String>,
    },
    /// Asks why a job waits, or why a node has its state.
    Explain {
        request: u64,
        /// A job's number or uuid, or a node's name.
        what: String,
    },
    Reload {
        request: u64,
    },
    /// Queries the books. Since version [`ALLOCATIONS_SINCE`].
    Books {
        request: u64,
        query: Box<Query>,
    },
    /// Answered by the text that the table had before, or by next runs. Since version [`ALLOCATIONS_SINCE`].
    Cron {
        request: u64,
        ask: cron::Ask,
    },
    /// Flow control: the follower has processed decisions up to this one, so more may be sent.
    Window {
        job: JobUuid,
        seq: u64,
    },
    /// Start no subtask that is predicted to take longer than this.
    Horizon {
        job: JobUuid,
        left_ns: u64,
    },
    /// Record a user's key, so that nodes know it.
    Enrol(Box<Enrol>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ToClient {
    /// The job is on disk.
    Accepted {
        request: u64,
        id: u64,
        /// Its name in every file.
        uuid: JobUuid,
    },
    Refused {
        request: u64,
        /// The exit status of a command that made only this request.
        status: u8,
        /// One line: what failed, where, and what to do.
        text: String,
    },
    /// The answer to [`FromClient::Attach`]: the job's description and state. The decisions after it follow.
    Attached {
        request: u64,
        id: u64,
        /// What the job requires of the cluster.
        wants: Box<Wants>,
        /// The job record; empty if the follower has decisions already.
        record: Vec<u8>,
        /// The last decision included in `state`; if `state` is empty, the last one the follower has.
        seq: u64,
        /// The job's durable state, as dcsched-core writes it; empty if the decisions that the follower lacks
        /// are sent one by one.
        state: Vec<u8>,
    },
    /// Decisions of a job, as they were made.
    Records {
        job: JobUuid,
        /// The number of the first one in the job.
        first_seq: u64,
        records: Vec<RecordBytes>,
        /// Decisions up to this number are on disk.
        durable_seq: u64,
    },
    /// A starter's report that is not a decision: a whole frame of [`crate::wire::FromStarter`], with its
    /// length.
    Report { job: JobUuid, node: u32, frame: Vec<u8> },
    /// All results are computed and on disk: merge them, then send [`FromClient::Merged`].
    Merge { job: JobUuid },
    /// The job has ended, and that is on disk.
    Ended { job: JobUuid, status: u8 },
    /// Nodes: the answer to a request, or (request 0) the nodes that coming decisions of a followed job name.
    Nodes {
        /// The request; 0: sent unasked.
        request: u64,
        nodes: Vec<NodeRow>,
    },
    Jobs {
        request: u64,
        /// The jobs; a long list is split over several answers.
        jobs: Vec<JobRow>,
        last: bool,
    },
    Subtasks {
        request: u64,
        subtasks: Vec<SubtaskRow>,
        /// Whether this is the last part of the list.
        last: bool,
    },
    /// The answer to [`FromClient::Cancel`], sent once the cancellation is on disk.
    Cancelled {
        request: u64,
        /// The user as whom the scheduler treats the command.
        uid: u32,
        /// Each job that was named, and its outcome.
        jobs: Vec<(u64, Cancelled)>,
    },
    /// One page of the books; after a full page the command asks for the next.
    Entries { request: u64, entries: Vec<Entry> },
    /// A part of a report; the last part is empty.
    Sums { request: u64, sums: Vec<Sum> },
    /// A part of the list; the last part is empty.
    NextRuns { request: u64, runs: Vec<NextRun> },
    /// The answer to [`Inquiry::Standing`].
    Standing { request: u64, queues: Vec<QueueRow>, shares: Vec<ShareRow> },
    /// The answer to [`Inquiry::Labels`], in its order; empty names for an unknown job.
    Labels { request: u64, jobs: Vec<[String; 2]> },
    /// Progress reported by ranks, only for ranks with news.
    Progress { job: JobUuid, said: Vec<Said> },
    /// The request was carried out; `text` is for the user.
    Text { request: u64, text: String },
    /// The key is recorded. Contains what the user's peers file needs.
    Enrolled {
        request: u64,
        cluster: [u8; 16],
        /// The fingerprint of the scheduler's key.
        scheduler: [u8; 32],
    },
}

fn put_which(w: &mut Writer, which: WhichJob) {
    match which {
        WhichJob::Id(id) => {
            w.u8(1);
            w.u64(id);
        }
        WhichJob::Uuid(uuid) => {
            w.u8(2);
            w.raw(&uuid.0);
        }
    }
}

fn put_rows(w: &mut Writer, request: u64, rows: &[impl Row]) {
    w.u64(request);
    put_list(w, rows, |w, row| row.encode(w));
}

fn get_which(r: &mut Reader<'_>) -> Result<WhichJob, DecodeError> {
    Ok(match r.u8()? {
        1 => WhichJob::Id(r.u64()?),
        2 => WhichJob::Uuid(JobUuid(r.array()?)),
        _ => return Err(DecodeError::Unknown("way to name a job")),
    })
}

impl FromClient {
    #[must_use]
    pub fn kind(&self) -> u8 {
        match self {
            Self::Submit { .. } => 0x40,
            Self::Attach { .. } => 0x41,
            Self::Stop { .. } => 0x42,
            Self::Signal { .. } => 0x43,
            Self::Merged { .. } => 0x44,
            Self::ListNodes { .. } => 0x45,
            Self::Inquire { .. } => 0x57,
            Self::ListJobs { .. } => 0x46,
            Self::ListSubtasks { .. } => 0x47,
            Self::Drain { .. } => 0x48,
            Self::Explain { .. } => 0x49,
            Self::Reload { .. } => 0x4a,
            Self::Books { .. } => 0x58,
            Self::Cron { .. } => 0x59,
            Self::Window { .. } => 0x4b,
            Self::Horizon { .. } => 0x5d,
            Self::ResultsLost { .. } => 0x4c,
            Self::ResultsRefused { .. } => 0x5f,
            Self::Forget { .. } => 0x4d,
            Self::Cancel { .. } => 0x4e,
            Self::CancelTasks { .. } => 0x5b,
            Self::ListHeld { .. } => 0x4f,
            Self::Enrol(_) => ENROL,
            Self::Change { .. } => 0x51,
        }
    }

    /// The encoded body, if dcsched accepts it: dcsched closes a connection that sends names, texts or lists
    /// above the limits.
    pub fn checked_body(&self) -> Result<Vec<u8>, DecodeError> {
        let (kind, body) = (self.kind(), self.body());
        if FROM_CLIENT.iter().any(|(of, _, bytes_max)| *of == kind && body.len() > *bytes_max) {
            return Err(DecodeError::Impossible("length"));
        }
        Self::decode(kind, &body)?;
        Ok(body)
    }

    #[must_use]
    pub fn body(&self) -> Vec<u8> {
        let w = &mut Writer::new();
        match self {
            Self::Submit { request, key, wants, record } => {
                w.u64(*request);
                w.raw(key);
                w.bytes(&wants.to_bytes());
                w.bytes(record);
            }
            Self::Attach { request, job, after } => {
                w.u64(*request);
                put_which(w, *job);
                w.u64(*after);
            }
            Self::Stop { request, job, reason, signal } => {
                w.u64(*request);
                put_which(w, *job);
                w.u8(*reason);
                w.u8(*signal);
            }
            Self::Cancel { request, jobs, states } => {
                w.u64(*request);
                put_list(w, jobs, |w, job| w.u64(*job));
                put_texts(w, states);
            }
            Self::CancelTasks { request, job, tasks } => {
                w.u64(*request);
                w.u64(*job);
                tasks.encode(w);
            }
            Self::Signal { request, job, signal, subtask, leaders_only, wants_checkpoint } => {
                w.u64(*request);
                put_which(w, *job);
                w.u8(*signal);
                put_option(w, *subtask, |w, subtask| w.u32(subtask.0));
                w.u8(u8::from(*leaders_only));
                w.u8(u8::from(*wants_checkpoint));
            }
            Self::Merged { job, status } => {
                w.raw(&job.0);
                w.u8(*status);
            }
            Self::ListNodes { request } | Self::Reload { request } => w.u64(*request),
            Self::ListHeld { request, allocation } => {
                w.u64(*request);
                w.u64(*allocation);
            }
            Self::Inquire { request, inquiry } => {
                w.u64(*request);
                inquiry.encode(w);
            }
            Self::ListJobs { request, ids, ended } => {
                w.u64(*request);
                put_list(w, ids, |w, id| w.u64(*id));
                w.u8(u8::from(*ended));
            }
            Self::ListSubtasks { request, job, from, count_max } => {
                w.u64(*request);
                put_which(w, *job);
                w.u32(*from);
                w.u32(*count_max);
            }
            Self::Drain { request, nodes, drain, reason } => {
                w.u64(*request);
                put_texts(w, nodes);
                w.u8(u8::from(*drain));
                put_text(w, reason);
            }
            Self::Forget { request, nodes } => {
                w.u64(*request);
                put_texts(w, nodes);
            }
            Self::Explain { request, what } => {
                w.u64(*request);
                put_text(w, what);
            }
            Self::ResultsLost { job, subtasks } | Self::ResultsRefused { job, subtasks } => {
                w.raw(&job.0);
                put_list(w, subtasks, |w, subtask| w.u32(subtask.0));
            }
            Self::Horizon { job, left_ns } => {
                w.raw(&job.0);
                w.u64(*left_ns);
            }
            Self::Books { request, query } => {
                w.u64(*request);
                query.encode(w);
            }
            Self::Cron { request, ask } => {
                w.u64(*request);
                ask.encode(w);
            }
            Self::Window { job, seq } => {
                w.raw(&job.0);
                w.u64(*seq);
            }
            Self::Enrol(enrol) => enrol.encode(w),
            Self::Change { request, jobs, change } => {
                w.u64(*request);
                put_list(w, jobs, |w, job| w.u64(*job));
                change.encode(w);
            }
        }
        std::mem::take(&mut w.bytes)
    }

    pub fn decode(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut Reader::new(body);
        let message = match kind {
            0x40 => Self::Submit {
                request: r.u64()?,
                key: r.array()?,
                wants: Box::new(Wants::from_bytes(r.bytes()?)?),
                record: r.bytes()?.to_vec(),
            },
            0x41 => Self::Attach { request: r.u64()?, job: get_which(r)?, after: r.u64()? },
            0x42 => Self::Stop { request: r.u64()?, job: get_which(r)?, reason: r.u8()?, signal: r.u8()? },
            0x43 => Self::Signal {
                request: r.u64()?,
                job: get_which(r)?,
                signal: r.u8()?,
                subtask: get_option(r, |r| Ok(SubtaskId(r.u32()?)))?,
                leaders_only: r.bool()?,
                wants_checkpoint: r.bool()?,
            },
            0x44 => Self::Merged { job: JobUuid(r.array()?), status: r.u8()? },
            0x45 => Self::ListNodes { request: r.u64()? },
            0x57 => Self::Inquire { request: r.u64()?, inquiry: Inquiry::decode(r)? },
            0x46 => Self::ListJobs { request: r.u64()?, ids: get_list(r, 8, Reader::u64)?, ended: r.bool()? },
            0x47 => Self::ListSubtasks {
                request: r.u64()?,
                job: get_which(r)?,
                from: r.u32()?,
                count_max: r.u32()?,
            },
            0x48 => Self::Drain {
                request: r.u64()?,
                nodes: get_texts(r, NODE_NAME_BYTES_MAX)?,
                drain: r.bool()?,
                reason: get_text(r, 1024)?,
            },
            0x49 => Self::Explain { request: r.u64()?, what: get_text(r, 1024)? },
            0x4a => Self::Reload { request: r.u64()? },
            0x58 => Self::Books { request: r.u64()?, query: Box::new(Query::decode(r)?) },
            0x59 => Self::Cron { request: r.u64()?, ask: cron::Ask::decode(r)? },
            0x4b => Self::Window { job: JobUuid(r.array()?), seq: r.u64()? },
            0x5d => Self::Horizon { job: JobUuid(r.array()?), left_ns: r.u64()? },
            0x4c => Self::ResultsLost {
                job: JobUuid(r.array()?),
                subtasks: get_list(r, 4, |r| Ok(SubtaskId(r.u32()?)))?,
            },
            0x5f => Self::ResultsRefused {
                job: JobUuid(r.array()?),
                subtasks: get_list(r, 4, |r| Ok(SubtaskId(r.u32()?)))?,
            },
            0x4d => Self::Forget { request: r.u64()?, nodes: get_texts(r, NODE_NAME_BYTES_MAX)? },
            0x4e => Self::Cancel {
                request: r.u64()?,
                jobs: get_list(r, 8, Reader::u64)?,
                states: get_texts(r, 32)?,
            },
            0x5b => Self::CancelTasks { request: r.u64()?, job: r.u64()?, tasks: Array::decode(r)? },
            0x4f => Self::ListHeld { request: r.u64()?, allocation: r.u64()? },
            ENROL => Self::Enrol(Box::new(Enrol::decode(r)?)),
            0x51 => Self::Change {
                request: r.u64()?,
                jobs: get_list(r, 8, Reader::u64)?,
                change: Box::new(Change::decode(r)?),
            },
            _ => return Err(DecodeError::Unknown("message")),
        };
        Ok(message)
    }
}

impl ToClient {
    #[must_use]
    pub fn kind(&self) -> u8 {
        match self {
            Self::Accepted { .. } => 0x60,
            Self::Refused { .. } => 0x61,
            Self::Records { .. } => 0x62,
            Self::Report { .. } => 0x63,
            Self::Merge { .. } => 0x64,
            Self::Ended { .. } => 0x65,
            Self::Nodes { .. } => 0x66,
            Self::Labels { .. } => 0x6e,
            Self::Standing { .. } => 0x6f,
            Self::Jobs { .. } => 0x67,
            Self::Subtasks { .. } => 0x68,
            Self::Text { .. } => 0x69,
            Self::Attached { .. } => 0x6a,
            Self::Entries { .. } => 0x78,
            Self::Sums { .. } => 0x79,
            Self::NextRuns { .. } => 0x7a,
            Self::Progress { .. } => 0x6b,
            Self::Cancelled { .. } => 0x6c,
            Self::Enrolled { .. } => 0x70,
        }
    }

    #[must_use]
    pub fn body(&self) -> Vec<u8> {
        let w = &mut Writer::new();
        match self {
            Self::Accepted { request, id, uuid } => {
                w.u64(*request);
                w.u64(*id);
                w.raw(&uuid.0);
            }
            Self::Refused { request, status, text } => {
                w.u64(*request);
                w.u8(*status);
                put_text(w, text);
            }
            Self::Attached { request, id, wants, record, seq, state } => {
                w.u64(*request);
                w.u64(*id);
                w.bytes(&wants.to_bytes());
                w.bytes(record);
                w.u64(*seq);
                w.bytes(state);
            }
            Self::Records { job, first_seq, records, durable_seq } => {
                w.raw(&job.0);
                w.u64(*first_seq);
                put_list(w, records, |w, record| {
                    w.u16(record.kind);
                    w.bytes(&record.payload);
                });
                w.u64(*durable_seq);
            }
            Self::Report { job, node, frame } => {
                w.raw(&job.0);
                w.u32(*node);
                w.bytes(frame);
            }
            Self::Merge { job } => w.raw(&job.0),
            Self::Ended { job, status } => {
                w.raw(&job.0);
                w.u8(*status);
            }
            Self::Nodes { request, nodes } => {
                w.u64(*request);
                put_list(w, nodes, |w, node| node.encode(w));
            }
            Self::Jobs { request, jobs, last } => {
                w.u64(*request);
                put_list(w, jobs, |w, job| job.encode(w));
                w.u8(u8::from(*last));
            }
            Self::Subtasks { request, subtasks, last } => {
                w.u64(*request);
                put_list(w, subtasks, |w, subtask| subtask.encode(w));
                w.u8(u8::from(*last));
            }
            Self::Entries { request, entries } => put_rows(w, *request, entries),
            Self::Sums { request, sums } => put_rows(w, *request, sums),
            Self::NextRuns { request, runs } => put_rows(w, *request, runs),
            Self::Standing { request, queues, shares } => {
                w.u64(*request);
                put_list(w, queues, |w, row| row.encode(w));
                put_list(w, shares, |w, row| row.encode(w));
            }
            Self::Labels { request, jobs } => {
                w.u64(*request);
                put_list(w, jobs, |w, names| names.iter().for_each(|name| put_text(w, name)));
            }
            Self::Progress { job, said } => {
                w.raw(&job.0);
                put_said(w, said);
            }
            Self::Text { request, text } => {
                w.u64(*request);
                put_text(w, text);
            }
            Self::Cancelled { request, uid, jobs } => {
                w.u64(*request);
                w.u32(*uid);
                put_list(w, jobs, |w, (job, what)| {
                    w.u64(*job);
                    what.encode(w);
                });
            }
            Self::Enrolled { request, cluster, scheduler } => {
                w.u64(*request);
                w.raw(cluster);
                w.raw(scheduler);
            }
        }
        std::mem::take(&mut w.bytes)
    }

    pub fn decode(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut Reader::new(body);
        let message = match kind {
            0x60 => Self::Accepted { request: r.u64()?, id: r.u64()?, uuid: JobUuid(r.array()?) },
            0x61 => Self::Refused { request: r.u64()?, status: r.u8()?, text: get_text(r, 4096)? },
            0x62 => Self::Records {
                job: JobUuid(r.array()?),
                first_seq: r.u64()?,
                records: get_list(r, 6, |r| {
                    Ok(RecordBytes { kind: r.u16()?, payload: r.bytes()?.to_vec() })
                })?,
                durable_seq: r.u64()?,
            },
            0x63 => Self::Report { job: JobUuid(r.array()?), node: r.u32()?, frame: r.bytes()?.to_vec() },
            0x64 => Self::Merge { job: JobUuid(r.array()?) },
            0x65 => Self::Ended { job: JobUuid(r.array()?), status: r.u8()? },
            0x66 => Self::Nodes { request: r.u64()?, nodes: get_list(r, 60, NodeRow::decode)? },
            0x67 => Self::Jobs { request: r.u64()?, jobs: get_list(r, 60, JobRow::decode)?, last: r.bool()? },
            0x68 => Self::Subtasks {
                request: r.u64()?,
                subtasks: get_list(r, 30, SubtaskRow::decode)?,
                last: r.bool()?,
            },
            0x6f => Self::Standing {
                request: r.u64()?,
                queues: get_list(r, 42, QueueRow::decode)?,
                shares: get_list(r, 34, ShareRow::decode)?,
            },
            0x6e => Self::Labels {
                request: r.u64()?,
                jobs: get_list(r, 8, |r| Ok([get_label(r)?, get_label(r)?]))?,
            },
            0x69 => Self::Text { request: r.u64()?, text: get_text(r, 1 << 20)? },
            0x6a => Self::Attached {
                request: r.u64()?,
                id: r.u64()?,
                wants: Box::new(Wants::from_bytes(r.bytes()?)?),
                record: r.bytes()?.to_vec(),
                seq: r.u64()?,
                state: r.bytes()?.to_vec(),
            },
            0x78 => Self::Entries { request: r.u64()?, entries: get_list(r, 48, Row::decode)? },
            0x79 => Self::Sums { request: r.u64()?, sums: get_list(r, 48, Row::decode)? },
            0x7a => Self::NextRuns { request: r.u64()?, runs: get_list(r, 48, Row::decode)? },
            0x6b => Self::Progress { job: JobUuid(r.array()?), said: get_said(r)? },
            0x6c => Self::Cancelled {
                request: r.u64()?,
                uid: r.u32()?,
                jobs: get_list(r, 10, |r| Ok((r.u64()?, Cancelled::decode(r)?)))?,
            },
            0x70 => Self::Enrolled { request: r.u64()?, cluster: r.array()?, scheduler: r.array()? },
            _ => return Err(DecodeError::Unknown("message")),
        };
        Ok(message)
    }
}
