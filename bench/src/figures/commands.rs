//! Slurm's commands on dc beside a real Slurm, on the same site. `commands.sh` takes the measurements.

use crate::error::BenchError;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, table};
use dc_integration::site::BatchSite;
use serde_json::{Map, Value, json};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(900);
const TARGETS: [BenchTarget; 3] = [
    BenchTarget::at_most("start, dc / Slurm", 1.0),
    BenchTarget::at_most("steps, dc / Slurm", 0.2),
    BenchTarget::at_most("squeue, dc / Slurm", 1.0),
];

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    settings.dcrun()?;
    let bin = settings.bin.canonicalize().map_err(BenchError::io("find", &settings.bin))?;
    dc_integration::commands::use_prebuilt(&bin);
    let (steps, jobs) = if settings.quick { (20, 200) } else { (200, 10_000) };
    let script = format!("set -- {} {steps} {jobs}\n{}", settings.repeats(15), include_str!("commands.sh"));
    let on = |site: BatchSite| site.sh(&script).start().finish_within(DEADLINE).assert_status(0).stdout;
    let Some(slurm) = BatchSite::start_slurm("Slurm's commands").map(on) else { return Ok(Value::Null) };
    let Some(dc) = BatchSite::start_dc("Slurm's commands on dc").map(on) else { return Ok(Value::Null) };

    println!("Slurm's commands, on a login host and three nodes on this machine");
    let titles = [
        ("start", "sbatch to the script's start".to_owned()),
        ("steps", format!("{steps} srun steps on two nodes")),
        ("squeue", format!("squeue with {jobs} jobs")),
    ];
    let (mut rows, mut all) = (Vec::new(), Map::new());
    let mut ratios = Vec::new();
    for (name, title) in &titles {
        let [dc, slurm] = [&dc, &slurm].map(|output| median_ms(output, name));
        rows.push(vec![title.clone(), format!("{dc:.1}"), format!("{slurm:.1}")]);
        all.insert((*name).to_owned(), json!({ "dc_ms": dc, "slurm_ms": slurm }));
        ratios.push(dc / slurm);
    }
    table::print(&["ms", "dc", "Slurm"], &rows);
    let targets: Vec<_> =
        TARGETS.iter().zip(ratios).map(|(target, ratio)| target.check_and_print(ratio, 2)).collect();
    all.insert("targets".to_owned(), json!(targets));
    Ok(Value::Object(all))
}

fn median_ms(output: &str, name: &str) -> f64 {
    let values = output.lines().filter_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    SortedSample::new(values.collect()).median() / 1e3
}
