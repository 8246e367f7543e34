//! Compares a run with the current cost field, and decides whether noise or a slow core explains the difference.

use super::BlockTimeEstimator;
use dc_domain::Domain;
use dc_model::GridBlock;
use dc_model::cost::{KernelMeasurements, RankTiming};
use std::collections::{BTreeMap, BTreeSet};

/// Lower and upper bound for the noise of a measured time, as the standard deviation of its logarithm.
const NOISE_BOUNDS: (f64, f64) = (0.01, 0.2);
/// With fewer timings than this, noise cannot be estimated and [`NOISE_ASSUMED`] is used.
const NOISE_SAMPLES_MIN: usize = 16;
const NOISE_ASSUMED: f64 = 0.04;
/// The noise that may excuse the errors of a field on blocks that it has not seen.
const GUESS_NOISE_MAX: f64 = 0.015;
/// A slowdown by this factor or more is never attributed to a slow core.
const CORE_SLOWDOWN_MAX: f64 = 3.5;

pub(super) struct RunNoiseVerdict {
    /// Whether noise and slow cores explain the run, so that the cost field may stay as it is.
    pub is_explained: bool,
    pub noise: f64,
}

/// Compares a run with the cost field: estimates its noise, decides whether the field explains it, and marks the
/// timings that may come from a slow core.
pub(super) fn assess_run_noise(
    measurements: &KernelMeasurements,
    domain: &Domain,
    run: &mut [RankTiming],
) -> RunNoiseVerdict {
    let rate = BlockTimeEstimator::from_last_run(measurements, domain)
        .unwrap_or_else(|| BlockTimeEstimator::with_unit_rate(measurements, domain));
    let excess = centred_on_median(rate.log_errors_on_equal_nodes(run));
    let neighbours = adjacent_timings(domain, run);
    let last = measurements.runs.last().map_or(&[][..], Vec::as_slice);
    let repeated = noise_between_runs(last, run);
    // For blocks that were never measured the field is only a guess, so a difference is more often its error than
    // noise.
    let is_guess = measurements.cost_field.is_some() && repeated.is_none();
    let (mut noise, mut usual) = noise_from_neighbours(&excess, &neighbours);
    if let Some(repeated) = repeated {
        (noise, usual) = (noise.min(repeated), usual.min(repeated));
    } else {
        // Among few blocks most lie at an edge of the field, which looks like noise.
        let most = NOISE_ASSUMED.max(0.017 * (run.len() as f64).sqrt());
        let earlier = if is_guess { f64::from(measurements.noise_permille) / 1000.0 } else { most };
        (noise, usual) = (noise.min(earlier).min(most / 2.0), usual.min(most));
    }
    let [noise, usual] = [noise, usual].map(|it| it.clamp(NOISE_BOUNDS.0, NOISE_BOUNDS.1));
    let tolerance = if is_guess {
        1.2 * noise.min(GUESS_NOISE_MAX)
    } else {
        usual * (1.0 + 5.0 / (run.len() as f64).sqrt())
    };

    let mut spikes = slow_core_timings(run, &excess, 2.0 * tolerance);
    if !is_guess {
        let is_alone = |i: usize| neighbours[i].iter().all(|other| excess[*other] < excess[i] / 2.0);
        spikes.extend((0..run.len()).filter(|i| excess[*i] > 2.0 * tolerance && is_alone(*i)));
    }
    let rest: Vec<f64> = (0..run.len()).filter(|i| !spikes.contains(i)).map(|i| excess[i]).collect();
    if standard_deviation(&rest) > tolerance {
        return RunNoiseVerdict { is_explained: false, noise };
    }
    let earlier: BTreeMap<&[GridBlock], u64> =
        last.iter().filter(|it| it.may_be_slow_core).map(|it| (&it.blocks[..], it.core_key)).collect();
    let sound: BTreeSet<u64> =
        (0..run.len()).filter(|i| !spikes.contains(i)).map(|i| run[i].core_key).collect();
    let mut is_explained = true;
    for i in spikes {
        let RankTiming { blocks, core_key, may_be_slow_core, .. } = &mut run[i];
        let is_again = earlier
            .get(&blocks[..])
            .is_some_and(|old| *old == 0 || old != core_key || sound.contains(core_key));
        *may_be_slow_core = !is_again && excess[i] < CORE_SLOWDOWN_MAX.ln();
        is_explained &= *may_be_slow_core;
    }
    RunNoiseVerdict { is_explained, noise }
}

