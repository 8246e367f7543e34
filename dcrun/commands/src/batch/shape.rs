//! Translates a script's options into its request for tasks, CPUs, memory and GPUs. The scheduler chooses the nodes.

use super::options::BatchOptions;
use dc_model::cluster::{
    MemoryRequest, NODE_NAME_BYTES_MAX, NodeRequest, NodeRow, RequiredNode, ShapeRequest,
};
use dc_model::node::gres::{GPU_KIND, GresCounts, split_gres_name};
use dc_model::syntax::OptionError;
use dc_model::syntax::{hostlist, size, timespec};
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;

/// The maximum number of tasks, cores or nodes of a script.
pub(crate) const COUNT_MAX: u32 = 1 << 20;
/// The maximum number of names that a node list may expand to.
const HOSTS_MAX: usize = 1 << 16;

/// What a script, or each task of an array, asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ScriptResources {
    pub shape: ShapeRequest,
    /// The names of the nodes that it may and may not use.
    pub nodes: NodeRequest,
    pub(crate) time_limit_ns: Option<u64>,
}

/// What is wrong with an option that asks for resources.
#[derive(Debug, Error)]
pub enum ResourceOptionError {
    #[error("{option} {}: {why}", .given.escape_debug())]
    Value { option: String, given: String, why: String },
    /// Why a list of GPUs or other devices cannot be read; the text names the option.
    #[error("{0}")]
    Devices(OptionError),
    #[error("GPUs of type {0}: another option names another type of GPU")]
    OtherGpuType(String),
}

impl ResourceOptionError {
    fn value(option: &str, given: &str, why: impl ToString) -> Self {
        Self::Value { option: option.to_owned(), given: given.to_owned(), why: why.to_string() }
    }
}

/// The checks that combine options report their own mistakes as text, and pass these on with `?`.
impl From<ResourceOptionError> for String {
    fn from(error: ResourceOptionError) -> Self {
        error.to_string()
    }
}

pub fn parse_count_option(option: &str, given: Option<&str>) -> Result<Option<u32>, ResourceOptionError> {
    let Some(given) = given else { return Ok(None) };
    match given.parse() {
        Ok(number @ 1..=COUNT_MAX) => Ok(Some(number)),
        _ => Err(ResourceOptionError::value(option, given, format!("wanted a number from 1 to {COUNT_MAX}"))),
    }
}

pub fn parse_size_option(option: &str, given: Option<&str>) -> Result<Option<u64>, ResourceOptionError> {
    let Some(given) = given else { return Ok(None) };
    let bytes = size::parse(given).map_err(|error| ResourceOptionError::value(option, given, error))?;
    Ok(Some(bytes))
}

pub fn parse_node_count_range(given: &str) -> Result<(u32, u32), ResourceOptionError> {
    let (min, max) = given.split_once('-').unwrap_or((given, given));
    match (parse_count_option("-N", Some(min)), parse_count_option("-N", Some(max))) {
        (Ok(Some(min)), Ok(Some(max))) if min <= max => Ok((min, max)),
        _ => Err(ResourceOptionError::value("-N", given, "wanted a number of nodes, or MIN-MAX")),
    }
}

/// Expands a list of nodes, with its repetitions. Unless `known` is empty, it must have all of them.
pub fn parse_hosts(
    option: &str,
    given: Option<&str>,
    known: &[NodeRow],
) -> Result<Vec<String>, ResourceOptionError> {
    let Some(given) = given else { return Ok(Vec::new()) };
    let wrong = |why: String| ResourceOptionError::value(option, given, why);
    let names = hostlist::parse(given, HOSTS_MAX).map_err(|error| wrong(error.to_string()))?;
    let known: BTreeSet<&String> = known.iter().map(|node| &node.name).collect();
    let is_unknown =
        |name: &&String| name.len() > NODE_NAME_BYTES_MAX || !known.is_empty() && !known.contains(name);
    match names.iter().find(is_unknown) {
        Some(name) => Err(wrong(format!("no node is called {}: dcinfo lists them", name.escape_debug()))),
        None => Ok(names),
    }
}

