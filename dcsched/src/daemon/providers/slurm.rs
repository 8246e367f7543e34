//! Runs Slurm's commands and parses their output. Each call blocks.

use crate::daemon::text::sanitize_line;
use dc_model::syntax::timespec::parse_squeue_time_left;
use dcsched_core::provider::{LoanListing, LoanPhase};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;

/// The Slurm jobs that squeue lists, by job name and job id.
pub type SlurmJobList = BTreeMap<String, BTreeMap<u64, LoanListing>>;

/// Runs a Slurm command with `input` on its stdin, and returns its output or a one-line error.
fn run_slurm_command(program: &str, args: &[String], input: &str) -> Result<String, String> {
    let mut command = dc_cli::slurm::real_command(program);
    // Filter variables would hide jobs, which would then count as ended.
    let filters = std::env::vars_os().map(|(name, _)| name);
    for name in filters.filter(|name| {
        ["SQUEUE_", "SCANCEL_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix))
    }) {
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
    let printed = String::from_utf8_lossy(&output.stderr);
    Err(sanitize_line(&format!(
        "{program} has failed ({}): {}",
        output.status,
        printed.trim().replace('\n', "; ")
    )))
}

/// Returns sbatch's options for a provider's job of `nodes` nodes. The site's own options come before those that dc
/// depends on.
pub fn sbatch_options(provider: &dc_config::ProviderSettings, job_name: &str, nodes: u32) -> Vec<String> {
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

/// Builds the batch script of a provider's Slurm job. `input` is the boot message for its nodes.
pub fn batch_script(program: &Path, provider: &str, input: &str) -> String {
    let program = dc_model::syntax::shell::quoted(program);
    format!("#!/bin/sh\nexec {program} private lend \"{provider}-j$SLURM_JOB_ID-\" <<'NODES'\n{input}NODES\n")
}

/// Extracts the provider and Slurm job id from a node name made by [`batch_script`].
pub fn parse_node_name(node: &str) -> Option<(&str, u64)> {
    let (provider, rest) = node.rsplit_once("-j")?;
    let (job, index) = rest.split_once('-')?;
    index.parse::<u32>().ok().and(Some((provider, job.parse().ok()?)))
}

pub fn node_name(provider: &str, job: u64, index: u32) -> String {
    format!("{provider}-j{job}-{index}")
}

/// Checks with `sbatch --test-only` whether Slurm would accept a job with these options.
pub fn sbatch_test_only(mut options: Vec<String>) -> Result<(), String> {
    options.push("--test-only".to_owned());
    run_slurm_command("sbatch", &options, "#!/bin/sh\n").map(drop)
}

pub fn submit_slurm_job(options: &[String], batch_script: &str) -> Result<u64, String> {
    let printed = run_slurm_command("sbatch", options, batch_script)?;
    let number = printed.lines().rev().find_map(|line| line.split(';').next()?.trim().parse().ok());
    number.ok_or_else(|| "sbatch has printed no job number".to_owned())
}

pub fn cancel_slurm_job(job: u64) -> Result<(), String> {
    run_slurm_command("scancel", &[job.to_string()], "").map(drop)
}

/// Lists this user's Slurm jobs that have one of these names, with a single squeue call.
pub fn list_slurm_jobs(names: &[String]) -> Result<SlurmJobList, String> {
    let mut args = ["--noheader", "--me", "--all", "--states=all", "--format=%A|%j|%T|%D|%L|%r"]
        .map(str::to_owned)
        .to_vec();
    args.push(format!("--name={}", names.join(",")));
    parse_squeue_output(&run_slurm_command("squeue", &args, "")?)
}

fn parse_squeue_output(text: &str) -> Result<SlurmJobList, String> {
    let mut job_list = SlurmJobList::new();
    for line in text.lines().filter(|line| line.contains('|')) {
        let unreadable = || format!("a line of squeue cannot be read: {}", dc_sys::files::escaped(line));
        let [job, name, state, nodes, left, reason] = line.splitn(6, '|').collect::<Vec<_>>()[..] else {
            return Err(unreadable());
        };
        let (job, nodes) = job.parse().ok().zip(nodes.parse().ok()).ok_or_else(unreadable)?;
        let reason = if reason == "None" { String::new() } else { format!(" ({reason})") };
        let state_text = sanitize_line(&(state.to_lowercase() + &reason));
        let left_ns = parse_squeue_time_left(left).map(crate::daemon::settings::duration_ns);
        job_list.entry(name.to_owned()).or_default().insert(
            job,
            LoanListing { phase: loan_phase_from_slurm_state(state), nodes, left_ns, state_text },
        );
    }
    Ok(job_list)
}

fn loan_phase_from_slurm_state(state: &str) -> LoanPhase {
    match state {
        "PENDING" | "CONFIGURING" | "REQUEUED" | "REQUEUE_FED" | "REQUEUE_HOLD" | "RESV_DEL_HOLD"
        | "SPECIAL_EXIT" => LoanPhase::Pending,
        "RUNNING" | "RESIZING" | "SIGNALING" => LoanPhase::Running,
        "COMPLETED" | "CANCELLED" | "TIMEOUT" | "REVOKED" => LoanPhase::Ended,
        "PREEMPTED" => LoanPhase::Preempted,
        "FAILED" | "BOOT_FAIL" | "NODE_FAIL" | "OUT_OF_MEMORY" | "DEADLINE" => LoanPhase::Failed,
        _ => LoanPhase::Stalled,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slurm_state_mapping_matches_documentation() {
        let page = include_str!("../../../../docs/design/provider-states.md");
        let rows = page.lines().filter_map(|line| line.strip_prefix("| ")?.split_once(" | `"));
        let states =
            rows.flat_map(|(word, states)| states.split('`').step_by(2).map(move |state| (word, state)));
        let checked = states.inspect(|(word, state)| {
            assert_eq!(format!("{:?}", loan_phase_from_slurm_state(state)).to_lowercase(), *word, "{state}")
        });
        assert_eq!(checked.count(), 24);
    }

    #[test]
    fn squeue_output_is_parsed_completely_or_rejected() {
        let job_list =
            parse_squeue_output("CLUSTER: a\n7|x|RUNNING|2|1-00:01:02|None\n8|x|PENDING|1|UNLIMITED|a|b\n")
                .unwrap();
        let (running, pending) = (&job_list["x"][&7], &job_list["x"][&8]);
        assert_eq!((running.nodes, running.left_ns), (2, Some(86_462_000_000_000)));
        assert_eq!((pending.state_text.as_str(), pending.left_ns), ("pending (a|b)", None));
        assert!(
            parse_squeue_output("7|x|RUNN").is_err()
                && parse_squeue_output("?|x|RUNNING|2|0:01|None").is_err()
        );
    }

    #[test]
    fn node_name_encodes_provider_and_job() {
        assert_eq!(parse_node_name(&node_name("a-j", 7, 0)), Some(("a-j", 7)));
        assert_eq!(["n1", "a-j7", "a-j7-x", "a-jx-0"].map(parse_node_name), [None; 4]);
    }
}
