//! A rank that prints as fast as it can: its throughput, dc's memory, and the effect on short subtasks beside
//! it, with a reader that discards, a file, and a slow reader. Copying the output takes a core from the other
//! ranks, so the bare loop is measured under the same load: beside a process that spins, then beside one that
//! prints through a `cat`.

use crate::error::BenchError;
use crate::kernels::print::PrintMode;
use crate::runner::RunningCommand;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::usage::DcrunUsage;
use crate::{BenchSettings, floor, machine, runner, table};
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const FLOOD_DURATION: Duration = Duration::from_secs(3);
/// The flood's limit when it goes to a file.
const FILE_BYTES_MAX: u64 = 2 << 30;
const SHORT_SUBTASKS: usize = 3000;
/// The slow reader reads this much, then pauses.
const SLOW_BYTES: usize = 64 << 10;
const SLOW_PAUSE: Duration = Duration::from_millis(50);
const DEADLINE: Duration = Duration::from_secs(120);
const MEMORY_TARGET: BenchTarget =
    BenchTarget::at_most("most memory of dcrun and starter together, MiB", 64.0);
const SHORT_RATE_TARGET: BenchTarget = BenchTarget::at_least(
    "rate of short subtasks beside the flood, of the bare loop's share (discarded)",
    0.8,
);
const SLOW_READER_RATE_TARGET: BenchTarget = BenchTarget::at_least(
    "rate of short subtasks beside the flood, of that beside a core that spins (slow)",
    0.9,
);

#[derive(Clone, Copy, PartialEq, Eq)]
enum FloodReader {
    Discards,
    File,
    Slow,
}

struct FloodMeasurement {
    /// Bytes per second of the flood.
    rate: f64,
    /// Short subtasks per second that ended during the flood.
    short_rate: f64,
    /// Time between the ends of successive short subtasks, in ms.
    short_ms: SortedSample,
    watched: DcrunUsage,
}

/// Runs a job with one rank in print mode `way`, plus `short` short subtasks.
fn run_flood_job(
    way: &str,
    reader: FloodReader,
    short: usize,
    settings: &BenchSettings,
) -> Result<FloodMeasurement, BenchError> {
    let this = std::env::current_exe().map_err(BenchError::io("find", "this program".as_ref()))?;
    let (list, events, file) =
        (settings.dir.join("flood-list"), settings.dir.join("flood-events"), settings.dir.join("flood-file"));
    let bytes_max = if reader == FloodReader::File { FILE_BYTES_MAX } else { u64::MAX };
    let mut text = format!("{way} {SHORT_SUBTASKS} {way} {} {bytes_max}\n", FLOOD_DURATION.as_secs());
    for i in 0..short {
        let _ = writeln!(text, "short{i} 1 nothing 0 0");
    }
    fs::write(&list, text).map_err(BenchError::io("write", &list))?;
    let mut json = std::ffi::OsString::from("--json=");
    json.push(&events);
    let mut command = Command::new(settings.dcrun()?);
    command.args(["-q", "-n", "2"]).arg(json).arg("--subtasks").arg(&list);
    if machine::allowed_cpus() < 2 {
        command.arg("--oversubscribe");
    }
    if reader == FloodReader::File {
        command.arg("-o").arg(&file);
    }
    command.arg(this).arg("print").env("XDG_STATE_HOME", &settings.dir);
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    let mut running = RunningCommand::start(&mut command)?;
    let pipe = running.stdout();
    let reading =
        std::thread::spawn(move || pipe.map_or(0, |pipe| read_all(pipe, reader == FloodReader::Slow)));
    let (_, watched) = running.took_with_usage(DEADLINE)?;
    let mut bytes = reading.join().unwrap_or(0);
    if reader == FloodReader::File {
        bytes = fs::metadata(&file).map_err(BenchError::io("look at", &file))?.len();
        fs::remove_file(&file).map_err(BenchError::io("remove", &file))?;
    }
    let text = fs::read_to_string(&events).map_err(BenchError::io("read", &events))?;
    Ok(seen(&text, bytes, watched))
}