/// The counts of `--gres` and of the options for GPUs. A count of 0 was not given.
pub struct GresOptions {
    listed: GresCounts,
    /// The types of GPU that the options name, in their proportions.
    type_mix: GresCounts,
    pub per_node: u32,
    pub per_task: u32,
    pub total: u32,
}

impl GresOptions {
    pub fn parse(options: &BatchOptions) -> Result<Self, ResourceOptionError> {
        let listed =
            GresCounts::from_options(None, options.gres.as_deref()).map_err(ResourceOptionError::Devices)?;
        let parse = |option: &'static str, given: &Option<String>| {
            let wrong = |why: OptionError| ResourceOptionError::Devices(why.for_option(option));
            match given.as_deref().map(|it| it.rsplit_once(':').unwrap_or(("", it))) {
                // One count may be above that of any node.
                Some((model, count)) if !model.contains(',') && count != "0" => {
                    let one = if model.is_empty() { "1".to_owned() } else { format!("{model}:1") };
                    let count = parse_count_option(option, Some(count))?.unwrap_or(0);
                    Ok((count, GresCounts::from_options(Some(&one), None).map_err(wrong)?))
                }
                _ => GresCounts::from_options(given.as_deref(), None)
                    .map(|it| (it.get(GPU_KIND).unwrap_or(0), it))
                    .map_err(wrong),
            }
        };
        let first = listed.of_kind(GPU_KIND).next().map(|(model, _)| format!("{model}:1"));
        let counts = [
            parse("--gpus-per-node", &options.gpus_per_node)?,
            parse("--gpus-per-task", &options.gpus_per_task)?,
            parse("--gpus", &options.gpus)?,
            parse("--gres", &first)?,
        ];
        let mut typed =
            counts.iter().map(|(_, gpus)| gpus).filter(|gpus| gpus.iter().any(|(name, _)| name != GPU_KIND));
        let type_mix = match typed.next() {
            Some(first) => first.clone(),
            None => GresCounts::from_options(Some("1"), None).map_err(ResourceOptionError::Devices)?,
        };
        if let Some(other) = typed.find(|it| it.map_counts(|_| 1) != type_mix.map_counts(|_| 1)) {
            let models: Vec<_> = other.of_kind(GPU_KIND).map(|it| it.0).collect();
            return Err(ResourceOptionError::OtherGpuType(models.join(",")));
        }
        Ok(Self {
            type_mix,
            // As in Slurm, --gres overrides --gpus-per-node.
            per_node: listed.get(GPU_KIND).unwrap_or(counts[0].0),
            per_task: counts[1].0,
            total: counts[2].0,
            listed,
        })
    }

    /// At least this many GPUs of the named types.
    fn gpus(&self, count: u32) -> GresCounts {
        let all = self.type_mix.get(GPU_KIND).unwrap_or(1);
        if count == 0 {
            GresCounts::NONE
        } else {
            self.type_mix.map_counts(|part| part.saturating_mul(count).div_ceil(all))
        }
    }

    /// The resources of `--gres`, with at least this many GPUs.
    pub fn with_gpus(&self, count: u32) -> GresCounts {
        let listed = self.listed.get(GPU_KIND).unwrap_or(0);
        self.listed.clone().plus(&self.gpus(count.saturating_sub(listed)))
    }

    /// The resources that each of `nodes` equal nodes needs for `tasks` tasks.
    pub fn for_equal_nodes(&self, nodes: u32, tasks: u32) -> GresCounts {
        self.with_gpus(self.per_node.max(self.total.div_ceil(nodes)).max(self.per_task.saturating_mul(tasks)))
    }

    /// Adds the resources to a request, with the numbers of tasks and nodes that follow from them. Where counts
    /// contradict each other, the job gets enough GPUs for all of them.
    fn apply_to(mut self, shape: &mut ShapeRequest, tasks_per_gpu: Option<u32>) -> Result<(), String> {
        let tasks_per_gpu = tasks_per_gpu.filter(|_| self.per_task == 0);
        if let Some(each) = tasks_per_gpu.filter(|_| self.per_node == 0 && self.total == 0) {
            if shape.tasks == 0 {
                return Err("--ntasks-per-gpu needs GPUs: add --gpus or --gres".to_owned());
            }
            self.total = shape.tasks.div_ceil(each);
        }
        let nodes_max = |shape: &ShapeRequest| if shape.nodes_max == 0 { COUNT_MAX } else { shape.nodes_max };
        if self.total > 0 && self.per_task > 0 && shape.tasks == 0 {
            let least = shape.nodes_min.saturating_mul(shape.tasks_per_node.max(1));
            shape.tasks = self.total.div_ceil(self.per_task).max(least);
        }
        if self.type_mix.iter().count() > 1 && self.per_node == 0 && self.per_task == 0 {
            // Each node needs GPUs of every type.
            self.per_node = self.total.div_ceil(shape.nodes_min);
        }
        if self.total > 0 && self.per_node > 0 {
            let most = if shape.tasks == 0 { nodes_max(shape) } else { shape.tasks.min(nodes_max(shape)) };
            let nodes = self.total.div_ceil(self.per_node).min(most).max(shape.nodes_min);
            (shape.nodes_min, shape.nodes_max) = (nodes, nodes);
            self.per_node = self.per_node.max(self.total.div_ceil(nodes));
        }
        if self.per_node > 0 {
            let tasks = shape.tasks_per_node.max(shape.tasks.div_ceil(nodes_max(shape))).max(1);
            self.per_node = self.per_node.max(tasks.saturating_mul(self.per_task));
            let by_gpus = tasks_per_gpu.map(|each| self.per_node.saturating_mul(each).max(tasks));
            if shape.tasks_per_node == 0 {
                shape.tasks_per_node = self.per_node.checked_div(self.per_task).or(by_gpus).unwrap_or(0);
            }
        } else if self.per_task > 0 {
            let each = self.per_task.max(self.total.div_ceil(shape.tasks.max(1)));
            shape.gres_per_task = self.gpus(each).plus(&shape.gres_per_task);
        } else if self.total > 0 {
            let total = self.total.max(shape.nodes_min);
            shape.gpus = self.gpus(total);
            let agrees = |each: &u32| [0, total.saturating_mul(*each)].contains(&shape.tasks);
            shape.tasks_per_gpu = tasks_per_gpu.filter(agrees).unwrap_or(0);
        }
        shape.gres_per_node = self.with_gpus(self.per_node);
        Ok(())
    }
}

