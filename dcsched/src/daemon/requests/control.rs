//! Operators stop and start queues, set nodes down, reboot them, and suspend jobs. An order applies to all that it names,
//! or to nothing.

use super::operator::{MOVE_LINES_MAX, find_nodes, nodes_line};
use crate::daemon::net::authorization::Permission;
use crate::daemon::net::caller::{Caller, Reply};
use crate::daemon::providers::NodeProviders;
use crate::daemon::settings::DaemonSettings;
use crate::daemon::text::sanitize_line;
use dc_config::CheckpointStorage;
use dc_model::cluster::NodeState;
use dc_model::cluster::control::{OperatorOrder, QueueState, RebootMode, RebootOptions, RebootStage};
use dc_model::format::count_with_noun;
use dc_model::job::Array;
use dc_model::slurm::DEFAULT_PARTITION;
use dc_sys::files::escaped;
use dcsched_core::cluster::{Cluster, ClusterEvent, ControlEvent, JobId, NodeId};
use dcsched_core::cluster::{check_suspension, check_task_suspension};
use tracing::info;

/// The events for an order, and the lines of its reply; or why it is refused.
type CheckedOrder = Result<(Vec<ControlEvent>, Vec<String>), String>;

/// What an operator's order is checked against.
pub struct OrderCheck<'a> {
    pub core: &'a Cluster,
    pub settings: &'a DaemonSettings,
    pub providers: &'a NodeProviders,
    pub checkpoint_storage: &'a CheckpointStorage,
}

