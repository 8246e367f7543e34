//! Computes a step's tasks, nodes and cores from its options and its job, without I/O.

use super::job::{EnclosingJob, JobNode};
use super::options::SrunCli;
use dc_model::cluster::NodeRequest;
use dc_model::node::gres::GPU_KIND;
use dc_model::syntax::bind;
use dc_model::task_layout::{self as layout, TaskRuns};
use dc_model::{CpuBind, GresCounts, RankDistribution, slurm};
use dcrun_commands::batch::shape::{
    GresOptions, parse_count_option, parse_hosts, parse_node_count_range, parse_size_option,
};
use dcrun_commands::filter;
use std::collections::BTreeSet;

const TOO_MANY_CPUS_MESSAGE: &str = "More processors requested than permitted";
pub(crate) const MEMORY_UNAVAILABLE_MESSAGE: &str = "Memory specification can not be satisfied";
const NODES_UNAVAILABLE_MESSAGE: &str = "Requested node configuration is not available";

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SrunStepPlan {
    pub tasks: u32,
    /// The fewest cores of a task.
    pub cores_per_task: u32,
    pub takes_all_cores: bool,
    pub nodes: NodeRequest,
    pub runs: TaskRuns,
    /// How many consecutive tasks go to each node in turn (`-m plane=SIZE`): 0 for a block distribution, 1 for a cyclic
    /// one.
    pub plane: u32,
    /// How tasks are distributed over the NUMA domains of a node.
    pub distribution: RankDistribution,
    pub shares_cores: bool,
    pub warning: Option<String>,
}

impl SrunStepPlan {
    /// Computes the tasks, nodes and cores of an srun step from its options and its job. The error is a one-line
    /// message.
    pub(crate) fn new(cli: &SrunCli, job: &EnclosingJob) -> Result<Self, String> {
        let options = &cli.options;
        if job.cpus_per_core > 1 && options.uses_one_thread_per_core() {
            // The job counts threads, and the step counts cores.
            let mut by_core = EnclosingJob { cpus_per_core: 1, ..job.clone() };
            by_core.nodes.iter_mut().for_each(|node| node.cpus /= job.cpus_per_core);
            let plan = Self::new(cli, &by_core)?;
            return Ok(Self {
                cores_per_task: plan.cores_per_task * job.cpus_per_core,
                takes_all_cores: false,
                ..plan
            });
        }
        let (plane, distribution) = parse_distribution(options.distribution.as_deref().unwrap_or("block"))?;
        let (mut only, mut runs, warning) = if options.is_distribution_arbitrary() {
            let (nodes, runs) = listed_tasks(cli, job)?;
            (nodes, runs, None)
        } else {
            let (tasks, nodes, warning) = task_and_node_counts(cli, job)?;
            let even = layout::deal(tasks, &vec![tasks; nodes as usize], plane).unwrap_or_default();
            (candidate_nodes(cli, job, even.len())?, layout::order_tasks(&even, plane), warning)
        };
        let asked = parse_count_option("-c", options.cpus_per_task.as_deref())?;
        let of_gpus =
            job.cpus_per_gpu.zip(gpus_per_task(cli, job)).map(|(cpus, gpus)| cpus.saturating_mul(gpus));
        let tried = [asked.or(job.cpus_per_task).or(of_gpus), asked.or(Some(1))];
        let placed = tried
            .into_iter()
            .flatten()
            .find_map(|cpus| Some((cpus, place_tasks(cli, job, &only, (&runs, plane), cpus)?)));
        let shared = only.iter().map(|node| node.cpus.max(1)).fold(asked.unwrap_or(1), u32::min);
        let (least, shares_cores) = match &placed {
            Some((cpus, _)) => (*cpus, false),
            None => (shared, true),
        };
        if let Some((_, found)) = placed {
            (only, runs) = found;
        }
        let each = slurm::tasks_per_node(&runs);
        if shares_cores && !cli.overcommit {
            return Err(TOO_MANY_CPUS_MESSAGE.to_owned());
        }
        if shares_cores && runs.len() > each.len() {
            return Err("--overcommit needs a block distribution".to_owned());
        }
        let is_exact = !cli.whole && (cli.exact || options.exclusive || asked.is_some());
        let most = each.iter().copied().max().unwrap_or(1);
        let tasks_at = |at: usize| if only.len() == each.len() { each[at] } else { most };
        let spare = only.iter().enumerate().map(|(at, node)| node.cpus / tasks_at(at)).min().unwrap_or(1);
        let only = only.into_iter().map(|node| node.name.clone()).collect();
        Ok(Self {
            tasks: each.iter().sum(),
            cores_per_task: if is_exact { least } else { least.max(spare) },
            takes_all_cores: !is_exact,
            nodes: NodeRequest { nodes_min: each.len() as u32, only, ..NodeRequest::default() },
            runs,
            plane,
            distribution,
            shares_cores,
            warning,
        })
    }

