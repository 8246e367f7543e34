//! Balance of the split of the 0.25 degree mask, and its time. Each split is first verified.

use crate::error::BenchError;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, table};
use dc_domain::Domain;
use dc_job::partition::{DomainBlock, split};
use serde_json::{Value, json};
use std::time::Instant;

/// Number of blocks, and the promised balance (most expensive block divided by the mean).
const SPLITS: [(u32, BenchTarget); 2] = [
    (64, BenchTarget::at_most("max/mean of 64 blocks", 1.008)),
    (256, BenchTarget::at_most("max/mean of 256 blocks", 1.02)),
];
const SPLIT_TIME_TARGET: BenchTarget = BenchTarget::at_most("the slower one, ms (median)", 100.0);

pub fn read_mask(settings: &BenchSettings) -> Result<Domain, BenchError> {
    let bytes = std::fs::read(&settings.mask).map_err(BenchError::io("read", &settings.mask))?;
    Domain::read(&bytes)
        .map_err(|error| BenchError::Mask { path: settings.mask.clone(), why: error.to_string() })
}

/// Checks that the blocks do not overlap and contain every effective cell.
fn check_blocks(domain: &Domain, pieces: &[DomainBlock]) -> Result<(), BenchError> {
    let mut seen = vec![false; domain.full_block().area() as usize];
    let mut cells = 0;
    for piece in pieces {
        let b = piece.block;
        let mut here = 0;
        for y in b.y0..b.y1 {
            for x in (b.x0..b.x1).filter(|x| domain.is_effective(*x, y)) {
                let at = (u64::from(y) * u64::from(domain.nx()) + u64::from(x)) as usize;
                if std::mem::replace(&mut seen[at], true) {
                    return Err(BenchError::Split(format!("cell {x} {y} is in two blocks")));
                }
                here += 1;
            }
        }
        if here != piece.cells {
            return Err(BenchError::Split(format!("block {b} has {here} cells, not {}", piece.cells)));
        }
        cells += here;
    }
    if cells == domain.effective_cells() {
        return Ok(());
    }
    Err(BenchError::Split(format!("{cells} of {} cells are in blocks", domain.effective_cells())))
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let domain = read_mask(settings)?;
    println!("split of {} ({} x {}):", settings.mask.display(), domain.nx(), domain.ny());
    let (mut rows, mut values, mut seen, mut slowest_ms) = (Vec::new(), Vec::new(), Vec::new(), 0.0f64);
    for (parts, promised) in SPLITS {
        let pieces = split(&domain, parts);
        check_blocks(&domain, &pieces)?;
        let dearest = pieces.iter().map(|piece| piece.cells).max().unwrap_or(0);
        let balance = dearest as f64 * pieces.len() as f64 / domain.effective_cells() as f64;
        let times = (0..settings.repeats(9)).map(|_| {
            let start = Instant::now();
            std::hint::black_box(split(std::hint::black_box(&domain), parts));
            start.elapsed().as_secs_f64() * 1e3
        });
        let times = SortedSample::new(times.collect());
        rows.push(vec![
            format!("{parts} blocks: {} made", pieces.len()),
            format!("{balance:.4}"),
            times.shown(1),
        ]);
        seen.push((promised, balance));
        slowest_ms = slowest_ms.max(times.median());
        let blocks = pieces.len();
        let ms = times.to_json();
        values.push(json!({ "parts": parts, "blocks": blocks, "balance": balance, "split_ms": ms }));
    }
    table::print(&["", "max/mean", "ms"], &rows);
    let mut targets: Vec<Value> =
        seen.iter().map(|(target, balance)| target.check_and_print(*balance, 4)).collect();
    targets.push(SPLIT_TIME_TARGET.check_and_print(slowest_ms, 1));
    Ok(json!({ "targets": targets, "splits": values }))
}
