//! How well dc and a real Slurm fill unequal nodes. The nodes are only described, and the jobs sleep.

mod at_once;
mod makespan;
mod sites;

use crate::BenchSettings;
use crate::error::BenchError;
use serde_json::{Value, json};

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    settings.dcrun()?;
    let bin = settings.bin.canonicalize().map_err(BenchError::io("find", &settings.bin))?;
    dc_integration::commands::use_prebuilt(&bin);
    let Some(sites) = sites::ComparedSites::start() else { return Ok(Value::Null) };
    let seeds = if settings.quick { 1 } else { 3 };
    let (at_once, mut targets) = at_once::measure(&sites, seeds);
    let (mixes, more) = makespan::measure(&sites, seeds)?;
    targets.extend(more);
    Ok(json!({ "at_once": at_once, "mixes": mixes, "targets": targets }))
}