    /// Returns the number of tasks on each node.
    pub(crate) fn tasks_per_node(&self) -> Vec<u32> {
        slurm::tasks_per_node(&self.runs)
    }

    pub(crate) fn max_tasks_per_node(&self) -> u32 {
        self.tasks_per_node().into_iter().max().unwrap_or(1)
    }

    /// Parses srun's `--cpu-bind` for this step. Slurm's CPUs are cores here, and a `map_cpu` or `mask_cpu` list
    /// restarts on each node.
    pub(crate) fn parse_cpu_binding(&self, given: Option<&str>) -> Result<bind::CpuBindOption, String> {
        let Some(given) = given else { return Ok(bind::CpuBindOption::default()) };
        let known = given.replace("rank_ldom", "ldoms").replace("rank", "cores");
        let mut binding =
            bind::parse(&known).map_err(|why| format!("--cpu-bind {}: {why}", given.escape_debug()))?;
        binding.bind = match binding.bind {
            CpuBind::Thread => CpuBind::Core,
            CpuBind::Fixed(_) if self.runs.len() > self.nodes.nodes_min as usize => {
                return Err("a list of --cpu-bind needs a block distribution".to_owned());
            }
            CpuBind::Fixed(list) => {
                let of_node = |tasks: u32| list.iter().cycle().take(tasks as usize).cloned();
                CpuBind::Fixed(self.tasks_per_node().into_iter().flat_map(of_node).collect())
            }
            other => other,
        };
        Ok(binding)
    }
}

fn gpus_per_task(cli: &SrunCli, job: &EnclosingJob) -> Option<u32> {
    let given = cli.options.gpus_per_task.as_deref().or(job.gpus_per_task.as_deref());
    GresCounts::from_options(given, None).ok()?.get(GPU_KIND)
}

/// Places a step's tasks of `cpus` CPUs each, which `runs` spreads evenly or as the user has listed them. Returns the
/// nodes that the scheduler may choose from, and the tasks on those that it chooses. `None` if they do not fit.
fn place_tasks<'a>(
    cli: &SrunCli,
    job: &EnclosingJob,
    nodes: &[&'a JobNode],
    (runs, plane): (&TaskRuns, u32),
    cpus: u32,
) -> Option<(Vec<&'a JobNode>, TaskRuns)> {
    let (options, even) = (&cli.options, slurm::tasks_per_node(runs));
    let (tasks, is_listed) = (even.iter().sum::<u32>(), options.is_distribution_arbitrary());
    let gpus_per_task = gpus_per_task(cli, job);
    let per_node = options
        .ntasks_per_node
        .as_ref()
        .and_then(|given| given.parse::<u32>().ok())
        .filter(|most| u64::from(*most) * even.len() as u64 >= tasks.into());
    let room = |node: &JobNode| {
        let by_gpus = node.gpus.zip(gpus_per_task).and_then(|(gpus, each)| gpus.checked_div(each));
        let limits = [by_gpus, per_node];
        limits.into_iter().flatten().fold(node.cpus / cpus, u32::min)
    };
    let has_jobs_tasks = nodes.len() == even.len()
        && nodes.iter().map(|node| u64::from(node.tasks)).sum::<u64>() == u64::from(tasks)
        && nodes.iter().all(|node| (1..=room(node)).contains(&node.tasks));
    let own: Vec<u32> = nodes.iter().map(|node| node.tasks).collect();
    if has_jobs_tasks && own != even && !is_listed && (plane <= 1 || job.tasks_per_node.is_some()) {
        return Some((nodes.to_vec(), layout::order_tasks(&own, plane)));
    }
    let mut rest = nodes.iter();
    if even.iter().all(|tasks| rest.any(|node| room(node) >= *tasks)) {
        return Some((nodes.to_vec(), runs.clone()));
    }
    let room: Vec<u32> = nodes.iter().map(|node| room(node)).collect();
    let (chosen, runs) = layout::deal_to_largest(tasks, &room, even.len(), plane).filter(|_| !is_listed)?;
    Some((chosen.into_iter().map(|at| nodes[at]).collect(), runs))
}