/// Reads to the end: as fast as possible, or slowly for as long as the flood lasts.
fn read_all(mut pipe: impl Read, slowly: bool) -> u64 {
    let mut buffer = vec![0; 1 << 20];
    let (start, mut total) = (Instant::now(), 0);
    loop {
        let is_slow = slowly && start.elapsed() < FLOOD_DURATION;
        let room = if is_slow { SLOW_BYTES } else { buffer.len() };
        match pipe.read(&mut buffer[..room]) {
            Ok(0) | Err(_) => return total,
            Ok(bytes) => total += bytes as u64,
        }
        if is_slow {
            std::thread::sleep(SLOW_PAUSE);
        }
    }
}

/// Evaluates a run's events: subtask 0 is the one that prints.
fn seen(events: &str, bytes: u64, watched: DcrunUsage) -> FloodMeasurement {
    let (mut flood, mut ends) = ((f64::NAN, f64::NAN), Vec::new());
    for event in events.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        let (Some(subtask), Some(t_ns)) = (event["subtask"].as_u64(), event["t_ns"].as_f64()) else {
            continue;
        };
        match (event["event"].as_str(), subtask) {
            (Some("started"), 0) => flood.0 = t_ns,
            (Some("ended"), 0) => flood.1 = t_ns,
            (Some("ended"), _) => ends.push(t_ns),
            _ => {}
        }
    }
    ends.retain(|end| *end >= flood.0 && *end <= flood.1);
    let (from, to) = (ends.first().copied().unwrap_or(f64::NAN), ends.last().copied().unwrap_or(f64::NAN));
    FloodMeasurement {
        rate: bytes as f64 * 1e9 / (flood.1 - flood.0),
        short_rate: ends.len().saturating_sub(1) as f64 * 1e9 / (to - from),
        short_ms: SortedSample::new(ends.windows(2).map(|pair| (pair[1] - pair[0]) / 1e6).collect()),
        watched,
    }
}

/// Bytes per second of a process that prints through a `cat`, with no other load.
fn bare_alone(this: &Path) -> Result<f64, BenchError> {
    run_bare_loop(PrintMode::Lines, this, false).map(|(rate, ..)| rate)
}

/// The bare loop beside a process that spins, or that prints through a `cat` into a reader that discards.
fn run_bare_loop(
    way: PrintMode,
    this: &Path,
    with_loop: bool,
) -> Result<(f64, f64, SortedSample), BenchError> {
    let word = if way == PrintMode::Lines { "lines" } else { "spin" };
    let mut print = Command::new(this);
    print.args(["print", word, &FLOOD_DURATION.as_secs().to_string(), &u64::MAX.to_string()]);
    let mut running = RunningCommand::start(print.stdin(Stdio::null()).stdout(Stdio::piped()))?;
    let stdin = running.stdout().map_or_else(Stdio::null, Stdio::from);
    let mut cat = RunningCommand::start(Command::new("cat").stdin(stdin).stdout(Stdio::piped()))?;
    let pipe = cat.stdout();
    let reading = std::thread::spawn(move || pipe.map_or(0, |pipe| read_all(pipe, false)));
    // The margins make sure that both processes run during the whole measurement.
    let margin = FLOOD_DURATION / 10;
    std::thread::sleep(margin);
    let times = if with_loop { floor::run_for(FLOOD_DURATION - 2 * margin) } else { Ok(Vec::new()) };
    let took = running.took(DEADLINE)?;
    cat.took(DEADLINE)?;
    let bytes = reading.join().unwrap_or(0);
    let times = times?;
    let rate = times.len() as f64 / times.iter().sum::<Duration>().as_secs_f64();
    let ms = SortedSample::new(times.iter().map(|time| time.as_secs_f64() * 1e3).collect());
    Ok((bytes as f64 / took.as_secs_f64(), rate, ms))
}

fn row(
    name: &str,
    rate: f64,
    short_rate: f64,
    ms: &SortedSample,
    watched: Option<&DcrunUsage>,
) -> Vec<String> {
    let mib = |bytes: u64| format!("{:.1}", bytes as f64 / f64::from(1 << 20));
    let gigabytes = if rate > 0.0 { format!("{:.3}", rate / 1e9) } else { String::new() };
    let mut row = vec![name.to_owned(), gigabytes, format!("{short_rate:.0}")];
    row.extend([99.0, 100.0].map(|p| format!("{:.2}", ms.percentile(p))));
    row.extend(watched.iter().flat_map(|w| [mib(w.dcrun.peak_bytes), mib(w.starter.peak_bytes)]));
    row
}

