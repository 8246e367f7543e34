//! 100,000 subtasks: wall time, CPU time and memory of dcrun and its starter for each, compared with the bare
//! loop. A tenth as many first, which shows costs that grow faster than the job.

use crate::error::BenchError;
use crate::target::BenchTarget;
use crate::usage::{CpuTimeReading, DcrunUsage};
use crate::{BenchSettings, floor, machine, runner, table};
use serde_json::{Value, json};
use std::process::Command;
use std::time::Duration;

const FEW_SUBTASKS: usize = 10_000;
const MANY_SUBTASKS: usize = 100_000;
/// Replaces `MANY_SUBTASKS` with `--quick`.
const QUICK_SUBTASKS: usize = 30_000;
const DEADLINE: Duration = Duration::from_secs(300);
const CPU_GROWTH_TARGET: BenchTarget =
    BenchTarget::at_most("CPU time a subtask, of what it is in the smaller job", 1.1);
const MEMORY_PER_SUBTASK_TARGET: BenchTarget =
    BenchTarget::at_most("memory of dcrun and starter that a subtask more takes, bytes", 1024.0);

/// Time per subtask, in microseconds.
struct PerSubtaskTime {
    wall_us: f64,
    cpu_us: f64,
    ranks_us: f64,
}

fn bare(count: usize, concurrency: usize) -> Result<PerSubtaskTime, BenchError> {
    let clock = CpuTimeReading::now()?;
    let took = floor::run(count, concurrency)?;
    let (own, children) = clock.elapsed()?;
    Ok(PerSubtaskTime {
        wall_us: micros_each(took, count),
        cpu_us: micros_each(own, count),
        ranks_us: micros_each(children, count),
    })
}

fn micros_each(time: Duration, count: usize) -> f64 {
    time.as_secs_f64() * 1e6 / count as f64
}

fn launch(count: usize, settings: &BenchSettings) -> Result<(PerSubtaskTime, DcrunUsage), BenchError> {
    let mut command = Command::new(settings.dcrun()?);
    command.args(["-q", "-n", &count.to_string(), "/bin/true"]).env("XDG_STATE_HOME", &settings.dir);
    let clock = CpuTimeReading::now()?;
    let (took, watched) = runner::took_with_usage(&mut command, DEADLINE)?;
    let (_, all) = clock.elapsed()?;
    let ranks = watched.starter.children_cpu;
    // Usage after the last sample is included in the total.
    let cpu = all.saturating_sub(ranks);
    let cost = PerSubtaskTime {
        wall_us: micros_each(took, count),
        cpu_us: micros_each(cpu, count),
        ranks_us: micros_each(ranks, count),
    };
    Ok((cost, watched))
}

fn row(name: String, cost: &PerSubtaskTime, watched: Option<&DcrunUsage>) -> Vec<String> {
    let mib = |bytes: u64| format!("{:.1}", bytes as f64 / f64::from(1 << 20));
    let mut row = vec![name];
    row.extend([cost.wall_us, cost.cpu_us, cost.ranks_us].map(|us| format!("{us:.1}")));
    row.extend(watched.iter().flat_map(|w| [mib(w.dcrun.peak_bytes), mib(w.starter.peak_bytes)]));
    row
}

fn to_json(count: usize, cost: &PerSubtaskTime, watched: &DcrunUsage) -> Value {
    json!({
        "count": count,
        "wall_us": cost.wall_us,
        "cpu_us": cost.cpu_us,
        "dcrun_cpu_us": micros_each(watched.dcrun.cpu, count),
        "starter_cpu_us": micros_each(watched.starter.cpu, count),
        "ranks_cpu_us": cost.ranks_us,
        "dcrun_peak_bytes": watched.dcrun.peak_bytes,
        "starter_peak_bytes": watched.starter.peak_bytes,
    })
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let concurrency = machine::allowed_cpus();
    let count = if settings.quick { QUICK_SUBTASKS } else { MANY_SUBTASKS };
    println!("dcrun -n {count} /bin/true beside posix_spawn and wait, {concurrency} in flight; a subtask:");
    let before = bare(FEW_SUBTASKS, concurrency)?;
    let (few, few_watched) = launch(FEW_SUBTASKS, settings)?;
    let (many, many_watched) = launch(count, settings)?;
    let after = bare(FEW_SUBTASKS, concurrency)?;

    let bare_row = |when| format!("bare loop, {FEW_SUBTASKS}, {when}");
    table::print(
        &["", "us", "CPU us", "its own CPU us", "dcrun MiB", "starter MiB"],
        &[
            row(bare_row("before"), &before, None),
            row(format!("dcrun, {FEW_SUBTASKS}"), &few, Some(&few_watched)),
            row(format!("dcrun, {count}"), &many, Some(&many_watched)),
            row(bare_row("after"), &after, None),
        ],
    );
    let bare_cpu_us = (before.cpu_us + after.cpu_us) / 2.0;
    let ratio = many.cpu_us / bare_cpu_us;
    println!("  CPU time of dcrun and starter a subtask, of the bare loop's: {ratio:.2}");
    let grown = many_watched.peak_bytes().saturating_sub(few_watched.peak_bytes());
    let memory = grown as f64 / (count - FEW_SUBTASKS) as f64;
    let targets = [
        CPU_GROWTH_TARGET.check_and_print(many.cpu_us / few.cpu_us, 3),
        MEMORY_PER_SUBTASK_TARGET.check_and_print(memory, 0),
    ];
    let bare = [before, after].map(|cost| {
        json!({ "count": FEW_SUBTASKS, "wall_us": cost.wall_us, "cpu_us": cost.cpu_us, "children_cpu_us": cost.ranks_us })
    });
    Ok(json!({
        "targets": targets,
        "in_flight": concurrency,
        "bare": bare,
        "few": to_json(FEW_SUBTASKS, &few, &few_watched),
        "many": to_json(count, &many, &many_watched),
        "cpu_ratio": ratio,
        "bytes_a_subtask": memory,
    }))
}
