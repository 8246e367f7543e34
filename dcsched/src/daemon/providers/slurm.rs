//! Runs Slurm's commands and parses their output. Each call blocks.

use dc_model::timespec::left_of_squeue;
use dcsched_core::provider::{Listed, Phase};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;

/// Jobs by name and number.
pub type List = BTreeMap<String, BTreeMap<u64, Listed>>;

/// The command's output; an error is one line.
fn run(program: &str, args: &[String], input: &str) -> Result<String, String> {
    let mut command = dc_cli::slurm::command(program);
    // Filter variables would hide jobs, which would then count as ended.
    let filters = std::env::vars_os().map(|(name, _)| name);
    for name in
        filters.filter(|name| ["SQUEUE_", "SCANCEL_"].iter().any(|it| name.to_string_lossy().starts_with(it)))
    {
        command.env_remove(name);
    }
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = command.spawn().and_then(|mut child| {
        // A command that does not read its input says why.
        let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
        child.wait_with_output()
    });
    let output = output.map_err(|error| format!("cannot run {program}: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(crate::daemon::clients::one_line(&format!(
        "{program} has failed ({}): {}",
        output.status,
        said.trim().replace('\n', "; ")
    )))
}

/// sbatch's options for a job of so many nodes. The site's own come before those that dc depends on.
pub fn options(provider: &dc_config::Provider, job_name: &str, nodes: u32) -> Vec<String> {
    let mut options = ["--output=/dev/null", "--threads-per-core=1"].map(str::to_owned).to_vec();
    options.extend(provider.options.iter().cloned());
    options.extend(["--parsable", "--no-requeue", "--no-kill", "--ntasks-per-node=1"].map(str::to_owned));
    options.extend([
        format!("--job-name={job_name}"),
        format!("--nodes={nodes}"),
        format!("--cpus-per-task={}", provider.cores),
        format!("--mem={}M", provider.memory_bytes.div_ceil(1 << 20)),
        format!("--time={}", provider.time.as_secs().div_ceil(60)),
    ]);
    options
}

/// The batch script; `input` is the message for its nodes.
pub fn script(program: &Path, provider: &str, input: &str) -> String {
    let program = dc_model::shell::quoted(program);
    format!("#!/bin/sh\nexec {program} private lend \"{provider}-j$SLURM_JOB_ID-\" <<'NODES'\n{input}NODES\n")
}

/// Extracts the provider and Slurm job id from a node name made by [`batch_script`].
pub fn loan_of(node: &str) -> Option<(&str, u64)> {
    let (provider, rest) = node.rsplit_once("-j")?;
    let (job, index) = rest.split_once('-')?;
    index.parse::<u32>().ok().and(Some((provider, job.parse().ok()?)))
}

pub fn node_name(provider: &str, job: u64, index: u32) -> String {
    format!("{provider}-j{job}-{index}")
}

/// Whether Slurm would take such a job.
pub fn dry_run(mut options: Vec<String>) -> Result<(), String> {
    options.push("--test-only".to_owned());
    run("sbatch", &options, "#!/bin/sh\n").map(drop)
}

pub fn submit(options: &[String], script: &str) -> Result<u64, String> {
    let said = run("sbatch", options, script)?;
    let number = said.lines().rev().find_map(|line| line.split(';').next()?.trim().parse().ok());
    number.ok_or_else(|| "sbatch has printed no job number".to_owned())
}

pub fn cancel(job: u64) -> Result<(), String> {
    run("scancel", &[job.to_string()], "").map(drop)
}

/// This user's jobs of these names, with one request.
pub fn list(names: &[String]) -> Result<List, String> {
    let mut args = ["--noheader", "--me", "--all", "--states=all", "--format=%A|%j|%T|%D|%L|%r"]
        .map(str::to_owned)
        .to_vec();
    args.push(format!("--name={}", names.join(",")));
    parse(&run("squeue", &args, "")?)
}

fn parse(text: &str) -> Result<List, String> {
    let mut list = List::new();
    for line in text.lines().filter(|line| line.contains('|')) {
        let unreadable = || format!("a line of squeue cannot be read: {}", dc_sys::files::shown(line));
        let [job, name, state, nodes, left, reason] = line.splitn(6, '|').collect::<Vec<_>>()[..] else {
            return Err(unreadable());
        };
        let (job, nodes) = job.parse().ok().zip(nodes.parse().ok()).ok_or_else(unreadable)?;
        let reason = if reason == "None" { String::new() } else { format!(" ({reason})") };
        let words = crate::daemon::clients::one_line(&(state.to_lowercase() + &reason));
        let left_ns = left_of_squeue(left).map(crate::daemon::settings::ns);
        list.entry(name.to_owned())
            .or_default()
            .insert(job, Listed { phase: phase(state), nodes, left_ns, words });
    }
    Ok(list)
}

fn phase(state: &str) -> Phase {
    match state {
        "PENDING" | "CONFIGURING" | "REQUEUED" | "REQUEUE_FED" | "REQUEUE_HOLD" | "RESV_DEL_HOLD"
        | "SPECIAL_EXIT" => Phase::Pending,
        "RUNNING" | "RESIZING" | "SIGNALING" => Phase::Running,
        "COMPLETED" | "CANCELLED" | "TIMEOUT" | "REVOKED" => Phase::Ended,
        "PREEMPTED" => Phase::Preempted,
        "FAILED" | "BOOT_FAIL" | "NODE_FAIL" | "OUT_OF_MEMORY" | "DEADLINE" => Phase::Failed,
        _ => Phase::Stalled,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_are_those_of_the_page() {
        let page = include_str!("../../../../docs/design/provider-states.md");
        let rows = page.lines().filter_map(|line| line.strip_prefix("| ")?.split_once(" | `"));
        let states =
            rows.flat_map(|(word, states)| states.split('`').step_by(2).map(move |state| (word, state)));
        let checked = states.inspect(|(word, state)| {
            assert_eq!(format!("{:?}", phase(state)).to_lowercase(), *word, "{state}")
        });
        assert_eq!(checked.count(), 24);
    }

    #[test]
    fn a_list_is_read_whole_or_not_at_all() {
        let list = parse("CLUSTER: a\n7|x|RUNNING|2|1-00:01:02|None\n8|x|PENDING|1|UNLIMITED|a|b\n").unwrap();
        let (running, pending) = (&list["x"][&7], &list["x"][&8]);
        assert_eq!((running.nodes, running.left_ns), (2, Some(86_462_000_000_000)));
        assert_eq!((pending.words.as_str(), pending.left_ns), ("pending (a|b)", None));
        assert!(parse("7|x|RUNN").is_err() && parse("?|x|RUNNING|2|0:01|None").is_err());
    }

    #[test]
    fn nodes_are_known_by_their_names() {
        assert_eq!(loan_of(&node_name("a-j", 7, 0)), Some(("a-j", 7)));
        assert_eq!(["n1", "a-j7", "a-j7-x", "a-jx-0"].map(loan_of), [None; 4]);
    }
}
