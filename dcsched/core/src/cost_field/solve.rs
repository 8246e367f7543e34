//! The numerical part of a fit: the logarithms of the tiles' costs that explain measured times and vary least.
//!
//! Uses Gauss-Newton steps solved by conjugate gradients. Between steps, the coupling of two tiles is weakened where
//! the field is already steep (iteratively reweighted least squares), so that edges become sharp and gentle slopes stay
//! gentle.

/// The most that one solver step may change the logarithm of a cost.
const LOG_STEP_MAX: f64 = 0.7;
/// Damps changes of the start-up cost, which has no neighbour to constrain it.
const STARTUP_DAMPING: f64 = 10.0;

/// The expected shape of a cost field, and the solver effort spent on it.
pub(super) struct CostFieldPrior {
    /// The weight of the smoothness penalty relative to the residuals of the times.
    pub stiffness: f64,
    /// A slope of the cost field counts as steep if, over the whole grid, it would change the logarithm of the cost by
    /// this much or more.
    pub steep: f64,
    /// The exponent with which a steep slope of the cost field is penalised; 2 gives a smooth field.
    pub power: f64,
    pub rounds: u32,
    /// Iterations of conjugate gradients in a round.
    pub steps: u32,
}

impl CostFieldPrior {
    /// The prior for a first, smooth solution.
    pub fn smooth_prior(&self) -> Self {
        Self { power: 2.0, rounds: 4, ..*self }
    }
}

/// One equation of the cost field fit: a measured time equals the sum of some unknown costs, times a factor of its run.
pub(super) struct TimingEquation {
    pub run: usize,
    /// Indices of unknowns, each with its coefficient. The last is the start-up cost.
    pub costs: Vec<(usize, f64)>,
    pub log_ns: f64,
}

pub(super) struct CostFitProblem {
    pub columns: usize,
    /// The unknowns, as logarithms: the tiles' costs row by row, then a rank's start-up cost.
    pub log_costs: Vec<f64>,
    pub rows: Vec<TimingEquation>,
    pub runs: usize,
}

/// The smoothness weights between each tile and the next one in its row, and in its column.
struct SmoothnessWeights {
    columns: usize,
    right: Vec<f64>,
    down: Vec<f64>,
}

impl SmoothnessWeights {
    /// Sets `out` to the gradient of the smoothness penalty at `values`.
    fn penalty_gradient(&self, values: &[f64], out: &mut [f64]) {
        out.fill(0.0);
        for (ties, step) in [(&self.right, 1), (&self.down, self.columns)] {
            for (i, tie) in ties.iter().enumerate() {
                let force = tie * (values[i] - values[i + step]);
                out[i] += force;
                out[i + step] -= force;
            }
        }
    }
}

impl CostFitProblem {
    /// Fits the tiles' costs to the measured times, starting from the current `log_costs`. Returns the root mean square
    /// of the logarithms of measured over fitted times.
    pub fn solve(&mut self, prior: &CostFieldPrior, noise: f64) -> f64 {
        for _ in 0..prior.rounds {
            let step = self.gauss_newton_step(prior, noise);
            // A common factor of all costs has no meaning.
            let mean = step.iter().sum::<f64>() / step.len() as f64;
            for (log, step) in self.log_costs.iter_mut().zip(step) {
                *log += (step - mean).clamp(-LOG_STEP_MAX, LOG_STEP_MAX);
            }
        }
        let (_, residuals) = self.linearised_equations();
        (dot_product(&residuals, &residuals) / residuals.len().max(1) as f64).sqrt()
    }

    /// Linearises the fit at the current costs. Returns for each equation the share of each unknown in its time, and
    /// its residual.
    fn linearised_equations(&self) -> (Vec<Vec<(usize, f64)>>, Vec<f64>) {
        let costs: Vec<f64> = self.log_costs.iter().map(|log| log.exp()).collect();
        let of_row = |row: &TimingEquation| {
            let sum: f64 = row.costs.iter().map(|(at, count)| count * costs[*at]).sum();
            let shares = row.costs.iter().map(|(at, count)| (*at, count * costs[*at] / sum));
            (shares.collect::<Vec<_>>(), row.log_ns - sum.ln())
        };
        let (shares, mut residuals): (_, Vec<f64>) = self.rows.iter().map(of_row).unzip();
        self.subtract_run_means(&mut residuals);
        (shares, residuals)
    }

