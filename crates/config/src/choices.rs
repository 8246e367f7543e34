//! Configuration values with a fixed set of keywords or forms.

use crate::endpoint::HostPort;
use dc_model::lease::LeaseExpiryAction;
use dc_net::PeerName;

/// A configuration value with a fixed set of keywords.
pub trait KeywordValue: Copy + PartialEq + std::fmt::Debug + 'static {
    /// All keywords with their values, in the order in which messages list them.
    const ALL: &'static [(&'static str, Self)];
}

/// Which users of the scheduler's host may connect to its socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SocketUsers {
    /// The scheduler's own user, and root.
    Own,
    Everyone,
}

impl KeywordValue for SocketUsers {
    const ALL: &'static [(&'static str, Self)] = &[("own", Self::Own), ("everyone", Self::Everyone)];
}

impl KeywordValue for dc_model::cluster::control::QueueState {
    const ALL: &'static [(&'static str, Self)] = &Self::KEYWORDS;
}

impl KeywordValue for LeaseExpiryAction {
    const ALL: &'static [(&'static str, Self)] =
        &[("pause", Self::Pause), ("run", Self::Run), ("kill", Self::Kill)];
}

/// How all processes that a rank has started are found and killed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KillSetting {
    /// The best method that the host supports.
    Auto,
    /// With cgroup v2.
    Cgroup2,
    /// With cgroup v1.
    Cgroup1,
    /// As descendants of the starter.
    Subreaper,
}

impl KeywordValue for KillSetting {
    const ALL: &'static [(&'static str, Self)] = &[
        ("auto", Self::Auto),
        ("cgroup2", Self::Cgroup2),
        ("cgroup1", Self::Cgroup1),
        ("subreaper", Self::Subreaper),
    ];
}

/// How the variables of jobs of sbatch and srun name GPUs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GpuIdSetting {
    Number,
    Uuid,
}

impl KeywordValue for GpuIdSetting {
    const ALL: &'static [(&'static str, Self)] = &[("number", Self::Number), ("uuid", Self::Uuid)];
}

impl KeywordValue for dc_model::wire::EnforcedLimits {
    const ALL: &'static [(&'static str, Self)] = &Self::KEYWORDS;
}

/// Where checkpoints and results are kept; this decides whether a lost node's subtasks can resume elsewhere.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckpointStorage {
    /// Only on the node: a lost node's subtasks start again from the beginning.
    Local,
    /// In a directory shared by all nodes.
    Shared,
    /// On the node, with a copy on its partner.
    PartnerSetting,
}

impl KeywordValue for CheckpointStorage {
    const ALL: &'static [(&'static str, Self)] =
        &[("local", Self::Local), ("shared", Self::Shared), ("partner", Self::PartnerSetting)];
}

/// The node that keeps copies of a node's checkpoints.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PartnerSetting {
    Auto,
    None,
    Named(PeerName),
}

/// The source of a node's topology.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TopologySetting {
    /// The host's real topology.
    Auto,
    /// A description in hwloc's synthetic form: bindings are planned and recorded, and not applied.
    Synthetic(String),
}

/// How a job's standard streams are transferred if a client cannot reach a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RelaySetting {
    /// No relay: an unreachable node is an error.
    None,
    /// Through a relay at this address.
    At(HostPort),
}

/// What a CPU is in the requests and variables of scripts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CpuUnit {
    Core,
    Thread,
}

impl KeywordValue for CpuUnit {
    const ALL: &'static [(&'static str, Self)] = &[("core", Self::Core), ("thread", Self::Thread)];
}

/// What a queue gives to its scripts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AllocationUnit {
    Cores,
    /// Whole nodes, as with `--exclusive`.
    Nodes,
}

impl KeywordValue for AllocationUnit {
    const ALL: &'static [(&'static str, Self)] = &[("cores", Self::Cores), ("nodes", Self::Nodes)];
}

/// How results may come from the nodes to their merge.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AllowedGather {
    Any,
    /// Only over dc's own encrypted connections.
    Direct,
}

impl KeywordValue for AllowedGather {
    const ALL: &'static [(&'static str, Self)] = &[("any", Self::Any), ("direct", Self::Direct)];
}
