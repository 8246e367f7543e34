//! Fail-over on three heads with a real etcd, all on this machine: the time without a scheduler beside Slurm with
//! a backup controller, and the cost in submissions and launches beside a single scheduler.

mod rates;
mod takeover;

use crate::BenchSettings;
use crate::error::BenchError;
use serde_json::{Map, Value, json};

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum FailoverBenchPart {
    /// From the leader's death to the next accepted submission
    Takeover,
    /// The same for Slurm with a backup controller
    Slurm,
    /// Submissions and launches beside a single scheduler
    Rates,
}

/// Measures these parts, or all if none is named.
pub fn measure(settings: &BenchSettings, parts: &[FailoverBenchPart]) -> Result<Value, BenchError> {
    settings.dcrun()?;
    let bin = settings.bin.canonicalize().map_err(BenchError::io("find", &settings.bin))?;
    dc_integration::commands::use_prebuilt(&bin);
    let is_selected = |part| parts.is_empty() || parts.contains(&part);
    let (mut all, mut targets) = (Map::new(), Vec::new());
    if is_selected(FailoverBenchPart::Takeover) || is_selected(FailoverBenchPart::Slurm) {
        let value = takeover::measure(
            settings,
            is_selected(FailoverBenchPart::Takeover),
            is_selected(FailoverBenchPart::Slurm),
            &mut targets,
        );
        all.insert("takeover_s".to_owned(), value);
    }
    if is_selected(FailoverBenchPart::Rates) {
        all.insert("rates".to_owned(), rates::measure(settings, &mut targets)?);
    }
    all.insert("targets".to_owned(), json!(targets));
    Ok(Value::Object(all))
}
