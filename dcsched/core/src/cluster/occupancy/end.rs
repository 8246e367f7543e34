//! When occupancies end, and what is kept from other jobs until then.

use super::table::OccupancyKey;
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId};
use dc_job::cost::mul_div;
use dc_model::cluster::occupancy::{JobWaitStatus, OccupancyOrder, OccupancyRecord};
use dc_model::{Outcome, SubtaskId, exit};

fn wait_status(outcome: Outcome) -> u16 {
    const SIGKILL: u16 = 9;
    match outcome {
        Outcome::Exited(status) => u16::from(status) << 8,
        Outcome::Signalled(signal) => signal.into(),
        Outcome::OutOfMemory => SIGKILL,
        Outcome::NotLaunched { .. } => u16::from(exit::DC_ERROR) << 8,
    }
}

impl Cluster {
    /// Returns the cores and memory of a node share to the pool that they came from.
    pub(crate) fn give_back_share(&mut self, id: JobId, node: NodeId, cores: &[u32], mem_bytes: u64) {
        if self.allocation_of(id).is_none() && !self.has_task_allocations(id) {
            self.give_back_to_node(id, node, cores, mem_bytes);
        } else if let Some(pool) = self.core_pool_for_job_mut(id, node) {
            pool.release(cores, mem_bytes);
        }
    }

    /// Frees what a job had of a node's own pool. What belongs to an occupancy is kept until that is over.
    pub(crate) fn give_back_to_node(&mut self, id: JobId, node: NodeId, cores: &[u32], mem_bytes: u64) {
        let Some(pool) = self.nodes.get_mut(&node).map(|it| &mut it.cores) else { return };
        if !self.occupancies.is_tracked(node) {
            return pool.release(cores, mem_bytes);
        }
        let (mut rest, mut rest_bytes) = (cores.to_vec(), mem_bytes);
        for key in self.occupancies.current_of_job(id, node) {
            let Some(live) = self.occupancies.get_mut(key) else { continue };
            let count = rest.len() as u64;
            let own: Vec<u32> = rest.extract_if(.., |core| live.held.contains(core)).collect();
            let bytes = if own.is_empty() { 0 } else { mul_div(rest_bytes, own.len() as u64, count) };
            rest_bytes -= bytes;
            live.kept.0.extend(own);
            live.kept.1 += bytes;
            cores.iter().for_each(|core| _ = live.held.remove(core));
            if live.held.is_empty() {
                self.occupancies.mark_left(key);
            }
        }
        pool.release(&rest, rest_bytes);
    }

    /// Notes the end of an attempt for the epilogs. A job's status is that of its last subtask that has failed for good.
    pub(crate) fn record_status_for_epilogs(&mut self, id: JobId, subtask: SubtaskId, outcome: Outcome) {
        if self.occupancies.is_empty() {
            return;
        }
        let (occupant, new) = (self.occupant_of(id, subtask), wait_status(outcome));
        for key in self.occupancies.current(occupant).map(|it| it.0).collect::<Vec<_>>() {
            let Some(live) = self.occupancies.get_mut(key) else { continue };
            let status = live.status.get_or_insert_default();
            if occupant.0 != id {
                status.of_steps = status.of_steps.max(new);
            } else if new != 0 || live.failed_subtask == Some(subtask) {
                (status.own, live.failed_subtask) = (new, Some(subtask));
            }
        }
    }

    /// Sends the orders for occupancies that have begun, grown or ended. Older ones go first, since a node delays a
    /// prolog only for the epilogs that it knows to be due.
    pub(crate) fn send_occupancy_orders(&mut self, out: &mut Vec<ClusterAction>) {
        let begins = std::mem::take(&mut self.occupancies.unsent_begins);
        let ends = std::mem::take(&mut self.occupancies.unsent_ends);
        for &key in begins.union(&ends) {
            if ends.contains(&key) && self.occupancies.get(key).is_some_and(|it| !it.is_known_to_node) {
                self.forget_occupancy(key, out);
                continue;
            }
            if begins.contains(&key) {
                self.send_occupancy_begin(key, out);
            }
            if ends.contains(&key) {
                self.send_occupancy_end(key, out);
            }
        }
    }

