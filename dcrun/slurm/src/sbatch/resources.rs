//! The options for resources that Slurm's commands have and dcbatch lacks.

use clap::ArgMatches;
use dc_model::GresCounts;
use dc_model::cluster::NearnessRequest;
use dc_model::node::gres::{GPU_KIND, split_gres_name};
use dc_model::node::limits::LimitSet;
use dc_model::syntax::mem_bind::MemBind;
use dc_model::syntax::timespec;
use dcrun_commands::batch::options::{BatchOptions, SlurmResourceOptions};
use dcrun_commands::batch::shape::{parse_count_option, parse_size_option};

/// The error is a one-line message.
pub(crate) fn apply_resource_options(matches: &ArgMatches, options: &mut BatchOptions) -> Result<(), String> {
    let value = |name: &str| matches.get_one::<String>(name).filter(|it| !it.is_empty()).cloned();
    let flags = value("gres-flags").unwrap_or_default();
    let oom_kill_step = matches.get_one::<String>("oom-kill-step").map(|given| match &given[..] {
        "" | "1" => Ok(true),
        "0" => Ok(false),
        _ => Err(format!("--oom-kill-step={}: wanted 0 or 1", given.escape_debug())),
    });
    let mut nearness = match value("switches") {
        Some(given) => parse_switches(&given)?,
        None => NearnessRequest::default(),
    };
    nearness.is_contiguous = matches.contains_id("contiguous");
    let propagate = match matches.get_one::<String>("propagate") {
        None => None,
        Some(given) if given.is_empty() => Some(LimitSet::ALL),
        Some(given) => match LimitSet::parse(given) {
            None => {
                return Err(format!(
                    "--propagate={}: wanted all, none or some of {}",
                    given.escape_debug(),
                    LimitSet::ALL
                ));
            }
            chosen => chosen,
        },
    };
    let mem_bind = value("mem-bind");
    if let Some(given) = &mem_bind
        && MemBind::parse(given).is_none()
    {
        return Err(format!("--mem-bind {}: wanted {}", given.escape_debug(), MemBind::SYNTAX));
    }
    let tmp_bytes = parse_size_option("--tmp", value("tmp").as_deref())?.unwrap_or(0);
    options.slurm_only = SlurmResourceOptions {
        tmp_bytes,
        propagate,
        mem_bind,
        mincpus: value("mincpus"),
        uses_min_nodes: matches.contains_id("use-min-nodes"),
        overcommits: matches.contains_id("overcommit"),
        spreads: matches.contains_id("spread-job"),
        nearness,
        enforces_binding: flags.split(',').any(|flag| flag.eq_ignore_ascii_case("enforce-binding")),
        oom_kill_step: oom_kill_step.transpose()?,
        tres_per_task: value("tres-per-task"),
        gres_per_task: GresCounts::NONE,
    };
    if let Some(given) = value("gpus-per-socket") {
        let sockets = parse_count_option("--sockets-per-node", value("sockets-per-node").as_deref())?;
        let sockets = sockets.ok_or("--gpus-per-socket needs --sockets-per-node")?;
        let each = GresCounts::from_options(Some(&given), None)?;
        options.gpus_per_node =
            Some(each.map_counts(|it| it.saturating_mul(sockets)).to_string().replace("gpu:", ""));
    }
    if let Some(given) = value("tres-bind") {
        let method = given.split('+').find_map(|item| item.trim_start_matches("gres/").strip_prefix("gpu:"));
        let wrong = || format!("--tres-bind {}: wanted gres/gpu:METHOD", given.escape_debug());
        options.gpu_bind = Some(method.ok_or_else(wrong)?.to_owned());
    }
    match value("tres-per-task") {
        Some(given) => apply_tres_per_task(&given, options),
        None => Ok(()),
    }
}

