//! Computes how many nodes a batch script gets, and how many cores on each. An allocation has the same number of cores
//! on all its nodes.

use super::array::BatchArray;
use super::options::BatchOptions;
use dc_model::cluster::{AllocationRequest, NODE_NAME_BYTES_MAX, NodeRequest, NodeRow, ResourceRequest};
use dc_model::node::gres::GresCounts;
use dc_model::syntax::{hostlist, size, timespec};

/// The maximum number of tasks, cores or nodes of a script.
const COUNT_MAX: u32 = 1 << 20;
/// The maximum number of names that a node list may expand to.
const HOSTS_MAX: usize = 1 << 16;

/// The nodes, cores and memory allocated to a batch script.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BatchLayout {
    pub allocation: AllocationRequest,
    pub tasks: u32,
    /// The memory on each node; 0 means no limit.
    pub mem_bytes: u64,
    /// The number of nodes that are large enough for the script.
    fitting_node_count: u32,
}

pub fn parse_count_option(option: &str, given: Option<&str>) -> Result<Option<u32>, String> {
    let Some(given) = given else { return Ok(None) };
    let number = given.parse().ok().filter(|number| (1..=COUNT_MAX).contains(number));
    let wrong = || format!("{option} {}: wanted a number from 1 to {COUNT_MAX}", given.escape_debug());
    number.map(Some).ok_or_else(wrong)
}

pub fn parse_size_option(option: &str, given: Option<&str>) -> Result<Option<u64>, String> {
    let read = |given: &str| {
        size::parse(given).map_err(|error| format!("{option} {}: {error}", given.escape_debug()))
    };
    given.map(read).transpose()
}

/// Returns the number of cores whose proportional share of the node's memory is `mem_bytes`.
fn cores_for_memory(node: &NodeRow, mem_bytes: u64) -> u32 {
    (u128::from(mem_bytes) * u128::from(node.cores)).div_ceil(u128::from(node.memory_bytes.max(1))) as u32
}

pub fn parse_node_count_range(given: &str) -> Result<(u32, u32), String> {
    let (min, max) = given.split_once('-').unwrap_or((given, given));
    match (parse_count_option("-N", Some(min)), parse_count_option("-N", Some(max))) {
        (Ok(Some(min)), Ok(Some(max))) if min <= max => Ok((min, max)),
        _ => Err(format!("-N {}: wanted a number of nodes, or MIN-MAX", given.escape_debug())),
    }
}

fn parse_known_hosts(option: &str, given: Option<&str>, nodes: &[NodeRow]) -> Result<Vec<String>, String> {
    let Some(given) = given else { return Ok(Vec::new()) };
    let wrong = |why: String| format!("{option} {}: {why}", given.escape_debug());
    let names = hostlist::parse(given, HOSTS_MAX).map_err(|error| wrong(error.to_string()))?;
    let is_unknown = |name: &&String| nodes.iter().all(|node| node.name != **name);
    match names.iter().find(|name| name.len() > NODE_NAME_BYTES_MAX || !nodes.is_empty() && is_unknown(name))
    {
        Some(name) => Err(wrong(format!("no node is called {}: dcinfo lists them", name.escape_debug()))),
        None => Ok(names),
    }
}

/// Returns the counted resources (GRES) that a script needs on each node, for `nodes` nodes with `tasks` tasks each.
pub fn resources_per_node(options: &BatchOptions, nodes: u32, tasks: u32) -> Result<GresCounts, String> {
    let (mut most, mut model) = (None, None);
    for (option, given, times, divisor) in [
        ("--gpus-per-node", &options.gpus_per_node, 1, 1),
        ("--gpus", &options.gpus, 1, nodes),
        ("--gpus-per-task", &options.gpus_per_task, tasks, 1),
    ] {
        let Some(given) = given else { continue };
        let (named, number) = given.split_at(given.rfind(':').map_or(0, |colon| colon + 1));
        if !named.is_empty() && *model.get_or_insert(named) != named {
            return Err(format!(
                "{option} {}: another option names another type of GPU",
                given.escape_debug()
            ));
        }
        let number = parse_count_option(option, Some(number).filter(|number| *number != "0"))?;
        most = most.max(number.map(|number| number.saturating_mul(times).div_ceil(divisor)));
    }
    let gpus = most.map(|most| format!("{}{most}", model.unwrap_or_default()));
    GresCounts::from_options(gpus.as_deref(), options.gres.as_deref())
}

