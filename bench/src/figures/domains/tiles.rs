//! 64 ranks, 512 equal tiles of the real mask, kernels that sleep in proportion to their cells: how close the makespan
//! comes to the sum divided by 64. Compared with the same tiles in file order, as `xargs -P 64` takes them.

use super::split::read_mask;
use crate::error::BenchError;
use crate::target::BenchTarget;
use crate::{BenchSettings, runner, table};
use dc_domain::Domain;
use dc_model::GridBlock;
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

const RANKS: usize = 64;
/// Columns and rows of tiles.
const TILES: (u32, u32) = (32, 16);
/// The makespan if no rank were ever idle.
const IDEAL_MAKESPAN: Duration = Duration::from_secs(20);
const MAKESPAN_TARGET: BenchTarget = BenchTarget::at_most("dcrun's time of sum/64", 1.02);
const DEADLINE: Duration = Duration::from_secs(120);

/// Effective cells of each tile, row by row, including tiles with none.
fn tile_cells(domain: &Domain) -> Vec<u64> {
    let cut = |i: u32, n: u32, side: u32| (u64::from(side) * u64::from(i) / u64::from(n)) as u32;
    let (columns, rows) = TILES;
    let block = |x, y| GridBlock {
        x0: cut(x, columns, domain.nx()),
        y0: cut(y, rows, domain.ny()),
        x1: cut(x + 1, columns, domain.nx()),
        y1: cut(y + 1, rows, domain.ny()),
    };
    (0..rows)
        .flat_map(|y| (0..columns).map(move |x| (x, y)))
        .map(|(x, y)| domain.effective_cells_in(block(x, y)))
        .collect()
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let cells = tile_cells(&read_mask(settings)?);
    let sum: u64 = cells.iter().sum();
    let ns_per_cell = IDEAL_MAKESPAN.as_nanos() as u64 * RANKS as u64 / sum;
    let ideal = Duration::from_nanos(sum * ns_per_cell / RANKS as u64);
    println!(
        "{} tiles of the mask on {RANKS} lanes, kernels that sleep {ns_per_cell} ns a cell:",
        cells.len()
    );

    let this = std::env::current_exe().map_err(BenchError::io("find", "this program".as_ref()))?;
    let list = settings.dir.join("tiles");
    let mut text = String::new();
    for (i, n) in cells.iter().enumerate() {
        let _ = writeln!(text, "tile{i} {n}");
    }
    fs::write(&list, text).map_err(BenchError::io("write", &list))?;
    let mut command = Command::new(settings.dcrun()?);
    command
        .args(["-q", "-n", &RANKS.to_string(), "--oversubscribe", "--bind", "none", "--subtasks"])
        .arg(&list)
        .arg(&this)
        .args(["sleep", &ns_per_cell.to_string()])
        .env("XDG_STATE_HOME", &settings.dir);
    let dcrun = runner::took(&mut command, DEADLINE)?;

    let lines = settings.dir.join("cells");
    let text: String = cells.iter().filter(|n| **n > 0).map(|n| format!("{n}\n")).collect();
    fs::write(&lines, text).map_err(BenchError::io("write", &lines))?;
    let mut command = Command::new("xargs");
    command
        .args(["-P", &RANKS.to_string(), "-n", "1"])
        .arg(&this)
        .args(["sleep", &ns_per_cell.to_string()])
        .stdin(File::open(&lines).map_err(BenchError::io("open", &lines))?);
    let file_order = runner::took(&mut command, DEADLINE)?;

    let ratio = |took: Duration| took.as_secs_f64() / ideal.as_secs_f64();
    let row = |name: &str, took: Duration| {
        vec![name.to_owned(), format!("{:.3}", took.as_secs_f64()), format!("{:.4}", ratio(took))]
    };
    table::print(
        &["", "s", "of sum/64"],
        &[row("sum/64", ideal), row("dcrun", dcrun), row("file order: xargs -P 64", file_order)],
    );
    let target = MAKESPAN_TARGET.check_and_print(ratio(dcrun), 4);
    Ok(json!({
        "targets": [target],
        "tiles": cells.len(),
        "lanes": RANKS,
        "ideal_s": ideal.as_secs_f64(),
        "dcrun_s": dcrun.as_secs_f64(),
        "dcrun_ratio": ratio(dcrun),
        "file_order_s": file_order.as_secs_f64(),
        "file_order_ratio": ratio(file_order),
    }))
}
