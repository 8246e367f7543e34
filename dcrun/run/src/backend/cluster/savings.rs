//! Estimates the core time that placement by cost saves, for accounting.

use crate::prepare::ClusterOffer;
use crate::prepare::cluster::PreparedClusterJob;
use dc_domain::Domain;
use dc_job::cost::makespan;
use dc_model::GridBlock;
use dc_model::cluster::NodeRow;

/// Estimates the core time that placement by cost saves, in thousandths of the job's work, if the job gets all the
/// cores it may use on these nodes.
pub(crate) fn estimate_core_time_savings(job: &PreparedClusterJob, nodes: &[NodeRow]) -> u32 {
    let made = &job.prepared;
    let Some(offer) = ClusterOffer::new(nodes, &job.node_request).ok().filter(|_| made.has_costs) else {
        return 0;
    };
    let options = &made.record.options;
    let cores = offer.combined_topology(job.node_request.ranks_per_node, options.cores).cores.len() as u32;
    let cells = made.record.subtasks.iter().map(|subtask| subtask.cells).collect();
    saved_core_time_permille(
        cells,
        made.domain.as_ref().map(|file| &file.domain),
        options.ranks.min(cores / options.cores.max(1)),
    )
}

/// Returns how much held core time is saved by running these subtasks longest first, in thousandths of the work. The
/// baseline is the usual way without dc: a domain cut into as many blocks of equal area, or a list in its own order.
fn saved_core_time_permille(mut cells: Vec<u64>, domain: Option<&Domain>, slots: u32) -> u32 {
    let slots = slots.min(cells.len() as u32);
    let plain = match domain {
        Some(domain) => makespan(equal_area_block_costs(domain, cells.len() as u64), slots),
        None => makespan(cells.iter().copied(), slots),
    };
    let work: u128 = cells.iter().copied().map(u128::from).sum();
    cells.sort_unstable();
    let saved = plain.saturating_sub(makespan(cells.into_iter().rev(), slots)) * u128::from(slots);
    match (saved * 1000).checked_div(work) {
        Some(permille) => permille.try_into().unwrap_or(u32::MAX),
        None => 0,
    }
}

/// Cuts the domain into `count` blocks of equal area, in a grid as near to a square as possible, and returns their
/// costs.
fn equal_area_block_costs(domain: &Domain, count: u64) -> impl Iterator<Item = u64> {
    let few = (1..=count.isqrt()).rfind(|few| count.is_multiple_of(*few)).unwrap_or(1);
    let (columns, rows) = if domain.nx() >= domain.ny() { (count / few, few) } else { (few, count / few) };
    (0..count).map(move |at| {
        let [x0, x1] = [0, 1].map(|next| ((at % columns + next) * u64::from(domain.nx()) / columns) as u32);
        let [y0, y1] = [0, 1].map(|next| ((at / columns + next) * u64::from(domain.ny()) / rows) as u32);
        if x0 < x1 { domain.cost_in(GridBlock { x0, y0, x1, y1 }) } else { 0 }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn avoided_idle_time_counts_as_savings() {
        // Two cores for 3 units of time instead of 2, for 4 of work.
        assert_eq!(saved_core_time_permille(vec![1, 1, 2], None, 2), 500);
        assert_eq!(
            [
                saved_core_time_permille(vec![2, 1, 1], None, 2),
                saved_core_time_permille(vec![1, 1, 2], None, 1)
            ],
            [0, 0]
        );
        let half_land = Domain::from_mask(8, 4, |x, _| x < 4).unwrap();
        assert_eq!(saved_core_time_permille(vec![4; 4], Some(&half_land), 64), 1000);
        assert_eq!(equal_area_block_costs(&half_land, 13).sum::<u64>(), 16);
    }
}