/// Parses `COUNT[@TIME]`. A count of 0 asks for nothing.
fn parse_switches(given: &str) -> Result<NearnessRequest, String> {
    let wrong = |why: &dyn std::fmt::Display| format!("--switches {}: {why}", given.escape_debug());
    let (count, time) = match given.split_once('@') {
        Some((count, time)) => (count, Some(time)),
        None => (given, None),
    };
    let switches_max = count.parse().map_err(|_| wrong(&"wanted COUNT or COUNT@TIME, such as 1@10:00"))?;
    let mut switch_wait_s = None;
    if let Some(time) = time
        && !["infinite", "unlimited"].contains(&&*time.to_ascii_lowercase())
    {
        switch_wait_s = match timespec::parse(time).map_err(|why| wrong(&why))? {
            Some(time) => Some(u32::try_from(time.ms / 1000).unwrap_or(u32::MAX)),
            None => Some(0),
        };
    }
    if switches_max == 0 {
        return Ok(NearnessRequest::default());
    }
    Ok(NearnessRequest { is_contiguous: false, switches_max, switch_wait_s })
}

/// Returns the values of `--gres-flags`, `--gpu-bind` and `--mem-bind` that dc ignores, written as options.
pub(crate) fn values_without_effect(matches: &ArgMatches, options: &BatchOptions) -> Vec<String> {
    let mut unused = Vec::new();
    for flag in matches.get_one::<String>("gres-flags").into_iter().flat_map(|flags| flags.split(',')) {
        // dc's default is disable-binding.
        if !["", "enforce-binding", "disable-binding"].contains(&flag.to_ascii_lowercase().as_str()) {
            unused.push(format!("--gres-flags={flag}"));
        }
    }
    if let Some(hint) = &options.hint
        && (hint == "multithread") == options.uses_one_thread_per_core()
    {
        unused.push(format!("--hint={hint} beside --threads-per-core"));
    }
    if matches!(&options.gpu_bind, Some(method) if method.starts_with("verbose")) {
        unused.push("--gpu-bind=verbose".to_owned());
    }
    if let Some(bind) = options.slurm_only.mem_bind.as_deref().and_then(MemBind::parse)
        && bind.has_ignored_word
    {
        unused.push("verbose and sort of --mem-bind".to_owned());
    }
    unused
}

fn apply_tres_per_task(given: &str, options: &mut BatchOptions) -> Result<(), String> {
    let wrong = |why: &str| format!("--tres-per-task {}: {why}", given.escape_debug());
    for item in given.replace('=', ":").split(',') {
        let gres = item.strip_prefix("gres/").or(item.strip_prefix("gres:")).and_then(GresCounts::parse);
        let (option, count) = match (item.strip_prefix("cpu:"), gres.iter().flat_map(GresCounts::iter).next())
        {
            (Some(count), _) => (&mut options.cpus_per_task, count.to_owned()),
            (_, Some((_, 0))) => continue,
            (_, Some((name, count))) => match split_gres_name(name) {
                (GPU_KIND, "") => (&mut options.gpus_per_task, count.to_string()),
                (GPU_KIND, model) => (&mut options.gpus_per_task, format!("{model}:{count}")),
                _ => {
                    let all = &mut options.slurm_only.gres_per_task;
                    *all = gres.clone().unwrap_or_default().plus(all);
                    continue;
                }
            },
            _ => return Err(wrong("wanted cpu=COUNT or gres/NAME[:TYPE]=COUNT, with commas between")),
        };
        if *option.get_or_insert_with(|| count.clone()) != count {
            return Err(wrong("-c or --gpus-per-task gives another count"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tres_per_task_stands_for_the_older_options() {
        let mut it = BatchOptions::default();
        apply_tres_per_task("cpu=4,gres/gpu:a100=2,gres/fpga:1", &mut it).unwrap();
        assert_eq!([it.cpus_per_task.as_deref(), it.gpus_per_task.as_deref()], [Some("4"), Some("a100:2")]);
        assert_eq!(it.slurm_only.gres_per_task.to_string(), "fpga:1");
        assert!(apply_tres_per_task("cpu=2", &mut it).unwrap_err().contains("another count"));
        assert!(apply_tres_per_task("mem=2", &mut it).unwrap_err().contains("wanted"));
    }
}
