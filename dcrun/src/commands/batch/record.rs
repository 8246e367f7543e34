//! Builds the job record of a batch script. The job's kernel is a shell that writes the script into the job's directory
//! on the node, and then executes its interpreter.

use super::array::Tasks;
use super::layout::Layout;
use super::options::Options;
use super::script::Script;
use crate::commands::Failed;
use crate::run::request::grace_of;
use dc_client::environment::is_of_script;
use dc_client::{JobBuilder, new_uuid, run_inputs};
use dc_config::{CONFIG_VARIABLE, SCHEDULER_VARIABLE};
use dc_model::job::{
    FailurePolicy, JobOptions, JobRecord, OPENMP, OutputTo, RunInputs, StreamOptions, Subtasks,
};
use dc_model::pattern::Pattern;
use dc_model::resources::Counts;
use dc_model::{Bind, RestartOn, Subtask};
use dc_sys::files::{TMP_PREFIX, shown};
use nix::unistd::{User, getuid};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

const SHELL: &str = "/bin/sh";
const BASH: &str = "/bin/bash";
/// Linux's limit on one process argument, in bytes, including the final zero.
const ARGUMENT_BYTES_MAX: usize = 128 << 10;
/// The default file name pattern for a script's output.
const OUTPUT: &str = "dc-%j.out";
/// The PATH of a script that is submitted without one.
const PATH: &str = "/usr/local/bin:/usr/bin:/bin";
/// How far a node's clock may be behind this host's, in ns.
const CLOCKS_APART_NS: u64 = 1_000_000_000;

/// The directory and environment from which a script is submitted, and how its commands find the scheduler again.
pub struct From {
    pub cwd: PathBuf,
    pub vars: Vec<(OsString, OsString)>,
    /// The scheduler's address, if an option or a variable set it.
    pub scheduler: Option<String>,
    /// The dc.toml in use.
    pub config: Option<PathBuf>,
}

/// Builds the shell code that stores the script in a file and then executes its interpreter.
fn begin(script: &Script, exports: &str) -> Vec<u8> {
    if script.is_wrapped {
        return [exports.as_bytes(), &script.text].concat();
    }
    let (program, argument) = &script.interpreter;
    // The tasks of an array share the file, so it must appear atomically. Files with this prefix are removed with the
    // job.
    let (file, new) = (
        format!("\"$DC_SPOOL/{TMP_PREFIX}script\""),
        format!("\"$DC_SPOOL/{TMP_PREFIX}script.$DC_SUBTASK\""),
    );
    let mut text = format!("{exports}[ -s {file} ] || {{ printf %s ").into_bytes();
    text.extend(quoted(&script.text));
    text.extend(format!(" >{new} && command -p mv -f {new} {file}; }} || exit 125\nexec ").as_bytes());
    text.extend(quoted(program));
    if let Some(argument) = argument {
        text.push(b' ');
        text.extend(quoted(argument));
    }
    text.extend(format!(" {file} \"$@\"").as_bytes());
    text
}

/// Chooses the shell that runs [`bootstrap_code`], and its option. dash drops variables whose names it could not set
/// itself, such as exported functions. bash keeps them, and with `-p` does not even read them.
fn shell(script: &Script, env: &[(OsString, OsString)]) -> (&'static str, &'static str) {
    let is_plain = |name: &[u8]| {
        !name.first().is_some_and(u8::is_ascii_digit)
            && name.iter().all(|it| it.is_ascii_alphanumeric() || *it == b'_')
    };
    match env.iter().all(|(name, _)| is_plain(name.as_bytes())) || !Path::new(BASH).exists() {
        true => (SHELL, "-c"),
        false => (BASH, if script.is_wrapped { "-c" } else { "-pc" }),
    }
}

/// Quotes a word for any POSIX shell. Unlike `dc_model::shell::quoted`, never uses bash's `$'…'`.
fn quoted(text: &[u8]) -> Vec<u8> {
    let pieces: Vec<&[u8]> = text.split(|byte| *byte == b'\'').collect();
    [b"'", &pieces.join(&b"'\\''"[..])[..], b"'"].concat()
}

