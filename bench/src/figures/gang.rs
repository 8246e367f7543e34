//! MPI jobs at work: placement by cost beside block and cyclic, and the cost of the example model's checkpoints.

use super::mpi::{DEADLINE, compile, dcrun, run_and_parse_numbers};
use super::start::find;
use crate::error::BenchError;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, machine, runner, table};
use serde_json::{Value, json};
use std::process::Command;

/// Rank weights chosen so that both adjacent ranks and every second rank have unequal sums.
const WEIGHTS: [&str; 4] = ["8", "6", "3", "1"];

const PLACEMENT_TARGET: BenchTarget =
    BenchTarget::at_most("by cost, of the time of the better of block and cyclic", 1.0);
const CHECKPOINT_OVERHEAD_TARGET: BenchTarget =
    BenchTarget::at_most("checkpoints at the default pace, % of the time", 1.0);

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    Ok(json!({ "placement": measure_placement(settings)?, "checkpoints": measure_checkpoints(settings)? }))
}

/// Runs the commands in turns, prints a table, and returns the median of each in seconds.
fn run_interleaved<const N: usize>(
    names: [&str; N],
    repeats: usize,
    command: impl Fn(&str) -> Result<Command, BenchError>,
) -> Result<[f64; N], BenchError> {
    let mut times = names.map(|_| Vec::new());
    for _ in 0..repeats {
        for (name, times) in names.iter().zip(&mut times) {
            times.push(runner::took(&mut command(name)?, DEADLINE)?.as_secs_f64());
        }
    }
    let samples = times.map(SortedSample::new);
    let rows: Vec<_> =
        names.iter().zip(&samples).map(|(name, sample)| vec![(*name).to_owned(), sample.shown(3)]).collect();
    table::print(&["", "s, median (range)"], &rows);
    Ok(samples.map(|sample| sample.median()))
}

fn measure_placement(settings: &BenchSettings) -> Result<Value, BenchError> {
    let (program, file) = (compile("cc", "sweep", "", settings)?, settings.dir.join("weights"));
    let ranks = machine::allowed_cpus().max(WEIGHTS.len());
    let weights: Vec<_> = (0..ranks).map(|rank| WEIGHTS[2 * (2 * rank / ranks) + rank % 2]).collect();
    std::fs::write(&file, weights.join("\n")).map_err(BenchError::io("write", &file))?;
    println!("{ranks} memory-bound ranks of unequal cost on {} CPUs, by -m:", machine::allowed_cpus());
    let [cost, block, cyclic] = run_interleaved(["cost", "block", "cyclic"], settings.repeats(5), |how| {
        let mut command = dcrun(settings)?;
        command.args(["-m", how, "--weights"]).args([&file, &program]).args(&weights);
        Ok(command)
    })?;
    let target = PLACEMENT_TARGET.check_and_print(cost / block.min(cyclic), 2);
    Ok(json!({ "targets": [target], "cost_s": cost, "block_s": block, "cyclic_s": cyclic }))
}

/// Measures the time inside the checkpoint calls, because 1 % is below the noise between two whole runs.
fn measure_checkpoints(settings: &BenchSettings) -> Result<Value, BenchError> {
    if find("mpicc.mpich").is_none() {
        println!("checkpoints of examples/shallow: mpicc.mpich is not installed");
        return Ok(Value::Null);
    }
    let library = settings.bin.join("libdcspool.a").display().to_string().replace('\'', r"'\''");
    let model = format!(
        "-Wl,--wrap=dc_step,--wrap=fsync -Ispool/capi/include examples/shallow/*.c '{library}' -lm -lpthread -ldl"
    );
    let program = compile("mpicc.mpich", "timed_checkpoint", &model, settings)?;
    let mut command = dcrun(settings)?;
    command.args(["-n", "2", "--domain"]).args([&settings.mask, &program]).arg(if settings.quick {
        "0.5"
    } else {
        "3"
    });
    let output = run_and_parse_numbers(&mut command)?;
    let slowest = output.as_chunks().0.iter().max_by(|a: &&[f64; 3], b| a[1].total_cmp(&b[1]));
    let [count, spent, whole] = slowest.copied().unwrap_or([f64::NAN; 3]);
    let each = spent / count;
    println!("examples/shallow on 2 ranks: {count} checkpoints in {whole:.1} s, {:.1} ms each", each * 1e3);
    let target = CHECKPOINT_OVERHEAD_TARGET.check_and_print(100.0 * spent / whole, 2);
    Ok(json!({ "targets": [target], "checkpoint_s": each }))
}
