//! Configuration values with a fixed set of keywords or forms.

use crate::place::HostPort;
use dc_model::lease::OnLeaseEnd;
use dc_net::Name;

/// A configuration value with a fixed set of keywords.
pub trait Choice: Copy + PartialEq + std::fmt::Debug + 'static {
    /// All keywords with their values, in the order in which messages list them.
    const ALL: &'static [(&'static str, Self)];
}

/// Which users of the scheduler's host may connect to its socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Users {
    /// The scheduler's own user, and root.
    Own,
    Everyone,
}

impl Choice for Users {
    const ALL: &'static [(&'static str, Self)] = &[("own", Self::Own), ("everyone", Self::Everyone)];
}

impl Choice for OnLeaseEnd {
    const ALL: &'static [(&'static str, Self)] =
        &[("pause", Self::Pause), ("run", Self::Run), ("kill", Self::Kill)];
}

/// How all processes that a rank has started are found and killed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kill {
    /// The best method that the host supports.
    Auto,
    /// With cgroup v2.
    Cgroup2,
    /// With cgroup v1.
    Cgroup1,
    /// As descendants of the starter.
    Subreaper,
}

impl Choice for Kill {
    const ALL: &'static [(&'static str, Self)] = &[
        ("auto", Self::Auto),
        ("cgroup2", Self::Cgroup2),
        ("cgroup1", Self::Cgroup1),
        ("subreaper", Self::Subreaper),
    ];
}

impl Choice for dc_model::wire::Enforced {
    const ALL: &'static [(&'static str, Self)] = &Self::WORDS;
}

/// Where checkpoints and results are kept; this decides whether a lost node's subtasks can resume elsewhere.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keep {
    /// Only on the node: a lost node's subtasks start again from the beginning.
    Local,
    /// In a directory shared by all nodes.
    Shared,
    /// On the node, with a copy on its partner.
    Partner,
}

impl Choice for Keep {
    const ALL: &'static [(&'static str, Self)] =
        &[("local", Self::Local), ("shared", Self::Shared), ("partner", Self::Partner)];
}

/// The node that keeps copies of a node's checkpoints.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Partner {
    Auto,
    None,
    Named(Name),
}

/// The source of a node's topology.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Topology {
    /// The host's real topology.
    Auto,
    /// A description in hwloc's synthetic form: bindings are planned and recorded, and not applied.
    Synthetic(String),
}

/// How streams are transferred if a client cannot reach a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Relay {
    /// No relay: an unreachable node is an error.
    None,
    /// Through a relay at this address.
    At(HostPort),
}
