//! Node shares that a job gains and loses, and its demand for more cores.

use super::Job;
use super::durable::JobPhase;
use super::event::Action;
use super::on::STARTER_LOSSES_MAX;
use crate::auto_cores::ranks_on_node;
use crate::seats::PartSpec;
use dc_model::cluster::NodeWants;
use dc_model::{GiveUp, StopReason};

/// How many more cores a job could use.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Appetite {
    /// Additional cores (hardware threads, if ranks are bound to those).
    pub cores: u64,
    /// Cores that must be on one node: those of the next subtask, or of a whole gang. 0 if the job needs none.
    pub piece: u32,
    /// The memory needed together with `piece` cores, in bytes.
    pub piece_mem_bytes: u64,
}

/// The cores and memory that each rank of a multi-node gang needs.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Spread {
    /// Runs of consecutive ranks with equal core counts, as (ranks, cores per rank).
    pub ranks: Vec<(u32, u32)>,
    /// The most memory of a rank, in bytes.
    pub mem_bytes: u64,
    /// How many additional ranks may share each core (`--oversubscribe`).
    pub sharers: u32,
}

impl Spread {
    #[must_use]
    pub fn count(&self) -> u32 {
        self.ranks.iter().map(|(ranks, _)| ranks).sum()
    }

    /// The fewest cores of a rank.
    #[must_use]
    pub fn least_cores(&self) -> u32 {
        self.ranks.iter().map(|(_, cores)| *cores).min().unwrap_or(1)
    }

    /// Removes the first ranks that fit on a node with this many cores, at most `ranks_max`. Returns their number and
    /// the cores they use.
    pub fn seat(&mut self, cores: u32, ranks_max: u32) -> (u32, u32) {
        let places = self.places(cores);
        let (mut seated, mut free) = (0, places);
        for (ranks, each) in self.ranks.iter_mut().filter(|(_, each)| *each <= cores) {
            let fitting = (*ranks).min(free / *each).min(ranks_max - seated);
            *ranks -= fitting;
            seated += fitting;
            free -= fitting * *each;
        }
        self.ranks.retain(|(ranks, _)| *ranks > 0);
        (seated, cores.min(places - free))
    }

    /// The capacity of this many cores, counting each once for every rank that may share it.
    #[must_use]
    pub fn places(&self, cores: u32) -> u32 {
        cores.saturating_mul(self.sharers.saturating_add(1))
    }

    /// How many ranks each of the idle nodes with these cores gets, and whether that is all ranks.
    #[must_use]
    pub fn over(mut self, nodes: &[u32], wants: &NodeWants) -> (Vec<u32>, bool) {
        let seat = |(at, cores): (usize, &u32)| self.seat(*cores, ranks_on_node(wants, at, self.count())).0;
        (nodes.iter().enumerate().map(seat).collect(), self.ranks.is_empty())
    }

    /// Returns the shape with the least oversubscription that lets all ranks run on nodes with these cores.
    #[must_use]
    pub fn sharing(self, nodes: &[u32], wants: &NodeWants) -> Self {
        let fits = |sharers: u32| Self { sharers, ..self.clone() }.over(nodes, wants).1;
        let counts: Vec<u32> = (0..self.count()).collect();
        Self { sharers: counts.partition_point(|sharers| !fits(*sharers)) as u32, ..self }
    }
}

impl Job {
    /// The needs of each rank, if the job is a gang that may span several nodes.
    #[must_use]
    pub fn spread(&self) -> Option<Spread> {
        self.gang.as_ref()?.spread()
    }

    /// The needs of each rank, if the job is any kind of gang.
    #[must_use]
    pub fn gang_needs(&self) -> Option<Spread> {
        self.gang.as_ref().map(|gang| super::gang_parts::spread_of(&gang.needs))
    }

