//! Messages between dcd and dcsched. dcd connects, describes its node ([`FromNode::Register`]) and the jobs it runs
//! ([`FromNode::Running`] for each job, then [`FromNode::InventoryComplete`]); after that, frames of the starters pass
//! both ways unchanged.
//!
//! Leases: dcd numbers its heartbeats and remembers when it sent each, by CLOCK_BOOTTIME. [`ToNode::Lease`]
//! names the heartbeat it answers, and the lease counts from the sending of that heartbeat.
//! [`ToNode::Welcome`] gives the first lease, counted from the sending of [`FromNode::Register`]. Once the
//! lease has ended, dcd ignores everything from that connection, even what arrived earlier: it hangs up and
//! registers anew. A starter's first lease is dcd's own. A starter numbers its reports and repeats them until
//! they are acknowledged.

use super::data::{FORWARD_NODES_MAX, NodeAddress};
use super::node_jobs::NodeJobList;
use super::occupancy::{OccupancyOrder, OccupancyReport};
use super::{MessageKindSpec, PROGRESS_RANKS_MAX, RankProgress, SchedulerPosition};
use crate::lease::LeaseTerms;
use crate::wire::fields::{AtMost, NodeName, Reason, Text, Texts};
use crate::{Attempt, CpuSet, GresDevice, JobUuid, Rank, Restart, SubtaskId, Topology};
use serde::{Deserialize, Serialize};

pub const FROM_NODE_KIND: u8 = 0x10;
const TO_NODE_KIND: u8 = 0x20;

pub const FROM_NODE_KINDS: &[MessageKindSpec] = &[(FROM_NODE_KIND, super::BODY_BYTES_MAX)];

/// The message kinds that dcsched may send to dcd.
pub const TO_NODE_KINDS: &[MessageKindSpec] = &[(TO_NODE_KIND, super::SCHEDULER_BODY_BYTES_MAX)];

/// One run of dcd on one boot of a host. Nothing that was sent to an earlier incarnation applies to this one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct NodeIncarnation {
    pub boot_id: [u8; 16],
    /// Counts the starts of dcd with this state directory, from 1.
    pub start_count: u64,
    /// Identifies the state directory: a random number, drawn when it was made.
    pub state_dir_id: [u8; 16],
}

/// How all processes of a job can be killed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[repr(u8)]
pub enum KillMode {
    /// Processes are found by searching for descendants: one that forks fast enough may escape.
    #[default]
    Subreaper = 1,
    /// By a cgroup v1 control group, process by process.
    Cgroup1 = 2,
    Cgroup2 = 3,
}

/// Resources that control groups can limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CgroupLimitSupport {
    pub memory: bool,
    pub pids: bool,
    pub cpuset: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeRegisterMessage {
    /// The node's name in the cluster.
    #[serde(with = "NodeName")]
    pub name: String,
    pub incarnation: NodeIncarnation,
    /// Time since boot, in ns.
    pub up_ns: u64,
    /// The newest scheduler epoch this dcd has seen; it must not obey a scheduler with a lower one.
    pub epoch_seen: u32,
    /// The node's peer port as host:port; empty if it has none.
    #[serde(with = "Text::<4096>")]
    pub address: String,
    /// Allowed cores, caches, NUMA domains with their memory, and the host's name.
    pub topology: Topology,
    /// All hardware threads and cores of the machine, allowed or not.
    pub total_threads: u32,
    pub total_cores: u32,
    pub packages: u32,
    /// The topology is not the machine's: bindings are recorded and not applied.
    pub synthetic: bool,
    /// Configured speed, in thousandths of a usual node's; 0: to be measured.
    pub speed_permille: u32,
    /// Memory that all ranks together may use, in bytes; 0: all memory of its domains.
    pub memory_max_bytes: u64,
    pub devices: Vec<GresDevice>,
    pub kill: KillMode,
    /// The limits that the node enforces.
    pub limits: CgroupLimitSupport,
    /// Load average over a minute, in hundredths.
    pub load_centi: u32,
    #[serde(with = "Text::<64>")]
    pub version: String,
    /// Digest of the keys that the node last received ([`ToNode::Keys`]); zeros if none since dcd started.
    pub keys_digest: [u8; 32],
    /// The latest [`ToNode::Position`].
    pub position: Option<SchedulerPosition>,
    /// What the node lacks of its configured or former hardware; empty if nothing.
    #[serde(with = "Reason")]
    pub missing_hardware: String,
}

