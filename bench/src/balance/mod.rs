//! Seeded cost shapes, and dc's ways to balance them in virtual time.

pub mod shape;
pub mod simulate_dynamic;
pub mod simulate_learned;
pub mod simulate_rebalance;

use crate::random::XorShiftRng;
use dc_domain::Domain;
use dc_model::GridBlock;
use shape::{CostMap, CostShape};

/// The times that a kernel takes in one run.
pub struct SimulatedRun<'a> {
    pub sea: &'a Domain,
    pub shape: &'a CostShape,
    map: &'a CostMap,
    /// The time of one unit of cost on a fast node.
    pub unit_ns: f64,
    rng: XorShiftRng,
}

impl<'a> SimulatedRun<'a> {
    /// A run that would take `ideal_ns` if all `ranks` ended together.
    pub fn new(sea: &'a Domain, shape: &'a CostShape, map: &'a CostMap, ranks: u32, ideal_ns: f64) -> Self {
        let speed: f64 = (0..ranks).map(|rank| 1.0 / shape.slowdown(rank)).sum();
        Self {
            sea,
            shape,
            map,
            unit_ns: ideal_ns * speed / map.total(),
            rng: XorShiftRng::scrambled((map.total() + ideal_ns).to_bits()),
        }
    }

    fn with_noise(&mut self, ns: f64) -> f64 {
        let normal = (0..3).map(|_| self.rng.between(-1.0, 1.0)).sum::<f64>();
        ns * (1.0 + self.shape.noise * normal)
    }

    /// The time of a start. Processes that start together delay each other.
    pub fn start_ns(&mut self, usual_ns: f64) -> f64 {
        usual_ns * self.rng.between(1.0, 1.3)
    }

    pub fn block_ns(&mut self, block: GridBlock, rank: u32) -> f64 {
        self.with_noise(self.map.cost_in(block) * self.unit_ns * self.shape.slowdown(rank))
    }
}
