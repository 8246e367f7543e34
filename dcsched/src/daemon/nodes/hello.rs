//! The `Hello` frame, which describes a job to its starter.

use dc_model::job::{JobRecord, RunInputs};
use dc_model::node::tmpdir;
use dc_model::wire::{StarterHello, StarterPlacement};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Whether a job is limited by the `--mem` of a batch script: its own, or that of the script whose step it is.
#[derive(Clone, Copy, Debug)]
pub enum ScriptMemoryLimit {
    None,
    /// The job is a script or an array.
    Own,
    /// The job is one of dcrun without `--mem`. Its ranks on a node have their queue's maximum together, unless that is 0.
    OfQueue {
        joint_bytes: u64,
    },
    /// The job is a step of a script with this memory, and has a limit of its own unless that is 0.
    OfParent(dc_model::wire::ScriptMemory, u64),
}

/// What the scheduler adds to a job's description for its starter.
#[derive(Clone, Copy, Default, Debug)]
pub struct HelloSettings<'a> {
    /// The base of a script's TMPDIR, unless its user has named one.
    pub tmp_dir: Option<&'a Path>,
    pub grace_max_ms: u64,
    pub silence_look_ms: u32,
}

/// Tells a script's starter to leave TMPDIR alone, if the user has set it and not the script that has submitted this one.
fn keep_own_tmpdir(env: &mut Vec<Vec<u8>>) {
    let Some(given) = tmpdir::env_value(env, "TMPDIR").filter(|given| !given.is_empty()) else { return };
    let of_outer_script = tmpdir::env_value(env, tmpdir::TMPDIR_VARIABLES[0]);
    let is_inherited = matches!(of_outer_script, Some(directory) if given.starts_with(directory));
    if !is_inherited && tmpdir::env_value(env, tmpdir::KEEP_TMPDIR_VARIABLE).is_none() {
        env.push(format!("{}=1", tmpdir::KEEP_TMPDIR_VARIABLE).into_bytes());
    }
}

/// Encodes the `Hello` frame that a job's starter receives first. Its spool path is empty where each node has a
/// directory of its own. `fresh` means the job's first starter on this node; `place` is the starter's place in the job.
#[must_use]
pub fn encode_starter_hello(
    record: &JobRecord,
    inputs: &RunInputs,
    fresh: bool,
    place: Option<StarterPlacement>,
    memory: ScriptMemoryLimit,
    settings: HelloSettings<'_>,
) -> Vec<u8> {
    let HelloSettings { tmp_dir, grace_max_ms, silence_look_ms } = settings;
    let mut hello =
        StarterHello::from_record(record, Path::new(OsStr::from_bytes(&inputs.shared_directory)), inputs);
    hello.streams.is_first_open = fresh;
    hello.placement = place;
    if hello.grace_ms > grace_max_ms {
        // Processes that a rank leaves behind are within the job's time limit, so they keep the whole time.
        hello.host.linger_ms = std::mem::replace(&mut hello.grace_ms, grace_max_ms);
    }
    if matches!(memory, ScriptMemoryLimit::Own) {
        // A script may have no time limit, and often leaves a monitor loop.
        hello.host.linger_ms = hello.host.linger_ms.min(dc_model::job::JobOptions::default().grace_ms);
    }
    if matches!(memory, ScriptMemoryLimit::Own) {
        keep_own_tmpdir(&mut hello.env);
    }
    if !matches!(memory, ScriptMemoryLimit::OfParent(..)) {
        tmpdir::strip_script_tmpdir(&mut hello.env);
    }
    match memory {
        ScriptMemoryLimit::None => {}
        ScriptMemoryLimit::OfQueue { joint_bytes } => hello.host.step_bytes = joint_bytes,
        ScriptMemoryLimit::Own => hello.host.is_script = true,
        ScriptMemoryLimit::OfParent(shared, own) => {
            hello.host.outer_job = Some(shared.script);
            hello.host.step_bytes =
                [shared.bytes, own].into_iter().filter(|bytes| *bytes > 0).min().unwrap_or(0);
            hello.host.script_memory = if shared.bytes > 0 { Some(shared) } else { None };
        }
    }
    if hello.host.is_script && tmpdir::env_value(&hello.env, "TMPDIR").is_none() {
        hello.env.extend(tmp_dir.map(|dir| [b"TMPDIR=", dir.as_os_str().as_bytes()].concat()));
    }
    hello.limits = record.limits.clone();
    hello.host.reports_usage = true;
    hello.host.silence_look_ms = silence_look_ms;
    hello.host.throttled_tasks = match &record.options.array {
        Some(array) if array.count() > hello.ranks => array.count(),
        _ => 0,
    };
    let mut frame = Vec::new();
    dc_model::wire::ToStarter::Hello(Box::new(hello)).encode(&mut frame);
    frame
}