fn output(option: &str, given: &str, is_array: bool) -> Result<OutputTo, Failed> {
    let wrong = |error| Failed::own(format!("{option} {}: {error}", shown(given)));
    let pattern = Pattern::parse(given.as_bytes()).map_err(wrong)?;
    // In Slurm each task has its own job number, so scripts expect %j to give one file per task.
    let job = if is_array && !pattern.has_task() { "%A_%a" } else { "%j" };
    let given = given.split("%%").map(|piece| piece.replace("%j", job)).collect::<Vec<_>>().join("%%");
    Ok(if given == "/dev/null" { OutputTo::Nowhere } else { OutputTo::File(given.into()) })
}

/// Returns this process's environment, plus the variables that a login would set: cron sets few of them.
pub fn login_environment() -> Vec<(OsString, OsString)> {
    let mut vars: BTreeMap<OsString, OsString> = std::env::vars_os().collect();
    if let Ok(Some(user)) = User::from_uid(getuid()) {
        let name = OsString::from(user.name);
        for (variable, value) in [("HOME", user.dir.into()), ("USER", name.clone()), ("LOGNAME", name)] {
            vars.entry(variable.into()).or_insert(value);
        }
    }
    let path = vars.entry("PATH".into()).or_insert_with(|| PATH.into());
    if !std::env::split_paths(path).any(|dir| dir.join("dcrun").exists())
        && let Some(own) = std::env::current_exe().ok().as_deref().and_then(Path::parent)
    {
        path.extend([":".as_ref(), own.as_os_str()]);
    }
    vars.into_iter().collect()
}

fn environment(
    from: &From,
    options: &Options,
    layout: &Layout,
    name: &str,
) -> Result<Vec<(OsString, OsString)>, Failed> {
    let mut vars = super::variables::inherited(&from.vars);
    super::slurm::export(options.export.as_deref().unwrap_or("ALL"), &mut vars).map_err(Failed::own)?;
    // `--export=NAME` may have named one of the variables that dc sets for a script.
    vars.retain(|(name, _)| !is_of_script(name));
    if vars.iter().all(|(name, _)| name != "ENVIRONMENT") {
        vars.push(("ENVIRONMENT".into(), "BATCH".into()));
    }
    let mut set = |name: &str, value: OsString| {
        vars.retain(|(known, _)| known != name);
        vars.push((name.into(), value));
    };
    set("SLURM_SUBMIT_DIR", from.cwd.clone().into());
    super::variables::of_request(options, layout, name)
        .into_iter()
        .for_each(|(name, value)| set(name, value.into()));
    // The script may change its directory, so relative paths must be made absolute.
    from.scheduler.iter().for_each(|place| set(SCHEDULER_VARIABLE, place.into()));
    let relative = from.config.iter().filter(|path| path.is_relative());
    relative.for_each(|path| set(CONFIG_VARIABLE, from.cwd.join(path).into()));
    Ok(vars)
}

