//! Runs a job on hosts that have no scheduler: those of `--hostfile` or of a PBS job. `dcsched private` starts a
//! scheduler for this dcrun alone, and a node on each host. These daemons exit whenever dcrun does, because dcrun holds
//! the write end of their stdin.

use super::pbs;
use crate::hostfile::{ParsedHostfile, read_hostfile};
use crate::kernel;
use crate::kernel::container;
use crate::messages;
use crate::process_env::ProcessEnv;
use crate::request::{HostfileRequest, NewJobRequest};
use crate::signals;
use dc_model::cluster::{NodeRequest, NodeRow};
use dc_model::job::JobRecord;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::OnceLock;

/// The default remote shell, called as `AGENT HOST COMMAND...`.
const DEFAULT_AGENT: &str = "ssh -o BatchMode=yes -x -T";
/// PBS's remote shells, which run a command on a host of the job.
const PBS_AGENTS: [&str; 2] = ["pbs_tmrsh", "pbsdsh"];

/// Describes two hosts that cannot connect to each other, if there are any.
static UNREACHABLE_HOST_PAIR: OnceLock<String> = OnceLock::new();
/// The total number of cores of the enclosing PBS job, if it has several hosts.
static PBS_CORES: OnceLock<u32> = OnceLock::new();

/// Starts dc's daemons on the hosts of a host file, and returns the scheduler's socket. An error says why they did not
/// start.
pub(crate) fn start_from_hostfile(
    hosts: &HostfileRequest,
    job: Option<&NewJobRequest>,
    at: &ProcessEnv,
) -> Result<String, String> {
    let file = match &hosts.listed {
        Some(listed) => listed.clone(),
        None => read_hostfile(&at.cwd.join(&hosts.file))?,
    };
    let shown = hosts.file.display();
    for (word, line) in &file.ignored {
        messages::print_message(&format!("{shown}:{line}: {word} is ignored"));
    }
    let count = file.hosts.len();
    let min = if hosts.hosts_min == 0 { count } else { hosts.hosts_min as usize };
    if min > count {
        return Err(format!("-N asks for {min} nodes, and {shown} names {count}: lower -N, or add hosts"));
    }
    let agent = hosts.agent.as_deref().or_else(|| at.var("DC_AGENT")?.to_str()).unwrap_or(DEFAULT_AGENT);
    launch_daemons(&file, agent, min, &required_host_paths(job, at))
        .map_err(|why| format!("the job cannot start: {why}"))
}

/// Like [`start_from_hostfile`], on the hosts of a PBS job. Returns `None` outside PBS, or with a single host.
pub(crate) fn start_in_pbs(job: Option<&NewJobRequest>, at: &ProcessEnv) -> Result<Option<String>, String> {
    let Some(path) = pbs::node_file_path(at) else { return Ok(None) };
    let failed = |why| {
        format!("the hosts of this PBS job cannot be used: {why}; --local runs the job on this host alone")
    };
    let mut file = read_hostfile(path).map_err(failed)?;
    if file.hosts.len() < 2 {
        return Ok(None);
    }
    pbs::set_slots_to_cores(&mut file, at);
    let _ = PBS_CORES.set(total_cores(&file));
    let is_there = |name: &&str| {
        at.var("PATH").is_some_and(|path| std::env::split_paths(path).any(|dir| dir.join(name).is_file()))
    };
    let named = at.var("DC_AGENT").and_then(|agent| agent.to_str());
    let agent = named.or_else(|| PBS_AGENTS.into_iter().find(is_there));
    let agent = agent.ok_or_else(|| failed(format!("{} is not on PATH", PBS_AGENTS.join(" or "))))?;
    launch_daemons(&file, agent, 1, &required_host_paths(job, at)).map(Some).map_err(failed)
}

