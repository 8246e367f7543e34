//! Computes a step's GPUs, other devices and memory from its options and its job, without I/O.

use super::job::EnclosingJob;
use super::options::SrunCli;
use super::plan::{MEMORY_UNAVAILABLE_MESSAGE, SrunStepPlan};
use dc_model::GresCounts;
use dc_model::cluster::StepRequest;
use dc_model::node::gres::GPU_KIND;
use dcrun_commands::batch::options::BatchOptions;
use dcrun_commands::batch::shape::{GresOptions, parse_size_option};

/// The maximum number of `--gpu-bind` masks per node. With more tasks, the masks repeat.
const GPU_MASKS_MAX: u32 = 4096;

/// Gives a step that names no GPUs those that its job has asked for, if the job holds more, as it may on whole nodes;
/// with `--ntasks-per-gpu`, those that its tasks need.
pub(crate) fn inherit_gpu_request(cli: &mut SrunCli, job: &EnclosingJob) -> Result<(), String> {
    let own = &cli.options;
    let named = [&own.gres, &own.gpus, &own.gpus_per_node, &own.gpus_per_task, &job.gpus_per_task];
    if cli.external_launcher || named.into_iter().any(Option::is_some) {
        return Ok(());
    }
    if let Some(each) = own.ntasks_per_gpu.filter(|each| *each > 0 && job.gpus_on_node.is_some()) {
        // Small steps that run side by side would all be bound to the job's first GPU.
        let plan = SrunStepPlan::new(cli, job)?;
        let gpus = plan.tasks.div_ceil(each);
        if !plan.takes_all_cores && plan.nodes.nodes_min == 1 && job.gpus_on_node > Some(gpus) {
            cli.options.gpus_per_node = Some(gpus.to_string());
            return Ok(());
        }
    }
    let (gres, gpus, gpus_per_node) = (job.gres.clone(), job.gpus.clone(), job.gpus_per_node.clone());
    let mut options = BatchOptions { gres, gpus, gpus_per_node, ..own.clone() };
    let Ok(asked) = GresOptions::parse(&options) else { return Ok(()) };
    let (held, nodes) = (job.nodes.iter().filter_map(|node| node.gpus), job.nodes.len() as u32);
    let wanted = asked.total.max(asked.per_node.saturating_mul(nodes));
    if (nodes..held.fold(0, u32::saturating_add)).contains(&wanted) {
        // A total is for all of the job's nodes.
        if SrunStepPlan::new(cli, job)?.nodes.nodes_min < nodes {
            options.gpus = None;
        }
        cli.options = options;
    }
    Ok(())
}

/// Derives `-n` from `--ntasks-per-gpu` and `-c` from `--cpus-per-gpu`, unless they are already set.
pub(crate) fn apply_per_gpu_counts(cli: &mut SrunCli, job: &EnclosingJob) -> Result<(), String> {
    let options = &cli.options;
    if options.ntasks_per_gpu.or(options.cpus_per_gpu).is_none() {
        return Ok(());
    }
    let gpus = |cli: &SrunCli| {
        let plan = SrunStepPlan::new(&SrunCli { overcommit: true, ..cli.clone() }, job)?;
        let on_node = GresOptions::parse(&cli.options)?
            .for_equal_nodes(plan.nodes.nodes_min, plan.max_tasks_per_node())
            .get(GPU_KIND);
        Ok::<_, String>((on_node, plan))
    };
    if let (Some(each), None) = (options.ntasks_per_gpu, &options.ntasks)
        && let (Some(on_node), plan) = gpus(cli)?
    {
        let tasks = match GresOptions::parse(options)?.total {
            0 => u64::from(on_node) * u64::from(plan.nodes.nodes_min),
            total => total.into(),
        };
        cli.options.ntasks = Some(tasks.saturating_mul(each.into()).to_string());
    }
    if let (Some(each), None) = (cli.options.cpus_per_gpu, &cli.options.cpus_per_task) {
        let (on_node, plan) = gpus(cli)?;
        let on_node = on_node.or(job.gpus_on_node).ok_or("--cpus-per-gpu needs GPUs")?;
        cli.is_one_task_per_node = true;
        cli.options.cpus_per_task =
            Some(on_node.saturating_mul(each).div_ceil(plan.max_tasks_per_node()).to_string());
    }
    Ok(())
}

