//! `-c auto`: divides the cores among ranks by their cost.

use crate::job::GangShape;
use dc_model::cluster::NodeRequest;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A rank's cost and initial number of cores.
#[derive(Clone, Copy, Debug)]
pub struct RankCoreDemand {
    pub cells: u64,
    pub cores: u32,
    pub may_grow: bool,
}

/// Returns the number of cores for each rank. The rank with the most cells per core gets one more, as long as that
/// shortens the run and all ranks fit on the nodes at once. `nodes` holds each node's core count, largest first.
#[must_use]
pub fn divide_cores_by_cost(claims: &[RankCoreDemand], nodes: &[u32], request: &NodeRequest) -> Vec<u32> {
    let start: Vec<u32> = claims.iter().map(|claim| claim.cores.max(1)).collect();
    let sum = |cores: &[u32]| cores.iter().map(|cores| u64::from(*cores)).sum::<u64>();
    let load = |rank: usize, cores: u32| {
        ((u128::from(claims[rank].cells) << 32) / u128::from(cores), Reverse(rank), cores)
    };
    let growing = (0..claims.len()).filter(|rank| claims[*rank].may_grow);
    let mut loads: BinaryHeap<_> = growing.map(|rank| load(rank, start[rank])).collect();
    // `grants`: the rank that gets each extra core. `useful`: the counts of extra cores at which the highest load
    // falls.
    let (mut grants, mut useful) = (Vec::new(), Vec::new());
    for _ in sum(&start)..sum(nodes) {
        let Some((high, Reverse(rank), cores)) = loads.pop() else { break };
        loads.push(load(rank, cores + 1));
        grants.push(rank);
        if loads.peek().is_some_and(|next| next.0 < high) {
            useful.push(grants.len());
        }
    }
    let after = |count: &usize| {
        let mut cores = start.clone();
        grants[..*count].iter().for_each(|rank| cores[*rank] += 1);
        cores
    };
    let fitting = useful.partition_point(|count| ranks_fit_on_nodes(&after(count), nodes, request));
    useful[..fitting]
        .iter()
        .rev()
        .map(after)
        .find(|cores| ranks_fit_on_nodes(cores, nodes, request))
        .unwrap_or(start)
}

/// Whether the scheduler can place ranks with these core counts on the idle nodes.
fn ranks_fit_on_nodes(ranks: &[u32], nodes: &[u32], request: &NodeRequest) -> bool {
    let ranks = ranks.chunk_by(u32::eq).map(|equal| (equal.len() as u32, equal[0])).collect();
    GangShape { ranks, ..GangShape::default() }.distribute_over_nodes(nodes, request).1
}

/// The most ranks to place on the gang's node with index `at` while `left` ranks are unplaced. Ranks are spread evenly
/// over the requested number of nodes.
pub fn max_ranks_on_node(request: &NodeRequest, at: usize, left: u32) -> u32 {
    let even = left.div_ceil(request.nodes_min.saturating_sub(at as u32).max(1));
    if request.ranks_per_node > 0 { even.min(request.ranks_per_node) } else { even }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cores(cells: &[u64], nodes: &[u32], ranks_per_node: u32) -> Vec<u32> {
        let claims: Vec<_> =
            cells.iter().map(|cells| RankCoreDemand { cells: *cells, cores: 1, may_grow: true }).collect();
        divide_cores_by_cost(&claims, nodes, &NodeRequest { ranks_per_node, ..NodeRequest::default() })
    }

    #[test]
    fn costly_ranks_get_more_cores() {
        assert_eq!(cores(&[40, 20, 10, 10], &[8], 0), [4, 2, 1, 1]);
        assert_eq!(cores(&[1, 1, 1], &[8], 0), [2, 2, 2], "two more cores would gain nothing");
        assert_eq!(cores(&[9, 1, 1], &[2], 0), [1, 1, 1]);
    }

    #[test]
    fn all_ranks_fit_on_the_nodes() {
        assert_eq!(cores(&[100, 1], &[4, 4], 0), [4, 1]);
        assert_eq!(cores(&[1, 1, 1], &[5, 5], 0), [2, 2, 2]);
        assert_eq!(cores(&[9, 1, 1, 1], &[4, 4], 2), [3, 1, 1, 1], "two ranks on each");
    }
}