/// Formats counted resources as a suffix such as ` and gpu:2`, for a message about a script's request.
fn format_resources_suffix(resources: &GresCounts) -> String {
    if resources.is_empty() { String::new() } else { format!(" and {resources}") }
}

impl BatchLayout {
    /// Whether the job needs an allocation. An array whose tasks each fit on one node needs none: the tasks get their
    /// cores one by one.
    pub fn needs_allocation(&self, array: Option<&BatchArray>) -> bool {
        array.is_none() || self.allocation.nodes.nodes_min > 1
    }

    /// Returns the maximum number of array tasks that run at a time.
    pub fn max_concurrent_tasks(&self, array: &BatchArray) -> u32 {
        let most = match self.allocation.nodes.nodes_min {
            1 => array.concurrency_limit.unwrap_or(COUNT_MAX).min(COUNT_MAX),
            nodes => array.concurrency_limit.unwrap_or(1).min(self.fitting_node_count / nodes),
        };
        most.clamp(1, array.indices.count())
    }

    /// The job's request for nodes and cores.
    pub fn resource_request(&self, array: Option<&BatchArray>) -> ResourceRequest {
        let mut holds = self.allocation.clone();
        if !self.needs_allocation(array) {
            let exclusive = holds.cores == 0;
            let nodes =
                NodeRequest { nodes_min: 0, exclusive, ranks_per_node: exclusive.into(), ..holds.nodes };
            return ResourceRequest { nodes, ..ResourceRequest::default() };
        }
        if let Some(array) = array {
            holds.nodes.nodes_min *= self.max_concurrent_tasks(array);
            // The time limit applies to each task, not to the allocation.
            holds.time_limit_ns = None;
        }
        // Each task of an array runs on the first of its own nodes.
        let nodes = NodeRequest { ranks_per_node: array.is_some().into(), ..NodeRequest::default() };
        ResourceRequest { own_allocation: Some(holds.into()), nodes, ..ResourceRequest::default() }
    }

    /// Describes the script's tasks, nodes and cores in a sentence for the user.
    pub fn describe_allocation(&self) -> String {
        let count = |count: u32, what: &str| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
        let nodes = count(self.allocation.nodes.nodes_min, "node");
        let cores = match self.allocation.cores {
            0 => "all cores".to_owned(),
            cores => count(cores, "core"),
        };
        format!(
            "{} would get {nodes} with {cores}{} each",
            count(self.tasks, "task"),
            format_resources_suffix(&self.allocation.resources)
        )
    }

