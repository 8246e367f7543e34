//! Reads a mask, sums it up and splits it, each timed; in its own process, to measure its memory.

use crate::usage;
use dc_domain::{CellInterpretation, DomainSelection, file};
use dc_job::partition::DomainSplitter;
use serde_json::json;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

pub fn run(mask: &Path, parts: u32) -> ExitCode {
    let begin = Instant::now();
    let domain = match file::read(mask, CellInterpretation::Auto, DomainSelection::default()) {
        Ok(found) => found.domain,
        Err(error) => {
            eprintln!("dc-bench cut: {}: {error}", mask.display());
            return ExitCode::FAILURE;
        }
    };
    let read = begin.elapsed();
    let begin = Instant::now();
    let splitter = DomainSplitter::new(&domain);
    let sums = begin.elapsed();
    let begin = Instant::now();
    let pieces = splitter.split(parts);
    let split = begin.elapsed();
    let dearest = pieces.iter().map(|piece| piece.cells).max().unwrap_or(0);
    let results = json!({
        "nx": domain.nx(),
        "ny": domain.ny(),
        "effective": domain.effective_cells(),
        "in_blocks": pieces.iter().map(|piece| piece.effective_cells).sum::<u64>(),
        "blocks": pieces.len(),
        "balance": dearest as f64 * pieces.len() as f64 / domain.effective_cells() as f64,
        "read_s": read.as_secs_f64(),
        "sums_s": sums.as_secs_f64(),
        "split_s": split.as_secs_f64(),
        "peak_bytes": usage::peak_bytes(std::process::id() as i32),
    });
    println!("{results}");
    ExitCode::SUCCESS
}