/// Returns the indices of the slowest core's timings, if the `excess` over the prediction is above `limit` for all of
/// them. An unbound rank counts as its own core.
fn slow_core_timings(run: &[RankTiming], excess: &[f64], limit: f64) -> BTreeSet<usize> {
    let mut cores: BTreeMap<(u64, usize), BTreeSet<usize>> = BTreeMap::new();
    for (i, timing) in run.iter().enumerate() {
        cores.entry((timing.core_key, if timing.core_key == 0 { i } else { 0 })).or_default().insert(i);
    }
    let least = |times: &BTreeSet<usize>| times.iter().map(|i| excess[*i]).fold(f64::MAX, f64::min);
    let slowest = cores.into_values().max_by(|a, b| least(a).total_cmp(&least(b)));
    slowest.filter(|times| least(times) > limit).unwrap_or_default()
}

/// Estimates noise from the differences between neighbouring blocks. Returns a low estimate, which edges in the field
/// do not raise, and a steadier one.
fn noise_from_neighbours(excess: &[f64], neighbours: &[BTreeSet<usize>]) -> (f64, f64) {
    let difference = |(own, others): (&f64, &BTreeSet<usize>)| {
        let mut others: Vec<f64> = others.iter().map(|other| excess[*other]).collect();
        others.sort_unstable_by(f64::total_cmp);
        let middle = others.get(others.len() / 2)? + others[(others.len() - 1) / 2];
        Some((own - middle / 2.0).abs())
    };
    let mut all: Vec<f64> = excess.iter().zip(neighbours).filter_map(difference).collect();
    if all.len() < NOISE_SAMPLES_MIN {
        return (NOISE_ASSUMED, NOISE_ASSUMED);
    }
    // The quantiles of a normal distribution's absolute value, widened by the neighbours' own noise.
    (quantile(&mut all, 4) / 0.36, quantile(&mut all, 2) / 0.77)
}

/// Estimates noise from the difference between two runs, if they have the same blocks.
fn noise_between_runs(last: &[RankTiming], run: &[RankTiming]) -> Option<f64> {
    let before: BTreeMap<&[GridBlock], u64> = last.iter().map(|it| (&it.blocks[..], it.ns)).collect();
    let change =
        |it: &RankTiming| Some((it.ns.max(1) as f64 / (*before.get(&it.blocks[..])?).max(1) as f64).ln());
    let changes = centred_on_median(run.iter().map(change).collect::<Option<_>>()?);
    let mut sizes: Vec<f64> = changes.iter().map(|change| change.abs()).collect();
    let few = if run.len() < NOISE_SAMPLES_MIN { NOISE_ASSUMED / 2.0 } else { 0.0 };
    Some(quantile(&mut sizes, 2).max(few) / 0.675)
}

/// For each timing of a run, the indices of the timings of adjacent blocks, found on a raster of 16 points per block.
fn adjacent_timings(domain: &Domain, run: &[RankTiming]) -> Vec<BTreeSet<usize>> {
    let side = 4 * (run.len().isqrt() + 1);
    let point =
        |at: u32, length: u32| (u64::from(at.min(length)) * side as u64).div_ceil(length.into()) as usize;
    let mut owners = vec![None; side * side];
    for (i, block) in run.iter().enumerate().flat_map(|(i, it)| it.blocks.iter().map(move |block| (i, block)))
    {
        for y in point(block.y0, domain.ny())..point(block.y1, domain.ny()) {
            (point(block.x0, domain.nx())..point(block.x1, domain.nx()))
                .for_each(|x| owners[y * side + x] = Some(i));
        }
    }
    let mut all = vec![BTreeSet::new(); run.len()];
    for (at, owner) in owners.iter().enumerate() {
        for next in [(at + 1) % side > 0, true].into_iter().zip([at + 1, at + side]).filter(|next| next.0) {
            if let (Some(a), Some(Some(b))) = (owner, owners.get(next.1))
                && a != b
            {
                all[*a].insert(*b);
                all[*b].insert(*a);
            }
        }
    }
    all
}

/// The quantile at 1 / `of`; 2 yields the median.
pub(super) fn quantile(values: &mut [f64], of: usize) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    values.get(values.len().saturating_sub(1) / of).copied().unwrap_or(0.0)
}

pub(super) fn centred_on_median(values: Vec<f64>) -> Vec<f64> {
    let median = quantile(&mut values.clone(), 2);
    values.into_iter().map(|value| value - median).collect()
}

pub(super) fn standard_deviation(values: &[f64]) -> f64 {
    let count = values.len().max(1) as f64;
    let mean = values.iter().sum::<f64>() / count;
    (values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / count).sqrt()
}