    /// Computes the nodes, cores and memory that dcbatch's options ask for, given the cluster's `nodes`. If there are
    /// no nodes, the scheduler lets the script wait.
    pub fn from_options(options: &BatchOptions, nodes: &[NodeRow]) -> Result<Self, String> {
        let tasks = parse_count_option("-n", options.ntasks.as_deref())?;
        let cores = parse_count_option("-c", options.cpus_per_task.as_deref())?.unwrap_or(1);
        let per_node = parse_count_option("--ntasks-per-node", options.ntasks_per_node.as_deref())?;
        let range = options.nodes.as_deref().map(parse_node_count_range).transpose()?;
        let time = options.time.as_deref().map(|given| {
            given
                .parse::<timespec::TimeLimit>()
                .map_err(|error| format!("-t {}: {error}", given.escape_debug()))
        });
        let (time, mem_bytes) =
            (time.transpose()?.unwrap_or_default(), parse_size_option("--mem", options.mem.as_deref())?);
        let core_bytes = parse_size_option("--mem-per-cpu", options.mem_per_cpu.as_deref())?.unwrap_or(0);
        // As in Slurm, --mem=0 is all memory.
        let is_whole = options.exclusive || mem_bytes == Some(0);
        let mem_bytes = mem_bytes.unwrap_or(0);
        let only = parse_known_hosts("-w", options.nodelist.as_deref(), nodes)?;
        let except = parse_known_hosts("-x", options.exclude.as_deref(), nodes)?;
        let may =
            |node: &&NodeRow| (only.is_empty() || only.contains(&node.name)) && !except.contains(&node.name);
        let allowed: Vec<&NodeRow> = nodes.iter().filter(may).collect();
        let bytes_for =
            |tasks: u32| mem_bytes.max(core_bytes.saturating_mul(u64::from(tasks) * u64::from(cores)));
        let is_large = |node: &NodeRow, bytes| node.memory_bytes >= bytes || node.cores == 0;
        let sizes: Vec<u32> =
            allowed.iter().filter(|node| is_large(node, bytes_for(1))).map(|node| node.cores).collect();
        if sizes.is_empty() && !nodes.is_empty() {
            let with = if allowed.is_empty() {
                String::new()
            } else {
                format!(" with {}", size::format_size(bytes_for(1)))
            };
            return Err(format!("no node{with} is available for the job: dcinfo lists them"));
        }
        let (min, max) = range.unwrap_or((1, (sizes.len() as u32).max(tasks.unwrap_or(1).min(COUNT_MAX))));
        let allocation = |nodes_min: u32, cores: u32, resources, small: Vec<&NodeRow>| AllocationRequest {
            nodes: NodeRequest {
                nodes_min,
                only: only.clone(),
                except: except.iter().chain(small.iter().map(|node| &node.name)).cloned().collect(),
                ..NodeRequest::default()
            },
            cores: if is_whole { 0 } else { cores },
            resources,
            time_limit_ns: time.ns(),
        };
        // A node that has been absent since the scheduler started is listed with 0 cores. If the other nodes are not
        // enough, assume that it is like the largest of them.
        let most = sizes.iter().copied().max().unwrap_or(0);
        for (counts_away, count) in
            [false, true].into_iter().flat_map(|it| (min..=max).map(move |count| (it, count)))
        {
            let all = tasks.unwrap_or_else(|| count.saturating_mul(per_node.unwrap_or(1)));
            let each = all.div_ceil(count);
            let mem_bytes = bytes_for(each);
            let (large, small): (Vec<&NodeRow>, _) =
                allowed.iter().partition(|node| is_large(node, mem_bytes));
            let for_mem = large.iter().map(|node| cores_for_memory(node, mem_bytes)).max().unwrap_or(0);
            let needs = each.saturating_mul(cores).max(for_mem);
            let resources = resources_per_node(options, count, each)?;
            let has = |node: &NodeRow| {
                resources.iter().all(|(kind, count)| node.resources.get(kind) >= Some(count))
            };
            let fits = |node: &NodeRow| match node.cores {
                0 => counts_away && most >= needs,
                cores => cores >= needs && has(node),
            };
            let fitting_node_count = large.iter().filter(|node| fits(node)).count() as u32;
            // With no node present, the largest node size is unknown.
            if (most == 0 || fitting_node_count >= count) && per_node.is_none_or(|most| each <= most) {
                return Ok(Self {
                    allocation: allocation(count, needs, resources, small),
                    tasks: all,
                    mem_bytes,
                    fitting_node_count,
                });
            }
        }
        let all = tasks.unwrap_or_else(|| min.saturating_mul(per_node.unwrap_or(1)));
        let memory =
            if core_bytes == 0 { String::new() } else { format!(" and {}", size::format_size(bytes_for(1))) };
        Err(format!(
            "{all} tasks of {cores} cores{memory}{} do not fit: there are {} nodes for it, the largest with {most} cores; see dcinfo -o name,cores,memory,resources",
            format_resources_suffix(&resources_per_node(options, min, all.div_ceil(min))?),
            sizes.len()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(line: &str) -> Result<(u32, u32, u32), String> {
        layout_on([4, 8, 4], line)
    }

    fn layout_on([a, b, c]: [u32; 3], line: &str) -> Result<(u32, u32, u32), String> {
        let node = |name: &str, cores| NodeRow {
            name: name.to_owned(),
            cores,
            memory_bytes: 8 << 30,
            ..NodeRow::default()
        };
        let nodes = [node("a", a), node("b", b), node("c", c)];
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let layout = BatchLayout::from_options(&super::super::options::parse(&words)?, &nodes)?;
        Ok((layout.allocation.nodes.nodes_min, layout.allocation.cores, layout.tasks))
    }

    #[test]
    fn job_waits_for_nodes_absent_since_scheduler_restart() {
        assert_eq!(layout_on([0, 0, 0], "-n 2"), Ok((1, 2, 2)));
        assert_eq!(layout_on([4, 0, 4], "-n 8"), Ok((2, 4, 8)));
        assert_eq!(layout_on([4, 0, 0], "-n 12"), Ok((3, 4, 12)));
        assert_eq!(layout_on([4, 0, 4], "-w b"), Ok((1, 1, 1)));
        assert!(layout_on([4, 0, 0], "-n 13").is_err());
    }

    #[test]
    fn layout_uses_the_fewest_nodes_that_fit() {
        for (line, wanted) in [
            ("", (1, 1, 1)),
            ("-n 8 -t UNLIMITED", (1, 8, 8)),
            ("-n 9", (3, 3, 9)),
            ("-n 4 -c 2", (1, 8, 4)),
            ("-N 2", (2, 1, 2)),
            ("-N 2 --ntasks-per-node 4", (2, 4, 8)),
            ("-N 2-3 -n 12", (3, 4, 12)),
            ("-n 4 --ntasks-per-node=2", (2, 2, 4)),
            ("-N 2 --exclusive", (2, 0, 2)),
            ("--mem 2G -w b", (1, 2, 1)),
            ("--mem 2048", (1, 2, 1)),
            ("--mem 8G -c 2 --mem-per-cpu 2G -w b", (1, 4, 1)),
            ("-n 4 --mem-per-cpu 4G -x b", (2, 4, 4)),
            ("--mem 0", (1, 0, 1)),
        ] {
            assert_eq!(layout(line), Ok(wanted), "{line}");
        }
    }

    #[test]
    fn layout_rejects_impossible_requests() {
        for (line, why) in [
            ("-n 13", "13 tasks"),
            ("-N 4", "3 nodes"),
            ("-N 2 -n 12", "do not fit"),
            ("-n 0", "-n 0"),
            ("--gres gpu:1", "and gpu:1 do not fit"),
            ("-N 2 -G 3", "and gpu:2 do not fit"),
            ("-n 2 --gpus-per-task 2", "and gpu:4 do not fit"),
            ("--gpus-per-node a100:1 -G 2", "and gpu:a100:2 do not fit"),
            ("--gpus-per-node a100:1 -G t4:1", "another type"),
            ("-N 3-2", "-N 3-2"),
            ("-t soon", "-t soon"),
            ("--mem 9G", "no node with 9"),
            ("-n 4 --mem-per-cpu 5G", "cores and 5"),
            ("-w d", "no node is called d"),
            ("-w a -x a", "no node is available"),
        ] {
            let message = layout(line).unwrap_err();
            assert!(message.contains(why), "{line}: {message}");
        }
    }

    #[test]
    fn script_waits_when_cluster_has_no_nodes() {
        let options = BatchOptions { ntasks: Some("64".to_owned()), ..BatchOptions::default() };
        let allocation = BatchLayout::from_options(&options, &[]).map(|layout| layout.allocation);
        assert_eq!(allocation.map(|allocation| (allocation.nodes.nodes_min, allocation.cores)), Ok((1, 64)));
    }
}