/// The nodes and tasks of `-m arbitrary`, for which `-w` lists the node of each task.
fn listed_tasks<'a>(cli: &SrunCli, job: &'a EnclosingJob) -> Result<(Vec<&'a JobNode>, TaskRuns), String> {
    let mut names = parse_hosts("-w", cli.options.nodelist.as_deref(), &[])?;
    if names.is_empty() {
        // In a job of `sbatch -m arbitrary -w`, the job's own tasks.
        names.extend(job.nodes.iter().flat_map(|node| vec![node.name.clone(); node.tasks as usize]));
    }
    let tasks = match parse_count_option("-n", cli.options.ntasks.as_deref())? {
        Some(count) => count as usize,
        None => names.len(),
    };
    let names = names.get(..tasks).filter(|names| !names.is_empty());
    let mut nodes = Vec::<&JobNode>::new();
    let mut runs = TaskRuns::new();
    for name in
        names.ok_or("-m arbitrary needs a node for each task: list them with -w or in SLURM_HOSTFILE")?
    {
        let at = nodes.iter().position(|node| node.name == *name).unwrap_or(nodes.len());
        if at == nodes.len() {
            nodes.push(job.nodes.iter().find(|node| node.name == *name).ok_or(NODES_UNAVAILABLE_MESSAGE)?);
        }
        layout::append_run(&mut runs, at as u32, 1);
    }
    Ok((nodes, runs))
}

fn expand_host_option(list: &Option<String>) -> Result<Vec<String>, String> {
    filter::expand_hosts(list).map_err(|why| why.to_string())
}

/// Returns the step's task count, its node count, and possibly a warning.
fn task_and_node_counts(cli: &SrunCli, job: &EnclosingJob) -> Result<(u32, u32, Option<String>), String> {
    let options = &cli.options;
    let tasks = parse_count_option("-n", options.ntasks.as_deref())?;
    let per_node = parse_count_option("--ntasks-per-node", options.ntasks_per_node.as_deref())?;
    let excluded = expand_host_option(&options.exclude)?;
    let left = job.nodes.iter().skip(cli.relative.unwrap_or(0)).filter(|node| !excluded.contains(&node.name));
    let left = left.count() as u32;
    let asked = options.nodes.as_deref().map(parse_node_count_range).transpose()?;
    let known_tasks = tasks.or(job.tasks.filter(|_| per_node.is_none())).unwrap_or(u32::MAX);
    if let Some((min, _)) = asked.filter(|(min, _)| known_tasks.min(*min) as usize > job.nodes.len()) {
        return Err(format!("Only allocated {} nodes asked for {min}", job.nodes.len()));
    }
    let of_job = job.node_count.unwrap_or(left).min(left);
    let (min, nodes) = match asked {
        Some((min, max)) => (min, max.min(left).max(min)),
        None => (of_job, of_job),
    };
    if nodes == 0 {
        return Err(NODES_UNAVAILABLE_MESSAGE.to_owned());
    }
    let on_all = |each: Option<u32>| each.map(|each| each.saturating_mul(nodes));
    let tasks = tasks.or(on_all(per_node)).or(job.tasks).or(on_all(job.tasks_per_node));
    let tasks = match (tasks, parse_count_option("-c", options.cpus_per_task.as_deref())?) {
        (None, Some(cpus)) if !cli.is_one_task_per_node => {
            let first = candidate_nodes(cli, job, nodes as usize)?.into_iter().take(nodes as usize);
            first.fold(0u32, |sum, node| sum.saturating_add((node.cpus / cpus).max(1)))
        }
        (tasks, _) => tasks.unwrap_or(nodes),
    };
    if tasks > dcrun_run::request::COUNT_MAX {
        return Err(TOO_MANY_CPUS_MESSAGE.to_owned());
    }
    let warning = match per_node.filter(|most| tasks.div_ceil(*most) > nodes) {
        Some(most) => Some(format!(
            "can't run {tasks} tasks on {nodes} nodes with --ntasks-per-node={most}, ignoring it"
        )),
        None if tasks < min => {
            Some(format!("can't run {tasks} processes on {min} nodes, setting nnodes to {tasks}"))
        }
        None => None,
    };
    Ok((tasks, nodes.min(tasks), warning))
}

