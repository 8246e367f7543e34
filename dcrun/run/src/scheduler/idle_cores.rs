//! Warns when a Slurm or PBS job reserved several cores per task, but single-core ranks leave them idle.

use super::{allocation, pbs, private_cluster};
use crate::process_env::ProcessEnv;
use crate::request::NewJobRequest;
use crate::slurm_job;
use dc_model::CpuSet;

/// Returns a warning if the job's single-core ranks would leave cores idle that the enclosing Slurm or PBS job has
/// reserved.
pub(crate) fn idle_cores_warning(job: &NewJobRequest, at: &ProcessEnv) -> Option<String> {
    let (cores, each, asked_by) = slurm_core_counts(at).or_else(|| {
        pbs::node_file_path(at)?;
        Some((private_cluster::pbs_cores(at)?, pbs::threads_per_rank(at), "NCPUS"))
    })?;
    let ranks =
        job.ranks.filter(|_| job.options.cores == 1 && !job.auto_cores && job.other_programs.is_empty())?;
    let each = each.min(cores / ranks.max(1));
    if each <= 1 {
        return None;
    }
    let idle = cores - ranks;
    let s = if idle == 1 { "s" } else { "" };
    Some(format!(
        "{idle} of the allocation's {cores} cores stay{s} idle: a rank has one core, whatever {asked_by} is; \
         -c {each} gives it {each}"
    ))
}

/// Returns the Slurm allocation's number of cores, its cores per task, and the name of the Slurm option that requested
/// those.
fn slurm_core_counts(at: &ProcessEnv) -> Option<(u32, u32, &'static str)> {
    let number = |name| at.var(name)?.to_str()?.parse::<u32>().ok();
    let cpus_each = slurm_job::node_count().and(number("SLURM_CPUS_PER_TASK"))?;
    // Slurm's CPUs are hardware threads on most machines that have these.
    let (cores, threads) = allocation::cores_and_threads().or_else(|| {
        let siblings = std::fs::read_to_string("/sys/devices/system/cpu/cpu0/topology/thread_siblings_list");
        let of_core = match siblings.ok().and_then(|list| CpuSet::parse(list.trim())) {
            Some(threads) => threads.len().max(1),
            None => 1,
        };
        number("SLURM_CPUS_ON_NODE").map(|cpus| (cpus / of_core as u32, cpus))
    })?;
    Some((cores, cpus_each.saturating_mul(cores).checked_div(threads)?, "--cpus-per-task"))
}
