//! The environment of a step's tasks.

use super::options::SrunCli;
use super::plan::SrunStepPlan;
use dc_client::environment::strip_outer_rank_variables;
use dc_model::cluster::NodeRow;
use dc_model::slurm::format_per_node_counts;
use dc_model::syntax::hostlist::natural_sort_key;
use dcrun_commands::batch::ALWAYS_EXPORTED_VARIABLES;
use dcrun_run::process_env::ProcessEnv;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The address at which the job's nodes reach this host. Its own name may resolve to a loopback address.
fn launch_address(rows: &[NodeRow], process_env: &ProcessEnv) -> Option<IpAddr> {
    let is_here = |row: &&NodeRow| process_env.var("SLURMD_NODENAME").is_some_and(|name| *row.name == *name);
    if let Some(own) = rows.iter().find(is_here).and_then(|row| row.address.parse::<SocketAddr>().ok()) {
        return Some(own.ip());
    }
    let other =
        rows.iter().min_by_key(is_here)?.address.to_socket_addrs().ok()?.min_by_key(SocketAddr::is_ipv6)?;
    // This looks up the route, and sends nothing.
    let socket = UdpSocket::bind(if other.is_ipv6() { "[::]:0" } else { "0.0.0.0:0" }).ok()?;
    socket.connect(other).and_then(|()| socket.local_addr()).ok().map(|own| own.ip())
}

/// A port that is free on this host. srun needs none, but programs take Slurm's variable as one on which all tasks agree.
fn free_port() -> Option<String> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    let address = listener.local_addr().ok()?;
    Some(address.port().to_string())
}

/// The step's tasks on each node, in the order of `SLURM_STEP_NODELIST`.
fn listed_tasks_per_node(cli: &SrunCli, plan: &SrunStepPlan) -> String {
    let mut nodes: Vec<_> = plan.nodes.only.iter().zip(plan.tasks_per_node()).collect();
    if cli.options.is_distribution_arbitrary() {
        nodes.sort_by_key(|(name, _)| natural_sort_key(name));
    }
    format_per_node_counts(nodes.into_iter().map(|(_, tasks)| tasks))
}

/// Builds the tasks' environment. The scheduler adds the variables that depend on their nodes.
pub(crate) fn task_environment(
    cli: &SrunCli,
    plan: &SrunStepPlan,
    cwd: &Path,
    rows: &[NodeRow],
    process_env: &ProcessEnv,
) -> Vec<(OsString, OsString)> {
    let mut vars: BTreeMap<OsString, OsString> =
        strip_outer_rank_variables(process_env.vars.iter().cloned()).vars.into_iter().collect();
    let items =
        super::super::sbatch::export::split_export_list(cli.options.export.as_deref().unwrap_or("ALL"));
    if !items.iter().any(|item| item.eq_ignore_ascii_case("all")) {
        let is_jobs = |name: &OsString| {
            [&b"SLURM"[..], b"DC_", b"TMPDIR"].iter().any(|it| name.as_bytes().starts_with(it))
        };
        vars.retain(|name, _| {
            is_jobs(name) || ALWAYS_EXPORTED_VARIABLES.iter().chain(&items).any(|preserved| name == preserved)
        });
    }
    vars.extend(
        items.iter().filter_map(|item| item.split_once('=')).map(|(name, value)| (name.into(), value.into())),
    );
    vars.remove(std::ffi::OsStr::new("SLURM_GPUS_ON_NODE"));
    vars.remove(std::ffi::OsStr::new("SLURM_SHARDS_ON_NODE"));
    let options = &cli.options;
    let each = listed_tasks_per_node(cli, plan);
    let tasks = plan.tasks.to_string();
    let nodes = plan.nodes.nodes_min.to_string();
    let preserved_or = |name: &'static str, own: &String| {
        let preserved =
            process_env.var(name).filter(|_| cli.preserve_env).map(|it| it.to_string_lossy().into_owned());
        (name, Some(preserved.unwrap_or_else(|| own.clone())))
    };
    let address = Some(launch_address(rows, process_env).unwrap_or(Ipv4Addr::LOCALHOST.into()).to_string());
    let [distribution, plane_size] = options.distribution_variables();
    let set = [
        preserved_or("SLURM_NTASKS", &tasks),
        preserved_or("SLURM_NPROCS", &tasks),
        preserved_or("SLURM_NNODES", &nodes),
        preserved_or("SLURM_TASKS_PER_NODE", &each),
        ("SLURM_STEP_NUM_TASKS", Some(tasks)),
        ("SLURM_STEP_NUM_NODES", Some(nodes)),
        ("SLURM_STEP_TASKS_PER_NODE", Some(each)),
        ("SLURM_LAUNCH_NODE_IPADDR", address.clone()),
        ("SLURM_SRUN_COMM_HOST", address),
        ("SLURM_SRUN_COMM_PORT", free_port()),
        ("SLURM_NTASKS_PER_NODE", options.ntasks_per_node.clone()),
        ("SLURM_CPUS_PER_TASK", options.cpus_per_task.clone()),
        ("SLURM_GPUS_PER_TASK", options.gpus_per_task.clone()),
        ("SLURM_DISTRIBUTION", distribution.or(Some("block".to_owned()))),
        ("SLURM_DIST_PLANESIZE", plane_size),
        (dc_model::syntax::mem_bind::MEM_BIND_VARIABLE, options.slurm_only.mem_bind.clone()),
        ("SLURM_LABELIO", if cli.label { Some("1".to_owned()) } else { None }),
        ("SLURM_UMASK", Some(format!("{:04o}", process_env.limits.umask))),
        ("SLURM_NTASKS_PER_TRES", options.ntasks_per_gpu.map(|it| it.to_string())),
        ("SLURM_JOB_NAME", options.job_name.clone()),
        ("PWD", options.chdir.as_ref().map(|_| cwd.to_string_lossy().into_owned())),
    ];
    vars.extend(set.into_iter().filter_map(|(name, value)| Some((name.into(), value?.into()))));
    vars.into_iter().collect()
}