fn parse_memory(options: &BatchOptions) -> Result<MemoryRequest, String> {
    let per_node = parse_size_option("--mem", options.mem.as_deref())?;
    let per_cpu = parse_size_option("--mem-per-cpu", options.mem_per_cpu.as_deref())?;
    let per_gpu = parse_size_option("--mem-per-gpu", options.mem_per_gpu.as_deref())?;
    Ok(match (per_node, per_cpu, per_gpu) {
        (Some(0), ..) | (None, Some(0), _) | (_, _, Some(0)) => MemoryRequest::All,
        (Some(bytes), ..) => MemoryRequest::PerNode(bytes),
        (_, Some(bytes), _) => MemoryRequest::PerCpu(bytes),
        (_, _, Some(bytes)) => MemoryRequest::PerGpu(bytes),
        _ => MemoryRequest::Default,
    })
}

/// Applies sbatch's `-w`: the job needs all these nodes. With `is_arbitrary`, each name stands for one task. Returns
/// false if the job has too few nodes or tasks for that.
fn require_nodes(shape: &mut ShapeRequest, names: &[String], is_arbitrary: bool) -> Result<bool, String> {
    let mut names = names;
    if is_arbitrary {
        let tasks = if shape.tasks == 0 { names.len() } else { shape.tasks as usize };
        names = names.get(..tasks).filter(|it| !it.is_empty()).ok_or(
            "-m arbitrary needs a node for each task: list them with -w or in the file SLURM_HOSTFILE",
        )?;
    }
    let mut tasks = BTreeMap::<&String, u32>::new();
    names.iter().for_each(|name| *tasks.entry(name).or_default() += u32::from(is_arbitrary));
    let count = tasks.len() as u32;
    if is_arbitrary {
        (shape.tasks, shape.tasks_per_node) = (names.len() as u32, 0);
        (shape.nodes_min, shape.nodes_max) = (count, count);
    }
    if [shape.nodes_max, shape.tasks].iter().any(|most| (1..count).contains(most)) {
        return Ok(false);
    }
    shape.nodes_min = shape.nodes_min.max(count);
    shape.spreads_tasks |= count > 0;
    shape.required_nodes =
        tasks.into_iter().map(|(name, tasks)| RequiredNode { name: name.clone(), tasks }).collect();
    Ok(true)
}

