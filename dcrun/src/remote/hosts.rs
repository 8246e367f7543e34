//! A run over several hosts that have no scheduler: those of `--hostfile`, or those of a PBS job. `dc-hosts`
//! starts a scheduler for this dcrun alone and a node on each host. They end with this process, however it
//! ends: it holds the write end of their standard input.

use super::allocation::{program, unblocked};
use super::hostfile::{self, BYTES_MAX, Hostfile};
use crate::setup::Surroundings;
use crate::signals;
use crate::words;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// What runs a command on another host, called as `AGENT HOST COMMAND...`.
const AGENT: &str = "ssh -o BatchMode=yes -x";
/// Those of PBS, which run a command on a host of the job.
const PBS_AGENTS: [&str; 2] = ["pbs_tmrsh", "pbsdsh"];

/// The hosts that the command line asks for.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Hosts {
    pub file: PathBuf,
    /// The agent, where it is not that of `DC_AGENT`.
    pub agent: Option<String>,
    /// How many hosts must be there; 0: all.
    pub min: u32,
}

/// Starts the daemons on the hosts of a file, and returns the scheduler's socket. An error says why they do
/// not run.
pub fn start(hosts: &Hosts, at: &Surroundings) -> Result<String, String> {
    let file = read(&at.cwd.join(&hosts.file))?;
    let shown = hosts.file.display();
    for (word, line) in &file.ignored {
        words::say(&format!("{shown}:{line}: {word} is ignored"));
    }
    let count = file.hosts.len();
    let min = if hosts.min == 0 { count } else { hosts.min as usize };
    if min > count {
        return Err(format!("-N asks for {min} nodes, and {shown} names {count}"));
    }
    let agent = hosts.agent.as_deref().or_else(|| at.var("DC_AGENT")?.to_str()).unwrap_or(AGENT);
    launch(&file, agent, min, at).map_err(|why| format!("the job cannot start: {why}"))
}

/// As [`start`], on the hosts of a PBS job; `None` outside of one, or where it has one host.
pub fn start_in_pbs(at: &Surroundings) -> Result<Option<String>, String> {
    let Some(path) = at.var("PBS_NODEFILE").filter(|path| !path.is_empty()) else { return Ok(None) };
    let number = |name: &str| at.var(name)?.to_str()?.parse::<u32>().ok();
    // The batch script is task 1; what pbsdsh or an MPI has started keeps to its host.
    let is_task =
        ["PBS_TASKNUM", "OMPI_COMM_WORLD_SIZE", "PMI_SIZE"].iter().any(|name| number(name) > Some(1));
    if is_task {
        return Ok(None);
    }
    let unknown = |why| format!("the hosts of this PBS job are not known, and only this one is used: {why}");
    let mut file = read(Path::new(path)).map_err(unknown)?;
    let count = file.hosts.len();
    if count < 2 {
        return Ok(None);
    }
    // PBS names a host as often as it has ranks, which may have several cores each.
    let cores = number("NCPUS").or_else(|| number("PBS_NUM_PPN")).filter(|cores| *cores > 0);
    for host in &mut file.hosts {
        host.slots = host.slots.max(cores);
    }
    let only_here = |why| format!("this PBS job has {count} hosts, and only this one is used: {why}");
    let is_there = |name: &&str| {
        at.var("PATH").is_some_and(|path| std::env::split_paths(path).any(|dir| dir.join(name).is_file()))
    };
    let named = at.var("DC_AGENT").and_then(|agent| agent.to_str());
    let agent = named.or_else(|| PBS_AGENTS.into_iter().find(is_there));
    let agent = agent.ok_or_else(|| only_here(format!("{} is not on PATH", PBS_AGENTS.join(" or "))))?;
    launch(&file, agent, 1, at).map(Some).map_err(only_here)
}

fn read(path: &Path) -> Result<Hostfile, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes));
    let why = match read {
        Err(error) => error.to_string(),
        Ok(_) if bytes.len() as u64 > BYTES_MAX => format!("longer than {BYTES_MAX} bytes"),
        // A comment may be in any code page; a name is ASCII.
        Ok(_) => match hostfile::parse(&String::from_utf8_lossy(&dc_lists::decoded(&bytes))) {
            Ok(file) => return Ok(file),
            Err(why) => why,
        },
    };
    Err(format!("{}: {why}", path.display()))
}

fn launch(file: &Hostfile, agent: &str, min: usize, at: &Surroundings) -> Result<String, String> {
    let mut command = Command::new(program("dc-hosts", "DC_HOSTS", at)?);
    command.arg(agent).arg(min.to_string());
    for host in &file.hosts {
        // More slots than a host has cores: all of them.
        let slots = host.slots.unwrap_or(u32::MAX).to_string();
        command.args([&host.name, &slots, &host.index.to_string()]);
    }
    // A group of its own: Ctrl-C is dcrun's.
    command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = unblocked(|| command.spawn()).map_err(|error| format!("dc-hosts: {error}"))?;
    // Its standard input is held until this process ends.
    let (life, out, err) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    // Both outputs are closed when the nodes are there. Until then a signal ends dcrun, and so the daemons.
    let answer = signals::let_end(|| {
        let lines = err.into_iter().flat_map(|err| BufReader::new(err).lines().map_while(Result::ok));
        lines.for_each(|line| words::say(&line));
        out.and_then(|out| BufReader::new(out).lines().next()?.ok()).unwrap_or_default()
    });
    if answer.starts_with('/') {
        std::mem::forget(life);
        return Ok(answer);
    }
    drop(life);
    let _ = child.wait();
    Err(if answer.is_empty() { "dc-hosts exited without an error message".to_owned() } else { answer })
}
