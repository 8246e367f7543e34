//! Operators drain, resume and forget nodes. A request applies to all nodes of its list or to none.

use crate::daemon::clock;
use crate::daemon::net::authorization::Permission;
use crate::daemon::net::caller::{Caller, Reply};
use crate::daemon::node_names::node_name;
use dc_model::JobId;
use dc_model::cluster::NodeState;
use dc_model::cluster::client::JobRef;
use dc_sys::files::escaped;
use dcsched_core::cluster::{Cluster, ClusterEvent, NodeId};
use tracing::info;

/// A list of node names longer than this is replaced by their number in a reply.
const NODE_NAME_LIST_BYTES_MAX: usize = 4096;
/// Keeps the list of jobs that move or stay within the size of a reply.
pub(super) const MOVE_LINES_MAX: usize = 4096;

/// The nodes with these names. An error is the text of the refusal.
pub(super) fn find_nodes(core: &Cluster, names: &[String]) -> Result<Vec<NodeId>, String> {
    let mut nodes = Vec::new();
    for name in names {
        let Some(node) = core.tables().node_by_name(name) else {
            return Err(format!(
                "no node is called {}: nothing was changed (dcinfo lists them)",
                escaped(name)
            ));
        };
        nodes.push(node);
    }
    Ok(nodes)
}

/// Authorizes a request for these nodes, and finds them. A command that has the key of `own_node` may name that node.
pub fn authorized_nodes(
    core: &Cluster,
    caller: Caller,
    own_node: Option<&str>,
    names: &[String],
) -> Result<Vec<NodeId>, String> {
    let is_own = !names.is_empty() && names.iter().all(|name| own_node == Some(name));
    if !is_own {
        caller.require(Permission::Drain, None)?;
    }
    find_nodes(core, names)
}

fn format_node_names(names: &[String]) -> String {
    let text = names.join(" ");
    if text.len() <= NODE_NAME_LIST_BYTES_MAX { text } else { format!("{} nodes", names.len()) }
}

/// A line with these nodes behind `text`, unless there are none.
pub fn nodes_line(core: &Cluster, text: &str, nodes: &[NodeId]) -> Option<String> {
    if nodes.is_empty() {
        return None;
    }
    let names: Vec<_> = nodes.iter().map(|node| node_name(core, *node)).collect();
    Some(format!("{text}: {}", format_node_names(&names)))
}

pub fn drain_reply_text(names: &[String]) -> String {
    format!("nothing new starts on {}", format_node_names(names))
}

pub fn move_reply_text(core: &Cluster, names: &[String], nodes: &[NodeId]) -> String {
    let mut lines = core.status().drain_outcomes(nodes);
    if lines.len() > MOVE_LINES_MAX {
        lines.truncate(MOVE_LINES_MAX);
        lines.push("and more: dcctl explain NODE lists the jobs of a node".to_owned());
    }
    lines.insert(0, drain_reply_text(names));
    lines.join("\n")
}

/// Builds the reply to an operator's request to resume nodes. It lists nodes without a connected dcd separately, since
/// nothing starts there.
pub fn resume_reply_text(core: &Cluster, names: &[String], nodes: &[NodeId]) -> String {
    let mut usable = Vec::new();
    let mut absent = Vec::new();
    for (name, node) in names.iter().zip(nodes) {
        let is_connected = matches!(core.tables().node(*node), Some(view) if view.is_connected());
        if is_connected
            || matches!(core.tables().shown_node_state(*node), Some(state) if state.is_placeholder())
        {
            usable.push(name.clone());
        } else {
            absent.push(name.clone());
        }
    }
    let mut lines = Vec::new();
    if !usable.is_empty() {
        lines.push(format!("jobs are started again on {}", format_node_names(&usable)));
    }
    if !absent.is_empty() {
        lines.push(format!(
            "not connected, and used again when its dcd is back: {}",
            format_node_names(&absent)
        ));
    }
    lines.join("\n")
}

pub fn on_forget_nodes(
    core: &Cluster,
    caller: Caller,
    own_node: Option<&str>,
    names: &[String],
) -> Result<Reply, String> {
    let nodes = authorized_nodes(core, caller, own_node, names)?;
    for (name, node) in names.iter().zip(&nodes) {
        if let Some(why) = forget_refusal_reason(core, *node) {
            return Err(format!("{name} {why}; nothing was changed"));
        }
    }
    let mut events = Vec::new();
    for (name, node) in names.iter().zip(nodes) {
        info!(node = name, uid = caller.principal.uid(), "forget");
        events.push(ClusterEvent::ForgetNode { node });
    }
    Ok(Reply::AfterEvents(events, caller.text(format!("forgotten: {}", format_node_names(names)))))
}

pub fn on_forget_jobs(core: &Cluster, caller: Caller, jobs: &[u64]) -> Result<Reply, String> {
    let mut events = Vec::new();
    for &job in jobs {
        caller.authorized_job(core, JobRef::Id(job), Permission::Change)?;
        if let Some(why) = core.obstacle_to_forgetting(JobId(job)) {
            return Err(format!("job {job} {why}; nothing was changed"));
        }
        events.push(ClusterEvent::ForgetJob { job: JobId(job) });
    }
    info!(?jobs, uid = caller.principal.uid(), "forget");
    let numbers = Vec::from_iter(jobs.iter().map(u64::to_string));
    Ok(Reply::AfterEvents(events, caller.text(format!("forgotten: {}", numbers.join(" ")))))
}

fn forget_refusal_reason(core: &Cluster, node: NodeId) -> Option<String> {
    let view = core.tables().node(node).filter(|view| view.state != NodeState::Lost)?;
    if view.is_connected() {
        return Some("is connected: stop its dcd first".to_owned());
    }
    let left_ns = core.tables().lease_expiry(node).unwrap_or(0).saturating_sub(clock::now());
    let left_s = left_ns.div_ceil(1_000_000_000);
    Some(format!("may run something until its lease ends: forget it in {left_s} s"))
}
