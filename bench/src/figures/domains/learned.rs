//! The first and the third run with `--split learned`, beside a run on the true weights, for a kernel whose polar cells
//! are five times as expensive; and what `--mpi-time` adds to a call.

use super::split::read_mask;
use crate::error::BenchError;
use crate::figures::mpi::{DEADLINE, compile, dcrun, run_and_parse_numbers};
use crate::figures::start::find;
use crate::target::BenchTarget;
use crate::{BenchSettings, runner, table};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;

const MPICC: &str = "mpicc.openmpi";
/// The time of each rank in an ideal split.
const IDEAL_NS: u64 = 4_000_000_000;

const THIRD_RUN_TARGET: BenchTarget =
    BenchTarget::at_most("the third run, of the time on the true weights", 1.05);
const PREDICTION_ERROR_TARGET: BenchTarget = BenchTarget::at_most("error of its prediction, %", 10.0);
const MPI_TIME_OVERHEAD_TARGET: BenchTarget =
    BenchTarget::at_most("--mpi-time with a call every 20 µs, % of the time", 1.0);

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let plain = measure_run_series(settings, ("cc", ""), 64)?;
    if find(MPICC).is_none() {
        println!("an MPI job: {MPICC} is not installed");
        return Ok(json!({ "plain": plain }));
    }
    Ok(
        json!({ "plain": plain, "mpi": measure_run_series(settings, (MPICC, "-DMPI"), 16)?, "calls": measure_call_overhead(settings)? }),
    )
}

/// Writes the cost of each cell as a PGM; returns its sum.
fn write_true_weights(settings: &BenchSettings, file: &Path) -> Result<u64, BenchError> {
    let mask = read_mask(settings)?;
    let (nx, ny) = (mask.nx(), mask.ny());
    let weight = |x, y| u8::from(mask.is_effective(x, y)) * if 6 * y < ny || 6 * y >= 5 * ny { 5 } else { 1 };
    let weights: Vec<u8> = (0..ny).flat_map(|y| (0..nx).map(move |x| weight(x, y))).collect();
    let bytes = [format!("P5\n{nx} {ny}\n255\n").as_bytes(), &weights].concat();
    std::fs::write(file, bytes).map_err(BenchError::io("write", file))?;
    Ok(weights.into_iter().map(u64::from).sum())
}

fn measure_run_series(
    settings: &BenchSettings,
    (compiler, flag): (&str, &str),
    ranks: u64,
) -> Result<Value, BenchError> {
    let program = compile(compiler, "uneven", flag, settings)?;
    let (weights, events) = (settings.dir.join("true.pgm"), settings.dir.join("events"));
    let cell_ns = IDEAL_NS * ranks / write_true_weights(settings, &weights)?;
    let run = |domain: &Path, split: &str| {
        let mut command = Command::new(settings.dcrun()?);
        command
            .args(["-q", "--local", "--oversubscribe", "--mpi-time", "-i", "none"])
            .env("XDG_STATE_HOME", &settings.dir);
        command
            .args(["-n", &ranks.to_string(), "--split", split])
            .arg(format!("--json={}", events.display()));
        runner::took(
            command.arg("--domain").args([domain, &program, &weights]).arg(cell_ns.to_string()),
            DEADLINE,
        )?;
        let text = std::fs::read_to_string(&events).map_err(BenchError::io("read", &events))?;
        let mut all = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let report = all.find(|event| event["event"] == "report").unwrap_or_default();
        let number = |name: &str| report[name].as_f64().unwrap_or(f64::NAN);
        Ok::<_, BenchError>([number("wall_ns") / 1e9, number("predicted_ns") / 1e9, number("balance_time")])
    };
    let mask = &settings.mask;
    let runs = [
        run(mask, "learned")?,
        run(mask, "learned")?,
        run(mask, "learned")?,
        run(&weights, &ranks.to_string())?,
    ];
    let [[first, ..], _, [third, predicted, _], [best, ..]] = runs;
    println!(
        "{ranks} {} ranks, polar cells five times as expensive:",
        if flag.is_empty() { "plain" } else { "MPI" }
    );
    let row = |(name, [took, _, balance]): (&str, [f64; 3])| {
        vec![name.to_owned(), format!("{took:.3}"), format!("{:.3}", took / best), format!("{balance:.3}")]
    };
    let rows: Vec<_> =
        ["first run", "second run", "third run", "true weights"].into_iter().zip(runs).map(row).collect();
    table::print(&["", "s", "of true weights", "balance in time"], &rows);
    let targets = [
        THIRD_RUN_TARGET.check_and_print(third / best, 3),
        PREDICTION_ERROR_TARGET.check_and_print(100.0 * (predicted / third - 1.0).abs(), 1),
    ];
    Ok(json!({ "targets": targets, "first_s": first, "third_s": third, "true_weights_s": best }))
}

/// Measures the overhead of `--mpi-time` as CPU time in a loop of calls, because 1 % is below the noise between two
/// whole runs.
fn measure_call_overhead(settings: &BenchSettings) -> Result<Value, BenchError> {
    let program = compile(MPICC, "calls", "", settings)?;
    let call_ns = |options: &[&str]| {
        let output = run_and_parse_numbers(dcrun(settings)?.args(options).arg(&program))?;
        Ok::<_, BenchError>(output.first().copied().unwrap_or(f64::NAN))
    };
    let (bare, timed) = (call_ns(&[])?, call_ns(&["--mpi-time"])?);
    println!("MPI_Barrier on one rank: {bare:.0} ns, with --mpi-time {timed:.0} ns");
    let target = MPI_TIME_OVERHEAD_TARGET.check_and_print(100.0 * (timed - bare) / 20_000.0, 2);
    Ok(json!({ "targets": [target], "bare_ns": bare, "timed_ns": timed }))
}
