//! Builds the job record of a batch script. The job's kernel is a shell that writes the script into the job's directory
//! on the node, and then executes its interpreter.

use super::array::BatchArray;
use super::options::BatchOptions;
use super::script::BatchScript;
use super::shape::ScriptResources;
use crate::CliError;
use dc_client::environment::is_script_job_variable;
use dc_client::{JobBuilder, new_uuid, run_inputs};
use dc_config::{CONFIG_VARIABLE, SCHEDULER_VARIABLE};
use dc_model::job::script::{shell_code_for_command, shell_code_for_script};
use dc_model::job::{
    FailurePolicy, JobOptions, JobRecord, JobSubtasks, OPENMP_VARIABLES, OutputTarget, RunInputs,
    StreamOptions,
};
use dc_model::syntax::pattern::FilePattern;
use dc_model::{CpuBind, RestartCauseSet, Subtask};
use dc_sys::files::{TMP_PREFIX, escaped};
use dcrun_run::request::parse_grace;
use nix::unistd::{User, getuid};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

const SH_PATH: &str = "/bin/sh";
const BASH_PATH: &str = "/bin/bash";
/// Linux's limit on one process argument, in bytes, including the final zero.
const ARGUMENT_BYTES_MAX: usize = 128 << 10;
/// The default file name pattern for a script's output.
const DEFAULT_OUTPUT_PATTERN: &str = "dc-%j.out";
/// The PATH of a script that is submitted without one.
const DEFAULT_PATH: &str = "/usr/local/bin:/usr/bin:/bin";
/// How far a node's clock may be behind this host's, in ns.
const MAX_CLOCK_SKEW_NS: u64 = 1_000_000_000;

/// The directory and environment from which a script is submitted, and how its commands find the scheduler again.
pub struct SubmitContext {
    pub cwd: PathBuf,
    pub vars: Vec<(OsString, OsString)>,
    /// The scheduler's address, if an option or a variable set it.
    pub scheduler: Option<String>,
    /// The dc.toml in use.
    pub config: Option<PathBuf>,
}

/// Builds the shell code that stores the script in a file and then executes its interpreter.
fn bootstrap_shell_code(script: &BatchScript, exports: &str) -> Vec<u8> {
    if script.is_wrapped {
        return shell_code_for_command(exports, &script.text);
    }
    let (program, argument) = &script.interpreter;
    let interpreter: Vec<&[u8]> = [program].into_iter().chain(argument).map(Vec::as_slice).collect();
    // Files with this prefix are removed with the job.
    shell_code_for_script(exports, &format!("{TMP_PREFIX}script"), &script.text, &interpreter)
}

/// Chooses the shell that runs [`bootstrap_shell_code`], and its option. dash drops variables whose names it could not set
/// itself, such as exported functions. bash keeps them, and with `-p` does not even read them.
fn choose_bootstrap_shell(
    script: &BatchScript,
    env: &[(OsString, OsString)],
) -> (&'static str, &'static str) {
    let is_plain = |name: &[u8]| {
        !name.first().is_some_and(u8::is_ascii_digit)
            && name.iter().all(|it| it.is_ascii_alphanumeric() || *it == b'_')
    };
    match env.iter().all(|(name, _)| is_plain(name.as_bytes())) || !Path::new(BASH_PATH).exists() {
        true => (SH_PATH, "-c"),
        false => (BASH_PATH, if script.is_wrapped { "-c" } else { "-pc" }),
    }
}

fn parse_output_option(option: &str, given: &str, is_array: bool) -> Result<OutputTarget, CliError> {
    let wrong = |error| CliError::message(format!("{option} {}: {error}", escaped(given)));
    let pattern = FilePattern::parse(given.as_bytes()).map_err(wrong)?;
    // In Slurm each task has its own job number, so scripts expect %j to give one file per task.
    let job = if is_array && !pattern.is_per_array_task() { "%A_%a" } else { "%j" };
    let given = given.split("%%").map(|piece| piece.replace("%j", job)).collect::<Vec<_>>().join("%%");
    Ok(if given == "/dev/null" { OutputTarget::Nowhere } else { OutputTarget::File(given.into()) })
}

