//! What the default copies of checkpoints and results cost, beside `keep = "local"`: in `examples/shallow`, and in
//! many short subtasks with results. Both nodes are on this machine, so copies use the ranks' cores and disk.

use super::mpi::{DEADLINE, compile_sources};
use super::start::find;
use crate::daemon::BenchCluster;
use crate::error::BenchError;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, runner, table};
use serde_json::{Value, json};
use std::process::{Command, Stdio};

const SHALLOW_OVERHEAD_TARGET: BenchTarget =
    BenchTarget::at_most("examples/shallow with copies, % more time", 2.0);
const SHORT_SUBTASKS_OVERHEAD_TARGET: BenchTarget =
    BenchTarget::at_most("short subtasks with copies, % more time", 2.0);

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let clusters = [
        BenchCluster::start(settings, 2, 1, 60)?,
        BenchCluster::start_with(settings, (2, 1), 60, "[checkpoints]\nkeep = \"local\"\n")?,
    ];
    let subtasks = if settings.quick { 200 } else { 2000 };
    let list = settings.dir.join("subtasks");
    let lines: String = (0..subtasks).map(|number| format!("s{number} 1\n")).collect();
    std::fs::write(&list, lines).map_err(BenchError::io("write", &list))?;
    println!("{subtasks} subtasks with results, on two nodes:");
    let short = compare(settings, &clusters, SHORT_SUBTASKS_OVERHEAD_TARGET, |dcrun| {
        dcrun.args(["--result=stdout", "--merge=concat:all", "--subtasks"]).arg(&list).arg("/bin/echo");
    })?;
    if find("mpicc.mpich").is_none() {
        println!("examples/shallow: mpicc.mpich is not installed");
        return Ok(json!({ "short": short }));
    }
    let library = settings.bin.join("libdcspool.a").display().to_string().replace('\'', r"'\''");
    let sources = format!("-Ispool/capi/include examples/shallow/*.c '{library}' -lm -lpthread -ldl");
    let program = compile_sources("mpicc.mpich", &sources, settings)?;
    let mask = std::path::absolute(&settings.mask).map_err(BenchError::io("find", &settings.mask))?;
    println!("examples/shallow on two nodes, with checkpoints at the default pace and a merge:");
    let shallow = compare(settings, &clusters, SHALLOW_OVERHEAD_TARGET, |dcrun| {
        dcrun.args(["--merge=grid:h.npy", "--domain"]).args([&mask, &program]);
        dcrun.arg(if settings.quick { "0.05" } else { "3" });
    })?;
    Ok(json!({ "short": short, "shallow": shallow }))
}

/// Runs a job on both clusters in turns, and judges the median of the pairs.
fn compare(
    settings: &BenchSettings,
    clusters: &[BenchCluster; 2],
    target: BenchTarget,
    job: impl Fn(&mut Command),
) -> Result<Value, BenchError> {
    let mut seconds = [const { Vec::new() }; 2];
    for turn in 0..settings.repeats(8) {
        for index in [turn % 2, 1 - turn % 2] {
            let mut dcrun = clusters[index].command("dcrun")?;
            job(dcrun.args(["-q", "-n", "2"]).current_dir(&settings.dir).stdin(Stdio::null()));
            seconds[index].push(runner::took(&mut dcrun, DEADLINE)?.as_secs_f64());
        }
    }
    let pairs = seconds[0].iter().zip(&seconds[1]);
    let more = SortedSample::new(pairs.map(|(copied, local)| 100.0 * (copied / local - 1.0)).collect());
    let [copied, local] = seconds.map(SortedSample::new);
    let rows = [("the default, s", &copied), ("keep = \"local\", s", &local), ("% more", &more)];
    table::print(&["", "median (range)"], &rows.map(|(name, it)| vec![name.to_owned(), it.shown(2)]));
    let targets = [target.check_and_print(more.median(), 1)];
    Ok(json!({ "targets": targets, "default_s": copied.to_json(), "local_s": local.to_json() }))
}
