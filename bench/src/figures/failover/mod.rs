//! Fail-over on three heads with a real etcd, all on this machine: the time without a scheduler beside Slurm with
//! a backup controller, and the cost in submissions and launches beside a single scheduler.

mod rates;
mod takeover;

use crate::Setting;
use crate::error::BenchError;
use serde_json::{Map, Value, json};

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Part {
    /// From the leader's death to the next accepted submission
    Takeover,
    /// The same for Slurm with a backup controller
    Slurm,
    /// Submissions and launches beside a single scheduler
    Rates,
}

/// Measures these parts, or all if none is named.
pub fn measure(setting: &Setting, parts: &[Part]) -> Result<Value, BenchError> {
    setting.dcrun()?;
    let bin = setting.bin.canonicalize().map_err(BenchError::io("find", &setting.bin))?;
    dc_integration::commands::use_built(&bin);
    let wants = |part| parts.is_empty() || parts.contains(&part);
    let (mut all, mut targets) = (Map::new(), Vec::new());
    if wants(Part::Takeover) || wants(Part::Slurm) {
        let value = takeover::measure(setting, wants(Part::Takeover), wants(Part::Slurm), &mut targets);
        all.insert("takeover_s".to_owned(), value);
    }
    if wants(Part::Rates) {
        all.insert("rates".to_owned(), rates::measure(setting, &mut targets)?);
    }
    all.insert("targets".to_owned(), json!(targets));
    Ok(Value::Object(all))
}
