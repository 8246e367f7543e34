//! Builds a starter's first message from the job record.

use super::{JobOptions, JobRecord, NodeOptions, OutputTo, RunInputs, Source};
use crate::Bind;
use crate::pattern::Pattern;
use crate::wire::{Enforced, Hello, Host, OpenMp, Sink, StreamPlan};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Variables that configure OpenMP's use of CPUs: if the user sets one of them, dc sets none.
pub const OPENMP: [&str; 3] = ["OMP_NUM_THREADS", "OMP_PLACES", "OMP_PROC_BIND"];

impl Hello {
    /// Builds the message for a starter whose job directory is `spool`. Assumes that the starter is not the job's first
    /// (`streams.is_first_open`) and already runs with the job's limits (`limits`); the caller may change both.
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
            options: NodeOptions {
                protects_files: options.failure.protects_files,
                watches_launchers: options.failure.protects_launched_mpi,
                ..options.node.clone()
            },
            broadcast_dir: None,
            ranks: options.ranks,
            grace_ms: options.grace_ms,
            openmp: match &options.bind {
                _ if options.is_step || record.sets_openmp() => OpenMp::Untold,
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

    /// The environment that all ranks share: `env`, plus the variables that encode `options` and `broadcast_dir`.
    #[must_use]
    pub fn variables(&self) -> Vec<Vec<u8>> {
        self.options.in_hello(&self.env, self.broadcast_dir.as_deref()).into_iter().map(Into::into).collect()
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

    /// Whether the job's environment sets one of [`OPENMP_VARIABLES`].
    fn sets_openmp(&self) -> bool {
        let sets = |var: &[u8]| OPENMP.iter().any(|name| var.starts_with(&[name.as_bytes(), b"="].concat()));
        self.env.iter().any(|var| sets(var))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::JobUuid;
    use crate::cluster::files::JobFile;
    use crate::job::{ContentHash, FileIdentity, Lists, Subtasks};
    use crate::wire::ToStarter;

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

    fn sent(hello: Hello) -> (Vec<u8>, Hello) {
        let mut frame = Vec::new();
        ToStarter::Hello(Box::new(hello)).encode(&mut frame);
        let Ok(ToStarter::Hello(hello)) = ToStarter::decode(frame[4], &frame[5..]) else {
            panic!("no hello")
        };
        (frame, *hello)
    }

    /// Whether `bytes` contains these entries encoded as a list.
    fn has_list(bytes: &[u8], entries: &[&str]) -> bool {
        let mut w = crate::codec::Writer::new();
        w.u32(entries.len() as u32);
        entries.iter().for_each(|entry| w.bytes(entry.as_bytes()));
        bytes.windows(w.bytes.len()).any(|window| window == w.bytes)
    }

    #[test]
    fn options_of_nodes_are_encoded_as_variables() {
        let mut job = record();
        let broadcast = vec![JobFile { hash: [0xa7; 32], is_kernel: true, name: "k".into() }];
        job.options.node =
            NodeOptions { compat_env: true, broadcast, resumed_job: Some(12), ..NodeOptions::default() };
        let list = format!("DC_BCAST_FILES={}:k:k", "a7".repeat(32));
        let stored = ["A=b", "DC_COMPAT_ENV=1", &list, "DC_RESUMED_JOB=12"];
        let bytes = job.encode_behind(0);
        assert!(has_list(&bytes, &stored));
        assert_eq!(JobRecord::decode(job.uuid, &bytes, Lists::All).as_ref(), Ok(&job));
        assert!(
            has_list(&job.of_node().encode_behind(0), &[]) && job.of_node().options.node.broadcast.is_empty()
        );

        let mut hello = Hello::of(&job, Path::new("/s"), &RunInputs::default());
        hello.broadcast_dir = Some(b"/s/bcast".to_vec());
        let all =
            [&stored[..], &["DC_JOB_NAME=sample", "DC_SUBTASKS_TOTAL=3", "DC_BCAST_DIR=/s/bcast"]].concat();
        let (frame, received) = sent(hello.clone());
        assert!(has_list(&frame, &all));
        assert_eq!(received, hello);
        assert_eq!(received.variables(), all.iter().map(|var| var.as_bytes()).collect::<Vec<_>>());
    }

    #[test]
    fn a_users_variable_sets_no_option() {
        let mut job = record();
        let list = format!("DC_BCAST_FILES={}:k:k", "a7".repeat(32));
        job.env.extend(["DC_COMPAT_ENV=1", &list, "DC_RESUMED_JOB=12"].map(|var| var.as_bytes().to_vec()));
        assert_eq!(job.encode_behind(0), record().encode_behind(0));
        job.env.push(b"DC_BCAST_DIR=/mine".to_vec());
        let hello = |job| Hello::of(job, Path::new("/s"), &RunInputs::default());
        assert_eq!(sent(hello(&job)).1, hello(&record()));
    }

    #[test]
    fn a_malformed_entry_sets_no_option() {
        let entries = ["DC_COMPAT_ENV=0", "A=b", "DC_BCAST_FILES=00:f:../x", "DC_RESUMED_JOB=x"];
        let mut env = entries.map(|var| var.as_bytes().to_vec()).to_vec();
        assert_eq!((NodeOptions::take_from(&mut env), env), (NodeOptions::default(), record().env));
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
