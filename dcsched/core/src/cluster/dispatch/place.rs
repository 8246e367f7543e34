//! Gives one job its turn in a pass: chooses the placement of its kind, and passes the cores on to the job.

use crate::cluster::Cluster;
use crate::cluster::planning::admission::multi_queue;
use crate::cluster::planning::demand::features::constraint_choices;
use crate::cluster::planning::moves::gaps::gap_lengths_ns;
use crate::cluster::planning::moves::record::record_move_note;
use crate::cluster::planning::placement::subtasks::{
    PlacementResult, assign_cores, choose_subtask_nodes, cores_for_next_node, cores_within_limits,
    is_node_spent,
};
use crate::cluster::planning::placement::{backfill, gang};
use crate::cluster::planning::rules::licenses;
use crate::cluster::planning::rules::site_rules::block_if_no_free_core;
use crate::cluster::planning::rules::turn_limits::limits_allow_node;
use crate::cluster::runs::jobs::allocation;
use dc_job::job::CoreDemand;
use dc_model::cluster::MoveNote;
use dc_model::{JobId, RankDistribution, Tick};
use dcsched_policy::DurationEstimate;
use dcsched_state::{ClusterAction, JobEligibility};

impl Cluster {
    pub(crate) fn schedule_job(
        &mut self,
        now: Tick,
        id: JobId,
        scan_budget: &mut u32,
        out: &mut Vec<ClusterAction>,
    ) -> PlacementResult {
        let policy = self.tables.jobs.get(id).and_then(|entry| entry.resource_request.policy.clone());
        let tmp_bytes = match self.tables.jobs.get(id) {
            Some(entry) => entry.resource_request.tmp_bytes,
            None => 0,
        };
        if policy.is_some()
            || tmp_bytes > 0
            || !self.tables.queue_index.policy().operator_reservations.is_empty()
        {
            block_if_no_free_core(&mut self.tables, policy.as_deref(), tmp_bytes);
        }
        if policy.is_none() {
            return self.place_job(now, id, scan_budget, out);
        }
        let eligibility = self.tables.pass.eligibility().copied();
        let was_undecided = self.tables.is_queue_undecided(id);
        let mut choices = constraint_choices(&self.tables, id).into_iter();
        let result = loop {
            self.tables.pass.try_constraint_choice(id, choices.next());
            let result = self.place_job(now, id, scan_budget, out);
            if result == PlacementResult::Placed || choices.len() == 0 {
                break result;
            }
        };
        self.tables.pass.clear_constraint_choice();
        let Some(eligibility) = eligibility else { return result };
        if was_undecided && !self.tables.is_queue_undecided(id) {
            multi_queue::record_chosen_queue(&mut self.tables, now, &eligibility, out);
        }
        if result == PlacementResult::Placed {
            // Nodes and licenses may have been reserved for another of the job's queues or constraint choices.
            self.tables.pass.drop_backfill_reservations(id);
            self.tables.queue_index.drop_license_claims(id);
        } else {
            licenses::reserve_licenses(&mut self.tables, &eligibility);
        }
        result
    }

