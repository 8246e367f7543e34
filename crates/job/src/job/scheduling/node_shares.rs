//! Node shares that a job gains and loses, and its demand for more cores.

use crate::auto_cores::max_ranks_on_node;
use crate::job::Job;
use crate::job::event::JobAction;
use crate::job::handlers::STARTER_LOSSES_MAX;
use crate::job::state::durable::JobPhase;
use crate::slots::NodeShareSpec;
use dc_model::cluster::NodeRequest;
use dc_model::{GiveUp, StopReason};

/// How many more cores a job could use.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CoreDemand {
    /// Additional cores (hardware threads, if ranks are bound to those).
    pub cores: u64,
    /// Cores that must be on one node: those of the next subtask, or of a whole gang. 0 if the job needs none.
    pub piece: u32,
    /// The memory needed together with `piece` cores, in bytes.
    pub piece_mem_bytes: u64,
}

/// The cores and memory that each rank of a multi-node gang needs.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct GangShape {
    /// Runs of consecutive ranks with equal core counts, as (ranks, cores per rank).
    pub ranks: Vec<(u32, u32)>,
    /// The most memory of a rank, in bytes.
    pub mem_bytes: u64,
    /// How many additional ranks may share each core (`--oversubscribe`).
    pub extra_ranks_per_core: u32,
}

impl GangShape {
    #[must_use]
    pub fn rank_count(&self) -> u32 {
        self.ranks.iter().map(|(ranks, _)| ranks).sum()
    }

    /// The fewest cores of a rank.
    #[must_use]
    pub fn min_cores_per_rank(&self) -> u32 {
        self.ranks.iter().map(|(_, cores)| *cores).min().unwrap_or(1)
    }

    /// Places the gang's first ranks that fit on a node with this many cores, at most `ranks_max`, and removes them
    /// from the shape. Returns their number and the cores they use.
    pub fn place_ranks(&mut self, cores: u32, ranks_max: u32) -> (u32, u32) {
        let places = self.oversubscribed_capacity(cores);
        let (mut placed, mut free) = (0, places);
        for (ranks, each) in self.ranks.iter_mut().filter(|(_, each)| *each <= cores) {
            let fitting = (*ranks).min(free / *each).min(ranks_max - placed);
            *ranks -= fitting;
            placed += fitting;
            free -= fitting * *each;
        }
        self.ranks.retain(|(ranks, _)| *ranks > 0);
        (placed, cores.min(places - free))
    }

    /// The capacity of this many cores, counting each once for every rank that may share it.
    #[must_use]
    pub fn oversubscribed_capacity(&self, cores: u32) -> u32 {
        cores.saturating_mul(self.extra_ranks_per_core.saturating_add(1))
    }

    /// Distributes the gang's ranks over idle nodes with these core counts. Returns the number of ranks on each, and
    /// whether all ranks were placed.
    #[must_use]
    pub fn distribute_over_nodes(mut self, nodes: &[u32], request: &NodeRequest) -> (Vec<u32>, bool) {
        let slot = |(at, cores): (usize, &u32)| {
            self.place_ranks(*cores, max_ranks_on_node(request, at, self.rank_count())).0
        };
        (nodes.iter().enumerate().map(slot).collect(), self.ranks.is_empty())
    }

    /// Returns the shape with the least oversubscription that lets all ranks run on nodes with these cores.
    #[must_use]
    pub fn oversubscribed_to_fit(self, nodes: &[u32], request: &NodeRequest) -> Self {
        let fits = |extra_ranks_per_core: u32| {
            Self { extra_ranks_per_core, ..self.clone() }.distribute_over_nodes(nodes, request).1
        };
        let counts: Vec<u32> = (0..self.rank_count()).collect();
        Self {
            extra_ranks_per_core: counts.partition_point(|extra_ranks_per_core| !fits(*extra_ranks_per_core))
                as u32,
            ..self
        }
    }
}

impl Job {
    /// The needs of each rank, if the job is a gang that may span several nodes.
    #[must_use]
    pub fn multi_node_shape(&self) -> Option<GangShape> {
        self.gang.as_ref()?.multi_node_shape()
    }

    /// The needs of each rank, if the job is any kind of gang.
    #[must_use]
    pub fn gang_shape(&self) -> Option<GangShape> {
        self.gang.as_ref().map(|gang| crate::job::gang::node_shares::shape_of_needs(&gang.rank_needs))
    }

    /// The gang's shape with this smaller number of ranks, if the job allows that number.
    #[must_use]
    pub fn shape_with_ranks(&self, ranks: u32) -> Option<GangShape> {
        self.gang.as_ref()?.shape_with_ranks(&self.spec.needs, ranks)
    }

    /// The gang's shape with its minimum number of ranks.
    #[must_use]
    pub fn min_shape(&self) -> Option<GangShape> {
        self.gang.as_ref()?.min_shape(&self.spec.needs)
    }