fn to_json(seen: &FloodMeasurement) -> Value {
    json!({
        "bytes_per_s": seen.rate,
        "short_per_s": seen.short_rate,
        "short_gap_p99_ms": seen.short_ms.percentile(99.0),
        "short_gap_max_ms": seen.short_ms.max(),
        "dcrun_peak_bytes": seen.watched.dcrun.peak_bytes,
        "starter_peak_bytes": seen.watched.starter.peak_bytes,
    })
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let this = std::env::current_exe().map_err(BenchError::io("find", "this program".as_ref()))?;
    println!(
        "one rank prints as fast as it can for {} s, another lane takes short subtasks (ms from one's end to the next's):",
        FLOOD_DURATION.as_secs()
    );
    // Warms up the page cache.
    runner::took(Command::new(&this).args(["print", "nothing", "0", "0"]), DEADLINE)?;
    let alone = run_flood_job("lines", FloodReader::Discards, 0, settings)?;
    let bare_alone = bare_alone(&this)?;
    let (_, bare_spin, bare_spin_ms) = run_bare_loop(PrintMode::Spin, &this, true)?;
    let spin = run_flood_job("spin", FloodReader::Discards, SHORT_SUBTASKS, settings)?;
    let discards = run_flood_job("lines", FloodReader::Discards, SHORT_SUBTASKS, settings)?;
    let (bare_bytes, bare_flood, bare_flood_ms) = run_bare_loop(PrintMode::Lines, &this, true)?;
    let file = run_flood_job("lines", FloodReader::File, SHORT_SUBTASKS, settings)?;
    let slow = run_flood_job("lines", FloodReader::Slow, SHORT_SUBTASKS, settings)?;

    let of = |name, seen: &FloodMeasurement| {
        row(name, seen.rate, seen.short_rate, &seen.short_ms, Some(&seen.watched))
    };
    println!(
        "  printed with nothing beside it: {:.2} GB/s through dcrun, {:.2} GB/s through cat",
        alone.rate / 1e9,
        bare_alone / 1e9
    );
    table::print(
        &["", "GB/s", "short/s", "p99 ms", "most ms", "dcrun MiB", "starter MiB"],
        &[
            row("bare loop beside one that spins", 0.0, bare_spin, &bare_spin_ms, None),
            row("bare loop beside one that prints | cat", bare_bytes, bare_flood, &bare_flood_ms, None),
            of("dcrun, one rank spins", &spin),
            of("one prints, the reader discards", &discards),
            of("one prints, -o FILE", &file),
            of("one prints, a slow reader", &slow),
        ],
    );
    let peak = [&alone, &discards, &file, &slow]
        .map(|seen| seen.watched.peak_bytes())
        .into_iter()
        .max()
        .unwrap_or(0);
    let share = (discards.short_rate / spin.short_rate) / (bare_flood / bare_spin);
    let targets = [
        MEMORY_TARGET.check_and_print(peak as f64 / f64::from(1 << 20), 1),
        SHORT_RATE_TARGET.check_and_print(share, 2),
        SLOW_READER_RATE_TARGET.check_and_print(slow.short_rate / spin.short_rate, 2),
    ];
    Ok(json!({
        "targets": targets,
        "alone": { "gb_per_s": alone.rate / 1e9, "bare_gb_per_s": bare_alone / 1e9 },
        "bare_spin": { "short_per_s": bare_spin, "short_gap_p99_ms": bare_spin_ms.percentile(99.0) },
        "bare_flood": {
            "bytes_per_s": bare_bytes, "short_per_s": bare_flood, "short_gap_p99_ms": bare_flood_ms.percentile(99.0),
        },
        "spin": to_json(&spin),
        "discards": to_json(&discards),
        "file": to_json(&file),
        "slow": to_json(&slow),
    }))
}
