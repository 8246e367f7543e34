//! Splits a mask of 933 million cells into 4,096 blocks: time and memory. Uses the real mask if DC_BENCH_MASK
//! names it (bench/get-mask makes it), else a generated one of the same size.

use crate::error::BenchError;
use crate::target::BenchTarget;
use crate::usage::CpuTimeReading;
use crate::{BenchSettings, coast, runner, table};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Columns and rows of the real mask: 30 seconds of arc.
const MASK_SIDES: (u32, u32) = (43_200, 21_600);
const SEED: u64 = 20;
const BLOCK_COUNT: u32 = 4096;
const MASK_VAR: &str = "DC_BENCH_MASK";
const DEADLINE: Duration = Duration::from_secs(120);
const PLAN_TIME_TARGET: BenchTarget = BenchTarget::at_most("dcrun --plan, CPU s", 5.0);
const PLAN_MEMORY_TARGET: BenchTarget =
    BenchTarget::at_most("its most memory, of the packed mask's size", 1.5);

/// The mask's file, and a description of it.
fn mask(settings: &BenchSettings) -> Result<(PathBuf, String), BenchError> {
    if let Some(file) = std::env::var_os(MASK_VAR).filter(|file| !file.is_empty()) {
        let path = PathBuf::from(file);
        let name = format!("{MASK_VAR}: {}", path.display());
        return Ok((path, name));
    }
    let path = settings.dir.join("coast.pbm");
    let (nx, ny) = MASK_SIDES;
    let start = Instant::now();
    let raster = coast::raster(nx, ny, SEED);
    let header = format!("P4\n{nx} {ny}\n");
    File::create(&path)
        .and_then(|mut file| file.write_all(header.as_bytes()).and_then(|()| file.write_all(&raster)))
        .map_err(BenchError::io("write", &path))?;
    let s = start.elapsed().as_secs_f64();
    Ok((path, format!("a made-up coast (seed {SEED}, {s:.1} s; {MASK_VAR} would name a real mask)")))
}

/// Runs the split in a process of its own, and returns its measurements.
fn run_split_process(mask: &Path) -> Result<Value, BenchError> {
    let this = std::env::current_exe().map_err(BenchError::io("find", "this program".as_ref()))?;
    let output = Command::new(&this)
        .arg("cut")
        .arg(mask)
        .arg(BLOCK_COUNT.to_string())
        .output()
        .map_err(BenchError::io("start", &this))?;
    let failed = |how: String| BenchError::Failed {
        program: "dc-bench cut".into(),
        how,
        words: String::from_utf8_lossy(&output.stderr).trim().escape_debug().to_string(),
    };
    let results: Value = serde_json::from_slice(&output.stdout)
        .map_err(|error| failed(format!("ended with {} and printed no result: {error}", output.status)))?;
    if results["in_blocks"] != results["effective"] {
        let found = format!("{} of {} cells are in blocks", results["in_blocks"], results["effective"]);
        return Err(BenchError::Split(found));
    }
    Ok(results)
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let (path, name) = mask(settings)?;
    let results = run_split_process(&path)?;
    let bytes = fs::metadata(&path).map_err(BenchError::io("look at", &path))?.len();
    let number = |key: &str| results[key].as_f64().unwrap_or(f64::NAN);
    println!(
        "split of {:.0} x {:.0} cells, {:.0} effective, in {BLOCK_COUNT} blocks; {name}:",
        number("nx"),
        number("ny"),
        number("effective")
    );
    let clock = CpuTimeReading::now()?;
    let cat = runner::took(Command::new("cat").arg(&path), DEADLINE)?;
    let (_, cat_cpu) = clock.elapsed()?;
    let mut command = Command::new(settings.dcrun()?);
    command
        .args(["--plan", "--domain"])
        .arg(&path)
        .args(["--split", &BLOCK_COUNT.to_string()])
        .arg("/bin/true");
    command.env("XDG_STATE_HOME", &settings.dir);
    let clock = CpuTimeReading::now()?;
    let (plan, watched) = runner::took_with_usage(&mut command, DEADLINE)?;
    let (_, plan_cpu) = clock.elapsed()?;

    let mib = |bytes: f64| format!("{:.0}", bytes / f64::from(1 << 20));
    let row = |name: &str, s: f64, cpu_s: Option<f64>, peak: Option<f64>| {
        vec![
            name.to_owned(),
            format!("{s:.2}"),
            cpu_s.map(|s| format!("{s:.2}")).unwrap_or_default(),
            peak.map(mib).unwrap_or_default(),
        ]
    };
    let peak = watched.dcrun.peak_bytes as f64;
    table::print(
        &["", "s", "CPU s", "MiB"],
        &[
            row("cat, which only reads it", cat.as_secs_f64(), Some(cat_cpu.as_secs_f64()), None),
            row("read", number("read_s"), None, None),
            row("summed up", number("sums_s"), None, None),
            row("split", number("split_s"), None, Some(number("peak_bytes"))),
            row("dcrun --plan, all", plan.as_secs_f64(), Some(plan_cpu.as_secs_f64()), Some(peak)),
        ],
    );
    println!(
        "  {:.0} blocks, max/mean {:.4}; the packed mask has {} MiB",
        number("blocks"),
        number("balance"),
        mib(bytes as f64)
    );
    let targets = [
        PLAN_TIME_TARGET.check_and_print(plan_cpu.as_secs_f64(), 2),
        PLAN_MEMORY_TARGET.check_and_print(peak / bytes as f64, 2),
    ];
    Ok(json!({
        "targets": targets,
        "mask": name,
        "packed_bytes": bytes,
        "split": results,
        "cat": { "s": cat.as_secs_f64(), "cpu_s": cat_cpu.as_secs_f64() },
        "plan": { "s": plan.as_secs_f64(), "cpu_s": plan_cpu.as_secs_f64(), "peak_bytes": peak },
    }))
}
