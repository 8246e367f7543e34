//! The tag in every rank's environment, inherited by its children: job, subtask and attempt. A process that has changed
//! its environment may have lost the tag.

use dc_model::{Attempt, JobUuid, SubtaskId};
use nix::unistd::Pid;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The longest wait for a process in the middle of an exec to show its environment in /proc.
const EXEC_TIME_MAX: Duration = Duration::from_millis(20);

/// The environment variable that holds the job's uuid.
pub const JOB_UUID_VARIABLE: &str = "DC_JOB_UUID";
/// The environment variable that holds the path of the job's directory.
pub const SPOOL_VARIABLE: &str = "DC_SPOOL";
/// The environment variable that holds the job's directory on a node, if [`SPOOL_VARIABLE`] names one that all nodes
/// share.
pub const NODE_SPOOL_VARIABLE: &str = "DC_NODE_SPOOL";
/// The environment variables that tag a process with its job, subtask and attempt.
pub const TAG_VARIABLES: [&str; 3] = [JOB_UUID_VARIABLE, "DC_SUBTASK", "DC_ATTEMPT"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProcessJobTag {
    pub job: JobUuid,
    /// The subtask, if the process is a rank or descends from one.
    pub subtask: Option<SubtaskId>,
    /// The attempt, if the process is a rank or descends from one.
    pub attempt: Option<Attempt>,
}

/// Reads a process's job, subtask and attempt from its environment; `None` if it has no job or cannot be read.
#[must_use]
pub fn read_job_tag(pid: Pid) -> Option<ProcessJobTag> {
    parse_job_tag(&read_process_environment(pid)?)
}

/// The initial environment of a process. It is briefly empty during an exec, like the arguments, and is then read
/// again.
fn read_process_environment(pid: Pid) -> Option<Vec<u8>> {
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

/// Reads from a process's environment the spool directory of the starter that it descends from.
#[must_use]
pub fn spool_dir_of_process(pid: Pid) -> Option<PathBuf> {
    let environ = read_process_environment(pid)?;
    let value = |name: &str| {
        environ.split(|b| *b == 0).find_map(|entry| entry.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
    };
    value(NODE_SPOOL_VARIABLE)
        .or_else(|| value(SPOOL_VARIABLE))
        .map(|value| PathBuf::from(OsStr::from_bytes(value)))
}

fn parse_job_tag(environ: &[u8]) -> Option<ProcessJobTag> {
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
        assert_eq!(parse_job_tag(text.as_bytes()), Some(tag));
        assert_eq!(parse_job_tag(b"A=1\0"), None);
        assert_eq!(parse_job_tag(b"DC_JOB_UUID=\xff\0"), None);
        assert_eq!(parse_job_tag(b""), None);
    }
}
