//! Messages between a user's command and dcsched. A command numbers its requests, and each reply repeats the number.
//! Messages to a job's subscribers carry no number.
//!
//! A subscriber keeps a replica of the job's durable state: [`ToClient::Records`] delivers the job's records in order,
//! numbered within the job. After a lost connection the subscriber resumes after the last record it has (`after`).

use super::cron::{self, NextCronRun};
use super::definitions::{CHANGES_PER_REQUEST_MAX, DefinitionChange, SiteDefinitions};
use super::query::accounting::{AccountingEntry, AccountingQuery, AccountingTotals};
use super::query::history::{JobHistory, JobUsage, NodeUsage};
use super::query::queues::{QueueRow, SchedulerQuery, ShareRow};
use super::script_run::{DoneStep, ScriptRunState};
use super::{
    CancelOutcome, Change, EnrolRequest, JobRow, LabelLayout, MessageKindSpec, NodeRow, PROGRESS_RANKS_MAX,
    RankProgress, ResourceRequest, SUBMIT_BYTES_MAX, SubtaskRow,
};
use crate::cluster::RunId;
use crate::codec::{BoundedList, DecodeError, FixedArray};
use crate::job::Array;
use crate::wire::fields::{AtMost, ByLayout, ListedJobs, NodeNames, Numbers, Reason, Text, Texts, checked};
use crate::{JobUuid, SubtaskId};
use serde::{Deserialize, Deserializer, Serialize};

/// The message kinds that a client may send to dcsched.
pub const FROM_CLIENT_KINDS: &[MessageKindSpec] = &[
    (SUBMIT_KIND, SUBMIT_BYTES_MAX + (512 << 10)),
    (ENROL_KIND, super::SHORT_BODY_BYTES_MAX),
    (LIST_NODES_KIND, super::SHORT_BODY_BYTES_MAX),
    (NODE_COMMAND_KIND, super::BODY_BYTES_MAX),
    (CLIENT_KIND, super::BODY_BYTES_MAX),
];

const SUBMIT_KIND: u8 = 0x40;
/// The message kind of [`FromClient::Enrol`]: the only kind that both submit hosts and nodes may send too.
pub const ENROL_KIND: u8 = 0x41;
/// The kind of [`FromClient::ListNodes`], which a submit host may send too.
pub const LIST_NODES_KIND: u8 = 0x42;
const NODE_COMMAND_KIND: u8 = 0x43;
const CLIENT_KIND: u8 = 0x44;
const TO_CLIENT_KIND: u8 = 0x60;

/// The kinds that a command may send with a node's key, as in a hook: listings, a drain, and the changes of jobs, which
/// are refused with a reason.
pub const NODE_COMMAND_KINDS: [u8; 2] = [LIST_NODES_KIND, NODE_COMMAND_KIND];

/// The message kinds that dcsched may send to a client.
pub const TO_CLIENT_KINDS: &[MessageKindSpec] = &[(TO_CLIENT_KIND, super::SCHEDULER_BODY_BYTES_MAX)];

/// The request number of a [`ToClient::Text`] that warns about a job before it is accepted.
pub const WARNING_REQUEST_ID: u64 = 0;

/// The maximum length of the reason for draining a node, in bytes.
pub const DRAIN_REASON_BYTES_MAX: usize = 1000;

/// A job, by its number or its uuid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum JobRef {
    Id(u64),
    Uuid(JobUuid),
}

