//! Operators stop and start queues, set nodes down, reboot them, and suspend jobs. An order applies to all that it names,
//! or to nothing.

use super::dispatch::sanitize_line;
use super::operator::{MOVE_LINES_MAX, format_node_names};
use crate::daemon::net::authorization::{Permission, Principal};
use crate::daemon::net::connections::ConnectionId;
use crate::daemon::{Daemon, DaemonError};
use dc_config::CheckpointStorage;
use dc_model::cluster::control::{
    ControlRecord, OperatorOrder, QueueState, RebootMode, RebootOptions, RebootStage,
};
use dc_model::cluster::{NodeState, ToClient, ToNode};
use dc_model::format::count_with_noun;
use dc_model::slurm::DEFAULT_PARTITION;
use dc_sys::files::escaped;
use dcsched_core::cluster::{ClusterEvent, ControlEvent, JobId, NodeId};
use tracing::info;

/// The events for an order, and the lines of its reply; or why it is refused.
type CheckedOrder = Result<(Vec<ControlEvent>, Vec<String>), String>;

impl Daemon {
    pub(super) fn on_operator_order(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        order: OperatorOrder,
    ) -> Result<(), DaemonError> {
        if !self.authorize_or_refuse(connection, principal, request, Permission::Operate, None) {
            return Ok(());
        }
        let checked = match &order {
            OperatorOrder::SetQueueState { queues, state } => self.check_queue_order(queues, *state),
            OperatorOrder::SetNodesDown { nodes, reason } => self.check_down_order(nodes, reason),
            OperatorOrder::Reboot { nodes, options } => self.check_reboot_order(nodes, options),
            OperatorOrder::CancelReboot { nodes } => self.check_reboot_cancellation(nodes),
            OperatorOrder::Suspend { jobs, is_suspended } => self.check_suspend_order(jobs, *is_suspended),
            OperatorOrder::SetPower { nodes, is_on } => self.check_power_order(nodes, *is_on),
        };
        match checked {
            Err(why) => self.refuse_request(connection, request, &why),
            Ok((events, mut lines)) => {
                info!(uid = principal.uid(), "{}", sanitize_line(&format!("{order:?}")));
                events.into_iter().try_for_each(|event| self.step_core(ClusterEvent::Control(event)))?;
                lines.truncate(MOVE_LINES_MAX);
                self.reply_when_durable(connection, &ToClient::Text { request, text: lines.join("\n") });
            }
        }
        Ok(())
    }

    fn check_queue_order(&self, names: &[String], state: QueueState) -> CheckedOrder {
        let known = self.settings.site_policy.policy.queues.iter();
        let known: Vec<_> =
            known.map(|it| if it.name.is_empty() { DEFAULT_PARTITION } else { &it.name }).collect();
        let find = |name: &String| {
            let at = known.iter().position(|it| it == name);
            at.ok_or_else(|| {
                format!("no queue is called {}: nothing was changed (dcctl queues lists them)", escaped(name))
            })
        };
        let queues: Vec<_> = if names.is_empty() {
            (0..known.len()).collect()
        } else {
            names.iter().map(find).collect::<Result<_, _>>()?
        };
        let effect = match state {
            QueueState::Up => "takes jobs, and starts them",
            QueueState::Down => "takes jobs, and starts none",
            QueueState::Drain => "takes no jobs, and starts those that wait",
            QueueState::Inactive => "takes no jobs, and starts none",
        };
        let each = |queue: usize| {
            (ControlEvent::SetQueueState { queue, state }, format!("queue {} {effect}", known[queue]))
        };
        Ok(queues.into_iter().map(each).unzip())
    }

    /// The nodes with these names; all nodes for no names.
    fn named_nodes(&self, names: &[String]) -> Result<Vec<NodeId>, String> {
        let find = |name: &String| {
            let node = self.core.nodes().node_by_name(name);
            node.ok_or_else(|| {
                format!("no node is called {}: nothing was changed (dcinfo lists them)", escaped(name))
            })
        };
        if names.is_empty() {
            Ok(self.core.nodes().all().map(|it| it.id).collect())
        } else {
            names.iter().map(find).collect()
        }
    }

    /// A line with these nodes behind `text`, unless there are none.
    pub(super) fn nodes_line(&self, text: &str, nodes: &[NodeId]) -> Option<String> {
        let names: Vec<_> = nodes.iter().map(|node| self.node_name(*node)).collect();
        (!nodes.is_empty()).then(|| format!("{text}: {}", format_node_names(&names)))
    }

    fn check_down_order(&self, names: &[String], reason: &str) -> CheckedOrder {
        if names.is_empty() {
            return Err("name the nodes to set down".to_owned());
        }
        let nodes = self.named_nodes(names)?;
        let line = self.nodes_line("down, and their jobs are stopped or requeued", &nodes);
        Ok((vec![ControlEvent::SetNodesDown { nodes, reason: sanitize_line(reason) }], Vec::from_iter(line)))
    }