/// Returns the job's nodes from which the scheduler picks `count` for the step, in the job's order. The nodes of `-w`
/// are all used, unless there are more than `count`.
fn candidate_nodes<'a>(
    cli: &SrunCli,
    job: &'a EnclosingJob,
    count: usize,
) -> Result<Vec<&'a JobNode>, String> {
    let (wanted, excluded) =
        (expand_host_option(&cli.options.nodelist)?, expand_host_option(&cli.options.exclude)?);
    let mut nodes: Vec<_> = job.nodes.iter().skip(cli.relative.unwrap_or(0)).collect();
    nodes.retain(|node| !excluded.contains(&node.name));
    if nodes.len() < count || wanted.iter().any(|name| nodes.iter().all(|node| node.name != *name)) {
        return Err(NODES_UNAVAILABLE_MESSAGE.to_owned());
    }
    keep_nodes_with_resources(cli, &mut nodes, count, &wanted)?;
    if !wanted.is_empty() || cli.relative.is_some() {
        let mut others =
            count.saturating_sub(nodes.iter().filter(|node| wanted.contains(&node.name)).count());
        nodes.retain(|node| {
            wanted.contains(&node.name) || others.checked_sub(1).map(|left| others = left).is_some()
        });
    }
    Ok(nodes)
}

/// Drops the nodes on which the job lacks the memory for one task of a step. If `count` nodes with equal parts of `--gpus` are lacking,
/// keeps those with the most GPUs.
fn keep_nodes_with_resources(
    cli: &SrunCli,
    nodes: &mut Vec<&JobNode>,
    count: usize,
    wanted: &[String],
) -> Result<(), String> {
    let of_node = parse_size_option("--mem", cli.options.mem.as_deref())?;
    let of_cpu = parse_size_option("--mem-per-cpu", cli.options.mem_per_cpu.as_deref())?;
    let mem_bytes = of_node.or(of_cpu).unwrap_or(0);
    let (kept, short): (Vec<_>, Vec<_>) =
        nodes.iter().partition(|node| node.mem_bytes.is_none_or(|limit| limit >= mem_bytes));
    if kept.len() < count || short.iter().any(|node: &&JobNode| wanted.contains(&node.name)) {
        return Err(MEMORY_UNAVAILABLE_MESSAGE.to_owned());
    }
    *nodes = kept;
    let each = GresOptions::parse(&cli.options)?.total.div_ceil(count.max(1) as u32);
    if nodes.iter().filter(|node| node.gpus.is_none_or(|gpus| gpus >= each)).count() < count {
        let mut best = nodes.clone();
        best.sort_by_key(|node| std::cmp::Reverse((wanted.contains(&node.name), node.gpus)));
        let best: BTreeSet<_> = best.into_iter().take(count).map(|node| &node.name).collect();
        nodes.retain(|node| best.contains(&node.name) || wanted.contains(&node.name));
    }
    Ok(())
}

