//! Answers requests for lists of nodes, jobs and subtasks, split into messages of bounded length.

use crate::daemon::Daemon;
use crate::daemon::net::authorization::{Permission, Principal};
use crate::daemon::net::connections::ConnectionId;
use dc_model::SubtaskId;
use dc_model::cluster::client::JobRef;
use dc_model::cluster::query::cores::{CoreOccupant, NodeCores};
use dc_model::cluster::{NodeRow, ToClient};
use dcsched_core::cluster::{JobId, NodeId};

const ROWS_PER_MESSAGE_MAX: usize = 4096;
const SUBTASK_ROWS_PER_MESSAGE_MAX: u32 = 32_768;
/// Maximum number of pending jobs in a listing whose reason for waiting is looked up. For the others the long queue is
/// shown as the reason.
const PENDING_REASON_LOOKUPS_MAX: usize = 1000;

impl Daemon {
    pub(crate) fn list_nodes(&mut self, connection: ConnectionId, principal: Principal, request: u64) {
        if self.authorize_or_refuse(connection, principal, request, Permission::List, None) {
            let nodes = [self.node_rows(), self.future_node_rows()].concat();
            self.send_to_client(connection, &ToClient::Nodes { request, nodes });
        }
    }

    pub(crate) fn node_core_usage(&self, node: NodeId) -> NodeCores {
        let occupant = |&(job, subtask): &(JobId, SubtaskId)| {
            let running = self.core.jobs().get(job)?.job()?.running(subtask)?;
            let is_here = running.placement.node == node && running.predecessor.is_none();
            let subtask = self.user_subtask_number(job, subtask);
            is_here.then(|| CoreOccupant { job, subtask, cpus: running.placement.cpus.clone() })
        };
        NodeCores {
            topology: self.core.nodes().get(node).and_then(|view| view.topology().cloned()),
            running: self.attempt_start_times.keys().filter_map(occupant).collect(),
        }
    }

    /// Sends a client the nodes of an allocation, each with the number of cores that the allocation holds there.
    pub(crate) fn list_allocation_nodes(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        allocation: u64,
    ) {
        if !self.authorize_or_refuse(connection, principal, request, Permission::List, None) {
            return;
        }
        let task = self.connections.get(connection).and_then(|it| it.in_job?.1);
        let held = self
            .core
            .allocations()
            .allocation_cores(allocation)
            .filter(|(node, _)| self.core.allocations().task_has_node(allocation, task, *node));
        let row = |(node, cores)| Some(NodeRow { cores, ..self.node_row(node)? });
        let mut nodes: Vec<NodeRow> = held.filter_map(row).collect();
        if self.core.jobs().get(allocation).is_some_and(|view| view.resource_request().has_task_allocations())
        {
            let first = self.core.jobs().placement_of(allocation, task).map_or(0, |at| at.node);
            let own = self
                .core
                .allocations()
                .nodes_of_script(allocation, task, first)
                .into_iter()
                .filter(|_| first != 0);
            nodes = match task {
                Some(_) => own.map(|it| (it.node, it.cores)).filter_map(row).collect(),
                // srun names no task.
                None => self
                    .node_rows()
                    .into_iter()
                    .filter(|row| row.state != dc_model::cluster::NodeState::Lost)
                    .collect(),
            };
        } else if self
            .core
            .jobs()
            .get(allocation)
            .is_some_and(|view| view.resource_request().own_allocation.is_none())
        {
            // The steps of an array's tasks may be on any node.
            nodes = self.node_rows();
        } else if nodes.is_empty() && self.core.jobs().allocation_cpus(allocation).is_none() {
            self.refuse_request(
                connection,
                request,
                &format!("there is no allocation {allocation} any more: its script has ended; unset DC_ALLOCATION to submit a job of its own"),
            );
            return;
        }
        self.send_to_client(connection, &ToClient::Nodes { request, nodes });
    }

    pub(crate) fn list_jobs(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        ids: &[u64],
        ended: bool,
    ) {
        if !self.authorize_or_refuse(connection, principal, request, Permission::List, None) {
            return;
        }
        let asked: Vec<JobId> = if ids.is_empty() { self.core.jobs().all().collect() } else { ids.to_vec() };
        let is_asked =
            |id: &JobId| self.core.jobs().get(*id).is_some_and(|view| ended || view.status().is_none());
        let asked: Vec<JobId> = asked.into_iter().filter(is_asked).collect();
        let mut left = asked.len();
        if left == 0 {
            self.send_to_client(
                connection,
                &ToClient::Jobs { request, jobs: Vec::new(), last: true, requested: Vec::new() },
            );
        }
        for (i, chunk) in asked.chunks(ROWS_PER_MESSAGE_MAX).enumerate() {
            let rows = chunk.iter().enumerate();
            let jobs: Vec<_> = rows
                .filter_map(|(j, id)| {
                    self.job_row(*id, i * ROWS_PER_MESSAGE_MAX + j < PENDING_REASON_LOOKUPS_MAX)
                })
                .collect();
            left -= chunk.len();
            let has_requests = self.protocol_version(connection) >= dc_model::VERSION_7;
            let requested = jobs.iter().filter(|_| has_requests).map(|job| job.requested).collect();
            self.send_to_client(connection, &ToClient::Jobs { request, jobs, last: left == 0, requested });
        }
    }

    pub(crate) fn list_subtasks(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        which: JobRef,
        (from, count_max): (u32, u32),
    ) {
        let Some(id) = self.find_job_or_refuse(connection, request, which) else { return };
        if !self.authorize_or_refuse(connection, principal, request, Permission::List, Some(id)) {
            return;
        }
        let all = self.core.jobs().get(id).map_or(0, |view| self.job_cache.subtask_count(&view));
        let view = self.core.jobs().get(id);
        let (has_started, has_ended) = (
            view.is_some_and(|view| view.job().is_some()),
            view.is_some_and(|view| view.archived().is_some()),
        );
        let from = self.job_cache.arrays.get(&id).map_or(from, |array| array.count_below(from));
        let end = from.saturating_add(count_max.min(SUBTASK_ROWS_PER_MESSAGE_MAX)).min(all);
        let subtasks = (from..end).map(SubtaskId);
        let mut subtasks = if has_ended {
            self.ended_subtask_rows(id, subtasks)
        } else if has_started {
            subtasks.filter_map(|subtask| self.subtask_row(id, subtask)).collect()
        } else {
            subtasks.filter_map(|subtask| self.pending_subtask_row(id, subtask)).collect()
        };
        subtasks.iter_mut().for_each(|row| row.subtask = self.user_subtask_number(id, row.subtask));
        self.send_to_client(connection, &ToClient::Subtasks { request, subtasks, last: end >= all });
    }
}
