//! The hosts of an mpiexec and their slots: from a host file, from `--host`, or from the enclosing batch job.

use super::invalid;
use super::options::JobWideOptions;
use super::programs::Program;
use crate::cli::DcrunArgs;
use crate::error::DcrunError;
use crate::hostfile;
use crate::hostfile::{HOSTS_MAX, ParsedHostfile, read_hostfile};
use crate::process_env::ProcessEnv;
use crate::request::rank_map::{HostSlots, ListedHosts, is_this_host};
use crate::scheduler::{has_configured_scheduler, pbs};
use crate::slurm_job;
use dc_client::{ALLOCATION_VARIABLE, ClusterError};
use dc_model::syntax::hostlist;

/// The variables that name Open MPI's remote shell, in its versions 4 and 5.
const AGENT_VARS: [&str; 2] = ["OMPI_MCA_plm_rsh_agent", "OMPI_MCA_plm_ssh_agent"];

pub(crate) fn is_in_batch_job(at: &ProcessEnv) -> bool {
    at.var(ALLOCATION_VARIABLE).is_some()
        || slurm_job::node_count().is_some()
        || pbs::node_file_path(at).is_some()
}

fn node_name(host: &str) -> &str {
    host.rsplit('@').next().unwrap_or(host)
}

/// Parses lists such as `a,b:4`, in which a host has one slot unless it says otherwise.
fn parse_lists<'a>(lists: impl IntoIterator<Item = &'a String>) -> Result<ParsedHostfile, DcrunError> {
    let text = lists.into_iter().map(String::as_str).collect::<Vec<_>>();
    if text.is_empty() {
        return Ok(ParsedHostfile::default());
    }
    let line = |host: &str| if host.contains(':') { format!("{host}\n") } else { format!("{host}:1\n") };
    let text = text.join(",");
    let parsed = hostfile::parse(&text.split(',').map(line).collect::<String>());
    Ok(parsed.map_err(|why| invalid(format!("--host {text}"), why.replacen("line ", "host ", 1)))?)
}

/// Open MPI sums up the lines of a host. Hydra does so only with neighbours, and a name alone is one slot.
fn slots_of(file: &ParsedHostfile, is_hydras: bool) -> Vec<HostSlots> {
    let host = |at: usize, slots| HostSlots { name: node_name(&file.hosts[at].name).to_owned(), slots };
    if !is_hydras {
        return file.hosts.iter().enumerate().map(|(at, entry)| host(at, entry.slots)).collect();
    }
    let sum = |lines: &[(usize, Option<u32>)]| {
        host(lines[0].0, Some(lines.iter().fold(0, |sum: u32, line| sum.saturating_add(line.1.unwrap_or(1)))))
    };
    file.lines.chunk_by(|a, b| a.0 == b.0).map(sum).collect()
}