impl ScriptResources {
    /// `known` serves only to check the names of nodes. The error is a one-line message.
    pub(crate) fn from_options(options: &BatchOptions, known: &[NodeRow]) -> Result<Self, String> {
        let count = |option, given: &Option<String>| {
            parse_count_option(option, given.as_deref()).map(Option::unwrap_or_default)
        };
        let range = options.nodes.as_deref().map(parse_node_count_range).transpose()?;
        let ((nodes_min, nodes_max), extra) = (range.unwrap_or((1, 0)), &options.slurm_only);
        let tasks = count("-n", &options.ntasks)?;
        let has_core_per_task =
            options.ntasks_per_core.as_deref() == Some("1") && count("-c", &options.cpus_per_task)? <= 1;
        let mut shape = ShapeRequest {
            nodes_min,
            nodes_max,
            prefers_most_nodes: nodes_max > nodes_min && !extra.uses_min_nodes || extra.spreads && tasks > 0,
            spreads_tasks: range.is_some() || extra.spreads || options.exclusive,
            tasks,
            tasks_per_node: count("--ntasks-per-node", &options.ntasks_per_node)?,
            cpus_per_task: count("-c", &options.cpus_per_task)?,
            overcommits: extra.overcommits,
            cpus_per_gpu: options.cpus_per_gpu.unwrap_or(0),
            cpus_per_node_min: count("--mincpus", &extra.mincpus)?,
            memory: parse_memory(options)?,
            gres_per_task: extra.gres_per_task.clone(),
            is_exclusive: options.exclusive,
            binds_cores_to_gpus: extra.enforces_binding,
            counts_threads: !options.uses_one_thread_per_core() && !has_core_per_task,
            ..ShapeRequest::default()
        };
        let time = options.time.as_deref().map(|given| {
            given.parse::<timespec::TimeLimit>().map_err(|why| format!("-t {}: {why}", given.escape_debug()))
        });
        let time_limit_ns = time.transpose()?.unwrap_or_default().ns();
        let mut only = parse_hosts("-w", options.nodelist.as_deref(), known)?;
        let except = parse_hosts("-x", options.exclude.as_deref(), known)?;
        if !only.is_empty() && only.iter().all(|name| except.contains(name)) {
            return Err(
                "no node is available for the job: -x excludes those of -w; leave one of them out".to_owned()
            );
        }
        if options.is_slurm && require_nodes(&mut shape, &only, options.is_distribution_arbitrary())? {
            only.clear();
        }
        if shape.tasks > 0 && shape.tasks < shape.nodes_min {
            // dcbatch gives a job all nodes of -N, each with room for a task.
            shape.tasks = shape.nodes_min;
        }
        GresOptions::parse(options)?.apply_to(&mut shape, options.ntasks_per_gpu)?;
        check_gpu_options(&shape)?;
        Ok(Self { shape, nodes: NodeRequest { only, except, ..NodeRequest::default() }, time_limit_ns })
    }
}

