//! Slurm's commands on dc beside a real Slurm, on the same site. `commands.sh` takes the measurements.

use crate::error::BenchError;
use crate::statistics::Sample;
use crate::target::Target;
use crate::{Setting, table};
use dc_integration::site::Site;
use serde_json::{Map, Value, json};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(900);

pub fn measure(setting: &Setting) -> Result<Value, BenchError> {
    setting.dcrun()?;
    let bin = setting.bin.canonicalize().map_err(BenchError::io("find", &setting.bin))?;
    dc_integration::commands::use_built(&bin);
    let (steps, jobs) = if setting.quick { (20, 200) } else { (200, 10_000) };
    let script = format!("set -- {} {steps} {jobs}\n{}", setting.repeats(15), include_str!("commands.sh"));
    let on = |site: Site| site.sh(&script).start().finish_within(DEADLINE).ends_with(0).out;
    let Some(slurm) = Site::slurm("Slurm's commands").map(on) else { return Ok(Value::Null) };
    let Some(dc) = Site::dc("Slurm's commands on dc").map(on) else { return Ok(Value::Null) };

    println!("Slurm's commands, on a login host and three nodes on this machine");
    let titles = [
        ("start", "sbatch to the script's start".to_owned()),
        ("steps", format!("{steps} srun steps on two nodes")),
        ("squeue", format!("squeue with {jobs} jobs")),
    ];
    let (mut rows, mut all) = (Vec::new(), Map::new());
    let mut ratios = Vec::new();
    for (name, title) in &titles {
        let [dc, slurm] = [&dc, &slurm].map(|said| median_ms(said, name));
        rows.push(vec![title.clone(), format!("{dc:.1}"), format!("{slurm:.1}")]);
        all.insert((*name).to_owned(), json!({ "dc_ms": dc, "slurm_ms": slurm }));
        ratios.push(dc / slurm);
    }
    table::print(&["ms", "dc", "Slurm"], &rows);
    let aims = ["start, dc / Slurm", "steps, dc / Slurm", "squeue, dc / Slurm"].into_iter().zip(ratios);
    let targets: Vec<_> = aims.map(|(what, ratio)| Target::at_most(what, 1.0).judge(ratio, 2)).collect();
    all.insert("targets".to_owned(), json!(targets));
    Ok(Value::Object(all))
}

fn median_ms(said: &str, name: &str) -> f64 {
    let values = said.lines().filter_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    Sample::new(values.collect()).median() / 1e3
}