/// Returns this process's environment, plus the variables that a login would set: cron sets few of them.
pub fn login_environment() -> Vec<(OsString, OsString)> {
    let mut vars: BTreeMap<OsString, OsString> = std::env::vars_os().collect();
    vars.remove(std::ffi::OsStr::new(dcrun_run::process_env::ORDER_VARIABLE));
    if let Ok(Some(user)) = User::from_uid(getuid()) {
        let name = OsString::from(user.name);
        for (variable, value) in [("HOME", user.dir.into()), ("USER", name.clone()), ("LOGNAME", name)] {
            vars.entry(variable.into()).or_insert(value);
        }
    }
    let path = vars.entry("PATH".into()).or_insert_with(|| DEFAULT_PATH.into());
    if !std::env::split_paths(path).any(|dir| dir.join("dcrun").exists())
        && let Some(own) = std::env::current_exe().ok().as_deref().and_then(Path::parent)
    {
        path.extend([":".as_ref(), own.as_os_str()]);
    }
    vars.into_iter().collect()
}

fn script_environment(
    from: &SubmitContext,
    options: &BatchOptions,
    name: &str,
) -> Result<Vec<(OsString, OsString)>, CliError> {
    let mut vars = super::variables::inherited_variables(&from.vars);
    super::sbatch_compat::apply_export_option(options.export.as_deref().unwrap_or("ALL"), &mut vars)
        .map_err(CliError::message)?;
    // `--export=NAME` may have named one of the variables that dc sets for a script.
    vars.retain(|(name, _)| !is_script_job_variable(name));
    if vars.iter().all(|(name, _)| name != "ENVIRONMENT") {
        vars.push(("ENVIRONMENT".into(), "BATCH".into()));
    }
    let mut set = |name: &str, value: OsString| {
        vars.retain(|(known, _)| known != name);
        vars.push((name.into(), value));
    };
    set("SLURM_SUBMIT_DIR", from.cwd.clone().into());
    for (name, value) in super::variables::slurm_request_variables(options, name) {
        set(name, value.into());
    }
    // The script may change its directory, so relative paths must be made absolute.
    from.scheduler.iter().for_each(|place| set(SCHEDULER_VARIABLE, place.into()));
    let relative = from.config.iter().filter(|path| path.is_relative());
    relative.for_each(|path| set(CONFIG_VARIABLE, from.cwd.join(path).into()));
    Ok(vars)
}