/// Builds the script's job record and its run inputs.
pub fn make(
    script: &Script,
    args: &[OsString],
    options: &Options,
    layout: &Layout,
    array: Option<&Tasks>,
    from: &From,
) -> Result<(JobRecord, RunInputs), Failed> {
    let job_name = options.job_name.as_ref().unwrap_or(&script.name);
    let env = environment(from, options, layout, job_name)?;
    let sets = |name: &&str| env.iter().any(|(set, _)| set == name);
    let mut exports = format!("export DC_NTASKS={} SLURM_TASK_PID=$$;", layout.tasks);
    if options.is_slurm {
        exports += ": \"${SLURM_JOB_ID:?is not set: the scheduler must be upgraded for sbatch}\";";
    }
    if sets(&"HOSTNAME") {
        exports += "read -r HOSTNAME </proc/sys/kernel/hostname;";
    }
    if layout.holds(array) {
        exports += "export DC_ALLOCATION=$DC_JOB_ID;";
    }
    if !OPENMP.iter().any(sets) {
        // dc's OpenMP settings are meant for a kernel, not for the programs that a script starts.
        exports += &format!("unset {};", OPENMP.join(" "));
    }
    exports.extend(array.map(Tasks::exports));
    let text = begin(script, &exports);
    if text.len() >= ARGUMENT_BYTES_MAX {
        return Err(Failed::own(format!(
            "{}: the script takes {} bytes, and a job has room for {ARGUMENT_BYTES_MAX}: have it read long data from a file",
            shown(&script.name),
            text.len()
        )));
    }
    let stdout = output("-o", options.output.as_deref().unwrap_or(OUTPUT), array.is_some())?;
    let stderr = options.error.as_deref().map(|given| output("-e", given, array.is_some())).transpose()?;
    // On a whole node the core count is the node's own, so the script is not bound to cores.
    let whole = layout.wants.cores == 0;
    let uuid = new_uuid().map_err(|error| Failed::own(format!("cannot generate a job id: {error}")))?;
    let name = |arg: &OsString| arg.as_bytes().to_vec();
    let (shell, option) = shell(script, &env);
    let argv = [b"sh".to_vec(), option.into(), text, script.name.clone().into_bytes()];
    let each = Subtask { mem_bytes: layout.mem_bytes, ..Subtask::plain(1, layout.wants.cores.max(1)) };
    let task_ns = layout.wants.time_limit_ns.filter(|_| array.is_some());
    let grace = from.vars.iter().find(|(name, _)| name == "DC_GRACE").map(|(_, given)| grace_of(given));
    let grace_ms =
        grace.transpose().map_err(|why| Failed::own(why.to_string()))?.map(|grace| grace.as_millis() as u64);
    let job_options = JobOptions {
        grace_ms: grace_ms.unwrap_or(JobOptions::default().grace_ms),
        ranks: array.map_or(1, |array| layout.at_once(array)),
        array: array.map(|array| array.indices.clone()),
        bind: whole.then_some(Bind::None),
        resources: if layout.holds(array) { Counts::NONE } else { layout.wants.resources.clone() },
        cores: layout.wants.cores.max(1),
        streams: StreamOptions {
            stderr: Some(stderr.unwrap_or_else(|| stdout.clone())),
            stdout: Some(stdout),
            ..StreamOptions::default()
        },
        failure: FailurePolicy {
            restarts: 0,
            restart_on: RestartOn::NONE,
            keep_going: array.is_some(),
            subtask_time_s: task_ns.map(|ns| u32::try_from(ns.div_ceil(1_000_000_000)).unwrap_or(u32::MAX)),
            ..FailurePolicy::default()
        },
        ..JobOptions::default()
    };
    let subtasks = match array {
        Some(array) => array.subtasks(&each),
        None => Subtasks::from_list([each]).unwrap_or_default(),
    };
    let argv = argv.into_iter().chain(args.iter().map(name)).collect();
    let cwd = from.cwd.join(options.chdir.as_deref().unwrap_or_default());
    let record = JobBuilder::new(uuid, dc_sys::hash::identify(Path::new(shell))?, argv, cwd)
        .name(Some(job_name.clone()))
        .process(&env, dc_host::limits::own())
        .options(job_options)
        .work(subtasks, None)
        .build();
    let inputs = RunInputs {
        since_ns: now_ns().saturating_sub(CLOCKS_APART_NS),
        notify: options.notify.clone().unwrap_or_default().into_bytes(),
        ..run_inputs(&record, RunInputs::default().stdin)
    };
    Ok((record, inputs))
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
    fn any_script_reaches_its_interpreter() {
        let run = |text: &[u8], interpreter: (&str, Option<&str>)| {
            let dir = tempfile::tempdir().unwrap();
            let script = Script {
                is_wrapped: false,
                name: "job".to_owned(),
                path: String::new(),
                text: text.to_vec(),
                interpreter: (interpreter.0.into(), interpreter.1.map(Into::into)),
            };
            let mut command = Command::new(SHELL);
            command
                .arg("-c")
                .arg(OsStr::from_bytes(&begin(&script, "export N=4;")))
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
