//! Turns a script and its options into the job that dcbatch, sbatch or dccron submits.

use super::array::BatchArray;
use super::options::BatchOptions;
use super::record;
use super::script::BatchScript;
use super::shape::ScriptResources;
use crate::{CliError, begin_time};
use dc_cli::zone::local_now;
use dc_model::cluster::{
    AllocationRequest, Hold, JobAnnotations, NodeRequest, NodeRow, ResourceRequest, Waits,
};
use dc_model::job::{JobRecord, OutputOpenMode, RunInputs, StdinOption, StdinSource};
use dc_model::syntax::pattern::FilePattern;
use dc_model::syntax::timespec::TimeLimit;
use dc_sys::files::escaped;
use dcrun_run::cli::restart_files;
use dcrun_run::request::{RequestError, parse_retry_factor};
use std::ffi::OsString;

pub struct BatchRequest {
    pub record: JobRecord,
    pub resource_request: ResourceRequest,
}

impl BatchRequest {
    pub fn new(
        script: &BatchScript,
        args: &[OsString],
        options: &BatchOptions,
        nodes: &[NodeRow],
        mut from: record::SubmitContext,
    ) -> Result<Self, CliError> {
        let (scheduling, policy) =
            options.policy.resolve(options.queue.as_deref(), options.account.as_deref())?;
        let waits = parse_start_conditions(options).map_err(CliError::message)?;
        let array = options.array.as_deref().map(BatchArray::parse).transpose().map_err(CliError::message)?;
        let mut asked = ScriptResources::from_options(options, nodes).map_err(CliError::message)?;
        asked.shape.retry_mem_permille = parse_retry_mem(options, &asked).map_err(CliError::message)?;

        let time_min_ns = parse_time_min(options, asked.time_limit_ns).map_err(CliError::message)?;
        remove_outer_job_variables(&mut from.vars, options);
        let (mut record, mut inputs, exports) =
            record::build_job_record(script, args, options, &asked, array.as_ref(), &from)?;
        if let Some(chosen) = options.slurm_only.propagate
            && let Some(limits) = &mut record.limits
        {
            limits.choose(chosen);
        }
        record.options.failure.warning = options.signal;
        record.options.failure.stall_s = options.stall.seconds();
        // A script that goes on from its restart files, or skips work, does not write its earlier output again. That of a
        // stalled run says where it hung.
        let is_truncated = options.is_slurm
            && !String::from_utf8_lossy(&script.text).lines().any(skips_work)
            && options.restart_files.first_given().is_none()
            && options.stall.seconds().is_none();
        record.options.node.open_mode = match options.open_mode {
            None if is_truncated => Some(OutputOpenMode::Truncate),
            given => given,
        };
        set_restart_files(&mut record, options, &exports)?;
        let container = options.container.resolve(None, &from.cwd)?;
        record.options.set_container(container);
        record.options.node.one_thread = options.uses_one_thread_per_core();
        for (name, value) in srun_default_variables(options) {
            let Some(value) = value else { continue };
            let name = format!("{name}=").into_bytes();
            record.env.retain(|var| !var.starts_with(&name));
            record.env.push([name, value.into_bytes()].concat());
        }
        if let Some(given) = options.input.as_deref().filter(|given| *given != "/dev/null") {
            let wrong = |error| CliError::message(format!("-i {}: {error}", escaped(given)));
            FilePattern::parse(given.as_bytes()).map_err(wrong)?;
            record.options.streams.stdin = StdinOption::File(given.into());
            let RunInputs { stdin, user, .. } =
                dc_client::run_inputs(&record, StdinSource::File(given.into()));
            inputs = RunInputs { stdin, user, ..inputs };
        }
        let nearness = options.slurm_only.nearness;
        let resource_request = ResourceRequest {
            detached: true,
            no_requeue: options.no_requeue,
            allows_moves: options.requeue || time_min_ns.is_some(),
            nearness,
            no_kill: options.no_kill == Some(true),
            scheduling,
            policy,
            inputs: inputs.encode(),
            waits,
            time_min_ns,
            nice: options.nice.unwrap_or(0),
            annotations: job_annotations(script, options),
            ..request_with_shape(asked, array.is_some())
        };
        Ok(Self { record, resource_request })
    }
}

/// Returns the factor in thousandths, or 0 if there is none.
fn parse_retry_mem(options: &BatchOptions, asked: &ScriptResources) -> Result<u32, String> {
    let Some(given) = &options.retry_mem else { return Ok(0) };
    match parse_retry_factor("--retry-mem", given).map_err(|error| error.to_string())? {
        ..=1000 => Ok(0),
        _ if asked.shape.memory.bytes().is_none() => Err(RequestError::RetryWithoutMemory.to_string()),
        _ if options.no_requeue => {
            Err("--retry-mem runs a batch script again: it cannot go with --no-requeue, srun or salloc"
                .to_owned())
        }
        permille => Ok(permille),
    }
}

fn parse_time_min(options: &BatchOptions, limit_ns: Option<u64>) -> Result<Option<u64>, String> {
    let Some(given) = options.time_min.as_deref().filter(|given| !given.is_empty()) else { return Ok(None) };
    let wrong = |why: &dyn std::fmt::Display| format!("--time-min {}: {why}", escaped(given));
    let ns = given.parse::<TimeLimit>().map_err(|why| wrong(&why))?.ns();
    // A script's #SBATCH line must not stand in the way of a shorter -t on the command line.
    if !options.is_slurm && limit_ns.is_some() && ns > limit_ns {
        return Err(wrong(&"it is longer than the time limit: lower it, or raise -t"));
    }
    Ok(ns)
}