/// A job's record, encoded: the spool's number for its kind, and its payload (docs/formats/spool-format.md).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EncodedRecord {
    pub kind: u16,
    #[serde(with = "serde_bytes")]
    pub payload: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FromClient {
    /// Submits a job. Idempotent: the same key means the same job, so a command that missed the reply can repeat the
    /// request.
    Submit {
        request: u64,
        /// 128 random bits, made once for this job.
        key: [u8; 16],
        resource_request: Box<ResourceRequest>,
        /// The job record in spool's format; it contains the job's uuid.
        #[serde(with = "serde_bytes")]
        record: Vec<u8>,
    },
    /// Subscribes to a job's records, starting behind record `after`.
    Attach {
        request: u64,
        job: JobRef,
        /// The last record that the subscriber has; 0: none.
        after: u64,
    },
    /// Subscribes to a job's records like [`FromClient::Attach`], but without any effect on the job: a watcher does not
    /// count as the job's attached client, and is never asked to merge.
    Watch {
        request: u64,
        job: JobRef,
        after: u64,
    },
    Stop {
        request: u64,
        job: JobRef,
        /// 1 time limit, 2 interrupted, 3 signal, 4 broken pipe, 5 error, 6 cancelled.
        reason: u8,
        /// The signal, where that is the reason.
        signal: u8,
    },
    /// Cancels jobs in one step, so that no waiting job starts because another ends.
    Cancel {
        request: u64,
        #[serde(deserialize_with = "Numbers::deserialize")]
        jobs: Vec<u64>,
        /// Only jobs in one of these states, named as in lists; empty: any state.
        #[serde(with = "Texts::<32>")]
        states: Vec<String>,
    },
    /// Cancels tasks of an array.
    CancelTasks {
        request: u64,
        job: u64,
        tasks: Array,
    },
    /// Declares that the client runs inside this job, so that its next requests may stop the job or list its nodes. No
    /// reply.
    InJob {
        job: u64,
        /// The index of the task, in an array.
        task: Option<u32>,
    },
    /// Asks for the state of a script, or of the task of an array that is this subtask.
    ScriptRun {
        request: u64,
        job: JobUuid,
        subtask: SubtaskId,
        /// The command whose finished steps are wanted.
        command: Option<u64>,
    },
    /// Records a finished step of a script. The reply is an empty text, once the record is on disk.
    StepDone {
        request: u64,
        job: JobUuid,
        subtask: SubtaskId,
        step: DoneStep,
    },
    /// Changes pending jobs atomically: all or none.
    Change {
        request: u64,
        #[serde(deserialize_with = "Numbers::deserialize")]
        jobs: Vec<u64>,
        #[serde(deserialize_with = "users_change")]
        change: Box<Change>,
    },
    /// Sends a signal to all ranks of a job, or to one subtask's. This is not a stop by dc: the ranks' exits are judged
    /// as if they had not been signalled.
    Signal {
        request: u64,
        job: JobRef,
        signal: u8,
        subtask: Option<SubtaskId>,
        /// Whether to signal only the ranks' first processes, not their process groups.
        leaders_only: bool,
        /// Whether the ranks are asked for a checkpoint too.
        wants_checkpoint: bool,
        /// From an srun or salloc that ends its own job: how its command has failed.
        command_outcome: Option<crate::Outcome>,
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
        #[serde(deserialize_with = "AtMost::<{ 1 << 21 }>::deserialize")]
        subtasks: Vec<SubtaskId>,
    },
    /// The merge failed and rejected these results: a resume must compute them again.
    ResultsRefused {
        job: JobUuid,
        #[serde(deserialize_with = "AtMost::<{ 1 << 21 }>::deserialize")]
        subtasks: Vec<SubtaskId>,
    },
    ListNodes {
        request: u64,
    },
    /// Lists the nodes of an allocation, with the cores that it holds there.
    ListAllocationNodes {
        request: u64,
        allocation: u64,
    },
    /// Queries queues, jobs or the site.
    Query {
        request: u64,
        query: SchedulerQuery,
    },
    ListJobs {
        request: u64,
        /// The jobs' numbers; empty: all jobs.
        #[serde(deserialize_with = "ListedJobs::deserialize")]
        ids: Vec<u64>,
        /// Whether to include jobs that have ended.
        ended: bool,
    },
    /// Lists subtasks of a job, in the order of their numbers.
    ListSubtasks {
        request: u64,
        job: JobRef,
        from: u32,
        /// The most subtasks to list.
        count_max: u32,
    },
    /// Drains these nodes, so that nothing new starts there, or returns them to service.
    Drain {
        request: u64,
        #[serde(with = "NodeNames")]
        nodes: Vec<String>,
        drain: bool,
        #[serde(with = "Text::<1024>")]
        reason: String,
        /// Whether the jobs there that can save continue on other nodes.
        moves_jobs: bool,
    },
    Operate {
        request: u64,
        order: super::control::OperatorOrder,
    },
    /// Changes accounts, users and QOS: all or none. The reply is a text with warnings, or
    /// [`ToClient::Definitions`] if `version` is out of date.
    Define {
        request: u64,
        version: u64,
        #[serde(deserialize_with = "AtMost::<CHANGES_PER_REQUEST_MAX>::deserialize")]
        changes: Vec<DefinitionChange>,
    },
    /// Removes nodes that are gone for good from the scheduler's records.
    ForgetNodes {
        request: u64,
        #[serde(with = "NodeNames")]
        nodes: Vec<String>,
    },
    /// Forgets jobs that have ended, and removes their files from the nodes.
    ForgetJobs {
        request: u64,
        #[serde(deserialize_with = "ListedJobs::deserialize")]
        jobs: Vec<u64>,
    },
    /// Asks why a job waits, or why a node has its state.
    Explain {
        request: u64,
        /// A job's number or uuid, or a node's name.
        #[serde(with = "Text::<1024>")]
        what: String,
    },
    Reload {
        request: u64,
    },
    /// Lists or controls the fail-over members.
    Failover {
        request: u64,
        order: super::query::members::FailoverRequest,
    },
    /// Asks for one page of ended jobs from the accounting database.
    Accounting {
        request: u64,
        query: Box<AccountingQuery>,
    },
    /// A request about cron tables. The reply is the table's previous text, or the next runs.
    Cron {
        request: u64,
        action: cron::CronRequest,
    },
    /// Flow control: the subscriber has processed records up to `seq`, so more may be sent.
    AckRecords {
        job: JobUuid,
        seq: u64,
    },
    /// Tells the scheduler to start no subtask of the job that is predicted to take longer than `left_ns`.
    TimeHorizon {
        job: JobUuid,
        left_ns: u64,
    },
    /// Record a user's key, so that nodes know it.
    Enrol(Box<EnrolRequest>),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ToClient {
    /// The job is on disk.
    Accepted {
        request: u64,
        id: u64,
        /// The job's UUID, which identifies it in all files.
        uuid: JobUuid,
    },
    Refused {
        request: u64,
        /// The exit status for a client that made only this request.
        status: u8,
        /// One line: what failed, where, and what to do.
        #[serde(with = "Reason")]
        text: String,
    },
    /// Reply to [`FromClient::Attach`]: the job's description and state. Later records follow.
    Attached {
        request: u64,
        id: u64,
        resource_request: Box<ResourceRequest>,
        /// The job record; empty if the subscriber already has records.
        #[serde(with = "serde_bytes")]
        record: Vec<u8>,
        /// The sequence number of the last record included in `state`; if `state` is empty, of the last one that the
        /// subscriber has.
        seq: u64,
        /// The job's durable state, as dc-job encodes it; empty if the missing records are sent one by one.
        #[serde(with = "serde_bytes")]
        state: Vec<u8>,
    },
    /// A job's records, sent as they are made.
    Records {
        job: JobUuid,
        /// Sequence number of the first record within the job.
        first_seq: u64,
        records: Vec<EncodedRecord>,
        /// Records up to this number are on disk.
        durable_seq: u64,
    },
    /// A starter's report that is not a decision: a whole frame of [`crate::wire::FromStarter`], with its
    /// length.
    Report {
        job: JobUuid,
        node: u32,
        #[serde(with = "serde_bytes")]
        frame: Vec<u8>,
    },
    /// All results are computed and on disk: merge them, then send [`FromClient::Merged`].
    Merge { job: JobUuid },
    /// The job has ended, and that is on disk.
    Ended { job: JobUuid, status: u8 },
    /// A list of nodes: the reply to a request or, with request 0, the nodes that upcoming records of a subscribed job
    /// refer to.
    Nodes {
        /// The request number; 0 if unsolicited.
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
        /// The user that the scheduler has identified the client as.
        uid: u32,
        /// Each job that was named, and its outcome.
        jobs: Vec<(u64, CancelOutcome)>,
    },
    /// One page of accounting entries; after a full page the command requests the next.
    AccountingEntries { request: u64, entries: Vec<AccountingEntry> },
    /// One part of an accounting report; the last part is empty.
    AccountingTotals { request: u64, sums: Vec<AccountingTotals> },
    /// One part of the list of next cron runs; the last part is empty.
    NextRuns { request: u64, runs: Vec<NextCronRun> },
    /// Reply to [`SchedulerQuery::QueueStatus`].
    QueueStatus { request: u64, queues: Vec<QueueRow>, shares: Vec<ShareRow> },
    /// Reply to [`SchedulerQuery::Site`].
    Site { request: u64, site: Box<super::SiteStatus> },
    /// Reply to [`SchedulerQuery::Definitions`].
    Definitions { request: u64, definitions: Box<SiteDefinitions> },
    /// Reply to [`SchedulerQuery::Statistics`].
    Statistics { request: u64, statistics: super::query::statistics::SchedulerStatistics },
    /// Reply to [`SchedulerQuery::Alarms`].
    Alarms { request: u64, alarms: Vec<super::query::alarms::AlarmRow> },
    /// Reply to [`SchedulerQuery::Labels`], in the order asked; an unknown job has empty names.
    Labels {
        request: u64,
        #[serde(with = "ByLayout::<BoundedList<FixedArray<LabelLayout>>>")]
        jobs: Vec<[String; 2]>,
    },
    /// Reply to [`SchedulerQuery::JobRequests`], in the order asked; an unknown job has `None`.
    JobRequests { request: u64, jobs: Vec<Option<super::query::job_request::JobRequest>> },
    /// Reply to [`SchedulerQuery::Details`]. `next` is the first job of the next page, or 0 on the last page.
    Details { request: u64, jobs: Vec<super::query::detail::JobDetail>, next: u64 },
    /// Reply to [`SchedulerQuery::TaskOfNumber`].
    Task { request: u64, task: Option<RunId> },
    /// Reply to [`SchedulerQuery::Priorities`], in the order asked. `weights` has the most that each factor can be.
    Priorities {
        request: u64,
        weights: super::query::pending::PriorityFactors,
        jobs: Vec<Option<super::query::pending::PriorityFactors>>,
    },
    /// Reply to [`SchedulerQuery::Starts`].
    Starts { request: u64, starts: Vec<super::query::pending::ExpectedStart> },
    /// Reply to [`SchedulerQuery::ClusterInfo`].
    ClusterInfo { request: u64, setup: super::query::detail::ClusterInfo },
    /// Reply to [`SchedulerQuery::JobUsage`]. `next` starts the next page, if there is one.
    JobUsage { request: u64, jobs: Vec<JobUsage>, next: Option<RunId> },
    /// Reply to [`SchedulerQuery::NodeUsage`].
    NodeUsage { request: u64, nodes: Vec<NodeUsage> },
    /// Reply to [`SchedulerQuery::History`]; `None` for an unknown job.
    History { request: u64, history: Option<Box<JobHistory>> },
    /// Reply to `FailoverRequest::List`.
    Members { request: u64, members: Vec<super::query::members::FailoverMemberRow> },
    /// Reply to [`SchedulerQuery::Cores`].
    Cores { request: u64, cores: super::query::cores::NodeCores },
    /// Reply to [`FromClient::ScriptRun`].
    ScriptRun { request: u64, state: ScriptRunState },
    /// Progress of the ranks that have reported something new.
    Progress {
        job: JobUuid,
        #[serde(deserialize_with = "AtMost::<PROGRESS_RANKS_MAX>::deserialize")]
        ranks: Vec<RankProgress>,
    },
    /// The request was carried out; `text` is for the user.
    Text {
        request: u64,
        #[serde(with = "Text::<{ 1 << 20 }>")]
        text: String,
    },
    /// The user's key is enrolled. Contains what the user's peers file needs.
    Enrolled {
        request: u64,
        cluster: [u8; 16],
        /// The fingerprint of the scheduler's key.
        scheduler: [u8; 32],
    },
}

fn users_change<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<Change>, D::Error> {
    checked(deserializer, |change: &Change| change.memory.is_none()).map(Box::new)
}

impl FromClient {
    #[must_use]
    pub fn kind(&self) -> u8 {
        match self {
            Self::Submit { .. } => SUBMIT_KIND,
            Self::Enrol(_) => ENROL_KIND,
            Self::ListNodes { .. } => LIST_NODES_KIND,
            Self::ListJobs { .. }
            | Self::ListSubtasks { .. }
            | Self::Explain { .. }
            | Self::Query { .. }
            | Self::Accounting { .. }
            | Self::InJob { .. }
            | Self::Drain { .. }
            | Self::Stop { .. }
            | Self::Signal { .. }
            | Self::Cancel { .. }
            | Self::CancelTasks { .. }
            | Self::Change { .. } => NODE_COMMAND_KIND,
            _ => CLIENT_KIND,
        }
    }

    /// Encodes the message's body, and checks it against dcsched's limits: dcsched closes a connection that sends
    /// names, texts or lists above them.
    pub fn checked_body(&self) -> Result<Vec<u8>, DecodeError> {
        let (kind, body) = (self.kind(), self.body());
        if FROM_CLIENT_KINDS.iter().any(|(of, bytes_max)| *of == kind && body.len() > *bytes_max) {
            return Err(DecodeError::Invalid("length"));
        }
        Self::decode(kind, &body)?;
        Ok(body)
    }
}

impl ToClient {
    #[must_use]
    pub fn kind(&self) -> u8 {
        TO_CLIENT_KIND
    }
}

crate::wire::encoding::bodies!(FromClient, ToClient);