/// The cores of the PBS job that this process runs in.
pub(crate) fn pbs_cores(at: &ProcessEnv) -> Option<u32> {
    PBS_CORES.get().copied().or_else(|| {
        let mut file =
            read_hostfile(pbs::node_file_path(at).filter(|_| pbs::threads_per_rank(at) > 1)?).ok()?;
        pbs::set_slots_to_cores(&mut file, at);
        Some(total_cores(&file))
    })
}

fn total_cores(file: &ParsedHostfile) -> u32 {
    file.hosts.iter().fold(0, |sum, host| sum.saturating_add(host.slots.unwrap_or(1)))
}

/// Returns the paths that each host must have: the job's working directory and kernel, if they exist here. Missing ones
/// are reported when the job is prepared.
fn required_host_paths(job: Option<&NewJobRequest>, at: &ProcessEnv) -> Vec<PathBuf> {
    let Some(job) = job else { return Vec::new() };
    let directory = match &job.chdir {
        Some(directory) => at.cwd.join(directory),
        None => at.cwd.clone(),
    };
    let name = job
        .kernel
        .first()
        .filter(|name| job.nodes.bcast.is_empty() && !container::is_in_image(job, name, at));
    let kernel = name.and_then(|name| kernel::find_executable(name, at.var("PATH"), &at.cwd).ok());
    [directory].into_iter().filter(|directory| directory.is_dir()).chain(kernel).collect()
}

/// Refuses an MPI job that needs hosts which cannot connect to each other: its messages do not pass through dc.
pub(crate) fn check_mpi_connectivity(
    record: &JobRecord,
    request: &NodeRequest,
    nodes: &[NodeRow],
) -> Result<(), String> {
    let may_spread = record.options.ranks > 1 && request.nodes_max != 1 && request.only.len() != 1;
    let is_mpi = record.options.mpi.is_some_and(|family| family.is_native());
    let Some(gap) = UNREACHABLE_HOST_PAIR.get().filter(|_| is_mpi && may_spread) else {
        return Ok(());
    };
    let most = nodes.iter().map(|node| node.cores).max().unwrap_or(0);
    Err(format!(
        "the job cannot start: {gap}, and the ranks of an MPI job connect to each other; open the firewall between \
         the hosts, or keep to one with -N 1 (up to {most} cores)"
    ))
}

fn launch_daemons(
    file: &ParsedHostfile,
    agent: &str,
    min: usize,
    needs: &[PathBuf],
) -> Result<String, String> {
    let program = dc_net::private::find_dc_program("dcsched");
    let mut command = Command::new(&program);
    command.args(["private", "hosts"]);
    for path in needs {
        command.arg("--needs").arg(path);
    }
    command.arg("--").arg(agent).arg(min.to_string());
    for host in &file.hosts {
        // More slots than a host has cores: all of them.
        let slots = host.slots.unwrap_or(u32::MAX).to_string();
        command.args([&host.name, &slots, &host.index.to_string()]);
    }
    // A separate process group, so that Ctrl-C reaches only dcrun.
    command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| format!("cannot run {}: {error}", program.display()))?;
    // The child's stdin stays open until this process ends.
    let (lifeline, out, err) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    // The child closes both outputs once the nodes are up. Until then a signal ends dcrun, and so the daemons.
    let answer = signals::with_signals_unblocked(|| {
        let lines = err.into_iter().flat_map(|err| BufReader::new(err).lines().map_while(Result::ok));
        lines.for_each(|line| messages::print_message(&line));
        out.and_then(|out| std::io::read_to_string(out).ok()).unwrap_or_default()
    });
    let mut lines = answer.lines().map(str::to_owned);
    let answer = lines.next().unwrap_or_default();
    if answer.starts_with('/') && answer.ends_with("/socket") {
        let _ = lines.next().map(|gap| UNREACHABLE_HOST_PAIR.set(gap));
        std::mem::forget(lifeline);
        return Ok(answer);
    }
    drop(lifeline);
    let _ = child.wait();
    Err(if answer.is_empty() { "dcsched exited without an error message".to_owned() } else { answer })
}
