//! The speeds of nodes, apart from the cost of the cells that they happened to get.

use super::BlockTimeEstimator;
use super::noise::{centred_on_median, quantile};
use dc_domain::Domain;
use dc_model::cost::{KernelMeasurements, RankTiming};
use std::collections::BTreeMap;

/// With fewer times than this, a slow node cannot be told from costly blocks.
const NODE_TIMINGS_MIN: usize = 3;
/// Nodes count as equally fast unless the logarithms of their times differ by this much.
const NODE_DIFFERENCE_MIN: f64 = 0.08;

/// The indices of the timings of each node that has enough of them.
pub(super) fn comparable_nodes<'a>(
    timings: impl Iterator<Item = &'a RankTiming>,
) -> BTreeMap<u64, Vec<usize>> {
    let mut nodes: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
    timings.enumerate().for_each(|(at, timing)| nodes.entry(timing.key).or_default().push(at));
    nodes.retain(|key, timings| *key != 0 && timings.len() >= NODE_TIMINGS_MIN);
    nodes
}

/// The factor on the times of each node that is unlike the median node. `errors` are the logarithms of measured over
/// expected times. Nearly all times of such a node must be off alike.
pub(super) fn slowdowns_from_errors(run: &[RankTiming], errors: &[f64]) -> BTreeMap<u64, f64> {
    let nodes = comparable_nodes(run.iter());
    let of_node = |timings: &Vec<usize>| timings.iter().map(|at| errors[*at]).collect::<Vec<f64>>();
    let differences = centred_on_median(nodes.values().map(|it| quantile(&mut of_node(it), 2)).collect());
    let is_clear = |timings: &Vec<usize>, difference: f64| {
        let far =
            centred_on_median(of_node(timings)).iter().filter(|it| it.abs() > difference.abs() / 3.0).count();
        difference.abs() > NODE_DIFFERENCE_MIN && 4 * far < timings.len()
    };
    let all =
        nodes.iter().zip(differences).filter(|((_, timings), difference)| is_clear(timings, *difference));
    all.map(|((key, _), difference)| (*key, difference.exp())).collect()
}

/// The nodes of the last run that were unlike the others, by key, each with the factor on its times.
#[must_use]
pub fn node_slowdowns(measurements: &KernelMeasurements, domain: &Domain) -> BTreeMap<u64, f64> {
    let estimator = BlockTimeEstimator::from_last_run(measurements, domain);
    let last = measurements.runs.last().zip(estimator);
    last.map(|(run, estimator)| slowdowns_from_errors(run, &estimator.log_errors(run))).unwrap_or_default()
}
