//! A job on one node: its starter, its directory, and what the job learns when it cannot use the node any more.

use super::{file_protection, task_allocations};
use crate::cluster::Cluster;
use crate::cluster::planning::effects::Effects;
use crate::cluster::runs::occupancy::end;
use dc_job::job::JobEvent;
use dc_model::{GiveUp, JobId, JobUuid, NodeId, Tick};
use dcsched_state::{ClusterAction, LiveNode, Tables};

/// Remembers a job's directory on a node in which no starter has run, so that it is removed when the job ends.
/// Launches that were in transit are repeated once the node has reported its attempts.
pub(crate) fn on_unused_directory(
    tables: &mut Tables,
    node: NodeId,
    uuid: JobUuid,
    out: &mut Vec<ClusterAction>,
) {
    match tables.unfinished_job_by_uuid(uuid) {
        Ok(id) => note_leftover_directory(tables, id, node),
        Err(remove) => out.push(ClusterAction::CloseStarter { node, job: uuid, remove }),
    }
}

fn note_leftover_directory(tables: &mut Tables, id: JobId, node: NodeId) {
    let live = &mut tables.jobs[id].live;
    live.faults_mut().leftover_dir_nodes.insert(node);
}

impl Cluster {
    /// Handles the end of a job's starter on a node.
    pub(crate) fn on_starter_closed(
        &mut self,
        now: Tick,
        node: NodeId,
        uuid: JobUuid,
        asked: bool,
        out: &mut Vec<ClusterAction>,
    ) {
        if asked {
            return;
        }
        match self.tables.unfinished_job_by_uuid(uuid) {
            Ok(id) if self.tables.is_before_first_launch(id, node) => {
                self.tables.set_has_starter(id, node, false);
                note_leftover_directory(&mut self.tables, id, node);
            }
            Ok(id) => {
                self.tables.set_has_starter(id, node, false);
                note_leftover_directory(&mut self.tables, id, node);
                // A node that is just back may have lost the starter at any time of its absence.
                if let Some(live_node) = self.tables.nodes.live(node)
                    && let Some(since) = live_node.away_since
                {
                    self.downtime.credit_lost_attempts(
                        &mut Effects::new(&mut self.tables, out),
                        now,
                        id,
                        node,
                        since,
                    );
                    // The starter has gone with its node, so its subtasks run again unasked.
                    if file_protection::restarts_need_evidence(&self.tables, id) {
                        self.lose_node_shares(now, id, node, GiveUp::NodeLost, out);
                    }
                }
                self.lose_starter(now, id, node, out);
            }
            // The node still has the directory of a job that has ended.
            Err(remove) => out.push(ClusterAction::CloseStarter { node, job: uuid, remove }),
        }
    }

    pub(crate) fn lose_starter(&mut self, now: Tick, id: JobId, node: NodeId, out: &mut Vec<ClusterAction>) {
        self.lose_node_shares(now, id, node, GiveUp::StarterLost, out);
        self.abandon_unreported_attempts(now, id, Some(node), out);
    }

    /// Removes a job's cores on a node, and abandons all attempts that it ran there. Its starter may still be there.
    pub(crate) fn lose_node_shares(
        &mut self,
        now: Tick,
        id: JobId,
        node: NodeId,
        mut why: GiveUp,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(live) = self.tables.jobs.live_mut(id) else { return };
        let mut events = Vec::new();
        for (number, share) in live.node_shares.remove_on_node(node) {
            end::give_back_share(&mut self.tables, id, node, &share.held_cores(), share.memory_bytes);
            events.push(JobEvent::NodeShareLost { node_share: number, why });
            // A starter is lost only once, however many node shares it had.
            why = GiveUp::NodeLost;
        }
        events.extend(task_allocations::give_up_unused_allocations(&mut self.tables, id, node));
        self.tables.update_free_node(node);
        // All events at once: the job must not launch in one lost node share because another is gone.
        self.step_job_with_events(now, id, events, out);
        self.tables.remove_job_from_node(id, node);
        if let Some(live_node) = self.tables.nodes.live_mut(node) {
            live_node.outstanding_ends.remove(&id);
        }
        self.tables.pass.request_pass();
    }

    /// If a node has become usable or unusable for new work, notifies the jobs that have cores there.
    pub(crate) fn notify_node_usability(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        self.tables.update_free_node(node);
        let usability = (self.tables.is_node_ready(node), self.tables.is_node_usable(node));
        let Some(live) = self.tables.nodes.live_mut(node) else { return };
        if live.notified_usability == usability {
            return;
        }
        live.notified_usability = usability;
        let ids: Vec<JobId> = live.jobs.iter().copied().collect();
        for id in ids {
            self.step_job(now, id, self.tables.node_usability_event(id, node), out);
        }
        self.tables.pass.request_pass();
    }

    /// Sorts a node among the free ones again, and tells its jobs if it has become usable or unusable.
    pub(crate) fn update_node(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        self.tables.update_node_tier(node);
        self.notify_node_usability(now, node, out);
    }

    /// Abandons a job's attempts that will never be reported: those of `node`, which has listed its attempts of this
    /// job, and all others once every node has.
    pub(crate) fn abandon_unreported_attempts(
        &mut self,
        now: Tick,
        id: JobId,
        node: Option<NodeId>,
        out: &mut Vec<ClusterAction>,
    ) {
        if !self.tables.jobs.is_unreconciled(id) {
            return;
        }
        let has_outstanding_ends = |live: &LiveNode| live.outstanding_ends.contains_key(&id);
        if self.tables.nodes.have_all_reported()
            && !self.tables.nodes.all_live().values().any(has_outstanding_ends)
        {
            self.tables.jobs.mark_reconciled(id);
            // Licenses that the job may have held are available again.
            self.tables.pass.request_pass();
            return self.step_job(now, id, JobEvent::AbandonUnreported { node: None }, out);
        }
        let Some(node) = node else { return };
        if let Some(live) = self.tables.nodes.live(node)
            && has_outstanding_ends(live)
        {
            return;
        }
        self.step_job(now, id, JobEvent::AbandonUnreported { node: Some(node.0) }, out);
    }
}
