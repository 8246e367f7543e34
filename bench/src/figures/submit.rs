//! Submissions to a scheduler, each on disk before it is acknowledged: latency, compared with a write and a
//! sync of the same bytes; throughput of many concurrent ones; and the restart time of a scheduler with all
//! of them queued.

use crate::daemon::BenchDaemon;
use crate::error::BenchError;
use crate::statistics::SortedSample;
use crate::submitter::{BenchSubmitter, record};
use crate::target::BenchTarget;
use crate::{BenchSettings, table};
use serde_json::{Value, json};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const SEQUENTIAL_SUBMITS: u64 = 2_000;
/// Connections of the throughput test, and submissions in flight on each.
const CONNECTIONS: u64 = 4;
const SUBMITS_IN_FLIGHT: u64 = 256;
/// Queued jobs when the scheduler is restarted.
const QUEUED_JOBS: u64 = 100_000;

const LATENCY_TARGET: BenchTarget = BenchTarget::at_most("a submission waits, p99, ms", 20.0);
const THROUGHPUT_TARGET: BenchTarget = BenchTarget::at_least("submissions a second, many at once", 5_000.0);
const RESTART_TIME_TARGET: BenchTarget =
    BenchTarget::at_most("started again with 100,000 queued jobs, s", 2.0);

/// Starts a scheduler; returns it once it listens, with the time that took.
fn start_scheduler(program: &Path, config: &Path) -> Result<(BenchDaemon, Duration), BenchError> {
    BenchDaemon::start(Command::new(program).arg("--config").arg(config), "listens at")
}

/// The time of a write and a sync of this many bytes.
fn floor(path: &Path, bytes: usize, count: u64) -> Result<SortedSample, BenchError> {
    let failed = BenchError::io("write", path);
    let measure = || {
        let mut file = File::create(path)?;
        // Preallocated, like a journal.
        file.write_all(&vec![0; bytes * (count as usize + 1)])?;
        file.sync_all()?;
        let mut file = File::options().write(true).open(path)?;
        let mut took = Vec::new();
        for _ in 0..count {
            let started_at = Instant::now();
            file.write_all(&vec![1; bytes])?;
            file.sync_data()?;
            took.push(started_at.elapsed().as_secs_f64() * 1e3);
        }
        Ok(SortedSample::new(took))
    };
    measure().map_err(failed)
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let program: PathBuf = settings.bin.join("dcsched");
    if !program.is_file() {
        return Err(BenchError::NotBuilt(program));
    }
    let (dir, queued) =
        (settings.dir.join("submit"), if settings.quick { QUEUED_JOBS / 10 } else { QUEUED_JOBS });
    std::fs::create_dir(&dir).map_err(BenchError::io("make", &dir))?;
    // The directory has a short path, because socket paths are limited.
    let short = tempfile::tempdir().map_err(BenchError::io("make a directory in", Path::new("/tmp")))?;
    let (config, socket) = (dir.join("dc.toml"), short.path().join("s"));
    let text = format!(
        "[scheduler]\nstate = \"{}\"\nsocket = \"{}\"\n",
        dir.join("state").display(),
        socket.display()
    );
    std::fs::write(&config, text).map_err(BenchError::io("write", &config))?;
    let bytes = dc_spool::job::encode(&record(0)).len();
    println!("submissions of {bytes} bytes each, durable before they are acknowledged:");

    let (scheduler, _) = start_scheduler(&program, &config)?;
    let floor = floor(&dir.join("floor"), bytes, SEQUENTIAL_SUBMITS / 2)?;
    let mut one = BenchSubmitter::connect(&socket)?;
    one.submit(0..SEQUENTIAL_SUBMITS / 10, 1)?;
    let waits = one.submit(SEQUENTIAL_SUBMITS / 10..SEQUENTIAL_SUBMITS, 1)?;
    let waits = SortedSample::new(waits.iter().map(|took| took.as_secs_f64() * 1e3).collect());

    let each = (queued - SEQUENTIAL_SUBMITS) / CONNECTIONS;
    let started_at = Instant::now();
    std::thread::scope(|scope| {
        let all: Vec<_> = (0..CONNECTIONS)
            .map(|i| {
                let (from, socket) = (SEQUENTIAL_SUBMITS + i * each, &socket);
                scope.spawn(move || {
                    BenchSubmitter::connect(socket)?.submit(from..from + each, SUBMITS_IN_FLIGHT)
                })
            })
            .collect();
        let ends = all.into_iter().map(|thread| thread.join().unwrap_or_else(|_| Ok(Vec::new())));
        ends.collect::<Result<Vec<_>, BenchError>>()
    })?;
    let rate = (each * CONNECTIONS) as f64 / started_at.elapsed().as_secs_f64();
    drop(scheduler);
    let (scheduler, started) = start_scheduler(&program, &config)?;
    drop(scheduler);

    let row = |name: &str, sample: &SortedSample| {
        let mut row = vec![name.to_owned()];
        row.extend([50.0, 99.0, 100.0].map(|percent| format!("{:.2}", sample.percentile(percent))));
        row
    };
    table::print(
        &["", "p50 ms", "p99 ms", "max ms"],
        &[row("write + fdatasync", &floor), row("submit, one after another", &waits)],
    );
    let targets = [
        LATENCY_TARGET.check_and_print(waits.percentile(99.0), 2),
        THROUGHPUT_TARGET.check_and_print(rate, 0),
        RESTART_TIME_TARGET.check_and_print(started.as_secs_f64(), 2),
    ];
    let of = |sample: &SortedSample| json!({ "p50_ms": sample.percentile(50.0), "p99_ms": sample.percentile(99.0) });
    Ok(json!({
        "targets": targets,
        "bytes": bytes,
        "floor": of(&floor),
        "submit": of(&waits),
        "submits_per_s": rate,
        "queued": queued,
        "started_s": started.as_secs_f64(),
    }))
}
