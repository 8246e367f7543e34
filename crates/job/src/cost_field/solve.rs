//! The numerical part of a fit: the logarithms of the factors that explain measured times and vary least.
//!
//! Uses Gauss-Newton steps solved by conjugate gradients. Between steps, the coupling of two classes is weakened where
//! their factors already differ much (iteratively reweighted least squares), so that edges become sharp and gentle
//! slopes stay gentle. In the same way a node is either as fast as the others, or clearly not.

use super::explanations::{CostClasses, CostExplanations, EXPLANATIONS, SINGLE_AXES, surrounding};
use std::ops::Range;

/// Steps to a first, smooth solution, and steps in all.
const SMOOTH_STEPS: u32 = 4;
const STEPS: u32 = 16;
/// Iterations of conjugate gradients in a step.
const ITERATIONS: u32 = 50;
/// The most that one step may change a logarithm.
const LOG_STEP_MAX: f64 = 0.7;
/// Damps changes of the start-up cost, which has no neighbour to constrain it.
const STARTUP_DAMPING: f64 = 10.0;
const NOISE_MIN: f64 = 0.01;
/// A solution consists of bands if so many edges have this part of its changes.
const BAND_EDGES_MAX: usize = 6;
const EDGE_SHARE_FOR_BANDS: f64 = 0.7;
/// A smooth solution with a larger residual is not worth sharpening.
const SMOOTHING_ERROR_MAX: f64 = 0.1;
/// The most that the penalty of an unused explanation is multiplied by.
const UNUSED_STIFFNESS_MAX: f64 = 30.0;
/// The weight of the penalty on a node's factor, which fades beyond the usual difference between equal nodes.
const NODE_STIFFNESS: f64 = 100.0;
const USUAL_NODE_DIFFERENCE: f64 = 0.05;

/// One equation of the cost field fit: a measured time, and the tiles that it was spent on.
pub(super) struct TimingEquation {
    pub run: usize,
    pub node: Option<usize>,
    /// Indices of tiles, each with the weight of the cells in it.
    pub tiles: Vec<(usize, f64)>,
    pub log_ns: f64,
}

pub(super) struct CostFitProblem<'a> {
    explanations: &'a CostExplanations,
    pub equations: Vec<TimingEquation>,
    /// The unknowns, as logarithms of factors: of the classes, of the start-up cost, then of the nodes.
    logs: Vec<f64>,
    start_at: usize,
    first_start_cost: f64,
    /// The explanations that the fit may use.
    used: Range<usize>,
}

/// The penalty on the unknowns of a fit, as weights of squares.
struct FitPenalty {
    /// Pairs of unknowns, each with the weight of their difference.
    ties: Vec<(usize, usize, f64)>,
    /// The weight of each unknown's own value.
    own: Vec<f64>,
}

impl FitPenalty {
    fn gradient(&self, values: &[f64]) -> Vec<f64> {
        let mut gradient: Vec<f64> = values.iter().zip(&self.own).map(|(value, own)| value * own).collect();
        for &(a, b, weight) in &self.ties {
            let force = weight * (values[a] - values[b]);
            gradient[a] += force;
            gradient[b] -= force;
        }
        gradient
    }
}

impl<'a> CostFitProblem<'a> {
    pub fn new(
        explanations: &'a CostExplanations,
        equations: Vec<TimingEquation>,
        nodes: usize,
        start_cost: f64,
    ) -> Self {
        let start_at = explanations.class_count();
        Self {
            explanations,
            equations,
            logs: vec![0.0; start_at + 1 + nodes],
            start_at,
            first_start_cost: start_cost,
            used: 0..EXPLANATIONS,
        }
    }

    /// Returns the root mean square of the logarithms of measured over fitted times. Bands of rows or of columns are
    /// tried first: they are common, and a fit of all explanations would blur their edges.
    pub fn solve(&mut self, noise_max: f64) -> f64 {
        for axis in SINGLE_AXES {
            let residual = self.solve_with(axis..axis + 1, noise_max);
            if residual < 2.0 * noise_max && self.edge_share(axis) > EDGE_SHARE_FOR_BANDS {
                return residual;
            }
        }
        self.solve_with(0..EXPLANATIONS, noise_max)
    }