    /// The gang's shape with this smaller number of ranks, if the job allows that number.
    #[must_use]
    pub fn spread_on(&self, ranks: u32) -> Option<Spread> {
        self.gang.as_ref()?.spread_on(&self.spec.needs, ranks)
    }

    /// The gang's shape with its minimum number of ranks.
    #[must_use]
    pub fn least_spread(&self) -> Option<Spread> {
        self.gang.as_ref()?.least_spread(&self.spec.needs)
    }

    /// The number of ranks, if the job is a gang.
    #[must_use]
    pub fn gang_size(&self) -> Option<u32> {
        self.gang.as_ref().map(|gang| gang.needs.len() as u32)
    }

    /// How many more cores the job could use now. Cheap to call.
    #[must_use]
    pub fn appetite(&self) -> Appetite {
        if self.durable.phase != JobPhase::Running || self.rules.is_held {
            return Appetite::default();
        }
        if let Some(gang) = &self.gang {
            return if self.live.is_drained() { Appetite::default() } else { gang.appetite() };
        }
        let cores = self.live.cores_wanted();
        let Some(first) = self.live.first_queued().filter(|_| cores > 0) else { return Appetite::default() };
        let need = self.spec.needs[first.index()];
        Appetite { cores, piece: need.cores.max(1), piece_mem_bytes: need.mem_bytes }
    }

    /// Adds cores that the job may use from now on.
    pub(super) fn on_part_joined(&mut self, part: &PartSpec) {
        match &mut self.gang {
            Some(gang) => gang.join(part),
            None => self.live.join(part),
        }
    }

    /// Abandons the attempts of a lost node share; their subtasks wait again.
    pub(super) fn on_part_lost(&mut self, part: u32, why: GiveUp, out: &mut Vec<Action>) {
        if let Some(gang) = &mut self.gang {
            let running = gang.running_in(part);
            let node = gang.node_of(part).unwrap_or(0);
            if gang.lose(part) {
                if self.spec.may_spread() {
                    self.give_up_gang(running, node, why, out);
                } else {
                    self.lose_gang(why, out);
                }
            }
        } else {
            self.live.seats().lose(part);
            for subtask in self.live.running_on(part) {
                if let Some(attempt) = self.live.running(subtask).map(|running| running.attempt) {
                    self.give_up(subtask, attempt, why, out);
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

    pub(crate) fn has_lost_too_many_starters(&self) -> bool {
        self.live.starter_losses > STARTER_LOSSES_MAX
    }

    pub(super) fn on_yield(&mut self, node: Option<u32>, out: &mut Vec<Action>) {
        self.yields = node.is_some();
        if let Some(node) = node.filter(|node| !self.live.seats().is_withdrawn(*node)) {
            self.live.withdraw(node, true);
            self.want_release(out);
            self.live.withdraw(node, false);
        }
    }

    /// Releases free cores as soon as the job has no use for them. On one machine there is no other job to
    /// use them.
    pub(super) fn want_release(&mut self, out: &mut Vec<Action>) {
        if !self.spec.releases {
            return;
        }
        let is_over = self.durable.phase != JobPhase::Running || self.is_paused || self.rules.is_held;
        let released = match &mut self.gang {
            Some(gang) => gang.release(is_over || self.live.is_drained()),
            None => self.live.release(is_over),
        };
        out.extend(released.into_iter().map(|(part, cores)| Action::Released { part, cores }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_share_cores_only_as_far_as_they_must() {
        let (nodes, wants) = ([2, 2], NodeWants::default());
        for (ranks, sharers) in [(1, 0), (4, 0), (5, 1), (8, 1), (9, 2)] {
            let spread = Spread { ranks: vec![(ranks, 1)], ..Spread::default() }.sharing(&nodes, &wants);
            assert_eq!(spread.sharers, sharers, "{ranks} ranks");
            let (each, is_all) = spread.over(&nodes, &wants);
            assert!(is_all && each.iter().sum::<u32>() == ranks, "{ranks} ranks: {each:?}");
        }
    }
}