    fn place_job(
        &mut self,
        now: Tick,
        id: JobId,
        scan_budget: &mut u32,
        out: &mut Vec<ClusterAction>,
    ) -> PlacementResult {
        if self.tables.durable.allocations.contains_key(&id) {
            if !self.tables.is_moving_placeholder(id)
                && !allocation::place_allocation(&mut self.tables, now, id, scan_budget, out)
            {
                return PlacementResult::NeedsReservation;
            }
            // A script runs on the cores of its allocation, whose eligibility was already checked.
            self.tables.pass.end_turn();
            if !self.tables.jobs.contains(id) {
                return PlacementResult::Placed;
            }
            // The demand that decoding brings is served below, without a further pass.
            let needs_pass = self.tables.pass.is_due();
            self.ensure_job_decoded(now, id, out);
            if !needs_pass {
                self.tables.pass.clear_request();
            }
        }
        self.ensure_job_decoded(now, id, out);
        let Some(entry) = self.tables.jobs.get(id) else { return PlacementResult::NoFit };
        let request = entry.resource_request.nodes.clone();
        let live = &self.tables.jobs[id].live;
        let Some(job) = &live.job else { return PlacementResult::NoFit };
        let demand = job.core_demand();
        if demand.cores == 0 {
            return PlacementResult::Placed;
        }
        let spec = job.spec();
        if spec.options.is_step {
            return self.place_step(now, id, out);
        }
        if entry.resource_request.has_task_allocations() {
            return self.place_array_tasks(now, id, scan_budget, out);
        }
        if spec.is_gang() {
            let (result, events) = gang::place_gang(&mut self.tables, now, id, &request, demand, scan_budget);
            if let Some(events) = events {
                self.step_job_with_events(now, id, events, out);
            }
            return result;
        }
        let spreads = request.nodes_min > 1 || spec.options.distribution == RankDistribution::Cyclic;
        // Cores with the memory of the largest subtask serve all others too, so those are tried first.
        let for_largest = CoreDemand { piece_mem_bytes: live.mem_bytes_max, ..demand };
        let mut result = PlacementResult::NoFit;
        let mut to_reserve = None;
        for is_for_largest in [true, false] {
            let live = &self.tables.jobs[id].live;
            let demand = if is_for_largest { Some(for_largest) } else { live.demand_with_less_memory() };
            let Some(demand) = demand else { break };
            let nodes =
                match choose_subtask_nodes(&self.tables, id, live, &request, demand, spreads, scan_budget) {
                    Ok(nodes) if nodes.is_empty() => continue,
                    Ok(nodes) => nodes,
                    Err(needed) => {
                        to_reserve = Some(needed);
                        continue;
                    }
                };
            result = PlacementResult::Placed;
            let mut left = cores_within_limits(&self.tables, id, demand);
            for (at, &node) in nodes.iter().enumerate() {
                if left == 0 || request.exclusive && is_node_spent(&self.tables, id, &request, node, demand) {
                    break;
                }
                if !limits_allow_node(&self.tables, id, node, None) {
                    continue;
                }
                let most = cores_for_next_node(left, if spreads { nodes.len() - at } else { 1 }, demand);
                let (given, events) = assign_cores(&mut self.tables, now, id, node, most, &request, demand);
                if let Some(events) = events {
                    self.step_job_with_events(now, id, events, out);
                }
                left = left.saturating_sub(u64::from(given));
            }
        }
        if result == PlacementResult::NoFit
            && let Some(needed) = to_reserve
        {
            backfill::reserve_for_backfill(&mut self.tables, id, &request, needed);
            return PlacementResult::NeedsReservation;
        }
        result
    }

    /// Starts a job in the longest gap that it fits in. Returns whether it did.
    pub(crate) fn try_start_in_gap(
        &mut self,
        now: Tick,
        eligibility: JobEligibility,
        scan_budget: &mut u32,
        out: &mut Vec<ClusterAction>,
    ) -> bool {
        let id = eligibility.priority_key.id;
        for length_ns in gap_lengths_ns(&self.tables, now, &eligibility) {
            let duration = DurationEstimate { limit_ns: Some(length_ns), ..eligibility.duration };

            let reserved = self.tables.pass.backfill_reservations().len();
            let is_array = self.tables.has_task_allocations(id);
            self.tables.pass.begin_gap_trial(JobEligibility { duration, ..eligibility }, now + length_ns);
            let result = self.schedule_job(now, id, scan_budget, out);
            self.tables.pass.end_gap_trial();
            if result == PlacementResult::Placed && (is_array || self.tables.is_job_running(id)) {
                if !is_array {
                    record_move_note(&mut self.tables, id, MoveNote::GapTaken { length_ns }, out);
                    self.tables.set_time_limit_deadline(now, id);
                    self.tables.set_allocation_deadline(id);
                }
                self.tables.pass.drop_backfill_reservations(id);
                // Later jobs can use what it had reserved, and its gap has an end to watch.
                self.tables.pass.request_pass();
                return true;
            }
            // Nodes are reserved only for a job's whole time.
            self.tables.pass.roll_back_backfill(reserved);
        }
        false
    }
}