    /// The part of all changes along an axis that its few largest ones have.
    fn edge_share(&self, axis: usize) -> f64 {
        let CostClasses { first, count, .. } = self.explanations.classes[axis];
        let mut changes: Vec<f64> =
            self.logs[first..][..count].windows(2).map(|it| (it[1] - it[0]).abs()).collect();
        changes.sort_unstable_by(|a, b| b.total_cmp(a));
        changes.iter().take(BAND_EDGES_MAX).sum::<f64>() / changes.iter().sum::<f64>()
    }

    /// The noise that is assumed sinks from `noise_max` to what the steps leave unexplained.
    fn solve_with(&mut self, explanations: Range<usize>, noise_max: f64) -> f64 {
        self.used = explanations;
        self.logs.fill(0.0);
        let size =
            |residuals: &[f64]| (dot_product(residuals, residuals) / residuals.len().max(1) as f64).sqrt();
        for step in 0..STEPS {
            let (shares, residuals) = self.linearised_equations();
            if step == SMOOTH_STEPS
                && self.used.len() == 1
                && size(&residuals) > 2.0 * noise_max + SMOOTHING_ERROR_MAX
            {
                break;
            }
            let noise = (1.5 * size(&residuals)).max(NOISE_MIN).min(noise_max);
            let penalty = self.penalty(step >= SMOOTH_STEPS, noise);
            let change = self.gauss_newton_step(&shares, &residuals, &penalty, noise);
            for (log, change) in self.logs.iter_mut().zip(change) {
                *log += change.clamp(-LOG_STEP_MAX, LOG_STEP_MAX);
            }
        }
        size(&self.linearised_equations().1)
    }

    /// The cost of a cell of weight 1 in each tile.
    pub fn tile_costs(&self) -> Vec<f64> {
        let factors: Vec<f64> = self.logs.iter().map(|log| log.exp()).collect();
        self.explanations
            .tiles
            .iter()
            .map(|classes| classes.iter().map(|at| factors[*at as usize]).product())
            .collect()
    }

    pub fn start_cost(&self) -> f64 {
        self.first_start_cost * self.logs[self.start_at].exp()
    }

    pub fn cost_of(&self, equation: &TimingEquation, tile_costs: &[f64]) -> f64 {
        self.start_cost() + equation.tiles.iter().map(|(at, weight)| weight * tile_costs[*at]).sum::<f64>()
    }

    /// Returns for each equation the share of each unknown in its time, and its residual.
    fn linearised_equations(&self) -> (Vec<Vec<(usize, f64)>>, Vec<f64>) {
        let (costs, mut sums) = (self.tile_costs(), vec![0.0; self.logs.len()]);
        let linearise = |equation: &TimingEquation| {
            let (cost, mut shares) = (self.cost_of(equation, &costs), Vec::new());
            for &(tile, weight) in &equation.tiles {
                for &class in &self.explanations.tiles[tile][self.used.clone()] {
                    if sums[class as usize] == 0.0 {
                        shares.push((class as usize, 0.0));
                    }
                    sums[class as usize] += weight * costs[tile];
                }
            }
            shares.iter_mut().for_each(|(at, share)| *share = std::mem::take(&mut sums[*at]) / cost);
            let node = equation.node.map(|node| self.start_at + 1 + node);
            shares.push((self.start_at, self.start_cost() / cost));
            shares.extend(node.map(|at| (at, 1.0)));
            (shares, equation.log_ns - cost.ln() - node.map_or(0.0, |at| self.logs[at]))
        };
        let (shares, mut residuals): (_, Vec<f64>) = self.equations.iter().map(linearise).unzip();
        self.subtract_run_means(&mut residuals);
        (shares, residuals)
    }

    /// Subtracts from each equation's value the mean of its run, because runs may differ by any factor.
    fn subtract_run_means(&self, mut values: &mut [f64]) {
        for run in self.equations.chunk_by(|a, b| a.run == b.run) {
            let (own, rest) = values.split_at_mut(run.len());
            let mean = own.iter().sum::<f64>() / own.len() as f64;
            own.iter_mut().for_each(|value| *value -= mean);
            values = rest;
        }
    }

