//! A pass over the waiting jobs: first those in allocations, then those of the cluster in the order of their
//! ranks, for as long as a core is free.

use super::allocate::Served;
use super::gate::Barred;
use super::order::PASSED_OVER_MAX;
use super::priority::Walk;
use super::{Action, Cluster, JobId};
use dc_model::Tick;
use std::collections::BTreeSet;

/// Nodes examined in one pass, with the same effect as [`PASSED_OVER_MAX`].
const LOOKS_MAX: u32 = 50_000;

impl Cluster {
    /// Gives free cores to jobs that can use them.
    pub(super) fn want_cores(&mut self, now: Tick, out: &mut Vec<Action>) {
        self.settle(out);
        self.refresh();
        // A second pass for cores that jobs gave back during the first.
        for _ in 0..2 {
            if !self.is_dirty || !self.has_space {
                return;
            }
            self.begin_ahead(now, out);
            self.settle(out);
            self.is_dirty = false;
            self.serve_inside(now, out);
            self.serve_lines(now, out);
        }
    }

    fn serve_inside(&mut self, now: Tick, out: &mut Vec<Action>) {
        let (mut from, mut passed_over, mut looks) = ((0, 0), 0, u32::MAX);
        while let Some((allocation, id)) = self.order.inside.range(from..).next().copied() {
            if allocation != from.0 {
                passed_over = 0;
            }
            self.open_pools(id);
            let has_room =
                self.pools(id, allocation).is_some_and(|pools| pools.values().any(|it| it.free() > 0));
            if has_room && self.serve(now, id, &mut looks, out) != Served::Some {
                passed_over += 1;
            }
            // A script has pools of its own; so have some steps. All other jobs of an allocation share theirs.
            let has_others = id == allocation || self.has_steps_with_pools(allocation);
            let goes_on = (has_room || has_others) && passed_over <= PASSED_OVER_MAX;
            from = (allocation, if goes_on { id + 1 } else { JobId::MAX });
        }
        self.settle(out);
    }

    fn serve_lines(&mut self, now: Tick, out: &mut Vec<Action>) {
        self.order.reserved_before = std::mem::take(&mut self.order.reservations);
        self.order.licensing.claims.clear();
        let (mut walk, mut awaited) = (Walk::default(), BTreeSet::new());
        let (mut passed_over, mut looks) = (0, LOOKS_MAX);
        while !self.rooms.is_empty()
            && let Some(rank) = walk.next(self)
        {
            if !self.lacks_nodes(rank.id) {
                self.wake(now, rank.id, out);
            }
            let is_served = match self.gate(rank, &mut awaited) {
                Err(Barred::Line) => continue,
                Err(Barred::Job) => false,
                Ok(gate) => {
                    self.order.gate = Some(gate);
                    self.serve(now, rank.id, &mut looks, out) == Served::Some
                }
            };
            self.order.gate = None;
            self.settle(out);
            passed_over += usize::from(!is_served);
            if is_served || (passed_over <= PASSED_OVER_MAX && looks > 0) {
                walk.follow(self, rank);
            }
        }
        self.settle(out);
    }
}
