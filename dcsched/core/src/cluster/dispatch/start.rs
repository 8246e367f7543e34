//! The scheduler's start after the replay of its journal.

use crate::cluster::Cluster;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::moves::record::recover_moved_jobs;
use crate::cluster::planning::priority::refresh::rebuild_queue_index;
use crate::cluster::planning::priority::stopped_queues::update_stopped_queues;
use crate::cluster::runs::jobs::{allocation, task_allocations};
use dc_model::Tick;
use dc_model::cluster::ClusterRecord;
use dcsched_state::{ClusterAction, Tables};

fn await_nodes_that_were_up(tables: &mut Tables, now: Tick) {
    // Leases from before the restart may be longer than the configured one.
    let lease_ns = tables.durable.lease_ns.max(tables.config.lease_ns);
    for (&id, node_record) in &tables.durable.nodes {
        if node_record.is_up {
            tables.nodes.await_report(now, id, lease_ns, &tables.config);
        }
    }
}

/// Ends the allocations of earlier releases that have no job, or whose job is an array. The nodes were drained for the
/// upgrade, so nothing runs in them.
fn end_allocations_without_script(tables: &mut Tables, out: &mut Vec<ClusterAction>) {
    let ids = tables.durable.allocations.keys().copied();
    let unused: Vec<_> = ids.filter(|id| tables.allocation_of(*id) != Some(*id)).collect();
    for allocation in unused {
        tables.commit_record(ClusterRecord::AllocationEnded { allocation }, out);
    }
}

/// Completes or undoes the allocations of which a crash has kept only some records.
fn mend_torn_allocations(tables: &mut Tables, now: Tick, out: &mut Vec<ClusterAction>) {
    let mut starts = Vec::new();
    let mut drops = Vec::new();
    for (&allocation, held) in &tables.durable.allocations {
        if held.started_at.is_some() {
            continue;
        }
        if !held.is_freed && !held.cpus_by_node.is_empty() && held.missing_node_count() == 0 {
            // Only the record of the start is lost.
            starts.push(ClusterRecord::AllocationBegan { allocation, at: now });
        } else if held.shape_nodes.is_some() {
            // The missing cores may not be free any more, so the shape is chosen anew.
            for &node in held.cpus_by_node.keys() {
                drops.push(ClusterRecord::AllocationDrops { allocation, node });
            }
        }
    }
    for record in starts.into_iter().chain(drops) {
        tables.commit_record(record, out);
    }
}

impl Cluster {
    /// Starts the scheduler after replay: recovers all jobs, and waits up to a lease for the nodes that were up.
    pub(crate) fn on_start(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        self.downtime.on_start(now);
        await_nodes_that_were_up(&mut self.tables, now);
        end_allocations_without_script(&mut self.tables, out);
        mend_torn_allocations(&mut self.tables, now, out);
        self.torn_gap_stop.mend(&mut self.tables, out);
        allocation::recover_allocations(&mut self.tables);
        recover_moved_jobs(&mut self.tables);
        self.moves.recover_moves(&self.tables);
        update_stopped_queues(&mut self.tables, out);
        self.power.recover_power_saving(&mut Effects::new(&mut self.tables, out));
        task_allocations::recover_task_allocations(&mut self.tables);
        for id in self.tables.jobs.ids().collect::<Vec<_>>() {
            self.recover_job(now, id, out);
        }
        self.has_started = true;
        self.resume_freeing_allocations(now, out);
        for array in task_allocations::arrays_with_allocations(&self.tables) {
            self.release_task_allocations(now, array, out);
        }
        self.stop_gathers(now, out);
        rebuild_queue_index(&mut self.tables, out);
        for id in self.tables.jobs.unreconciled().clone() {
            self.abandon_unreported_attempts(now, id, None, out);
        }
    }
}
