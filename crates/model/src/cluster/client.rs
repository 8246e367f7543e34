//! Messages between a user's command and dcsched. A command numbers its requests, and an answer repeats the
//! number; messages about a job to its attached followers carry none.
//!
//! A follower of a job keeps a replica of its durable state: [`ToClient::Records`] brings the job's decisions
//! in order, numbered within the job. After a lost connection it resumes after the last decision it has
//! (`after`).

use super::books::{Entry, Query, Sum};
use super::cron::{self, NextRun};
use super::standing::{Inquiry, QueueRow, ShareRow};
use super::{
    Cancelled, Change, Enrol, JobRow, Kind, NodeRow, RankProgress, SUBMIT_BYTES_MAX, SubtaskRow, Wants,
};
use crate::codec::DecodeError;
use crate::job::Array;
use crate::{JobUuid, SubtaskId};

/// What a command may send.
pub const FROM_CLIENT: &[Kind] = &[
    (0x40, "submit", SUBMIT_BYTES_MAX + (512 << 10)),
    (0x41, "attach", 64),
    (0x42, "stop", 64),
    (0x43, "signal", 64),
    (0x44, "merged", 64),
    (LIST_NODES, "list nodes", 16),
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
    (0x55, "watch", 64),
    (0x56, "fail-over", 256),
    (0x57, "inquire", 8 << 20),
    (0x58, "books", 1 << 20),
    (0x59, "cron", cron::TABLE_BYTES_MAX + 16),
    (0x5b, "cancel tasks", 8 << 20),
    (0x5d, "horizon", 64),
    (0x5e, "in job", 64),
    (0x5f, "results refused", 8 << 20),
];

/// The only kind that submit hosts and nodes may send too.
pub const ENROL: u8 = 0x50;
/// The kind of [`FromClient::ListNodes`], which a submit host may send too.
pub const LIST_NODES: u8 = 0x45;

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
    (0x73, "site", 15 << 20),
    (0x74, "alarms", 15 << 20),
    (0x75, "members", 1 << 20),
    (0x76, "cores", 15 << 20),
    (0x78, "entries", 15 << 20),
    (0x79, "sums", 15 << 20),
    (0x7a, "next runs", 8 << 20),
    (0x7d, "details", 15 << 20),
    (0x7e, "setup", 1 << 20),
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

/// A job's decision: spool's number for its kind, and its payload (docs/formats/spool-format.md).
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
    /// As [`FromClient::Attach`], but without any effect on the job: a watcher does not count as the job's
    /// command, and is never asked to merge. Since version 6.
    Watch {
        request: u64,
        job: WhichJob,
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
    /// The command runs in this job, which its next requests may stop or list the nodes of. It has no answer. Since
    /// version 7.
    InJob {
        job: u64,
        /// The index of the task, in an array.
        task: Option<u32>,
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
    /// Since version 6.
    Failover {
        request: u64,
        order: super::members::Order,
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
    /// The answer to [`Inquiry::Site`].
    Site { request: u64, site: Box<super::Site> },
    /// The answer to [`Inquiry::Alarms`].
    Alarms { request: u64, alarms: Vec<super::alarms::AlarmRow> },
    /// The answer to [`Inquiry::Labels`], in its order; empty names for an unknown job.
    Labels { request: u64, jobs: Vec<[String; 2]> },
    /// The answer to [`Inquiry::Details`]. `next`: the first job of the next page; 0: there is none.
    Details { request: u64, jobs: Vec<super::detail::Detail>, next: u64 },
    /// The answer to [`Inquiry::Setup`].
    Setup { request: u64, setup: super::detail::Setup },
    /// The answer to [`super::members::Order::List`].
    Members { request: u64, members: Vec<super::members::Member> },
    /// The answer to [`Inquiry::Cores`].
    Cores { request: u64, cores: super::cores::NodeCores },
    /// Progress reported by ranks, only for ranks with news.
    Progress { job: JobUuid, said: Vec<RankProgress> },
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

impl FromClient {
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
}