/// Builds the script's job record, its run inputs, and the shell code that sets its variables.
pub(crate) fn build_job_record(
    script: &BatchScript,
    args: &[OsString],
    options: &BatchOptions,
    asked: &ScriptResources,
    array: Option<&BatchArray>,
    from: &SubmitContext,
) -> Result<(JobRecord, RunInputs, String), CliError> {
    let job_name = options.job_name.as_ref().unwrap_or(&script.name);
    let env = script_environment(from, options, job_name)?;
    let sets = |name: &&str| env.iter().any(|(set, _)| set == name);
    let mut exports = "export DC_NTASKS=${SLURM_NTASKS:-$SLURM_NNODES} SLURM_TASK_PID=$$;".to_owned();
    if !options.is_slurm {
        // A dcbatch script may rely on SLURM_NTASKS without having asked for tasks.
        exports += "export SLURM_NTASKS=$DC_NTASKS SLURM_NPROCS=$DC_NTASKS;";
    }
    if options.restart_files.first_given().is_some() {
        // A step that goes on from the restart files does not write its earlier output again.
        exports += "[ \"$DC_ATTEMPT\" = 1 ] || export SLURM_OPEN_MODE=${SLURM_OPEN_MODE:-a};";
    }
    if sets(&"HOSTNAME") {
        exports += "read -r HOSTNAME </proc/sys/kernel/hostname;";
    }
    if !OPENMP_VARIABLES.iter().any(sets) {
        // dc's OpenMP settings are meant for a kernel, not for the programs that a script starts.
        exports += &format!("unset {};", OPENMP_VARIABLES.join(" "));
    }
    exports.extend(array.map(BatchArray::export_command));
    let text = bootstrap_shell_code(script, &exports);
    if text.len() >= ARGUMENT_BYTES_MAX {
        return Err(CliError::message(format!(
            "{}: the script takes {} bytes, and a job has room for {ARGUMENT_BYTES_MAX}: have it read long data from a file",
            escaped(&script.name),
            text.len()
        )));
    }
    let stdout = parse_output_option(
        "-o",
        options.output.as_deref().unwrap_or(DEFAULT_OUTPUT_PATTERN),
        array.is_some(),
    )?;
    let stderr = options
        .error
        .as_deref()
        .map(|given| parse_output_option("-e", given, array.is_some()))
        .transpose()?;

    let uuid = new_uuid().map_err(|error| CliError::message(format!("cannot generate a job id: {error}")))?;
    let name = |arg: &OsString| arg.as_bytes().to_vec();
    // An image need not have bash.
    let (shell, option) =
        if options.container.is_given() { (SH_PATH, "-c") } else { choose_bootstrap_shell(script, &env) };
    let argv = [b"sh".to_vec(), option.into(), text, script.name.clone().into_bytes()];
    let each = Subtask::unnamed(1, 1);
    let task_ns = asked.time_limit_ns.filter(|_| array.is_some());
    let grace = from.vars.iter().find(|(name, _)| name == "DC_GRACE").map(|(_, given)| parse_grace(given));
    let grace_ms = grace
        .transpose()
        .map_err(|why| CliError::message(why.to_string()))?
        .map(|grace| grace.as_millis() as u64);
    let ranks = match array {
        Some(array) => array.max_concurrent_tasks(),
        None => 1,
    };

    let job_options = JobOptions {
        grace_ms: grace_ms.unwrap_or(JobOptions::default().grace_ms),
        ranks,
        array: array.map(|array| array.indices.clone()),
        // On a whole node the core count is the node's own, so the script is not bound to cores.
        bind: if asked.shape.is_exclusive { Some(CpuBind::None) } else { None },
        cores: 1,
        streams: StreamOptions {
            stderr: Some(stderr.unwrap_or_else(|| stdout.clone())),
            stdout: Some(stdout),
            ..StreamOptions::default()
        },
        failure: FailurePolicy {
            restarts: 0,
            restart_on: RestartCauseSet::NONE,
            keep_going: array.is_some(),
            subtask_time_s: task_ns.map(|ns| u32::try_from(ns.div_ceil(1_000_000_000)).unwrap_or(u32::MAX)),
            ..FailurePolicy::default()
        },
        ..JobOptions::default()
    };
    let subtasks = match array {
        Some(array) => array.subtasks(&each),
        None => JobSubtasks::from_list([each]).unwrap_or_default(),
    };
    let argv = argv.into_iter().chain(args.iter().map(name)).collect();
    let cwd = from.cwd.join(options.chdir.as_deref().unwrap_or_default());
    let record = JobBuilder::new(uuid, dc_sys::hash::identify_file(Path::new(shell))?, argv, cwd)
        .name(Some(job_name.clone()))
        .environment_and_limits(&env, dc_host::limits::current_limits())
        .options(job_options)
        .subtasks_and_domain(subtasks, None)
        .build();
    let inputs = RunInputs {
        since_ns: now_ns().saturating_sub(MAX_CLOCK_SKEW_NS),
        notify_command: options.notify.clone().unwrap_or_default().into_bytes(),
        ..run_inputs(&record, RunInputs::default().stdin)
    };
    Ok((record, inputs, exports))
}

fn now_ns() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsStr;
    use std::process::Command;

    #[test]
    fn bootstrap_passes_script_and_arguments_to_interpreter() {
        let run = |text: &[u8], interpreter: (&str, Option<&str>)| {
            let dir = tempfile::tempdir().unwrap();
            let script = BatchScript {
                is_wrapped: false,
                name: "job".to_owned(),
                path: String::new(),
                text: text.to_vec(),
                interpreter: (interpreter.0.into(), interpreter.1.map(Into::into)),
            };
            let mut command = Command::new(SH_PATH);
            command
                .arg("-c")
                .arg(OsStr::from_bytes(&bootstrap_shell_code(&script, "export N=4;")))
                .args(["job", "a b", "c"]);
            let done = command.env("DC_SPOOL", dir.path()).env("DC_JOB_ID", "7").output().unwrap();
            assert!(done.stderr.is_empty(), "{done:?}");
            done.stdout
        };
        let text = b"#!/bin/bash\nprintf '%s|' \"$@\" $DC_JOB_ID $N 'it'\\''s' \\\\ %s\n# \xff\n";
        assert_eq!(run(text, ("/bin/bash", None)), b"a b|c|7|4|it's|\\|%s|");
        let text = b"#!/bin/sh -e\nfalse\necho not here\n";
        assert_eq!(run(text, ("/bin/sh", Some("-e"))), b"");
    }
}
