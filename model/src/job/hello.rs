//! Builds a starter's first message from the job record.

use super::{JobOptions, JobRecord, OutputTo, RunInputs, Source};
use crate::Bind;
use crate::pattern::Pattern;
use crate::wire::{Enforced, Hello, Host, OpenMp, Sink, StreamPlan};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Variables that configure OpenMP's use of CPUs: if the user sets one of them, dc sets none.
pub const OPENMP: [&str; 3] = ["OMP_NUM_THREADS", "OMP_PLACES", "OMP_PROC_BIND"];

impl Hello {
    /// For a starter whose directory of the job is `spool`. Assumes that it is not the job's first
    /// (`streams.fresh`) and runs with the job's limits already (`limits`); the caller may change both.
    #[must_use]
    pub fn of(record: &JobRecord, spool: &Path, inputs: &RunInputs) -> Self {
        let options = &record.options;
        let (stdout, stderr) = sinks(options);
        Self {
            job: record.uuid,
            spool: spool.as_os_str().as_bytes().to_vec(),
            cwd: record.cwd.as_os_str().as_bytes().to_vec(),
            program: record.kernel.path.as_os_str().as_bytes().to_vec(),
            argv: record.argv.clone(),
            env: environment(record),
            ranks: options.ranks,
            grace_ms: options.grace_ms,
            openmp: match &options.bind {
                _ if record.sets_openmp() => OpenMp::Untold,
                Some(Bind::Numa | Bind::Socket) => OpenMp::OnePlace,
                _ => OpenMp::Places,
            },
            streams: StreamPlan {
                stdout,
                stderr,
                stdin: inputs.stdin.clone(),
                unbuffered: options.streams.unbuffered,
                label: options.label,
                lanes_are_subtasks: options.ranks == record.subtasks.len(),
                fresh: false,
                since_ns: inputs.since_ns,
                name: record.name.as_bytes().to_vec(),
                user: inputs.user.clone(),
            },
            limits: None,
            place: None,
            host: Host {
                enforced: Enforced {
                    memory: record.options.failure.growth.of_memory(),
                    ..Enforced::default()
                },
                ..Host::default()
            },
        }
    }
}

/// The user's environment, with the variables that are the same for all ranks.
fn environment(record: &JobRecord) -> Vec<Vec<u8>> {
    let mut env = record.env.clone();
    let mut set = |name: &str, value: &[u8]| env.push([name.as_bytes(), b"=", value].concat());
    set("DC_JOB_NAME", record.name.as_bytes());
    set("DC_SUBTASKS_TOTAL", record.subtasks.len().to_string().as_bytes());
    if let Some(domain) = &record.domain {
        let merges_grid = record.options.merges.iter().any(|merge| merge.kind.is_grid());
        domain.variables(merges_grid).iter().for_each(|(name, value)| set(name, value));
    }
    env
}

/// The targets of standard output and standard error.
fn sinks(options: &JobOptions) -> (Sink, Sink) {
    let sink = |to: &Option<OutputTo>| match to {
        None => Sink::Dcrun,
        Some(OutputTo::Nowhere) => Sink::Null,
        Some(OutputTo::File(pattern)) => Sink::File(pattern.clone()),
    };
    let streams = &options.streams;
    let stdout = if streams.result_stdout { Sink::Result } else { sink(&streams.stdout) };
    (stdout, sink(&streams.stderr))
}

impl JobRecord {
    /// Whether a file name pattern contains the user's name.
    #[must_use]
    pub fn names_user(&self, stdin: &Source) -> bool {
        let (stdout, stderr) = sinks(&self.options);
        let outputs = [&stdout, &stderr].into_iter().filter_map(|sink| match sink {
            Sink::File(pattern) => Some(pattern),
            _ => None,
        });
        let input = match stdin {
            Source::File(pattern) => Some(pattern),
            _ => None,
        };
        outputs.chain(input).filter_map(|text| Pattern::parse(text).ok()).any(|pattern| pattern.has_user())
    }

    /// Whether the job's environment sets a variable of [`OPENMP`].
    fn sets_openmp(&self) -> bool {
        let sets = |var: &[u8]| OPENMP.iter().any(|name| var.starts_with(&[name.as_bytes(), b"="].concat()));
        self.env.iter().any(|var| sets(var))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::JobUuid;
    use crate::job::{ContentHash, FileIdentity, Subtasks};

    fn record() -> JobRecord {
        JobRecord {
            uuid: JobUuid([7; 16]),
            name: "sample".to_owned(),
            kernel: FileIdentity { path: "/k".into(), len_bytes: 1, hash: ContentHash(1) },
            programs: Vec::new(),
            argv: vec![b"k".to_vec()],
            cwd: "/w".into(),
            env: vec![b"A=b".to_vec()],
            limits: None,
            options: JobOptions { ranks: 2, grace_ms: 7, label: true, ..JobOptions::default() },
            domain: None,
            subtasks: Subtasks::plain(3, 1, 1).unwrap_or_default(),
        }
    }

    #[test]
    fn a_hello_is_made_of_the_record() {
        let mut job = record();
        let hello = Hello::of(&job, Path::new("/s"), &RunInputs::default());
        assert_eq!((hello.spool.as_slice(), hello.cwd.as_slice()), (&b"/s"[..], &b"/w"[..]));
        assert_eq!((hello.grace_ms, hello.openmp, hello.ranks), (7, OpenMp::Places, 2));
        assert!(hello.env.contains(&b"A=b".to_vec()) && hello.env.contains(&b"DC_SUBTASKS_TOTAL=3".to_vec()));
        assert!(hello.streams.label && !hello.streams.fresh && !hello.streams.lanes_are_subtasks);
        assert_eq!(hello.limits, None);
        job.env.push(b"OMP_PLACES=threads".to_vec());
        assert_eq!(Hello::of(&job, Path::new("/s"), &RunInputs::default()).openmp, OpenMp::Untold);
    }

    #[test]
    fn the_user_is_asked_for_only_by_a_pattern() {
        let mut job = record();
        assert!(!job.names_user(&Source::Null));
        assert!(job.names_user(&Source::File(b"in-%u".to_vec())));
        job.options.streams.stdout = Some(OutputTo::File(b"out-%u".to_vec()));
        assert!(job.names_user(&Source::Null));
        // With standard output as the result, its pattern is ignored.
        job.options.streams.result_stdout = true;
        assert!(!job.names_user(&Source::Null));
    }
}