impl OrderCheck<'_> {
    pub fn on_operator_order(&self, caller: Caller, order: &OperatorOrder) -> Result<Reply, String> {
        caller.require(Permission::Operate, None)?;
        let (events, mut lines) = match order {
            OperatorOrder::SetQueueState { queues, state } => self.check_queue_order(queues, *state)?,
            OperatorOrder::SetNodesDown { nodes, reason } => self.check_down_order(nodes, reason)?,
            OperatorOrder::Reboot { nodes, options } => self.check_reboot_order(nodes, options)?,
            OperatorOrder::CancelReboot { nodes } => self.check_reboot_cancellation(nodes)?,
            OperatorOrder::Suspend { jobs, is_suspended } => self.check_suspend_order(jobs, *is_suspended)?,
            OperatorOrder::SuspendTasks { job, tasks, is_suspended } => {
                self.check_task_suspend_order(JobId(*job), tasks, *is_suspended)?
            }
            OperatorOrder::SetPower { nodes, is_on } => self.check_power_order(nodes, *is_on)?,
        };
        info!(uid = caller.principal.uid(), "{}", sanitize_line(&format!("{order:?}")));
        lines.truncate(MOVE_LINES_MAX);
        let events = events.into_iter().map(ClusterEvent::Control).collect();
        Ok(Reply::AfterEvents(events, caller.text(lines.join("\n"))))
    }

    fn check_queue_order(&self, names: &[String], state: QueueState) -> CheckedOrder {
        let mut known = Vec::new();
        for queue in &self.settings.site_policy.policy.queues {
            known.push(if queue.name.is_empty() { DEFAULT_PARTITION } else { &queue.name });
        }
        let mut queues = Vec::new();
        if names.is_empty() {
            queues.extend(0..known.len());
        }
        for name in names {
            let Some(queue) = known.iter().position(|known| known == name) else {
                return Err(format!(
                    "no queue is called {}: nothing was changed (dcctl queues lists them)",
                    escaped(name)
                ));
            };
            queues.push(queue);
        }
        let effect = match state {
            QueueState::Up => "takes jobs, and starts them",
            QueueState::Down => "takes jobs, and starts none",
            QueueState::Drain => "takes no jobs, and starts those that wait",
            QueueState::Inactive => "takes no jobs, and starts none",
        };
        let events = queues.iter().map(|&queue| ControlEvent::SetQueueState { queue, state }).collect();
        let lines = queues.iter().map(|&queue| format!("queue {} {effect}", known[queue])).collect();
        Ok((events, lines))
    }

    /// The nodes with these names; all nodes for no names.
    fn named_nodes(&self, names: &[String]) -> Result<Vec<NodeId>, String> {
        if names.is_empty() {
            Ok(self.core.tables().all_nodes().map(|node| node.id).collect())
        } else {
            find_nodes(self.core, names)
        }
    }

    fn check_down_order(&self, names: &[String], reason: &str) -> CheckedOrder {
        if names.is_empty() {
            return Err("name the nodes to set down".to_owned());
        }
        let nodes = self.named_nodes(names)?;
        let line = nodes_line(self.core, "down, and their jobs are stopped or requeued", &nodes);
        Ok((vec![ControlEvent::SetNodesDown { nodes, reason: sanitize_line(reason) }], Vec::from_iter(line)))
    }

    fn check_power_order(&self, names: &[String], is_on: bool) -> CheckedOrder {
        if names.is_empty() {
            return Err("name the nodes to start or stop".to_owned());
        }
        let nodes = self.named_nodes(names)?;
        for node in &nodes {
            self.core
                .status()
                .check_power_order(*node, is_on)
                .map_err(|why| format!("{why}; nothing was changed"))?;
        }
        let effect = if is_on { "on, or being started" } else { "off, or being stopped" };
        let line = nodes_line(self.core, effect, &nodes);
        Ok((vec![ControlEvent::SetPower { nodes, is_on }], Vec::from_iter(line)))
    }

    fn can_be_rebooted(&self, node: NodeId) -> bool {
        if self.core.tables().shown_node_state(node) == Some(NodeState::Rebooting) {
            return true;
        }
        match self.core.tables().node(node) {
            Some(view) => view.state != NodeState::Lost && !self.providers.supplies_node(view.name()),
            None => false,
        }
    }

    fn check_reboot_order(&self, names: &[String], options: &RebootOptions) -> CheckedOrder {
        let (nodes, absent): (Vec<_>, Vec<_>) =
            self.named_nodes(names)?.into_iter().partition(|node| self.can_be_rebooted(*node));
        if nodes.is_empty() {
            return Err("no node to reboot is up: dcinfo shows their states".to_owned());
        }

        let mut options = RebootOptions { reason: sanitize_line(&options.reason), ..options.clone() };
        options.at_once = options.turns_for(nodes.len() as u32);
        let turns = count_with_noun(options.at_once.min(nodes.len() as u32).into(), "node", "nodes");
        let mut lines =
            Vec::from_iter(nodes_line(self.core, &format!("to be rebooted, {turns} at a time"), &nodes));
        lines.extend(nodes_line(self.core, "not up, and left out", &absent));
        if options.mode == RebootMode::Move && *self.checkpoint_storage == CheckpointStorage::Local {
            options.mode = RebootMode::Drain;
            lines.push(
                "no job moves: checkpoints stay on their nodes (keep in [checkpoints] of dc.toml)".to_owned(),
            );
        }
        Ok((vec![ControlEvent::Reboot { nodes, options }], lines))
    }

    fn check_reboot_cancellation(&self, names: &[String]) -> CheckedOrder {
        let mut nodes = Vec::new();
        let mut rebooting = Vec::new();
        for node in self.named_nodes(names)? {
            match self.core.tables().reboot_stage(node) {
                Some(RebootStage::Rebooting(_)) => rebooting.push(node),
                Some(_) => nodes.push(node),
                None => {}
            }
        }
        let mut lines = Vec::from_iter(nodes_line(self.core, "not rebooted", &nodes));
        lines.extend(nodes_line(self.core, "rebooting already", &rebooting));
        if lines.is_empty() {
            lines.push("no such node was to be rebooted".to_owned());
        }
        Ok((vec![ControlEvent::CancelReboot { nodes }], lines))
    }

    fn check_task_suspend_order(&self, job: JobId, tasks: &Array, is_suspended: bool) -> CheckedOrder {
        let running = check_task_suspension(self.core.tables(), job, tasks)?;
        let was_suspended = self.core.tables().is_suspended(job)
            || running.iter().any(|task| self.core.tables().task_suspended_since(job, *task).is_some());
        let subject = count_with_noun(running.len() as u64, "task", "tasks");
        let effect = match (is_suspended, was_suspended) {
            (true, _) => "suspended",
            (false, true) => "going on",
            (false, false) => "not suspended",
        };
        let verb = if running.len() == 1 { "is" } else { "are" };
        let event = ControlEvent::SuspendTasks { job, tasks: tasks.clone(), is_suspended };
        Ok((vec![event], vec![format!("{subject} of job {job} {verb} {effect}")]))
    }

    fn check_suspend_order(&self, jobs: &[u64], is_suspended: bool) -> CheckedOrder {
        let mut events = Vec::new();
        let mut lines = Vec::new();
        for job in jobs.iter().copied().map(JobId) {
            check_suspension(self.core.tables(), job, is_suspended)?;
            if is_suspended {
                lines.push(format!("job {job} is suspended"));
            } else if self.core.tables().is_suspended(job)
                || !self.core.tables().suspended_tasks(job).is_empty()
            {
                lines.push(format!("job {job} goes on"));
            } else {
                lines.push(format!("job {job} was not suspended"));
            }
            events.push(ControlEvent::Suspend { job, is_suspended });
        }
        Ok((events, lines))
    }
}
