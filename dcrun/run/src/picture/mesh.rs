//! Draws the parts of a mesh. A pixel shows the nearest cell, up to about the distance of that cell's neighbours.

use super::{CostRange, LAND_COLOUR_INDEX, LONGER_SIDE_PIXELS, OUTLINE_COLOUR_INDEX, PlanPicture};
use dc_domain::Domain;
use dc_domain::mesh::MeshGraph;
use std::collections::VecDeque;

/// A cell reaches this multiple of the median distance to its neighbours, and at most so many pixels.
const REACH_PER_DISTANCE: f64 = 0.85;
const REACH_PIXELS_MAX: f64 = 120.0;

/// `costs` has one row in the order of the mesh, as `positions` and `part_of` do. y rises to the top.
#[must_use]
pub(crate) fn draw_mesh(
    mesh: &MeshGraph,
    positions: &[[f64; 2]],
    part_of: &[u32],
    costs: &Domain,
) -> PlanPicture {
    let bounds = [0, 1].map(|axis| {
        let values = positions.iter().map(|it| it[axis]).filter(|it| it.abs() < 1e15);
        values.fold((f64::MAX, f64::MIN), |(least, most), it| (least.min(it), most.max(it)))
    });
    let extents = bounds.map(|(least, most)| (most - least).max(0.0));
    let longer = extents[0].max(extents[1]).max(f64::MIN_POSITIVE);
    let spacing =
        (extents[0] * extents[1] / positions.len() as f64).sqrt().max(longer / positions.len() as f64);
    let scale = f64::from(LONGER_SIDE_PIXELS) / (longer + 2.0 * spacing);
    let [width, height] =
        extents.map(|it| (((it + 2.0 * spacing) * scale) as usize).clamp(1, LONGER_SIDE_PIXELS as usize));
    let place = |cell: u32| {
        let [x, y] = positions[cell as usize];
        [(x - bounds[0].0 + spacing) * scale, (bounds[1].1 - y + spacing) * scale]
    };
    let distance = |a: [f64; 2], b: [f64; 2]| (a[0] - b[0]).hypot(a[1] - b[1]);
    let mut nearest = vec![(f64::MAX, None); width * height];
    for cell in 0..positions.len() as u32 {
        let centre = place(cell);
        let mut distances: Vec<f64> =
            mesh.neighbours_of(cell).iter().map(|it| distance(centre, place(*it))).collect();
        distances.sort_unstable_by(f64::total_cmp);
        let usual =
            distances.get(distances.len() / 2).copied().unwrap_or(spacing * scale * REACH_PER_DISTANCE);
        // A single neighbour may lie beyond the date line.
        let usual = match distances.first() {
            Some(least) => usual.min(3.0 * least),
            None => usual,
        };
        let reach = (REACH_PER_DISTANCE * usual).clamp(1.0, REACH_PIXELS_MAX);
        let around = |at: f64, side: usize| (at - reach) as usize..((at + reach + 1.0) as usize).min(side);
        for (x, y) in around(centre[1], height).flat_map(|y| around(centre[0], width).map(move |x| (x, y))) {
            let away = distance(centre, [x as f64 + 0.5, y as f64 + 0.5]);
            if away <= reach && away < nearest[y * width + x].0 {
                nearest[y * width + x] = (away, Some(cell));
            }
        }
    }
    let range = CostRange::of((0..costs.nx()).map(|cell| costs.weight(cell, 0)));
    let part = |at: usize| Some(part_of[nearest.get(at)?.1? as usize]);
    let colour = |at: usize| match nearest[at].1.zip(part(at)) {
        None => LAND_COLOUR_INDEX,
        Some((_, own)) if [at + 1, at + width].into_iter().filter_map(part).any(|it| it != own) => {
            OUTLINE_COLOUR_INDEX
        }
        Some((cell, own)) => range.colour_index(own as usize, costs.weight(cell, 0)),
    };
    PlanPicture {
        width: width as u32,
        height: height as u32,
        pixels: (0..nearest.len()).map(colour).collect(),
    }
}

/// Positions for a mesh that has none, from each cell's distances to four far cells. A list is laid out in rows.
#[must_use]
pub(crate) fn positions_from_graph(mesh: &MeshGraph) -> Vec<[f64; 2]> {
    let cells = mesh.weights.len();
    if mesh.neighbours.is_empty() {
        let columns = cells.isqrt().max(1);
        return (0..cells).map(|cell| [(cell % columns) as f64, -((cell / columns) as f64)]).collect();
    }
    let joined = mesh.with_regions_joined();
    let from = |key: &dyn Fn(usize) -> i64| {
        steps_from(joined.as_ref().unwrap_or(mesh), (0..cells).max_by_key(|cell| key(*cell)).unwrap_or(0))
    };
    let any = from(&|_| 0);
    let first = from(&|cell| any[cell]);
    let second = from(&|cell| first[cell]);
    let middle = from(&|cell| first[cell].min(second[cell]));
    let third = from(&|cell| first[cell].min(second[cell]) + middle[cell]);
    let fourth = from(&|cell| first[cell].min(second[cell]) + third[cell]);
    (0..cells).map(|at| [(first[at] - second[at]) as f64, (third[at] - fourth[at]) as f64]).collect()
}

fn steps_from(mesh: &MeshGraph, first: usize) -> Vec<i64> {
    let (mut steps, mut queue) = (vec![-1; mesh.weights.len()], VecDeque::from([(first as u32, 0)]));
    while let Some((cell, step)) = queue.pop_front() {
        if steps[cell as usize] < 0 {
            steps[cell as usize] = step;
            queue.extend(mesh.neighbours_of(cell).iter().map(|other| (*other, step + 1)));
        }
    }
    steps
}
