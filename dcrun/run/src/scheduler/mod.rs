//! Chooses the scheduler: from the command line, else `DC_SCHED`, else dc.toml. With none of them, or inside a rank,
//! the job runs on this machine; in an allocation of several hosts, on all of them.

pub mod allocation;
mod idle_cores;
pub(crate) mod pbs;
pub(crate) mod private_cluster;

use crate::messages;
use crate::process_env::ProcessEnv;
use crate::request::{NewJobRequest, RunOptions, SchedulerChoice, Verbosity};
use dc_client::{ALLOCATION_VARIABLE, ClusterError, SchedulerAddressSource, SchedulerTarget};
use dc_config::UserDirs;
use dc_job::job::JobSpec;
use dc_model::Topology;
use dc_model::job::JobRecord;
use std::ffi::OsStr;
use std::path::Path;

/// Finds the scheduler to use; `None` means that the job runs on this machine.
pub(crate) fn find_scheduler(
    sched: &SchedulerChoice,
    at: &ProcessEnv,
) -> Result<Option<SchedulerTarget>, ClusterError> {
    find_scheduler_target(None, sched, at)
}

/// Whether `DC_SCHED` or dc.toml names a scheduler.
pub(crate) fn has_configured_scheduler(at: &ProcessEnv) -> Result<bool, ClusterError> {
    let var = |name: &str| at.var(name).map(OsStr::to_owned);
    let named = SchedulerAddressSource::FromEnvOrConfig;
    let found = SchedulerTarget::find(named, &UserDirs::from_variables(var), var, &at.cwd)?;
    Ok(matches!(found, Some(target) if !target.is_personal))
}

/// Like [`find_scheduler`], for a new job: checks that the hosts have its files, and warns of idle cores.
pub(crate) fn find_scheduler_for_job(
    job: &NewJobRequest,
    sched: &SchedulerChoice,
    run_options: &RunOptions,
    at: &ProcessEnv,
) -> Result<Option<SchedulerTarget>, ClusterError> {
    let mut target = find_scheduler_target(Some(job), sched, at)?;
    let names_queue = !run_options.scheduling.queue.is_empty();
    if target.is_none() && *sched == SchedulerChoice::Auto && (names_queue || job.nodes.site_option.is_some())
    {
        target = find_scheduler_target(Some(job), &SchedulerChoice::Persistent, at)?;
    }
    let is_in_own_cores = *sched == SchedulerChoice::Auto && at.var("DC_JOB_UUID").is_none();
    if is_in_own_cores
        && target.as_ref().is_none_or(|it| it.is_private)
        && run_options.verbosity > Verbosity::Quiet
    {
        idle_cores::idle_cores_warning(job, at).iter().for_each(|line| messages::print_message(line));
    }
    Ok(target)
}

/// The socket of the scheduler of the Slurm allocation that this process is in, for the commands that show and
/// cancel jobs.
pub fn socket_of_allocation() -> Result<Option<String>, allocation::AllocationStartError> {
    if !allocation::has_other_hosts() {
        return Ok(None);
    }
    let ready = allocation::connect_or_start()?;
    Ok(Some(ready.socket.to_string_lossy().into_owned()))
}

/// Marks a scheduler as private to this user. The client key is kept beside its socket, because the user's own key
/// files belong to the permanent cluster.
pub fn mark_target_private(target: SchedulerTarget, socket: &Path) -> SchedulerTarget {
    let (key, peers) = (socket.with_file_name("client/key"), socket.with_file_name("client/peers"));
    SchedulerTarget { key, peers, key_of_job: None, has_node_key: false, is_private: true, ..target }
}

fn find_scheduler_target(
    job: Option<&NewJobRequest>,
    sched: &SchedulerChoice,
    at: &ProcessEnv,
) -> Result<Option<SchedulerTarget>, ClusterError> {
    let var = |name: &str| at.var(name).map(OsStr::to_owned);
    let look = |named: SchedulerAddressSource<'_>| {
        SchedulerTarget::find(named, &UserDirs::from_variables(var), var, &at.cwd)
    };
    let own = |socket: &str| {
        Ok(look(SchedulerAddressSource::FromOption(socket))?
            .map(|target| mark_target_private(target, socket.as_ref())))
    };
    match sched {
        SchedulerChoice::Local => Ok(None),
        SchedulerChoice::Address(given) => look(SchedulerAddressSource::FromOption(given)),
        SchedulerChoice::Hostfile(given) => {
            own(&private_cluster::start_from_hostfile(given, job, at).map_err(ClusterError::Hosts)?)
        }
        // A dcrun inside of a rank uses that rank's cores; one in a batch script uses the script's allocation.
        _ if at.var("DC_JOB_UUID").is_some() && at.var(ALLOCATION_VARIABLE).is_none() => Ok(None),
        SchedulerChoice::Auto | SchedulerChoice::Persistent => {
            match look(SchedulerAddressSource::FromEnvOrConfig)? {
                // A plain dcrun stays on this machine beside a personal queue.
                Some(target) if !target.is_personal || *sched == SchedulerChoice::Persistent => {
                    Ok(Some(target))
                }
                _ => match allocation_scheduler_socket(job, sched, at).map_err(ClusterError::Hosts)? {
                    Some(socket) => own(&socket),
                    None => Ok(None),
                },
            }
        }
    }
}

/// Returns the socket of a private scheduler for the enclosing Slurm or PBS allocation, starting one if necessary.
fn allocation_scheduler_socket(
    job: Option<&NewJobRequest>,
    sched: &SchedulerChoice,
    at: &ProcessEnv,
) -> Result<Option<String>, String> {
    if job.is_some_and(|job| job.nodes.detach) && allocation::has_other_hosts() {
        return Err(
            "--detach: the job would be killed when this Slurm allocation ends; run dcrun in the background \
                    (dcrun ... &), and wait for it"
                .to_owned(),
        );
    }
    match allocation::scheduler_socket()? {
        // The daemons of a PBS job end with this dcrun.
        None if *sched == SchedulerChoice::Auto => private_cluster::start_in_pbs(job, at),
        found => Ok(found),
    }
}

/// Finds the scheduler for `--resume DIR`: one that the command line names, or that of the enclosing allocation. The
/// nodes of any other scheduler may not see the directory.
pub(crate) fn find_scheduler_for_resume(
    sched: &SchedulerChoice,
    at: &ProcessEnv,
) -> Result<Option<SchedulerTarget>, ClusterError> {
    if matches!(sched, SchedulerChoice::Address(_) | SchedulerChoice::Hostfile(_)) {
        return find_scheduler(sched, at);
    }
    let is_in_allocation = crate::slurm_job::node_count().is_some()
        || [ALLOCATION_VARIABLE, "PBS_NODEFILE"].iter().any(|name| at.var(name).is_some());
    let found = if is_in_allocation { find_scheduler(sched, at)? } else { None };
    Ok(found.filter(|target| target.is_private || target.allocation.is_some()))
}

/// The spec of a job whose ranks a scheduler places.
#[must_use]
pub(crate) fn cluster_job_spec(record: &JobRecord) -> JobSpec {
    JobSpec::from_record(record, Topology { host: String::new(), cores: Vec::new(), numa: Vec::new() })
}
