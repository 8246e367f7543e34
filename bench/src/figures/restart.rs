//! From the kill of a rank to `main` of its next attempt, compared with a bare loop of kill, wait and
//! posix_spawn. A restart is made durable before the rank starts again, so the time of a small write and sync
//! is shown too.

use crate::error::BenchError;
use crate::floor::{BareSpawner, wait_for};
use crate::notes::{RankStartPipe, elapsed_ms, kill_after_random_pause};
use crate::random::XorShiftRng;
use crate::runner::RunningCommand;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, machine, table};
use serde_json::{Value, json};
use std::ffi::CString;
use std::fs::File;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const KILLS: usize = 400;
const SYNCS: usize = 200;
const DEADLINE: Duration = Duration::from_secs(120);
const RESTART_TARGET: BenchTarget = BenchTarget::at_most("from kill to restart, ms (p99)", 1000.0);

fn bare(
    kills: usize,
    notes: &mut RankStartPipe,
    random: &mut XorShiftRng,
    this: &Path,
) -> Result<Vec<f64>, BenchError> {
    let text = |bytes: &[u8]| CString::new(bytes).unwrap_or_default();
    let arguments = vec![c"dc-bench".to_owned(), c"note".to_owned(), text(notes.path.as_os_str().as_bytes())];
    let spawner = BareSpawner::new(&text(this.as_os_str().as_bytes()), arguments)?;
    let mut times = Vec::new();
    let mut child = spawner.spawn()?;
    notes.next()?;
    for _ in 0..kills {
        let killed_ns = kill_after_random_pause(child.as_raw(), random)?;
        wait_for(child)?;
        child = spawner.spawn()?;
        times.push(elapsed_ms(killed_ns, notes.next()?.0));
    }
    kill_after_random_pause(child.as_raw(), random)?;
    wait_for(child)?;
    Ok(times)
}

/// Starts as many waiting ranks as CPUs, and kills each in turn.
fn dcrun(
    kills: usize,
    notes: &mut RankStartPipe,
    random: &mut XorShiftRng,
    settings: &BenchSettings,
    this: &Path,
) -> Result<Vec<f64>, BenchError> {
    let mut command = Command::new(settings.dcrun()?);
    command
        .args(["-q", "--restarts", &kills.to_string()])
        .args(["-n", &machine::allowed_cpus().to_string()])
        .arg(this)
        .arg("note")
        .arg(&notes.path)
        .env("XDG_STATE_HOME", &settings.dir)
        .stdout(Stdio::null())
        .stdin(Stdio::null());
    let running = RunningCommand::start(&mut command)?;
    let times = notes.kill_ranks(kills, random);
    running.stop(DEADLINE)?;
    times
}

/// A small write and its sync, as a journal does it.
fn time_syncs(count: usize, dir: &Path) -> Result<Vec<f64>, BenchError> {
    let path = dir.join("syncs");
    let failed = || BenchError::io("write", &path);
    let mut file = File::create(&path).map_err(failed())?;
    let mut times = Vec::new();
    for _ in 0..count {
        let start = Instant::now();
        file.write_all(&[0; 64]).and_then(|()| file.sync_data()).map_err(failed())?;
        times.push(start.elapsed().as_secs_f64() * 1e3);
    }
    Ok(times)
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let kills = if settings.quick { KILLS / 4 } else { KILLS };
    let seed = XorShiftRng::fresh_seed();
    println!(
        "{kills} ranks killed with SIGKILL (seed {seed}): from the kill to the main of the next attempt, ms:"
    );
    let this = std::env::current_exe().map_err(BenchError::io("find", "this program".as_ref()))?;
    let mut random = XorShiftRng::new(seed);
    let mut bare_notes = RankStartPipe::new(settings.dir.join("notes-bare"))?;
    let mut dcrun_notes = RankStartPipe::new(settings.dir.join("notes-dcrun"))?;

    let mut bare_times = bare(kills / 2, &mut bare_notes, &mut random, &this)?;
    let dcrun_times = dcrun(kills, &mut dcrun_notes, &mut random, settings, &this)?;
    bare_times.extend(bare(kills - kills / 2, &mut bare_notes, &mut random, &this)?);
    let (bare, dcrun, sync) = (
        SortedSample::new(bare_times),
        SortedSample::new(dcrun_times),
        SortedSample::new(time_syncs(SYNCS, &settings.dir)?),
    );
    let row = |name: &str, sample: &SortedSample| {
        let mut row = vec![name.to_owned()];
        row.extend([50.0, 99.0, 100.0].map(|p| format!("{:.2}", sample.percentile(p))));
        row
    };
    table::print(
        &["", "p50", "p99", "most"],
        &[
            row("kill, wait, posix_spawn, main", &bare),
            row("dcrun", &dcrun),
            row("a write and sync of the disk", &sync),
        ],
    );
    let to_json = |sample: &SortedSample| {
        json!({
            "p50_ms": sample.percentile(50.0), "p99_ms": sample.percentile(99.0), "max_ms": sample.max(),
        })
    };
    Ok(json!({
        "targets": [RESTART_TARGET.check_and_print(dcrun.percentile(99.0), 2)],
        "seed": seed,
        "kills": kills,
        "bare": to_json(&bare),
        "dcrun": to_json(&dcrun),
        "sync": to_json(&sync),
    }))
}
