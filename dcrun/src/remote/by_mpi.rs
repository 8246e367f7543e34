//! `--gather=mpi`: an MPI job with a process on each node that has results copies them into dcrun's
//! directory. What is missing after that is fetched over dcrun's own connections.

use crate::setup::timeout_of;
use dc_client::fetch::Located;
use dc_host::process::calls::signal_process;
use dc_model::JobUuid;
use dc_model::cluster::NodeRow;
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The program, as it is installed for each MPI.
const PROGRAMS: [&str; 2] = ["dcgather-mpich", "dcgather-openmpi"];
/// The variable that names another program.
const VARIABLE: &str = "DC_GATHER";
/// How often the MPI job starts again after one of its processes was killed.
const RESTARTS: &str = "1";
/// The slowest network that is assumed, in bytes a second.
const RATE_MIN: u64 = 10 << 20;
const LOOK_AGAIN: Duration = Duration::from_millis(20);

fn program() -> Option<PathBuf> {
    if let Some(named) = std::env::var_os(VARIABLE).filter(|named| !named.is_empty()) {
        return Some(PathBuf::from(named));
    }
    let beside = std::env::current_exe().ok()?.parent()?.to_owned();
    let places = [beside.clone(), beside.join("../libexec/dc")];
    places.iter().flat_map(|place| PROGRAMS.map(|name| place.join(name))).find(|program| program.is_file())
}

/// Copies results from these nodes into `directory`; an error says why some are left to other ways.
pub fn bring(
    directory: &Path,
    job: JobUuid,
    results: &[Located],
    nodes: &std::collections::BTreeMap<u32, NodeRow>,
    scheduler: &str,
    is_stopped: impl Fn() -> bool,
) -> Result<(), String> {
    let program = program().ok_or("dcgather is not installed (make gather)")?;
    let mut wanted = String::new();
    let (mut bytes, mut names) = (0, BTreeSet::new());
    for Located { subtask, attempt, meta, node } in results {
        if let Some(node) = node.and_then(|node| nodes.get(&node)) {
            let _ = writeln!(wanted, "{subtask} {attempt} {} {}", meta.len, meta.crc);
            bytes += meta.len;
            names.insert(node.name.as_str());
        }
    }
    if names.is_empty() {
        return Ok(());
    }
    let patience = timeout_of(std::env::var_os("DC_MPI_TIMEOUT").as_deref())
        .map_err(|error| error.to_string())?
        + Duration::from_secs(bytes / RATE_MIN);
    let list = directory.join("wanted");
    std::fs::write(&list, wanted).map_err(|error| format!("{}: {error}", list.display()))?;
    let count = names.len().to_string();
    let child = Command::new(std::env::current_exe().map_err(|error| error.to_string())?)
        .args([
            "-q",
            "--mpi=native",
            "--restarts",
            RESTARTS,
            "--ntasks-per-node",
            "1",
            "-n",
            &count,
            "-N",
            &count,
        ])
        .args(["-J", "dcgather", "-w", &names.into_iter().collect::<Vec<_>>().join(",")])
        .args(["--sched", scheduler, "--die-with-parent", "--"])
        .args([program.as_os_str(), directory.as_os_str(), job.to_string().as_ref()])
        .env("DC_GRACE", "0")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| error.to_string())?;
    let brought = wait(child, patience, is_stopped);
    let _ = std::fs::remove_file(&list); // It goes with the directory otherwise.
    brought
}

/// Waits for the dcrun of the MPI job, and stops it at the deadline.
fn wait(mut child: Child, patience: Duration, is_stopped: impl Fn() -> bool) -> Result<(), String> {
    let (pipe, deadline) = (child.stderr.take(), Instant::now() + patience);
    // Many failing ranks say more than a pipe holds.
    let reader = std::thread::Builder::new().spawn(move || {
        let mut said = Vec::new();
        let _ = pipe.map(|mut pipe| pipe.read_to_end(&mut said));
        said
    });
    loop {
        match child.try_wait().map_err(|error| error.to_string())? {
            Some(status) if status.success() => return Ok(()),
            Some(_) => break,
            None if is_stopped() || Instant::now() > deadline => {
                let _ = signal_process(Pid::from_raw(child.id() as i32), nix::libc::SIGTERM as u8);
                let _ = child.wait();
                return Err(format!("dcgather has not ended in {} s (DC_MPI_TIMEOUT)", patience.as_secs()));
            }
            None => std::thread::park_timeout(LOOK_AGAIN),
        }
    }
    let said = reader.ok().and_then(|reader| reader.join().ok()).unwrap_or_default();
    let said = String::from_utf8_lossy(&said);
    let line = said.lines().find(|line| line.contains("dcgather: ")).or_else(|| said.lines().next());
    Err(line.unwrap_or("dcgather has failed").to_owned())
}