/// Reads the hosts that the command line names, and tells dcrun whether it has to start nodes there. If the rank map
/// `places_ranks`, slots count ranks, and the nodes have all cores of their hosts.
pub(crate) fn read_hosts(
    cli: &mut DcrunArgs,
    job: &JobWideOptions,
    programs: &[Program],
    places_ranks: bool,
    at: &ProcessEnv,
) -> Result<ListedHosts, DcrunError> {
    let file = cli.hosts.hostfile.as_ref().map(|path| read_hostfile(&at.cwd.join(path)));
    let file = file.transpose().map_err(ClusterError::Hosts)?;
    let lists = || job.hosts.iter().chain(programs.iter().flat_map(|program| &program.hosts));
    let (named, has_file) = (parse_lists(lists())?, file.is_some());
    if !has_file && named.hosts.is_empty() {
        return match job.agent {
            Some(_) => {
                Err(invalid("--agent", "it starts the hosts of --hostfile or --host: give one of them")
                    .into())
            }
            None => Ok(ListedHosts { is_hydras: job.is_hydras, ..ListedHosts::default() }),
        };
    }
    let is_hydras = job.is_hydras || file.as_ref().is_some_and(|file| file.has_colons);
    let slots = |lists: &Vec<String>| Ok::<_, DcrunError>(slots_of(&parse_lists(lists)?, is_hydras));
    let of_programs = programs.iter().map(|program| slots(&program.hosts)).collect::<Result<_, _>>()?;
    let mut used = file.unwrap_or_else(|| named.clone());
    let mut all = if job.hosts.is_empty() { slots_of(&used, is_hydras) } else { slots(&job.hosts)? };
    let is_in = |file: &ParsedHostfile, name: &str| {
        file.hosts.iter().any(|it| node_name(&it.name) == node_name(name))
    };
    if let Some(other) = named.hosts.iter().find(|host| has_file && !is_in(&used, &host.name)) {
        return Err(invalid(
            format!("--host {}", other.name),
            "the host file does not name it: add it there",
        )
        .into());
    }
    if has_file && (!job.hosts.is_empty() || programs.iter().all(|program| !program.hosts.is_empty())) {
        used.hosts.retain(|host| is_in(&named, &host.name));
    }
    let of_open_mpi = AGENT_VARS.iter().find_map(|name| at.var(name)?.to_str()?.split(" : ").next());
    let agent = job.agent.clone().or(of_open_mpi.filter(|_| at.var("DC_AGENT").is_none()).map(str::to_owned));
    let names_nodes = cli.sched.is_some()
        || cli.detach
        || cli.plan.is_some()
        || job.agent.is_none()
            && (is_in_batch_job(at) || !has_file && !cli.local && has_configured_scheduler(at)?);
    let is_here = used.hosts.iter().all(|host| is_this_host(&host.name))
        && job.agent.is_none()
        && at.var("DC_AGENT").is_none();
    let allocated = if names_nodes && is_in_batch_job(at) { allocated_hosts(at) } else { Vec::new() };
    if !has_file && job.hosts.is_empty() && places_ranks && !allocated.is_empty() {
        // A program without --host has the batch job's nodes.
        all.clear();
    }
    // Slots that count cores are obeyed only by nodes that are started for them.
    let is_of_batch_job = used.hosts.iter().all(|host| {
        (places_ranks || host.slots.is_none()) && allocated.iter().any(|it| it.has_name(&host.name))
    });
    if is_of_batch_job || !has_file && (names_nodes || cli.local) {
        cli.hosts.hostfile = None;
        if !places_ranks && cli.nodelist.is_none() {
            cli.nodelist = Some(used.hosts.iter().map(|host| &*host.name).collect::<Vec<_>>().join(","));
        }
    } else if is_here && places_ranks {
        (cli.hosts.hostfile, cli.local) = (None, true);
    } else {
        used.hosts.iter_mut().filter(|_| places_ranks).for_each(|host| host.slots = None);
        cli.hosts.hostfile.get_or_insert_with(|| "--host".into());
        (cli.hosts.agent, cli.hosts.listed) = (agent, Some(used));
    }
    Ok(ListedHosts { all, of_programs, is_hydras })
}

/// The nodes of the batch job that this process runs in, with a slot for each of their tasks.
pub(crate) fn allocated_hosts(at: &ProcessEnv) -> Vec<HostSlots> {
    let of_slurm = || {
        let names = hostlist::parse(at.var("SLURM_JOB_NODELIST")?.to_str()?, HOSTS_MAX).ok()?;
        let tasks =
            dc_model::slurm::parse_per_node_counts(at.var("SLURM_TASKS_PER_NODE")?.to_str()?, HOSTS_MAX)?;
        if names.len() != tasks.len() {
            return None;
        }
        let hosts = names.into_iter().zip(tasks).map(|(name, tasks)| HostSlots { name, slots: Some(tasks) });
        Some(hosts.collect())
    };
    let of_pbs = || {
        let hosts = slots_of(&read_hostfile(pbs::node_file_path(at)?).ok()?, false).into_iter();
        Some(hosts.map(|host| HostSlots { slots: host.slots.or(Some(1)), ..host }).collect())
    };
    of_slurm().or_else(of_pbs).unwrap_or_default()
}