/// Adds devices and memory to a step's request. Returns the devices that each task has to itself. The error is a
/// one-line message.
pub(crate) fn fill_step_request(
    cli: &SrunCli,
    job: &EnclosingJob,
    plan: &SrunStepPlan,
    step_request: &mut StepRequest,
) -> Result<GresCounts, String> {
    let mut options = cli.options.clone();
    let tasks = plan.max_tasks_per_node();
    let names_gpus = [&options.gres, &options.gpus, &options.gpus_per_node].into_iter().any(Option::is_some);
    if !names_gpus && !cli.external_launcher {
        options.gpus_per_task = options.gpus_per_task.or(job.gpus_per_task.clone());
    }
    let all = GresOptions::parse(&options)?
        .for_equal_nodes(plan.nodes.nodes_min, tasks)
        .plus(&options.slurm_only.gres_per_task.map_counts(|count| count.saturating_mul(tasks)));
    let of_job = job.nodes.iter().filter_map(|node| node.gpus).max().or(job.gpus_on_node);
    let by_node = resources_by_node(cli, job, plan)?.iter().filter_map(|it| it.get(GPU_KIND)).max();
    let gpus =
        if names_gpus || options.gpus_per_task.is_some() { by_node.or(all.get(GPU_KIND)) } else { of_job };
    let memory_for =
        |cores: u32| step_memory_limit(cli, job, u64::from(tasks) * u64::from(cores), gpus.unwrap_or(0));
    step_request.mem_bytes = match memory_for(plan.cores_per_task) {
        // Cores that the step has not asked for bring memory only as far as the job has it.
        Err(_) if plan.takes_all_cores => memory_for(1).map(|_| 0)?,
        limit => limit?,
    };
    let by_count = options
        .ntasks_per_gpu
        .filter(|_| options.gpus_per_task.is_none())
        .map(|tasks| format!("single:{tasks}"));
    let per_task = options.gpus_per_task.as_ref().and(Some(GresOptions::parse(&options)?.per_task));
    let binding = match options.gpu_bind.clone().or(by_count) {
        _ if cli.external_launcher => None,
        // The scheduler picks each task's cores near its own GPUs.
        None if !names_gpus && (per_task.is_some() || !options.slurm_only.gres_per_task.is_empty()) => {
            let gpus = GresCounts::from_options(options.gpus_per_task.as_deref(), None)?;
            return Ok(gpus.plus(&options.slurm_only.gres_per_task));
        }
        given => given.or(per_task.map(|count| format!("per_task:{count}"))),
    };
    step_request.resources = if names_gpus || per_task.is_some() { Some(all) } else { None };
    if let Some((given, gpus)) = binding.zip(gpus) {
        let wrong =
            || format!("--gpu-bind {}: not a binding of {tasks} tasks to {gpus} GPUs", given.escape_debug());
        step_request.gpu_masks = gpu_bind_masks(&given, tasks.min(GPU_MASKS_MAX), gpus).ok_or_else(wrong)?;
    }
    Ok(GresCounts::NONE)
}

/// The devices that a step's tasks share on each of its nodes; empty if all nodes have the same.
pub(crate) fn resources_by_node(
    cli: &SrunCli,
    job: &EnclosingJob,
    plan: &SrunStepPlan,
) -> Result<Vec<GresCounts>, String> {
    let mut options = cli.options.clone();
    if [&options.gres, &options.gpus, &options.gpus_per_node].into_iter().all(Option::is_none) {
        options.gpus_per_task = options.gpus_per_task.or(job.gpus_per_task.clone());
    }
    let (asked, tasks) = (GresOptions::parse(&options)?, plan.tasks_per_node());
    let held = |name: &String| job.nodes.iter().find(|node| node.name == *name)?.gpus;
    let held: Option<Vec<u32>> = plan.nodes.only.iter().map(held).collect();
    let Some(held) = held.filter(|held| held.len() == tasks.len() && asked.per_node == 0) else {
        return Ok(Vec::new());
    };
    let times = |each: u32| tasks.iter().map(|tasks| tasks.saturating_mul(each)).collect();
    let counts: Vec<u32> = match asked.per_task {
        0 => dc_model::task_layout::deal(asked.total, &held, 1).unwrap_or_default(),
        each => times(each),
    };
    let is_equal = counts.windows(2).all(|pair| pair[0] == pair[1]);
    Ok(counts.into_iter().filter(|_| !is_equal).map(|count| asked.with_gpus(count)).collect())
}

/// Returns the step's memory limit per node; 0 means the job's limit.
fn step_memory_limit(cli: &SrunCli, job: &EnclosingJob, cores: u64, gpus: u32) -> Result<u64, String> {
    let options = &cli.options;
    let times = |each: Option<u64>, count: u64| each.map(|each| each.saturating_mul(count));
    let asked = parse_size_option("--mem", options.mem.as_deref())?
        .or(times(parse_size_option("--mem-per-cpu", options.mem_per_cpu.as_deref())?, cores))
        .or(times(parse_size_option("--mem-per-gpu", options.mem_per_gpu.as_deref())?, gpus.into()))
        .unwrap_or(0);
    match job.mem_bytes.is_some_and(|most| asked > most) {
        true => Err(MEMORY_UNAVAILABLE_MESSAGE.to_owned()),
        false => Ok(asked),
    }
}