/// An attempt that a node holds, as the node reports it when it registers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HeldAttempt {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub rank: Rank,
    /// The CPUs on which the attempt may run; empty if nothing restricts it.
    pub cpus: CpuSet,
    pub devices: Vec<GresDevice>,
    /// Whether the attempt has ended; its report follows.
    pub ended: bool,
    /// The checkpoint that the attempt resumed from, once it has started.
    pub from: Option<Restart>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FromNode {
    Register(Box<NodeRegisterMessage>),
    /// Lists the attempts that a job's starter holds on this node.
    Running {
        job: JobUuid,
        /// Identifies this starter among all that the job had on the node.
        starter: u64,
        attempts: Vec<HeldAttempt>,
    },
    InventoryComplete,
    /// Asks for [`ToNode::Jobs`]. Only a node that admits ssh logins sends it.
    ListJobs {
        number: u64,
    },
    Heartbeat {
        /// Sequence number of the heartbeat, from 1.
        number: u64,
        /// Load average over a minute, in hundredths.
        load_centi: u32,
        ranks: u32,
        /// Subtasks done since dcd started.
        done: u64,
        /// Free memory, in bytes.
        memory_free_bytes: u64,
        /// How full the disk of the jobs' directories is; 0: unknown.
        spool_percent: u8,
        /// The node's CLOCK_BOOTTIME, and its wall clock since 1970.
        up_ns: u64,
        unix_ms: u64,
    },
    /// A starter's frame: kind and body of a [`crate::wire::FromStarter`].
    Report {
        job: JobUuid,
        starter: u64,
        /// The starter's sequence number for the report; 0: not to be acknowledged.
        seq: u64,
        /// The whole frame, with its length.
        #[serde(with = "serde_bytes")]
        frame: Vec<u8>,
    },
    /// The job's starter is gone: closed by [`ToNode::Close`], or died with all it ran.
    Closed {
        job: JobUuid,
        /// Whether [`ToNode::Close`] asked for it.
        asked: bool,
        /// The job's directory never had a starter: dcd died while opening the job.
        is_unused: bool,
    },
    /// The node could not open the job.
    CannotOpen {
        job: JobUuid,
        #[serde(with = "Reason")]
        why: String,
        /// Whether the cause lies with the job, such as its user or its files of `--bcast`, so that waiting does not help.
        is_lasting: bool,
    },
    /// A check has failed, or the hook of a job without an occupancy: the node is to be drained.
    Unhealthy {
        #[serde(with = "Reason")]
        reason: String,
    },
    /// The node cannot follow [`ToNode::Reboot`].
    RebootFailed {
        #[serde(with = "Reason")]
        reason: String,
    },
    /// No check fails.
    ChecksPassed {
        /// The node's setting of that name.
        health_resume: bool,
    },
    Occupancy(OccupancyReport),
    /// Progress reported by ranks of a job, only for ranks with news: a hint, sent with heartbeats.
    Progress {
        job: JobUuid,
        /// At most [`PROGRESS_RANKS_MAX`].
        #[serde(deserialize_with = "AtMost::<PROGRESS_RANKS_MAX>::deserialize")]
        ranks: Vec<RankProgress>,
        /// Whether a rank polls for checkpoint requests, so that it would save one if asked.
        polls_for_checkpoints: bool,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ToNode {
    Welcome {
        epoch: u32,
        node: u32,
        /// Length of a lease, in ms.
        lease_ms: u64,
        /// Interval between heartbeats, in ms.
        heartbeat_ms: u64,
    },
    /// Renews the node's lease, counted from the sending of the heartbeat with this number.
    Lease { number: u64 },
    /// What the node does with its ranks when its lease expires. Follows [`ToNode::Welcome`].
    Terms(LeaseTerms),
    /// The journal position to store for the next [`NodeRegisterMessage`].
    Position(SchedulerPosition),
    /// The job was preempted: its next launches need the checkpoints that other nodes have.
    FetchCheckpoints { job: JobUuid },
    /// The node passes its copies of checkpoints on, and runs its reboot program.
    Reboot,
    /// [`ToNode::Reboot`] for a node that may have had this order already. The program does not run a second time.
    RepeatedReboot,
    /// Answers [`FromNode::ListJobs`].
    Jobs(NodeJobList),
    /// Only for a node that has listed its occupancies.
    Occupancy(OccupancyOrder),
    /// Starts a starter for this job, unless it has one.
    Open {
        job: JobUuid,
        id: u64,
        uid: u32,
        /// The job record in spool's format.
        #[serde(with = "serde_bytes")]
        record: Vec<u8>,
        /// A whole frame of [`crate::wire::ToStarter::Hello`], with its length and an empty spool path: dcd
        /// fills in its own.
        #[serde(with = "serde_bytes")]
        hello: Vec<u8>,
    },
    /// Whole frames of [`crate::wire::ToStarter`], with their lengths.
    StarterFrames {
        job: JobUuid,
        #[serde(with = "serde_bytes")]
        frames: Vec<u8>,
    },
    /// All reports of this starter up to this number are on disk.
    Acknowledge { job: JobUuid, starter: u64, seq: u64 },
    /// Nothing more will be launched on this node for this job: end its starter.
    Close {
        job: JobUuid,
        /// Whether to remove the job's directory on this node too.
        remove: bool,
        /// The directory stays only for a while, so the node reports it whenever it registers: the order to remove it may
        /// be lost with a connection or a scheduler.
        is_removed_later: bool,
    },
    /// All nodes of the cluster, including this one: sent after [`ToNode::Welcome`], and when they change.
    Peers {
        /// Sorted by name.
        #[serde(deserialize_with = "AtMost::<FORWARD_NODES_MAX>::deserialize")]
        nodes: Vec<NodeAddress>,
    },
    /// The keys accepted at the node's peer port, in place of its own peers file. Sent after
    /// [`ToNode::Welcome`] if the node lacks them, and when they change, before anything that leads a peer
    /// with such a key there.
    Keys {
        /// Whether this is the complete list of keys; else they are added to those the node has.
        all: bool,
        /// Fingerprints that are no longer accepted.
        #[serde(with = "Texts::<512>")]
        revoked: Vec<String>,
        /// Lines in the format of a peers file.
        #[serde(with = "Texts::<512>")]
        lines: Vec<String>,
    },
}

impl FromNode {
    #[must_use]
    pub fn kind(&self) -> u8 {
        FROM_NODE_KIND
    }
}

impl ToNode {
    #[must_use]
    pub fn kind(&self) -> u8 {
        TO_NODE_KIND
    }
}

crate::wire::encoding::bodies!(FromNode, ToNode);