/// Parses `-m` into the plane size and the distribution within a node.
fn parse_distribution(given: &str) -> Result<(u32, RankDistribution), String> {
    let wrong = || {
        format!(
            "-m {}: wanted block, cyclic, arbitrary or plane=SIZE, then :block or :cyclic",
            given.escape_debug()
        )
    };
    let lower = given.to_ascii_lowercase();
    let mut levels = lower.strip_suffix(",nopack").unwrap_or(&lower).split(':');
    let plane = match levels.next().unwrap_or_default() {
        "block" | "*" | "arbitrary" => 0,
        "cyclic" => 1,
        other => other.strip_prefix("plane=").and_then(|size| size.parse().ok()).ok_or_else(wrong)?,
    };
    let within = match levels.next().unwrap_or("*") {
        "block" | "*" => RankDistribution::Block,
        "cyclic" | "fcyclic" => RankDistribution::Cyclic,
        _ => return Err(wrong()),
    };
    if !levels.all(|level| ["block", "cyclic", "fcyclic", "*"].contains(&level)) {
        return Err(wrong());
    }
    Ok((plane, within))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn cli(line: &str) -> SrunCli {
        super::super::options::parse_srun_options(line.split_whitespace().map(Into::into), |_| None)
            .unwrap()
            .unwrap()
            .0
    }

    /// Returns a job of three nodes, each with two tasks of two cores.
    pub(crate) fn job() -> EnclosingJob {
        let nodes = ["a", "b", "c"]
            .map(|name| JobNode { name: name.to_owned(), cpus: 4, ..JobNode::default() })
            .into();
        EnclosingJob {
            nodes,
            tasks: Some(6),
            tasks_per_node: Some(2),
            cpus_per_task: Some(2),
            ..EnclosingJob::default()
        }
    }

    fn plan(line: &str) -> Result<String, String> {
        let plan = SrunStepPlan::new(&cli(line), &job())?;
        Ok(format!(
            "{} x{} of {}",
            slurm::format_per_node_counts(plan.tasks_per_node()),
            plan.cores_per_task,
            plan.nodes.only.concat()
        ))
    }

    #[test]
    fn step_inherits_unset_options_from_job() {
        for (line, wanted) in [
            ("", "2(x3) x2 of abc"),
            ("-n1", "1 x4 of abc"),
            ("-n1 --exclusive", "1 x2 of abc"),
            ("-n1 -c1", "1 x1 of abc"),
            ("-n4", "2,1(x2) x2 of abc"),
            ("-n12", "4(x3) x1 of abc"),
            ("-N2", "3(x2) x1 of abc"),
            ("-N1-2 -n2", "1(x2) x4 of abc"),
            ("--ntasks-per-node 1", "1(x3) x4 of abc"),
            ("-n2 --tasks-per-node 2", "1(x2) x4 of abc"),
            ("-N1 -n3 --ntasks-per-node 2", "3 x1 of abc"),
            ("-N4 -n1", "1 x4 of abc"),
            ("-n1 -w c", "1 x4 of c"),
            ("-n2 -w c", "1(x2) x4 of ac"),
            ("-N1 -n1 -w b,c", "1 x4 of bc"),
            ("-n2 -x a", "1(x2) x4 of bc"),
            ("-N1 -n1 -r1", "1 x4 of b"),
            ("-n5 -m plane=4", "2(x2),1 x2 of abc"),
            ("-m arbitrary -w c,a,c", "2,1 x2 of ca"),
            ("-O -n13", "5,4(x2) x1 of abc"),
        ] {
            assert_eq!(plan(line).as_deref(), Ok(wanted), "{line}");
        }
    }

    #[test]
    fn step_larger_than_its_job_is_rejected() {
        for (line, why) in [
            ("-n13", TOO_MANY_CPUS_MESSAGE),
            ("-N1", TOO_MANY_CPUS_MESSAGE),
            ("-c3", TOO_MANY_CPUS_MESSAGE),
            ("-N4", "Only allocated 3 nodes asked for 4"),
            ("-w d", NODES_UNAVAILABLE_MESSAGE),
            ("-r3", NODES_UNAVAILABLE_MESSAGE),
            ("-N3 -x a", NODES_UNAVAILABLE_MESSAGE),
            ("-m arbitrary", "-m arbitrary"),
            ("-n0", "-n 0"),
        ] {
            assert!(plan(line).unwrap_err().contains(why), "{line}");
        }
    }

    #[test]
    fn srun_options_parse_as_in_slurm() {
        let kills =
            ["x", "-K x", "-K0 x", "-K1 x", "--kill-on-bad=0 x"].map(|line| cli(line).kill_on_bad_exit);
        assert_eq!(kills, [None, Some(1), Some(0), Some(1), Some(0)]);
        assert_eq!(["-I10 x", "-I x", "x -I10"].map(|line| cli(line).immediate), [Some(10), Some(1), None]);
        assert_eq!(cli("-ul --cpu_bind=q prog -l -n 2").command, ["prog", "-l", "-n", "2"]);
        let masks = SrunStepPlan::new(&cli("-n5"), &job())
            .unwrap()
            .parse_cpu_binding(Some("v,map_cpu:3,1,2"))
            .unwrap()
            .bind;
        assert_eq!(masks, bind::parse("map_cpu:3,1,3,1,3").unwrap().bind);
    }
}
