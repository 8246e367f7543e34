//! Time from start to exit of an MPI program that does nothing, and of clients that speak PMI alone, compared with the
//! launchers of both MPIs.

use super::start::{DCRUN, PeerLauncher, compare, find};
use crate::BenchSettings;
use crate::error::BenchError;
use crate::runner;
use crate::target::BenchTarget;
use serde_json::{Map, Value, json};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// By these functions dcrun knows a program of MPICH's family, for which it starts no PMIx server.
pub const AS_MPICH_PROGRAM: &str = "-Wl,--defsym=MPI_Init=main,--defsym=MPID_Init=main";

pub(super) const DEADLINE: Duration = Duration::from_secs(120);
const PROGRAM: &str = "program";

const LAUNCHER_PARITY_TARGET: BenchTarget =
    BenchTarget::at_most("of the launcher's time (the worse N)", 1.05);
const HALF_LAUNCHER_TIME_TARGET: BenchTarget = BenchTarget::at_most("of the launcher's time at N = 64", 0.5);

/// Compiles a program of `bench/mpi`, replacing the previous one. `libraries` is shell text.
pub(super) fn compile(
    compiler: &str,
    name: &str,
    libraries: &str,
    settings: &BenchSettings,
) -> Result<PathBuf, BenchError> {
    compile_sources(compiler, &format!("bench/mpi/{name}.c {libraries}"), settings)
}

/// Like [`compile`], for any sources and libraries given as shell text.
pub(super) fn compile_sources(
    compiler: &str,
    sources: &str,
    settings: &BenchSettings,
) -> Result<PathBuf, BenchError> {
    let made = settings.dir.join(PROGRAM);
    let line = format!("{compiler} -O3 -o \"$0\" {sources}");
    runner::took(Command::new("sh").args(["-c", &line]).arg(&made), DEADLINE)?;
    Ok(made)
}

/// dcrun on this machine.
pub(super) fn dcrun(settings: &BenchSettings) -> Result<Command, BenchError> {
    let mut command = Command::new(settings.dcrun()?);
    command
        .args(["-q", "--local", "--oversubscribe", "--mpi=native"])
        .env("XDG_STATE_HOME", &settings.dir)
        .stdin(Stdio::null());
    Ok(command)
}

/// Runs a command, and returns the numbers among the few words that it prints.
pub(super) fn run_and_parse_numbers(command: &mut Command) -> Result<Vec<f64>, BenchError> {
    let mut running = runner::RunningCommand::start(command.stdout(Stdio::piped()))?;
    let out = running.stdout();
    running.took(DEADLINE)?;
    let out = out.and_then(|out| std::io::read_to_string(out).ok()).unwrap_or_default();
    Ok(out.split_whitespace().filter_map(|word| word.parse().ok()).collect())
}

fn with_ranks(mut command: Command, n: usize, settings: &BenchSettings) -> Command {
    command.args(["-n", &n.to_string()]).arg(settings.dir.join(PROGRAM)).stdin(Stdio::null());
    command
}

fn launcher(path: &Path, n: usize, settings: &BenchSettings) -> Result<Command, BenchError> {
    let mut command = Command::new(path);
    if path.ends_with("mpirun.openmpi") {
        command.args(["--oversubscribe", "--allow-run-as-root"]);
    }
    Ok(with_ranks(command, n, settings))
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let mut all = Map::new();
    for (source, mpi, name, libraries, counts) in [
        ("hello", "mpich", "mpiexec.hydra", "", [2, 4]),
        ("hello", "openmpi", "mpirun.openmpi", "", [2, 4]),
        ("pmi", "mpich", "mpiexec.hydra", AS_MPICH_PROGRAM, [16, 64]),
        ("pmix", "openmpi", "mpirun.openmpi", "$(pkg-config --cflags --libs pmix)", [16, 64]),
    ] {
        let mpicc = format!("mpicc.{mpi}");
        if find(&mpicc).is_none() {
            println!("{source}.c: {mpicc} is not installed");
            continue;
        }
        compile(if source == "hello" { &mpicc } else { "cc" }, source, libraries, settings)?;
        let peers = [
            PeerLauncher {
                name: DCRUN,
                found: Some(settings.dcrun()?),
                command: |_, n, settings| Ok(with_ranks(dcrun(settings)?, n, settings)),
            },
            PeerLauncher { name, found: find(name), command: launcher },
        ];
        let mut value = compare(&peers, &counts, &format!("N ranks of {source}.c"), settings)?;
        let ms = |peer: &str, n: usize| {
            value["peers"][peer][n.to_string()]["ms"]["median"].as_f64().unwrap_or(f64::NAN)
        };
        let [few, many] = counts.map(|n| ms(DCRUN, n) / ms(name, n));
        let mut targets =
            vec![LAUNCHER_PARITY_TARGET.check_and_print(std::cmp::max_by(few, many, f64::total_cmp), 2)];
        targets.extend((source == "pmix").then(|| HALF_LAUNCHER_TIME_TARGET.check_and_print(many, 2)));
        value["targets"] = json!(targets);
        all.insert(format!("{source}-{mpi}"), value);
    }
    Ok(Value::Object(all))
}