    /// The number of ranks, if the job is a gang.
    #[must_use]
    pub fn gang_size(&self) -> Option<u32> {
        self.gang.as_ref().map(|gang| gang.rank_needs.len() as u32)
    }

    /// How many more cores the job could use now. Cheap to call.
    #[must_use]
    pub fn core_demand(&self) -> CoreDemand {
        if self.durable.phase != JobPhase::Running || self.rules.is_held {
            return CoreDemand::default();
        }
        if let Some(gang) = &self.gang {
            return if self.live.has_no_waiting_subtasks() {
                CoreDemand::default()
            } else {
                gang.core_demand()
            };
        }
        let Some(first) = self.live.first_queued() else { return CoreDemand::default() };
        let need = self.spec.needs[first.index()];
        let cores = self
            .live
            .extra_cores_needed(&self.spec)
            .min(self.ranks_left().saturating_mul(need.cores.max(1).into()));
        if cores == 0 {
            return CoreDemand::default();
        }
        CoreDemand { cores, piece: need.cores.max(1), piece_mem_bytes: need.mem_bytes }
    }

    /// Adds cores that the job may use from now on.
    pub(crate) fn on_node_share_joined(&mut self, node_share: &NodeShareSpec) {
        match &mut self.gang {
            Some(gang) => gang.add_node_share(node_share),
            None => self.live.add_node_share(node_share),
        }
    }

    /// Abandons the attempts of a lost node share; their subtasks wait again.
    pub(crate) fn on_node_share_lost(&mut self, node_share: u32, why: GiveUp, out: &mut Vec<JobAction>) {
        if let Some(gang) = &mut self.gang {
            let running = gang.running_subtasks_in(node_share);
            let node = gang.node_of(node_share).unwrap_or(0);
            if gang.remove_node_share(node_share) {
                if self.spec.may_span_nodes() {
                    self.abandon_gang(running, node, why, out);
                } else {
                    self.on_gang_lost(why, out);
                }
            }
        } else {
            self.live.allocator().remove_node_share(node_share);
            self.live.declines.forget_nodes();
            for subtask in self.live.subtasks_running_in_share(node_share) {
                if let Some(attempt) = self.live.running(subtask).map(|running| running.attempt) {
                    self.abandon_attempt(subtask, attempt, why, out);
                }
            }
        }
        if why == GiveUp::StarterLost {
            self.live.starter_losses += 1;
            if self.has_lost_too_many_starters() {
                self.on_stop(StopReason::Error, out);
            }
        }
    }

    pub fn has_lost_too_many_starters(&self) -> bool {
        // No worker of `--items` succeeds before the job's end, so its losses are never forgotten.
        let most = self
            .spec
            .options
            .items
            .as_ref()
            .map_or(STARTER_LOSSES_MAX, |_| self.spec.options.failure.restarts.max(STARTER_LOSSES_MAX));
        self.live.starter_losses > most
    }

    pub(crate) fn on_yield(&mut self, node: Option<u32>, out: &mut Vec<JobAction>) {
        self.is_yielding = node.is_some();
        if let Some(node) = node.filter(|node| !self.live.allocator().is_withdrawn(*node)) {
            self.live.set_node_withdrawn(node, true);
            self.release_unused_cores(out);
            self.live.set_node_withdrawn(node, false);
        }
    }

    /// Releases free cores as soon as the job has no use for them. On one machine there is no other job to
    /// use them.
    pub(crate) fn release_unused_cores(&mut self, out: &mut Vec<JobAction>) {
        if !self.spec.releases_cores {
            return;
        }
        let is_over = self.durable.phase != JobPhase::Running
            || self.is_paused
            || self.rules.is_held
            || self.ranks_left() == 0;
        let released = match &mut self.gang {
            Some(gang) => gang.release_cores(is_over || self.live.has_no_waiting_subtasks()),
            None => self.live.release_cores(is_over),
        };
        out.extend(
            released.into_iter().map(|(node_share, cores)| JobAction::CoresReleased { node_share, cores }),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversubscription_is_minimal() {
        let (nodes, request) = ([2, 2], NodeRequest::default());
        for (ranks, extra_ranks_per_core) in [(1, 0), (4, 0), (5, 1), (8, 1), (9, 2)] {
            let spread = GangShape { ranks: vec![(ranks, 1)], ..GangShape::default() }
                .oversubscribed_to_fit(&nodes, &request);
            assert_eq!(spread.extra_ranks_per_core, extra_ranks_per_core, "{ranks} ranks");
            let (each, is_all) = spread.distribute_over_nodes(&nodes, &request);
            assert!(is_all && each.iter().sum::<u32>() == ranks, "{ranks} ranks: {each:?}");
        }
    }
}
