//! The tag in every rank's environment, inherited by its children: job, subtask and attempt. A process that has changed
//! its environment may have lost the tag.

use dc_model::{Attempt, JobUuid, SubtaskId};
use nix::unistd::Pid;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How long an exec may take.
const EXEC_TIME_MAX: Duration = Duration::from_millis(20);

/// The variable with the job's uuid.
pub const JOB_UUID_VARIABLE: &str = "DC_JOB_UUID";
/// The variable with the job's directory.
pub const SPOOL_VARIABLE: &str = "DC_SPOOL";
/// The variable with the job's directory on a node, if [`SPOOL_VARIABLE`] names one that all nodes share.
pub const NODE_SPOOL_VARIABLE: &str = "DC_NODE_SPOOL";
/// All variables of a tag.
pub const TAG_VARIABLES: [&str; 3] = [JOB_UUID_VARIABLE, "DC_SUBTASK", "DC_ATTEMPT"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProcessJobTag {
    pub job: JobUuid,
    /// The subtask, if the tag is a rank's.
    pub subtask: Option<SubtaskId>,
    /// The attempt, if the tag is a rank's.
    pub attempt: Option<Attempt>,
}

/// The tag of a process, if it has a readable one.
#[must_use]
pub fn read_tag(pid: Pid) -> Option<ProcessJobTag> {
    parse(&environment(pid)?)
}

/// The initial environment of a process. It is briefly empty during an exec, like the arguments, and is then read
/// again.
fn environment(pid: Pid) -> Option<Vec<u8>> {
    let read = |name: &str| std::fs::read(format!("/proc/{pid}/{name}")).ok();
    let started = Instant::now();
    loop {
        let environ = read("environ")?;
        // Kernel threads and zombies have no executable.
        let is_in_exec = || {
            read("cmdline").is_some_and(|arguments| arguments.is_empty())
                && std::fs::read_link(format!("/proc/{pid}/exe")).is_ok()
        };
        if !environ.is_empty() || started.elapsed() > EXEC_TIME_MAX || !is_in_exec() {
            return Some(environ);
        }
        std::thread::yield_now();
    }
}

/// The directory of the starter that a process descends from.
#[must_use]
pub fn spool_of(pid: Pid) -> Option<PathBuf> {
    let environ = environment(pid)?;
    let value = |name: &str| {
        environ.split(|b| *b == 0).find_map(|entry| entry.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
    };
    value(NODE_SPOOL_VARIABLE)
        .or_else(|| value(SPOOL_VARIABLE))
        .map(|value| PathBuf::from(OsStr::from_bytes(value)))
}

fn parse(environ: &[u8]) -> Option<ProcessJobTag> {
    let value = |name: &[u8]| {
        environ
            .split(|b| *b == 0)
            .find_map(|entry| entry.strip_prefix(name))
            .and_then(|value| std::str::from_utf8(value).ok())
    };
    Some(ProcessJobTag {
        job: JobUuid::parse(value(b"DC_JOB_UUID=")?)?,
        subtask: value(b"DC_SUBTASK=").and_then(|v| v.parse().ok()).map(SubtaskId),
        attempt: value(b"DC_ATTEMPT=").and_then(|v| v.parse().ok()).map(Attempt),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_tag_is_parsed_from_environment() {
        let job = JobUuid([3; 16]);
        let text = format!("A=1\0DC_JOB_UUID={job}\0DC_SUBTASK=7\0DC_ATTEMPT=2\0");
        let tag = ProcessJobTag { job, subtask: Some(SubtaskId(7)), attempt: Some(Attempt(2)) };
        assert_eq!(parse(text.as_bytes()), Some(tag));
        assert_eq!(parse(b"A=1\0"), None);
        assert_eq!(parse(b"DC_JOB_UUID=\xff\0"), None);
        assert_eq!(parse(b""), None);
    }
}
