//! The cluster's side of nodes on demand: what pending jobs need, and how long such nodes stay.

use super::{Cluster, JobId, NodeId, Submission};
use crate::job::{JobSpec, Most};
use crate::provider::{Demand, Rules};
use dc_model::Tick;
use std::collections::BTreeMap;

/// Maximum number of pending jobs whose demand is computed. The others count once these have started.
const DEMANDS_MAX: usize = 1000;

#[derive(Default, Debug)]
pub(super) struct OnDemand {
    /// Cores and memory in bytes of each node that providers can supply.
    pub sizes: Vec<(u32, u64)>,
    providers: Vec<Rules>,
    /// When on-demand nodes expire, as known at `updated_at`.
    ends: BTreeMap<NodeId, Tick>,
    seen: Tick,
}

impl Cluster {
    /// Accepts jobs that need this provider's nodes.
    pub fn add_provider(&mut self, rules: &Rules) {
        self.on_demand.providers.push(*rules);
        self.on_demand
            .sizes
            .extend(std::iter::repeat_n((rules.cores, rules.memory_bytes), rules.nodes_max as usize));
    }

    /// Refuses a job that no provider would ever be asked for, unless a permanent node could run a part of it.
    pub(super) fn check_providers(
        &self,
        job: &Submission,
        spec: &JobSpec,
        queue: usize,
    ) -> Result<(), String> {
        let holds = job.wants.holds.as_ref();
        if self.sizes_on_demand(queue).is_empty() || holds.is_none() && job.wants.allocation.is_some() {
            return Ok(());
        }
        let wants = holds.map_or(&job.wants.nodes, |holds| &holds.nodes);
        let limit_ns = holds.and_then(|holds| holds.time_limit_ns).or(job.wants.time_limit_ns);
        let demand =
            Demand { time_ns: limit_ns.unwrap_or(0), nodes_min: wants.nodes_min, ..Demand::default() };
        let demand = match holds {
            Some(holds) => Demand { pieces: 1, cores: holds.cores, ..demand },
            None => {
                of_all_ranks(spec, Most::of(&spec.needs), Demand { per_node: wants.ranks_per_node, ..demand })
            }
        };
        // A node that has not registered since a restart may have any size.
        let could_help = |id: NodeId| {
            let cores = self.nodes.get(&id).map(|node| &node.cores).filter(|cores| cores.all() > 0);
            !self.on_demand.ends.contains_key(&id)
                && cores.is_none_or(|it| it.all() >= demand.cores && it.memory_bytes() >= demand.mem_bytes)
        };
        if self.nodes_of(queue).any(could_help) {
            return Ok(());
        }
        if let Some(name) = wants.only.iter().find(|name| !self.durable.by_name.contains_key(*name)) {
            return Err(format!(
                "no node is called {name}, and a provider cannot be asked for a certain one"
            ));
        }
        let reasons = self.on_demand.providers.iter().map(|rules| rules.fit(&demand).err());
        let Some(mut reasons) = reasons.collect::<Option<Vec<_>>>() else { return Ok(()) };
        reasons.dedup();
        Err(format!("no provider can serve it: {}; see [[provider]] in dc.toml", reasons.join(", or ")))
    }

    /// Sets when on-demand nodes expire. A job with a time limit gets only nodes that outlast it.
    pub fn set_node_ends(&mut self, now: Tick, ends: BTreeMap<NodeId, Tick>) {
        (self.on_demand.seen, self.on_demand.ends) = (now, ends);
    }

    pub(super) fn outlasts(&self, node: NodeId, id: JobId) -> bool {
        let OnDemand { ends, seen, .. } = &self.on_demand;
        ends.get(&node).is_none_or(|ends| {
            self.is_inside(id) || self.time_needed_ns(*seen, id) <= ends.saturating_sub(*seen)
        })
    }

    fn time_needed_ns(&self, now: Tick, id: JobId) -> u64 {
        let Some(kept) = self.durable.jobs.get(&id) else { return 0 };
        let limit_ns =
            kept.wants.holds.as_ref().and_then(|holds| holds.time_limit_ns).or(kept.wants.time_limit_ns);
        limit_ns.unwrap_or(0).saturating_sub(kept.began.map_or(0, |began| now.saturating_sub(began)))
    }

    /// Whether a node has cores in use, or results that a merge will fetch.
    #[must_use]
    pub fn is_busy(&self, node: NodeId) -> bool {
        let merges = |id: &JobId| {
            self.jobs.get(id).and_then(|live| live.job.as_ref()).is_some_and(|job| job.spec().has_merge())
        };
        self.nodes
            .get(&node)
            .is_some_and(|node| node.cores.free() < node.cores.all() || node.opened.iter().any(merges))
    }

    /// The node demand of the first pending jobs.
    #[must_use]
    pub fn demands(&self, now: Tick) -> Vec<Demand> {
        self.hungry
            .iter()
            .take(DEMANDS_MAX)
            .filter(|id| self.may_use_new_node(**id))
            .filter_map(|id| self.demand(now, *id))
            .collect()
    }

    /// The node demand of a job, if a new node could help it.
    #[must_use]
    pub fn demand(&self, now: Tick, id: JobId) -> Option<Demand> {
        let (kept, live) =
            (self.durable.jobs.get(&id)?, self.jobs.get(&id).filter(|_| self.hungry.contains(&id))?);
        let held = self.durable.allocations.get(&id);
        let wants = held.map_or(&kept.wants.nodes, |held| &held.wants.nodes);
        if !wants.only.is_empty() || held.is_none() && self.is_inside(id) {
            return None;
        }
        let mut demand = Demand {
            is_exclusive: wants.exclusive,
            time_ns: self.time_needed_ns(now, id),
            ..Demand::default()
        };
        if let Some(held) = held {
            let (pieces, cores) = (held.missing() as u64, held.wants.cores);
            demand.is_exclusive |= cores == 0;
            return (pieces > 0).then_some(Demand {
                pieces,
                pieces_min: pieces,
                cores,
                per_node: 1,
                ..demand
            });
        }
        demand.per_node = wants.ranks_per_node;
        demand.nodes_min = if live.parts.is_empty() { wants.nodes_min.min(self.nodes_needed(id)) } else { 0 };
        demand.nodes_max = (wants.nodes_max > 0).then(|| wants.nodes_max.saturating_sub(live.parts.nodes()));
        Some(match &live.job {
            Some(job) if job.spec().is_gang() => of_all_ranks(job.spec(), job.most(), demand),
            Some(job) => {
                let appetite = job.appetite();
                let pieces = appetite.cores.div_ceil(u64::from(appetite.piece.max(1)));
                Demand { pieces, cores: appetite.piece, mem_bytes: live.mem_bytes_max, ..demand }
            }
            None => {
                let spec = self.spec_of?(&kept.wants, &kept.record.bytes())?;
                of_all_ranks(&spec, Most::of(&spec.needs), demand)
            }
        })
    }
}

fn of_all_ranks(spec: &JobSpec, Most { cores, mem_bytes }: Most, demand: Demand) -> Demand {
    let pieces = u64::from(spec.options.ranks).min(spec.needs.len() as u64);
    let pieces_min = if spec.is_gang() { pieces.min(u64::from(spec.ranks_min())) } else { 1 };
    let nodes_max = if spec.is_gang() && !spec.may_spread() { Some(1) } else { demand.nodes_max };
    Demand { pieces, pieces_min, cores, mem_bytes, nodes_max, ..demand }
}