/// Warns of requests to save in a script that cannot run again.
pub(crate) fn save_by_warning(options: &BatchOptions) -> Option<String> {
    if !options.no_requeue || !options.restart_files.has_save_method() {
        return None;
    }
    Some("with --no-requeue the job ends if its program exits after the save of --save-by".to_owned())
}

fn set_restart_files(record: &mut JobRecord, options: &BatchOptions, exports: &str) -> Result<(), CliError> {
    let Some(mut files) = options.restart_files.resolve(Default::default())? else { return Ok(()) };
    if files.tests_restart && options.no_requeue {
        return Err(CliError::message("--test-restart runs the script again; remove --no-requeue"));
    }
    if let Some(command) = &mut files.restart_command {
        command.insert_str(0, exports);
    }
    files.may_begin_again = options.requeue || options.stall.seconds().is_some();
    if record.subtasks.len() > 1 {
        restart_files::check_files_are_apart(&files, "%a")?;
    }
    record.options.failure.has_restart_files = true;
    record.options.node.restart_files = Some(files);
    Ok(())
}

/// The scheduler fills in the size of a script's allocation, and decides whether an array's tasks get allocations.
fn request_with_shape(asked: ScriptResources, is_array: bool) -> ResourceRequest {
    let ScriptResources { shape, nodes, time_limit_ns } = asked;
    let nodes_min = shape.nodes_min;
    let request = ResourceRequest { shape: Some(shape.into()), ..ResourceRequest::default() };
    if is_array {
        return ResourceRequest { nodes, ..request };
    }
    let nodes = NodeRequest { nodes_min, ..nodes };
    let holds = AllocationRequest { nodes, time_limit_ns, ..AllocationRequest::default() };
    ResourceRequest { own_allocation: Some(holds.into()), ..request }
}

fn parse_start_conditions(options: &BatchOptions) -> Result<Waits, String> {
    let read = |given: &str| Waits::parse(given).map_err(|error| format!("-d {}: {error}", escaped(given)));
    let begin = options.begin.as_deref().map(|given| begin_time::parse_begin_time(given, &local_now()));
    Ok(Waits {
        begin_ns: begin.transpose()?,
        held: if options.hold { Hold::ByUser } else { Hold::No },
        stays: options.kill_on_invalid_dep.as_deref() == Some("no"),
        ..options.dependency.as_deref().map(read).transpose()?.unwrap_or_default()
    })
}

fn job_annotations(script: &BatchScript, options: &BatchOptions) -> Option<Box<JobAnnotations>> {
    let job_notes = JobAnnotations {
        comment: options.comment.clone().unwrap_or_default(),
        wckey: options.wckey.clone().unwrap_or_default(),
        command: script.path.clone(),
        mail_user: options.mail_user.clone().unwrap_or_default(),
        mail_on: options.mail_type.unwrap_or_default(),
    };
    if job_notes == JobAnnotations::default() { None } else { Some(Box::new(job_notes)) }
}

/// The value of a variable that is set only if it is true.
/// Whether a line has a step that keeps what an earlier run of the script has finished.
fn skips_work(line: &str) -> bool {
    line.contains("--skip-if-done") || line.contains("dcrun ") && line.contains(" --continue")
}

fn flag_value(is_on: bool) -> Option<String> {
    if is_on { Some("1".to_owned()) } else { None }
}

/// Returns the `SLURM_*` environment variables through which srun inherits the batch script's options.
fn srun_default_variables(options: &BatchOptions) -> [(&'static str, Option<String>); 13] {
    let megabytes = |given: &String| Some((dc_model::syntax::size::parse(given).ok()? >> 20).to_string());
    let [distribution, plane_size] = options.distribution_variables();
    let one_thread = flag_value(options.uses_one_thread_per_core());
    [
        (dc_model::slurm::NO_KILL_VARIABLE, flag_value(options.no_kill == Some(true))),
        ("SLURM_OVERCOMMIT", flag_value(options.slurm_only.overcommits)),
        ("SLURM_HINT", options.hint.clone()),
        ("SLURM_THREADS_PER_CORE", options.threads_per_core.clone().or(one_thread)),
        ("SLURM_NTASKS_PER_CORE", options.ntasks_per_core.clone()),
        ("SLURM_DISTRIBUTION", distribution),
        ("SLURM_DIST_PLANESIZE", plane_size),
        ("SLURM_GPU_BIND", options.gpu_bind.clone()),
        (dc_model::syntax::mem_bind::MEM_BIND_VARIABLE, options.slurm_only.mem_bind.clone()),
        ("SLURM_NTASKS_PER_GPU", options.ntasks_per_gpu.map(|count| count.to_string())),
        ("SLURM_CPUS_PER_GPU", options.cpus_per_gpu.map(|count| count.to_string())),
        ("SLURM_MEM_PER_GPU", options.mem_per_gpu.as_ref().and_then(megabytes)),
        ("SLURM_OPEN_MODE", options.open_mode.map(|mode| mode.keyword()[..1].to_owned())),
    ]
}

/// Removes the environment variables that describe the enclosing job, when a script is submitted from inside another
/// job.
fn remove_outer_job_variables(vars: &mut Vec<(OsString, OsString)>, options: &BatchOptions) {
    if vars.iter().any(|(name, _)| name == "DC_JOB_ID") {
        let outer = srun_default_variables(options).map(|(name, _)| name);
        vars.retain(|(name, _)| !outer.iter().chain(&["SLURM_RESTART_COUNT"]).any(|outer| name == outer));
    }
}
