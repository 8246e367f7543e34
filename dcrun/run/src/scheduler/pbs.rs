//! The hosts and cores of a PBS job.

use crate::hostfile::ParsedHostfile;
use crate::process_env::ProcessEnv;
use std::process::{Command, Stdio};

fn positive_env_number(at: &ProcessEnv, name: &str) -> Option<u32> {
    at.var(name)?.to_str()?.parse().ok().filter(|number| *number > 0)
}

/// The path of the PBS node file, if this process represents the whole job. The batch script is task 1; a process
/// started by pbsdsh or MPI stays on its host.
pub(crate) fn node_file_path(at: &ProcessEnv) -> Option<&std::path::Path> {
    let is_task = ["PBS_TASKNUM", "OMPI_COMM_WORLD_SIZE", "PMI_SIZE"]
        .iter()
        .any(|name| positive_env_number(at, name) > Some(1));
    at.var("PBS_NODEFILE").filter(|path| !path.is_empty() && !is_task).map(std::path::Path::new)
}

/// The number of threads per rank that the PBS job has requested (`NCPUS`).
pub(crate) fn threads_per_rank(at: &ProcessEnv) -> u32 {
    positive_env_number(at, "NCPUS").unwrap_or(1)
}

/// Removes `OMP_NUM_THREADS` from the environment if PBS has set it to `NCPUS`. That value is not the user's choice,
/// and ranks get the number of their own cores instead.
pub(crate) fn without_pbs_threads(mut at: ProcessEnv) -> ProcessEnv {
    if at.var("PBS_NODEFILE").is_some() && at.var("OMP_NUM_THREADS") == at.var("NCPUS") {
        at.vars.retain(|(name, _)| name != "OMP_NUM_THREADS");
    }
    at
}

/// Sets each host's slot count to the number of cores that the PBS job has there. The PBS node file lists a host only
/// once per rank.
pub(crate) fn set_slots_to_cores(file: &mut ParsedHostfile, at: &ProcessEnv) {
    // NCPUS is the threads of a rank where the job names them, and else all cores of a chunk: only PBS knows which.
    let is_unclear = threads_per_rank(at) > 1 && file.hosts.iter().any(|host| host.slots > Some(1));
    let status = if is_unclear { query_qstat(at).unwrap_or_default() } else { String::new() };
    for host in &mut file.hosts {
        let ranks = host.slots.unwrap_or(1);
        let by_variables = match positive_env_number(at, "NCPUS") {
            Some(threads) => Some(ranks.saturating_mul(threads)),
            None => host.slots.max(positive_env_number(at, "PBS_NUM_PPN")),
        };
        host.slots = host_cores(&status, &host.name).map(|cores| cores.max(ranks)).or(by_variables);
    }
}

fn query_qstat(at: &ProcessEnv) -> Option<String> {
    let ask = Command::new("qstat").arg("-f").arg(at.var("PBS_JOBID")?).stdin(Stdio::null()).output();
    // Long values continue on lines that start with a tab.
    Some(String::from_utf8_lossy(&ask.ok()?.stdout).replace("\n\t", ""))
}

/// Parses a host's number of cores from qstat's line `exec_host = n1/0*8+n2/0*8`, in which host names may lack their
/// domain.
fn host_cores(status: &str, host: &str) -> Option<u32> {
    let chunks = status.lines().find_map(|line| line.trim().strip_prefix("exec_host = "))?.split('+');
    let is_here = |chunk: &&str| chunk.split(['/', '.']).next() == host.split('.').next();
    let cores = |chunk: &str| match chunk.split_once('*') {
        Some((_, cores)) => cores.parse::<u32>().ok(),
        None => Some(1),
    };
    chunks.filter(is_here).try_fold(0u32, |sum, chunk| sum.checked_add(cores(chunk)?)).filter(|sum| *sum > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pbs_chunks_of_a_host_are_summed() {
        let status = "Job Id: 7\n    exec_host = n1/0*8+n10/0*4+n1/1*8+n2/0+n3/0*x\n    Hold_Types = n\n";
        let cores = ["n1.lab", "n10", "n2", "n3", "n4"].map(|host| host_cores(status, host));
        assert_eq!(cores, [Some(16), Some(4), Some(1), None, None]);
    }
}