    fn check_power_order(&self, names: &[String], is_on: bool) -> CheckedOrder {
        if names.is_empty() {
            return Err("name the nodes to start or stop".to_owned());
        }
        let nodes = self.named_nodes(names)?;
        let checked = nodes.iter().try_for_each(|node| self.core.status().check_power_order(*node, is_on));
        checked.map_err(|why| why + "; nothing was changed")?;
        let line =
            self.nodes_line(if is_on { "on, or being started" } else { "off, or being stopped" }, &nodes);
        Ok((vec![ControlEvent::SetPower { nodes, is_on }], Vec::from_iter(line)))
    }

    fn check_nodes_are_current(
        &self,
        mut nodes: impl Iterator<Item = NodeId>,
        what: &str,
    ) -> Result<(), String> {
        match nodes.find(|node| self.node_facts.get(node).is_some_and(|it| it.version < dc_model::VERSION_7))
        {
            Some(node) => Err(format!(
                "the dcd of {} must be upgraded for {what}; nothing was changed",
                self.node_name(node)
            )),
            None => Ok(()),
        }
    }

    fn check_reboot_order(&self, names: &[String], options: &RebootOptions) -> CheckedOrder {
        let is_up =
            |node: &NodeId| {
                let is_rebooting = self.core.nodes().shown_node_state(*node) == Some(NodeState::Rebooting);
                is_rebooting
                    || self.core.nodes().get(*node).is_some_and(|it| {
                        it.state != NodeState::Lost && !self.providers.supplies_node(it.name())
                    })
            };
        let (nodes, absent): (Vec<_>, Vec<_>) = self.named_nodes(names)?.into_iter().partition(is_up);
        if nodes.is_empty() {
            return Err("no node to reboot is up: dcinfo shows their states".to_owned());
        }
        self.check_nodes_are_current(nodes.iter().copied(), "a reboot")?;
        let mut options = RebootOptions { reason: sanitize_line(&options.reason), ..options.clone() };
        options.at_once = options.turns_for(nodes.len() as u32);
        let turns = count_with_noun(options.at_once.min(nodes.len() as u32).into(), "node", "nodes");
        let mut lines =
            Vec::from_iter(self.nodes_line(&format!("to be rebooted, {turns} at a time"), &nodes));
        lines.extend(self.nodes_line("not up, and left out", &absent));
        if options.mode == RebootMode::Move && self.config.checkpoints.keep == CheckpointStorage::Local {
            options.mode = RebootMode::Drain;
            lines.push(
                "no job moves: checkpoints stay on their nodes (keep in [checkpoints] of dc.toml)".to_owned(),
            );
        }
        Ok((vec![ControlEvent::Reboot { nodes, options }], lines))
    }

    fn check_reboot_cancellation(&self, names: &[String]) -> CheckedOrder {
        let ordered = self
            .named_nodes(names)?
            .into_iter()
            .filter(|node| self.core.nodes().reboot_stage(*node).is_some());
        let (late, nodes): (Vec<_>, Vec<_>) = ordered.partition(|node| {
            matches!(self.core.nodes().reboot_stage(*node), Some(RebootStage::Rebooting(_)))
        });
        let mut lines = Vec::from_iter(self.nodes_line("not rebooted", &nodes));
        lines.extend(self.nodes_line("rebooting already", &late));
        if lines.is_empty() {
            lines.push("no such node was to be rebooted".to_owned());
        }
        Ok((vec![ControlEvent::CancelReboot { nodes }], lines))
    }

    fn check_suspend_order(&self, jobs: &[JobId], is_suspended: bool) -> CheckedOrder {
        let each = |&job: &JobId| {
            self.core.admission().check_suspension(job, is_suspended)?;
            let nodes = self
                .core
                .allocations()
                .nodes_in_use(job)
                .into_iter()
                .map(|(node, _)| node)
                .filter(|_| is_suspended);
            self.check_nodes_are_current(nodes, "a suspension")?;
            let line = match (is_suspended, self.core.jobs().is_suspended(job)) {
                (true, _) => format!("job {job} is suspended"),
                (false, true) => format!("job {job} goes on"),
                (false, false) => format!("job {job} was not suspended"),
            };
            Ok((ControlEvent::Suspend { job, is_suspended }, line))
        };
        jobs.iter().map(each).collect()
    }

    pub(in crate::daemon) fn send_reboot(&mut self, node: NodeId) {
        // The order would end an older dcd's connection, which the timeout reports.
        if self.check_nodes_are_current([node].into_iter(), "a reboot").is_ok() {
            self.send_to_node(node, &ToNode::Reboot);
        }
    }

    pub(in crate::daemon) fn on_control_record(&mut self, record: &ControlRecord) {
        match record {
            ControlRecord::Reboot { node, reboot: None } => {
                info!(node = self.node_name(*node), "no reboot is pending")
            }
            ControlRecord::Reboot { node, .. } | ControlRecord::Power { node, .. } => {
                let text = self.core.status().node_control_text(*node);
                info!(node = self.node_name(*node), "{}", text.as_deref().unwrap_or("is on"));
            }
            ControlRecord::Suspended { job, .. } => self.replan_time_limit_warnings(*job),
            ControlRecord::QueueState { .. }
            | ControlRecord::NodeDown { .. }
            | ControlRecord::TasksHeld { .. } => {}
        }
    }
}