    /// Subtracts from each equation's value the mean of its run, because runs may differ by any factor.
    fn subtract_run_means(&self, values: &mut [f64]) {
        let mut sums = vec![(0.0, 0.0); self.runs];
        for (row, value) in self.rows.iter().zip(&*values) {
            sums[row.run] = (sums[row.run].0 + value, sums[row.run].1 + 1.0);
        }
        self.rows.iter().zip(values).for_each(|(row, value)| *value -= sums[row.run].0 / sums[row.run].1);
    }

    fn smoothness_weights(&self, prior: &CostFieldPrior, noise: f64) -> SmoothnessWeights {
        let (columns, tiles, logs) = (self.columns, self.log_costs.len() - 1, &self.log_costs);
        let has_right = |i: usize| !(i + 1).is_multiple_of(columns);
        let squared =
            |i: usize, next: usize, is_there| if is_there { (logs[next] - logs[i]).powi(2) } else { 0.0 };
        let mut slopes: Vec<f64> = (0..tiles)
            .map(|i| squared(i, i + 1, has_right(i)) + squared(i, i + columns, i + columns < tiles))
            .collect();
        let is_profile = columns == 1 || columns == tiles;
        if !is_profile {
            slopes = box_blur(&slopes, columns);
        }
        let (length, factor) =
            if is_profile { (tiles as f64, tiles as f64) } else { ((tiles as f64).sqrt(), 1.0) };
        let (full, steep) = (prior.stiffness * factor * noise * noise, (prior.steep / length).powi(2));
        let all: Vec<f64> =
            slopes.iter().map(|it| full * (1.0 + it / steep).powf(prior.power / 2.0 - 1.0)).collect();
        let right = (0..tiles - 1).map(|i| if has_right(i) { all[i] } else { 0.0 }).collect();
        SmoothnessWeights { columns, right, down: all[..tiles - columns].to_vec() }
    }

    /// The change of `log_costs` that approximately minimises the linearised problem.
    fn gauss_newton_step(&self, prior: &CostFieldPrior, noise: f64) -> Vec<f64> {
        let (ties, (shares, residuals)) =
            (self.smoothness_weights(prior, noise), self.linearised_equations());
        let (count, damping) = (self.log_costs.len(), STARTUP_DAMPING * noise * noise);
        let spread = |values: &[f64], out: &mut [f64]| {
            for (shares, value) in shares.iter().zip(values) {
                shares.iter().for_each(|(at, share)| out[*at] += share * value);
            }
        };
        let mut diagonal = vec![f64::EPSILON; count];
        for (ties, step) in [(&ties.right, 1), (&ties.down, self.columns)] {
            ties.iter()
                .enumerate()
                .for_each(|(i, tie)| [i, i + step].into_iter().for_each(|at| diagonal[at] += tie));
        }
        shares.iter().flatten().for_each(|(at, share)| diagonal[*at] += share * share);
        diagonal[count - 1] += damping;

        let [mut rest, mut step, mut direction, mut effect] = [(); 4].map(|()| vec![0.0; count]);
        ties.penalty_gradient(&self.log_costs, &mut rest);
        rest.iter_mut().for_each(|rest| *rest = -*rest);
        spread(&residuals, &mut rest);
        let mut size_before = 1.0;
        for _ in 0..prior.steps {
            let scaled: Vec<f64> =
                rest.iter().zip(&diagonal).map(|(rest, diagonal)| rest / diagonal).collect();
            let size = dot_product(&rest, &scaled);
            direction.iter_mut().zip(scaled).for_each(|(old, new)| *old = new + size / size_before * *old);
            size_before = size;
            ties.penalty_gradient(&direction, &mut effect);
            effect[count - 1] += damping * direction[count - 1];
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

/// Blurs a grid of values: each becomes the mean of itself and the eight around it.
fn box_blur(values: &[f64], columns: usize) -> Vec<f64> {
    let around = |at: usize, end: usize| at.saturating_sub(1)..end.min(at + 2);
    let mean = |i: usize| {
        let (xs, ys) = (around(i % columns, columns), around(i / columns, values.len() / columns));
        let count = (xs.len() * ys.len()) as f64;
        ys.map(|y| values[y * columns..][xs.clone()].iter().sum::<f64>()).sum::<f64>() / count
    };
    (0..values.len()).map(mean).collect()
}

fn dot_product(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}