/// Returns a GPU bit mask for each task of a node, according to `--gpu-bind`.
fn gpu_bind_masks(given: &str, tasks: u32, gpus: u32) -> Option<Vec<u64>> {
    let given = match given.strip_prefix("verbose") {
        Some(rest) => rest.trim_start_matches(','),
        None => given,
    };
    let (kind, list) = given.split_once(':').unwrap_or((given, ""));
    let bits = |first: u32, count: u32| {
        (first..first.checked_add(count)?).try_fold(0, |all, bit| Some(all | 1u64.checked_shl(bit)?))
    };
    let number = |text: &str, radix| u64::from_str_radix(text.trim_start_matches("0x"), radix).ok();
    let each = || list.parse::<u32>().ok().filter(|each| (1..=GPU_MASKS_MAX).contains(each));
    let listed = |mask: &dyn Fn(&str) -> Option<u64>| {
        let run = |item: &str| {
            let (item, times) = item.split_once('*').unwrap_or((item, "1"));
            Some(std::iter::repeat_n(mask(item)?, times.parse().ok()?))
        };
        Some(
            list.split(',')
                .map(run)
                .collect::<Option<Vec<_>>>()?
                .into_iter()
                .flatten()
                .take(tasks as usize)
                .collect(),
        )
    };
    let gpu_bind_masks: Option<Vec<u64>> = match kind {
        "" | "none" => Some(Vec::new()),
        "closest" => (0..tasks).map(|task| bits(task * gpus / tasks, (gpus / tasks).max(1))).collect(),
        "single" => (0..tasks).map(|task| bits(task / each()? % gpus, 1)).collect(),
        "per_task" => (0..tasks).map(|task| bits(task * each()? % gpus, each()?)).collect(),
        "map_gpu" => listed(&|item| {
            bits(number(item, if item.starts_with("0x") { 16 } else { 10 })?.try_into().ok()?, 1)
        }),
        "mask_gpu" => listed(&|item| number(item, 16)),
        _ => None,
    };
    gpu_bind_masks.filter(|gpu_bind_masks| {
        gpu_bind_masks.iter().all(|mask| *mask != 0 && mask.checked_shr(gpus).unwrap_or(0) == 0)
    })
}

#[cfg(test)]
mod tests {
    use super::super::plan::tests::{cli, job};
    use super::*;

    /// Formats each task's own GPU count, the shared GPU count, and the masks.
    fn asked(line: &str, gpus_per_task: Option<&str>) -> Result<String, String> {
        let job = EnclosingJob {
            gpus_on_node: Some(4),
            gpus_per_task: gpus_per_task.map(Into::into),
            mem_bytes: Some(1 << 30),
            ..job()
        };
        let (cli, mut step_request) = (cli(line), StepRequest::default());
        let own = fill_step_request(&cli, &job, &SrunStepPlan::new(&cli, &job)?, &mut step_request)?;
        let shared = step_request.resources.map(|all| all.get(GPU_KIND).unwrap_or(0));
        Ok(format!("{:?} {shared:?} {:?}", own.get(GPU_KIND), step_request.gpu_masks))
    }

    #[test]
    fn step_tasks_and_cores_scale_with_gpus() {
        let mut cli = cli("-N1 --gres gpu:2 --ntasks-per-gpu 1 --cpus-per-gpu 2");
        apply_per_gpu_counts(&mut cli, &job()).unwrap();
        assert_eq!([cli.options.ntasks.unwrap(), cli.options.cpus_per_task.unwrap()], ["2", "2"]);
    }

    #[test]
    fn tasks_share_gpus_unless_they_are_bound() {
        for (line, of_job, wanted) in [
            ("", None, "None None []"),
            ("", Some("2"), "Some(2) None []"),
            ("--external-launcher", Some("2"), "None None []"),
            ("--gpu-bind none", Some("2"), "None Some(4) []"),
            ("--gres gpu:2", Some("2"), "None Some(2) []"),
            ("--gres none", None, "None Some(0) []"),
            ("-G 3", None, "None Some(1) []"),
            ("--gres gpu:2 --gpus-per-task 1", None, "None Some(2) [1, 2]"),
            ("--gpu-bind closest", None, "None None [3, 12]"),
            ("-n12 --ntasks-per-gpu 2", None, "None None [1, 1, 2, 2]"),
            ("--gpu-bind verbose,map_gpu:3,0", None, "None None [8, 1]"),
            ("--gpu-bind mask_gpu:0x5*2", None, "None None [5, 5]"),
            ("--gpu-bind map_gpu:4", None, "error"),
            ("--mem 2G", None, "error"),
            ("--mem-per-cpu 400", None, "None None []"),
            ("--mem-per-cpu 400 -c2", None, "error"),
        ] {
            assert_eq!(asked(line, of_job).unwrap_or("error".to_owned()), wanted, "{line}");
        }
    }
}