    fn penalty(&self, keeps_edges: bool, noise: f64) -> FitPenalty {
        let used = &self.explanations.classes[self.used.clone()];
        let mut ties: Vec<_> = used.iter().map(|it| self.ties_between(*it, keeps_edges, noise)).collect();
        // An explanation that is hardly used is used still less.
        let size = |&(a, b, weight): &(usize, usize, f64)| weight * (self.logs[a] - self.logs[b]).powi(2);
        let uses: Vec<f64> =
            ties.iter().map(|ties| ties.iter().map(size).sum::<f64>() + f64::EPSILON).collect();
        let most = uses.iter().copied().fold(0.0, f64::max);
        for (ties, used) in ties.iter_mut().zip(uses) {
            let factor = (most / used).sqrt().min(UNUSED_STIFFNESS_MAX);
            ties.iter_mut().for_each(|tie| tie.2 *= factor);
        }
        let mut own = vec![0.0; self.start_at + 1];
        let of_node =
            |log: &f64| NODE_STIFFNESS * noise * noise / (1.0 + (log / USUAL_NODE_DIFFERENCE).powi(2));
        own.extend(self.logs[self.start_at + 1..].iter().map(of_node));
        FitPenalty { ties: ties.concat(), own }
    }

    /// Ties each class to the next one in its row, and in its column.
    fn ties_between(&self, classes: CostClasses, keeps_edges: bool, noise: f64) -> Vec<(usize, usize, f64)> {
        let CostClasses { first, count, columns, stiffness, steep } = classes;
        let logs = &self.logs[first..][..count];
        let next = |at: usize| {
            [
                (!(at + 1).is_multiple_of(columns)).then_some(at + 1),
                (at + columns < count).then_some(at + columns),
            ]
            .into_iter()
            .flatten()
        };
        let slopes: Vec<f64> =
            (0..count).map(|at| next(at).map(|other| (logs[other] - logs[at]).powi(2)).sum()).collect();
        let is_profile = columns == 1 || columns == count;
        let (length, factor) =
            if is_profile { (count as f64, count as f64) } else { ((count as f64).sqrt(), 1.0) };
        let slope = |at: usize| match (keeps_edges, is_profile) {
            (false, _) => 0.0,
            (true, true) => slopes[at],
            (true, false) => surrounding(at, columns, count).map(|other| slopes[other]).sum::<f64>() / 9.0,
        };
        let (full, steep) = (stiffness * factor * noise * noise, (steep / length).powi(2));
        let tie = |at: usize| {
            let weight = full / (1.0 + slope(at) / steep);
            next(at).map(move |other| (first + at, first + other, weight))
        };
        (0..count).flat_map(tie).collect()
    }

    /// The change of the unknowns that approximately minimises the linearised problem.
    fn gauss_newton_step(
        &self,
        shares: &[Vec<(usize, f64)>],
        residuals: &[f64],
        penalty: &FitPenalty,
        noise: f64,
    ) -> Vec<f64> {
        let (count, damping) = (self.logs.len(), STARTUP_DAMPING * noise * noise);
        let spread = |values: &[f64], out: &mut [f64]| {
            for (shares, value) in shares.iter().zip(values) {
                shares.iter().for_each(|(at, share)| out[*at] += share * value);
            }
        };
        let mut diagonal: Vec<f64> = penalty.own.iter().map(|own| own + f64::EPSILON).collect();
        for &(a, b, weight) in &penalty.ties {
            diagonal[a] += weight;
            diagonal[b] += weight;
        }
        shares.iter().flatten().for_each(|(at, share)| diagonal[*at] += share * share);
        diagonal[self.start_at] += damping;

        let mut rest: Vec<f64> = penalty.gradient(&self.logs).iter().map(|it| -it).collect();
        spread(residuals, &mut rest);
        let (mut step, mut direction, mut size_before) = (vec![0.0; count], vec![0.0; count], 1.0);
        for _ in 0..ITERATIONS {
            let scaled: Vec<f64> =
                rest.iter().zip(&diagonal).map(|(rest, diagonal)| rest / diagonal).collect();
            let size = dot_product(&rest, &scaled);
            direction.iter_mut().zip(scaled).for_each(|(old, new)| *old = new + size / size_before * *old);
            size_before = size;
            let mut effect = penalty.gradient(&direction);
            effect[self.start_at] += damping * direction[self.start_at];
            let change =
                |shares: &Vec<(usize, f64)>| shares.iter().map(|(at, share)| share * direction[*at]).sum();
            let mut changes: Vec<f64> = shares.iter().map(change).collect();
            self.subtract_run_means(&mut changes);
            spread(&changes, &mut effect);
            let length = size / dot_product(&direction, &effect);
            if size < 1e-14 || !length.is_finite() {
                break;
            }
            for i in 0..count {
                step[i] += length * direction[i];
                rest[i] -= length * effect[i];
            }
        }
        step
    }
}

fn dot_product(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}