    fn send_occupancy_begin(&mut self, key: OccupancyKey, out: &mut Vec<ClusterAction>) {
        let Some(live) = self.occupancies.get(key) else { return };
        let is_of_script = self.is_script(live.occupant().0);
        if is_of_script && !live.is_known_to_node && self.occupancies.has_due_epilog(live.occupant()) {
            // A task's next run waits for all epilogs of its last, which may remove a shared directory.
            self.occupancies.unsent_begins.insert(key);
            return;
        }
        let (occupancy, needs_prolog) = (live.description.clone(), live.needs_prolog);
        self.occupancies.get_mut(key).into_iter().for_each(|it| it.is_known_to_node = true);
        let record = OccupancyRecord { occupancy, needs_prolog, variables: Vec::new(), end: None };
        out.push(ClusterAction::Occupancy { node: key.0, order: OccupancyOrder::Begin(Box::new(record)) });
    }

    fn send_occupancy_end(&mut self, key @ (node, number): OccupancyKey, out: &mut Vec<ClusterAction>) {
        let Some(live) = self.occupancies.get(key) else { return };
        let ((id, task), uuid) = (live.occupant(), live.description.uuid);
        if task.is_some() && self.has_jobs_of_task_on(id, task, node) {
            self.occupancies.unsent_ends.insert(key);
            return;
        }
        let of_job = self.job(id).filter(|_| task.is_none()).and_then(|view| view.status());
        let own = of_job.map_or(0, |status| u16::from(status) << 8);
        let status = live.status.unwrap_or(JobWaitStatus { own, of_steps: 0 });
        // An epilog may kill all processes of the user. The starter of another job may still have output to deliver.
        if self.is_script(id)
            && self.occupancies.current_of_job(id, node).is_empty()
            && self.forget_idle_starter(id, node)
        {
            out.push(ClusterAction::CloseStarter { node, job: uuid, remove: false });
        }
        out.push(ClusterAction::Occupancy { node, order: OccupancyOrder::End { number, status } });
    }

    /// Whether steps of a task's ended run are still being killed on a node.
    fn has_jobs_of_task_on(&self, array: JobId, task: Option<u32>, node: NodeId) -> bool {
        let is_of_task = |id: &JobId| {
            let request = self.job(*id).map(|view| view.resource_request());
            request.is_some_and(|it| it.allocation == Some(array) && it.parent_task() == task)
        };
        self.nodes.get(&node).is_some_and(|it| it.starter_jobs.iter().any(is_of_task))
    }

    /// The node keeps a failure until its drain is durable, and would report it to a restarted scheduler.
    pub(super) fn on_epilog_ended(&mut self, key: OccupancyKey, out: &mut Vec<ClusterAction>) {
        if self.occupancies.get(key).is_some_and(|it| it.has_failed) && self.seq > self.durable_seq {
            self.occupancies.awaiting_drain.push((self.seq, key));
            self.request_sync(out);
        } else {
            self.forget_occupancy(key, out);
        }
    }

    pub(super) fn forget_drained_occupancies(&mut self, out: &mut Vec<ClusterAction>) {
        let durable_seq = self.durable_seq;
        let due = self.occupancies.awaiting_drain.extract_if(.., |(seq, _)| *seq <= durable_seq);
        due.collect::<Vec<_>>().into_iter().for_each(|(_, key)| self.forget_occupancy(key, out));
    }

    fn forget_occupancy(&mut self, key @ (node, number): OccupancyKey, out: &mut Vec<ClusterAction>) {
        let Some(live) = self.occupancies.remove(key) else { return };
        self.nodes.entry(node).and_modify(|it| it.cores.release(&live.kept.0, live.kept.1));
        self.recheck_held_job(live.occupant().0);
        self.update_free_node(node);
        self.needs_pass = true;
        out.push(ClusterAction::Occupancy { node, order: OccupancyOrder::Forget { number } });
    }
}