fn check_gpu_options(shape: &ShapeRequest) -> Result<(), String> {
    let all = [&shape.gres_per_node, &shape.gres_per_task, &shape.gpus];
    let has_gpus = all.iter().any(|it| it.get(GPU_KIND).is_some());
    let is_twice = |(name, _): &(&str, u32)| shape.gres_per_node.get(split_gres_name(name).0).is_some();
    Err(match shape.gres_per_task.iter().find(is_twice) {
        Some((name, _)) => format!("--gres and --tres-per-task both ask for {name}: name it in one of them"),
        _ if shape.cpus_per_gpu > 0 && shape.cpus_per_task > 0 => {
            "--cpus-per-gpu and --cpus-per-task exclude each other: give one of them".to_owned()
        }
        _ if has_gpus => return Ok(()),
        _ if shape.cpus_per_gpu > 0 => "--cpus-per-gpu needs GPUs: add --gpus or --gres".to_owned(),
        _ if matches!(shape.memory, MemoryRequest::PerGpu(_)) => {
            "--mem-per-gpu needs GPUs: add --gpus or --gres".to_owned()
        }
        _ => return Ok(()),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn resources(line: &str, is_slurm: bool) -> Result<ScriptResources, String> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        ScriptResources::from_options(
            &BatchOptions { is_slurm, ..super::super::options::parse(&words)? },
            &[],
        )
    }

    #[test]
    fn gpu_options_imply_tasks_and_nodes() {
        for (line, wanted) in [
            ("-G 4 --gpus-per-task 1", "1-0 4/0 none gpu:1 none"),
            ("-G 4 --gpus-per-node a100:2", "2-2 0/0 gpu:a100:2 none none"),
            ("-N 1 -G 3 --gpus-per-node 2", "1-1 0/0 gpu:3 none none"),
            ("-n 3 --gres gpu:2 --gpus-per-task 1", "1-0 3/2 gpu:2 none none"),
            ("--gres gpu:2,fpga --ntasks-per-gpu 2", "1-0 0/4 fpga:1,gpu:2 none none"),
            ("-n 5 --ntasks-per-gpu 2", "1-0 5/0 none none gpu:3"),
            ("--gres gpu:2 --gpus-per-task 1", "1-0 0/2 gpu:2 none none"),
            ("-n 8 --gres gpu:4 --ntasks-per-gpu 1", "1-0 8/4 gpu:4 none none"),
            ("--gpus-per-node a100:2,t4:1", "1-0 0/0 gpu:a100:2,gpu:t4:1 none none"),
            ("-N 2 -G a100:4,t4:2", "2-2 0/0 gpu:a100:2,gpu:t4:1 none none"),
            ("-G 2000", "1-0 0/0 none none gpu:2000"),
            ("-N 2 -G 1", "2-2 0/0 none none gpu:2"),
        ] {
            let it = resources(line, true).unwrap().shape;
            let counts = format!("{}-{} {}/{}", it.nodes_min, it.nodes_max, it.tasks, it.tasks_per_node);
            assert_eq!(
                format!("{counts} {} {} {}", it.gres_per_node, it.gres_per_task, it.gpus),
                wanted,
                "{line}"
            );
        }
    }

    #[test]
    fn sbatch_requires_the_nodes_that_dcbatch_only_allows() {
        let named = |line, is_slurm| {
            let it = resources(line, is_slurm).unwrap();
            let required = it.shape.required_nodes.iter().map(|it| format!("{}{}", it.name, it.tasks));
            format!("{} {} {}", it.shape.nodes_min, required.collect::<String>(), it.nodes.only.concat())
        };
        assert_eq!(named("-w a,b", false), "1  ab");
        assert_eq!(named("-w a,b,a", true), "2 a0b0 ");
        assert_eq!(named("-w a -N 3", true), "3 a0 ");
        assert_eq!(named("-w a,b -N 1", true), "1  ab");
        assert_eq!(named("-w b,a,b -m arbitrary", true), "2 a1b2 ");
    }

    #[test]
    fn wrong_options_are_named() {
        for (line, why) in [
            ("-n 0", "-n 0"),
            ("-N 3-2", "-N 3-2"),
            ("-t soon", "-t soon"),
            ("--gpus-per-node a100:1 -G t4:1", "another type"),
            ("-w a -x a", "no node is available"),
            ("--mem-per-gpu 1G", "needs GPUs"),
            ("--ntasks-per-gpu 2", "needs GPUs"),
            ("--cpus-per-gpu 2", "needs GPUs"),
            ("-m arbitrary", "SLURM_HOSTFILE"),
        ] {
            assert!(resources(line, true).unwrap_err().contains(why), "{line}");
        }
    }
}
