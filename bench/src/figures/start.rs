//! Time from start to exit of a few `/bin/true`, compared with common launchers. Repeats are interleaved.

use crate::error::BenchError;
use crate::runner::{self, TimedRunOutcome};
use crate::statistics::SortedSample;
use crate::{BenchSettings, machine, table};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

const COUNTS: [usize; 3] = [1, 16, 64];
pub(super) const DCRUN: &str = "dcrun -n N";
/// Some launchers hang now and then; such a run is killed, counted and shown, but excluded from the median.
const DEADLINE: Duration = Duration::from_secs(5);
/// After this many hangs a launcher is skipped.
const TIMEOUTS_MAX: usize = 3;

/// A launcher, and its command for n times `/bin/true`.
pub(super) struct PeerLauncher {
    pub name: &'static str,
    /// The path of the launcher, if installed.
    pub found: Option<PathBuf>,
    pub command: fn(&Path, usize, &BenchSettings) -> Result<Command, BenchError>,
}

fn peers(settings: &BenchSettings) -> Result<Vec<PeerLauncher>, BenchError> {
    Ok(vec![
        PeerLauncher { name: DCRUN, found: Some(settings.dcrun()?), command: dcrun },
        PeerLauncher { name: "xargs -P CPUS", found: find("xargs"), command: xargs },
        PeerLauncher { name: "parallel -j CPUS", found: find("parallel"), command: parallel },
        PeerLauncher { name: "mpiexec.hydra -n N", found: find("mpiexec.hydra"), command: hydra },
        PeerLauncher {
            name: "mpirun -n N (Open MPI)",
            found: find("mpirun.openmpi").or_else(|| find("mpirun")),
            command: mpirun,
        },
    ])
}

fn dcrun(path: &Path, n: usize, settings: &BenchSettings) -> Result<Command, BenchError> {
    let mut command = Command::new(path);
    command.args(["-q", "-n", &n.to_string(), "/bin/true"]).env("XDG_STATE_HOME", &settings.dir);
    Ok(command)
}

/// xargs gets one line per child on its standard input.
fn xargs(path: &Path, n: usize, settings: &BenchSettings) -> Result<Command, BenchError> {
    let lines = settings.dir.join(format!("lines-{n}"));
    fs::write(&lines, "x\n".repeat(n)).map_err(BenchError::io("write", &lines))?;
    let mut command = Command::new(path);
    command
        .args(["-P", &machine::allowed_cpus().to_string(), "-n", "1", "/bin/true"])
        .stdin(File::open(&lines).map_err(BenchError::io("open", &lines))?);
    Ok(command)
}

fn parallel(path: &Path, n: usize, settings: &BenchSettings) -> Result<Command, BenchError> {
    let mut command = Command::new(path);
    command
        .args(["-j", &machine::allowed_cpus().to_string(), "/bin/true", ":::"])
        .args((0..n).map(|i| i.to_string()))
        .env("PARALLEL_HOME", &settings.dir)
        .stdin(Stdio::null());
    Ok(command)
}

fn hydra(path: &Path, n: usize, _: &BenchSettings) -> Result<Command, BenchError> {
    let mut command = Command::new(path);
    command.args(["-n", &n.to_string(), "/bin/true"]).stdin(Stdio::null());
    Ok(command)
}

fn mpirun(path: &Path, n: usize, _: &BenchSettings) -> Result<Command, BenchError> {
    let mut command = Command::new(path);
    command
        .args(["--oversubscribe", "-n", &n.to_string(), "/bin/true"])
        .env("OMPI_ALLOW_RUN_AS_ROOT", "1")
        .env("OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", "1")
        .stdin(Stdio::null());
    Ok(command)
}

pub(super) fn find(name: &str) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?).map(|dir| dir.join(name)).find(|path| path.is_file())
}

/// Results of a launcher's runs, for one count.
#[derive(Default)]
struct LauncherRuns {
    times_ms: Vec<f64>,
    timeouts: usize,
    /// Why no more runs are made.
    stopped: Option<String>,
}

impl LauncherRuns {
    fn shown(&self) -> String {
        let late = match self.timeouts {
            0 => String::new(),
            n => format!(", {n} beyond {} s", DEADLINE.as_secs()),
        };
        match &self.stopped {
            Some(words) => words.clone(),
            None => SortedSample::new(self.times_ms.clone()).shown(1) + &late,
        }
    }

    fn to_json(&self) -> Value {
        match &self.stopped {
            Some(words) => json!({ "stopped": words, "late": self.timeouts }),
            None => {
                json!({ "ms": SortedSample::new(self.times_ms.clone()).to_json(), "late": self.timeouts })
            }
        }
    }
}

fn measure_count(
    peers: &[PeerLauncher],
    n: usize,
    settings: &BenchSettings,
) -> Result<Vec<LauncherRuns>, BenchError> {
    let mut all: Vec<LauncherRuns> = peers.iter().map(|_| LauncherRuns::default()).collect();
    // The first round warms up, and is not counted.
    for round in 0..=settings.repeats(15) {
        for (peer, runs) in peers.iter().zip(&mut all) {
            let Some(path) = &peer.found else {
                runs.stopped = Some("not installed".to_owned());
                continue;
            };
            if runs.stopped.is_some() {
                continue;
            }
            match runner::run(&mut (peer.command)(path, n, settings)?, DEADLINE) {
                Ok(TimedRunOutcome::Took(_)) if round == 0 => {}
                Ok(TimedRunOutcome::Took(took)) => runs.times_ms.push(took.as_secs_f64() * 1e3),
                Ok(TimedRunOutcome::TimedOut) => {
                    runs.timeouts += 1;
                    if runs.timeouts == TIMEOUTS_MAX && runs.times_ms.len() < TIMEOUTS_MAX {
                        runs.stopped = Some(format!("hangs: {TIMEOUTS_MAX} beyond {} s", DEADLINE.as_secs()));
                    }
                }
                // A failing peer is only reported; a failing dcrun is an error.
                Err(error) if peer.name == DCRUN => return Err(error),
                Err(error) => runs.stopped = Some(error.to_string()),
            }
        }
    }
    Ok(all)
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    compare(&peers(settings)?, &COUNTS, "N times /bin/true", settings)
}

/// Measures launchers from start to exit of `what`, for several N.
pub(super) fn compare(
    peers: &[PeerLauncher],
    counts: &[usize],
    what: &str,
    settings: &BenchSettings,
) -> Result<Value, BenchError> {
    println!("start to exit of {what}, ms, median (range) of {} interleaved runs:", settings.repeats(15));
    let columns: Vec<_> =
        counts.iter().map(|n| measure_count(peers, *n, settings)).collect::<Result<_, _>>()?;
    let heading = [String::new()].into_iter().chain(counts.iter().map(|n| format!("N = {n}")));
    let heading = heading.collect::<Vec<_>>();
    let row = |i: usize| columns.iter().filter_map(move |column| column.get(i));
    let rows: Vec<Vec<String>> = (0..peers.len())
        .map(|i| [peers[i].name.to_owned()].into_iter().chain(row(i).map(LauncherRuns::shown)).collect())
        .collect();
    table::print(&heading.iter().map(String::as_str).collect::<Vec<_>>(), &rows);
    let values: serde_json::Map<String, Value> = (0..peers.len())
        .map(|i| {
            let by_count = counts.iter().zip(row(i)).map(|(n, column)| (n.to_string(), column.to_json()));
            (peers[i].name.to_owned(), Value::Object(by_count.collect()))
        })
        .collect();
    Ok(json!({ "unit": "ms", "peers": values }))
}
