//! The cost of each cell of a mesh, from the times of its parts.

use dc_domain::mesh::MeshGraph;

/// How often a correction is smoothed over neighbours and fitted to the times again.
const SMOOTHING_ROUNDS: usize = 64;
/// A run whose longest part is within this ratio of its prediction changes nothing, so that a good partition stays.
const EXPLAINED_RATIO: f64 = 1.04;

/// The cells of a part, and the time that they took.
pub type PartTime = (Vec<u32>, u64);

/// Corrects the factors on the cells' weights so that they give these times, with neighbours corrected alike.
#[must_use]
pub fn fit_mesh_factors(mesh: &MeshGraph, factors: &[u16], parts: &[PartTime]) -> Vec<u16> {
    let cost = |cell: u32| f64::from(mesh.weights[cell as usize]) * f64::from(factors[cell as usize]);
    let all_cost: f64 = parts.iter().flat_map(|(cells, _)| cells).map(|cell| cost(*cell)).sum();
    let unit_ns = parts.iter().map(|(_, ns)| *ns as f64).sum::<f64>() / all_cost;
    let mut corrections = vec![1.0; factors.len()];
    for round in 0..=SMOOTHING_ROUNDS {
        let smoothed = |cell: u32| {
            let around = || {
                mesh.neighbours_of(cell).iter().chain([&cell]).filter(|it| mesh.weights[**it as usize] > 0)
            };
            around().map(|it| corrections[*it as usize]).sum::<f64>() / around().count().max(1) as f64
        };
        corrections = (0..factors.len() as u32).map(smoothed).collect();
        let mut worst = 0.0_f64;
        for (cells, ns) in parts {
            let predicted: f64 = cells.iter().map(|cell| cost(*cell) * corrections[*cell as usize]).sum();
            let error = (*ns).max(1) as f64 / (predicted * unit_ns);
            cells.iter().for_each(|cell| corrections[*cell as usize] *= error);
            worst = worst.max(error);
        }
        if round == 0 && worst <= EXPLAINED_RATIO {
            return factors.to_vec();
        }
    }
    let corrected = || factors.iter().zip(&corrections).map(|(factor, by)| f64::from(*factor) * by);
    let most = corrected().fold(0.0, f64::max);
    corrected().map(|factor| ((factor / most * f64::from(u16::MAX)) as u16).max(1)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn factors_give_the_times_and_then_stay() {
        let chain = MeshGraph::from_edge_pairs(90, (1..90).map(|cell| (cell - 1, cell)).collect()).unwrap();
        let parts = [(0..30, 100), (30..60, 400), (60..90, 100)].map(|(cells, ns)| (cells.collect(), ns));
        let factors = fit_mesh_factors(&chain, &[1; 90], &parts);
        let sums: Vec<f64> =
            factors.chunks(30).map(|part| part.iter().copied().map(f64::from).sum()).collect();
        assert!((sums[1] / sums[0] - 4.0).abs() < 0.01 && (sums[2] / sums[0] - 1.0).abs() < 0.01, "{sums:?}");
        assert!(factors[0] < factors[29] && factors[30] < factors[45], "{factors:?}");
        assert_eq!(fit_mesh_factors(&chain, &factors, &parts), factors);
    }
}
