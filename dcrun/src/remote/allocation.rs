//! A Slurm allocation of several nodes: dcrun uses all of them through a scheduler that `dc-slurm` starts
//! there, and that all dcruns of the allocation share.

use crate::setup::Surroundings;
use crate::{slurm, words};
use nix::sys::signal::SigSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

const PROGRAM: &str = "dc-slurm";
/// What ends the daemons, where this process is the batch script.
static ENDS_DAEMONS: OnceLock<PathBuf> = OnceLock::new();

/// A script that starts daemons: the file that a variable names, else beside this program or in ../libexec/dc.
pub(super) fn program(name: &str, variable: &str, at: &Surroundings) -> Result<PathBuf, String> {
    if let Some(named) = at.var(variable).filter(|named| !named.is_empty()) {
        return Ok(PathBuf::from(named));
    }
    let own = std::env::current_exe().map_err(|error| error.to_string())?;
    let beside = own.parent().unwrap_or(Path::new("/"));
    let places = [beside.join(name), beside.join("../libexec/dc").join(name)];
    places.into_iter().find(|path| path.is_file()).ok_or_else(|| format!("{name} is not installed"))
}

/// Starts a process with no signal blocked, so that signals can end it and its children: dcrun blocks them.
pub(super) fn unblocked<T>(start: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let mask = SigSet::thread_get_mask()?;
    let _ = SigSet::empty().thread_set_mask();
    let started = start();
    let _ = mask.thread_set_mask();
    started
}

/// The socket of the allocation's scheduler; `None` outside of an allocation, or where this process has one
/// node to itself. An error says why only this host can be used.
pub fn find(at: &Surroundings) -> Result<Option<String>, String> {
    let is_inside = at.var("SLURMD_NODENAME").is_some();
    let Some(nodes) = slurm::nodes().filter(|nodes| *nodes > 1 || !is_inside) else { return Ok(None) };
    let of_nodes = format!("this allocation has {nodes} nodes, and only this host is used");
    let program = program(PROGRAM, "DC_SLURM", at).map_err(|why| format!("{of_nodes}: {why}"))?;
    let output = unblocked(|| Command::new(&program).stdin(Stdio::null()).stderr(Stdio::piped()).output());
    let output = output.map_err(|error| format!("{of_nodes}: {}: {error}", program.display()))?;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut lines = said.lines().map(str::to_owned);
    let (Some(socket), Some(users), true) = (lines.next(), lines.next(), output.status.success()) else {
        return Err(format!("{of_nodes}: {}", String::from_utf8_lossy(&output.stderr).trim_end()));
    };
    lines.for_each(|missing| words::say(&missing.escape_debug().to_string()));
    // Held until this process ends: the daemons stay as long as one has it.
    match File::open(&users).and_then(|file| file.lock_shared().map(|()| file)) {
        Ok(file) => std::mem::forget(file),
        Err(error) => words::say(&format!("{users}: {error}")),
    }
    if slurm::is_task() {
        let _ = ENDS_DAEMONS.set(program);
    }
    Ok(Some(socket))
}

/// Ends the allocation's daemons where this process is the batch script (`exec dcrun`). Slurm kills all
/// processes of the job when the script ends, and daemons that are killed leave their files.
pub fn leave() {
    if let Some(program) = ENDS_DAEMONS.get() {
        let ask = || Command::new(program).arg("end").stdin(Stdio::null()).stderr(Stdio::null()).status();
        let _ = unblocked(ask);
    }
}
