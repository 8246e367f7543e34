//! A node's registration: its number, its cores and its lease. `reconcile.rs` matches what it runs.

use super::{listing, time_axis};
use crate::cluster::Cluster;
use crate::cluster::planning::effects::Effects;
use crate::cluster::runs::occupancy::node_cores;
use dc_model::cluster::ClusterRecord;
use dc_model::{GiveUp, NodeId, Tick};
use dcsched_state::{ClusterAction, NodeRegistration, Tables};

fn find_or_add_node(tables: &mut Tables, name: &str, out: &mut Vec<ClusterAction>) -> NodeId {
    if let Some(node) = tables.durable.node_by_name.get(name) {
        return *node;
    }
    let node = tables.durable.last_node.next();
    tables.commit_record(ClusterRecord::NodeSeen { node, name: name.to_owned() }, out);
    node
}

/// Journals the longest lease that a node may hold, if it has changed.
fn record_longest_lease(tables: &mut Tables, out: &mut Vec<ClusterAction>) {
    let held = tables.nodes.all_live().values().map(|node| node.lease_ns);
    let of_before = if tables.nodes.have_all_reported() { 0 } else { tables.durable.lease_ns };
    let lease_ns = held.max().unwrap_or(0).max(of_before).max(tables.config.lease_ns);
    if lease_ns != tables.durable.lease_ns {
        tables.commit_record(ClusterRecord::LeaseTold { lease_ns }, out);
    }
}

/// Removes a lost node for good. No job has cores there; results stored there are lost to unfinished
/// jobs.
pub(crate) fn on_forget_node(tables: &mut Tables, id: NodeId, out: &mut Vec<ClusterAction>) {
    let Some(node_record) = tables.durable.nodes.get(&id) else { return };
    if node_record.is_up {
        return;
    }
    for holder in tables.durable.allocations_on(id) {
        tables.jobs.mark_pending(holder);
    }
    tables.pass.request_pass();
    tables.commit_record(ClusterRecord::NodeForgotten { node: id }, out);
    tables.nodes.remove(id);
}

impl Cluster {
    /// Handles a node's registration. The node has not yet listed what it runs.
    pub(crate) fn on_node_registered(
        &mut self,
        now: Tick,
        registration: NodeRegistration,
        out: &mut Vec<ClusterAction>,
    ) {
        if self.tables.duplicate_node(&registration, now).is_some() {
            return;
        }
        let id = find_or_add_node(&mut self.tables, &registration.name, out);
        if let Some(error_ns) = time_axis::measure_outage(&self.tables, now, id, &registration) {
            self.close_axis_gap(now, error_ns, out);
        }
        listing::suspend_occupancies(&mut self.tables, id);
        self.held_launches.keep_only_tasks(id);
        let away_since = self.downtime.last_node_contact(&self.tables, now, id);
        self.downtime.on_node_reconnected(&self.tables, now, id, away_since);
        let live = self.tables.nodes.ensure_live(id);
        let is_rebooted = live.is_rebooted(&registration);
        let is_changed = is_rebooted && !live.cores.has_same_cores(&registration.topology);
        if is_rebooted {
            self.held_launches.drop_node(id);
            // Changed cores cannot be matched with the old ones. After a reboot all that ran there is dead, but the
            // node may have saved the ends of scripts.
            for job in live.jobs.iter().copied().collect::<Vec<_>>() {
                if is_changed || !self.tables.is_script(job) {
                    self.downtime.credit_downtime(
                        &mut Effects::new(&mut self.tables, out),
                        now,
                        job,
                        id,
                        away_since,
                    );
                    self.tables.set_has_starter(job, id, false);
                    self.lose_node_shares(now, job, id, GiveUp::NodeLost, out);
                }
            }
        }
        if is_changed {
            node_cores::drop_node(&mut self.tables, id);
        }
        let home = registration.incarnation.state_dir_id;
        let node_record = &self.tables.durable.nodes[&id];
        let is_up = node_record.is_up;
        let is_at_home = node_record.state_dir_id == Some(home);
        let has_new_home = node_record.state_dir_id.is_some() && !is_at_home;
        let live = &mut self.tables.nodes[id];
        live.register(now, &registration, self.tables.config.lease_ns);
        if has_new_home && let Some(link) = &mut live.connection {
            // As after a reboot, the node cannot tell whether an earlier launch has reached it.
            link.booted_at = now;
        }
        live.away_since.get_or_insert(away_since);
        self.on_node_cores_set(now, id, out);
        // The lease must be durable before anything is launched on the node.
        record_longest_lease(&mut self.tables, out);
        if !is_at_home {
            self.tables.commit_record(ClusterRecord::NodeHome { node: id, home }, out);
        }
        if !is_up {
            self.tables.commit_record(ClusterRecord::NodeUp { node: id }, out);
        }
        if !is_up || !is_at_home {
            let seq = self.tables.journal.seq();
            let live = &mut self.tables.nodes[id];
            live.up_seq = seq;
            self.unsynced_node_ups.push(seq, id);
            self.tables.journal.request_sync(out);
        }
        self.tables.nodes.grant_lease(now, id, self.tables.config.lease_ns, &self.tables.config);
        out.push(ClusterAction::WelcomeNode { name: registration.name, node: id });
    }

    /// Gives a node the cores that it has reported, once no job has any of the old ones.
    pub(crate) fn maybe_change_topology(&mut self, now: Tick, id: NodeId, out: &mut Vec<ClusterAction>) {
        if !self.tables.is_node_idle(id) {
            return;
        }
        let live = &mut self.tables.nodes[id];
        let Some(next) = live.next_topology.take() else { return };
        let (topology, memory_bytes) = *next;
        live.cores.set_topology(&topology, memory_bytes);
        self.tables.queue_index.drop_queue_sizes();
        self.on_node_cores_set(now, id, out);
    }

    fn on_node_cores_set(&mut self, now: Tick, id: NodeId, out: &mut Vec<ClusterAction>) {
        let live = &self.tables.nodes[id];
        let size = live.cores.size();
        if self.tables.node_size(id) != Some(&size) {
            self.tables.commit_record(ClusterRecord::NodeSized { node: id, size }, out);
        }
        self.tables.update_node_tier(id);
        node_cores::restore_node(&mut self.tables, id);
        self.update_node(now, id, out);
    }
}
