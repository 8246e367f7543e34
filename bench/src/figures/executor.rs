//! The Python executor beside Python's own pools, Dask and Ray. `executor.py` takes the measurements, with the python3 of
//! `PATH`; peers that it lacks are skipped.

use crate::error::BenchError;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, table};
use serde_json::{Map, Value, json};
use std::path::Path;
use std::process::Command;

/// The script's case and peer, and their title.
const ROWS: [(&str, &str); 8] = [
    ("submit dc", "submit, a task"),
    ("submit pool", "  ProcessPoolExecutor"),
    ("submit dask", "  Dask"),
    ("submit ray", "  Ray"),
    ("map dc", "map, a task"),
    ("map Pool", "  Pool.map in chunks of 5000"),
    ("numpy dc", "200 tasks that import numpy"),
    ("numpy pool", "  ProcessPoolExecutor"),
];

/// Each target is for the time of the first named row over that of the second.
const TARGETS: [(BenchTarget, &str, &str); 5] = [
    (BenchTarget::at_least("rate of submit / ProcessPoolExecutor's", 5.0), "submit pool", "submit dc"),
    (BenchTarget::at_least("rate of submit / Dask's", 1.0), "submit dask", "submit dc"),
    (BenchTarget::at_least("rate of submit / Ray's", 1.0), "submit ray", "submit dc"),
    (BenchTarget::at_least("rate of map / Pool.map's", 1.0), "map Pool", "map dc"),
    (BenchTarget::at_most("time with numpy / ProcessPoolExecutor's", 2.0), "numpy dc", "numpy pool"),
];

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    settings.dcrun()?;
    let bin = settings.bin.canonicalize().map_err(BenchError::io("find", &settings.bin))?;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut path = bin.into_os_string();
    path.push(":");
    path.push(std::env::var_os("PATH").unwrap_or_default());
    let done = Command::new(dc_integration::fixtures::python_with("numpy, cloudpickle"))
        .arg(root.join("bench/src/figures/executor.py"))
        .args([settings.repeats(5), if settings.quick { 10_000 } else { 50_000 }].map(|n| n.to_string()))
        .current_dir(&settings.dir)
        .env("PATH", path)
        .env("PYTHONPATH", root.join("python"))
        .env_remove("PYTHONDONTWRITEBYTECODE")
        .output()
        .map_err(BenchError::io("start", Path::new("python3")))?;
    if !done.status.success() {
        let words = String::from_utf8_lossy(&done.stderr).into_owned();
        let (program, how) = ("executor.py".to_owned(), "has failed".to_owned());
        return Err(BenchError::Failed { program, how, words });
    }
    let output = String::from_utf8_lossy(&done.stdout);
    let micros = |name: &str, index: usize| {
        let lines = output.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let seconds = lines.filter_map(|line| line.split(' ').nth(index)?.parse::<f64>().ok());
        SortedSample::new(seconds.map(|seconds| seconds * 1e6).collect()).median()
    };

    println!("Python functions on two workers");
    let (mut rows, mut all) = (Vec::new(), Map::new());
    for (name, title) in ROWS {
        let [time, cpu] = [0, 1].map(|index| micros(name, index));
        if time.is_nan() {
            println!("skipped: {name}: it is not installed");
            continue;
        }
        rows.push(vec![title.to_owned(), format!("{time:.2}"), format!("{cpu:.2}")]);
        all.insert(name.replace(' ', "_"), json!({ "us": time, "cpu_us": cpu }));
    }
    table::print(&["", "µs", "CPU µs"], &rows);
    let ratios = TARGETS.iter().map(|(target, over, under)| (target, micros(over, 0) / micros(under, 0)));
    let measured = ratios.filter(|(_, ratio)| !ratio.is_nan());
    all.insert(
        "targets".to_owned(),
        measured.map(|(target, ratio)| target.check_and_print(ratio, 2)).collect(),
    );
    Ok(Value::Object(all))
}
