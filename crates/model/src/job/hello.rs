//! Builds a starter's first message from the job record.

use super::{JobOptions, JobRecord, NodeOptions, OutputOpenMode, OutputTarget, RunInputs, StdinSource};
use crate::CpuBind;
use crate::syntax::pattern::FilePattern;
use crate::wire::{EnforcedLimits, OpenMpSetup, OutputSink, StarterHello, StarterHost, StreamPlan};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Variables that configure OpenMP's use of CPUs: if the user sets one of them, dc sets none.
pub const OPENMP_VARIABLES: [&str; 3] = ["OMP_NUM_THREADS", "OMP_PLACES", "OMP_PROC_BIND"];

impl StarterHello {
    /// Builds the first message for a starter whose job directory is `spool`. Assumes that the starter is not the job's
    /// first (`streams.is_first_open`) and already runs with the job's limits (`limits`); the caller may change both.
    #[must_use]
    pub fn from_record(record: &JobRecord, spool: &Path, inputs: &RunInputs) -> Self {
        let options = &record.options;
        let (stdout, stderr) = output_sinks(options);
        Self {
            job: record.uuid,
            spool: spool.as_os_str().as_bytes().to_vec(),
            cwd: record.cwd.as_os_str().as_bytes().to_vec(),
            program: record.kernel.path.as_os_str().as_bytes().to_vec(),
            argv: record.argv.clone(),
            env: shared_environment(record),
            options: NodeOptions {
                protects_files: options.restarts_need_evidence(),
                torch_restarts: if options.is_torch { Some(options.failure.restarts) } else { None },
                ..options.node.clone()
            },
            broadcast_dir: None,
            ranks: options.ranks,
            grace_ms: options.grace_ms,
            openmp: match &options.bind {
                _ if options.is_step || record.sets_openmp() => OpenMpSetup::Unchanged,
                Some(CpuBind::Numa | CpuBind::Socket) => OpenMpSetup::OnePlace,
                _ => OpenMpSetup::Places,
            },
            streams: StreamPlan {
                stdout,
                stderr,
                stdin: inputs.stdin.clone(),
                unbuffered: options.streams.unbuffered,
                label: options.label,
                ranks_are_subtasks: record.ranks_are_subtasks(),
                is_first_open: false,
                since_ns: inputs.since_ns,
                name: record.name.as_bytes().to_vec(),
                user: inputs.user.clone(),
            },
            limits: None,
            placement: None,
            host: StarterHost {
                enforced: EnforcedLimits {
                    memory: record.options.failure.growth.grows_memory(),
                    ..EnforcedLimits::default()
                },
                ..StarterHost::default()
            },
        }
    }

    /// The environment that all ranks share: `env`, plus the variables that encode `options` and `broadcast_dir`.
    #[must_use]
    pub fn rank_environment(&self) -> Vec<Vec<u8>> {
        self.options
            .env_for_hello(&self.env, self.broadcast_dir.as_deref())
            .into_iter()
            .map(Into::into)
            .collect()
    }
}

/// The user's environment, with the variables that are the same for all ranks.
fn shared_environment(record: &JobRecord) -> Vec<Vec<u8>> {
    let mut env = record.env.clone();
    let mut set = |name: &str, value: &[u8]| env.push([name.as_bytes(), b"=", value].concat());
    set("DC_JOB_NAME", record.name.as_bytes());
    set("DC_SUBTASKS_TOTAL", record.subtask_count_max().to_string().as_bytes());
    if let Some(domain) = &record.domain {
        let merges_grid = record.options.merges.iter().any(|merge| merge.kind.is_grid());
        domain.env_variables(merges_grid).iter().for_each(|(name, value)| set(name, value));
    }
    env
}

/// The targets of standard output and standard error.
fn output_sinks(options: &JobOptions) -> (OutputSink, OutputSink) {
    let sink = |to: &Option<OutputTarget>| match to {
        None => OutputSink::Dcrun,
        Some(OutputTarget::Nowhere) => OutputSink::Null,
        Some(OutputTarget::File(pattern)) => OutputSink::File(pattern.clone()),
    };
    let streams = &options.streams;
    let stdout = if streams.result_stdout { OutputSink::Result } else { sink(&streams.stdout) };
    (stdout, sink(&streams.stderr))
}

impl JobRecord {
    /// Whether the file name pattern of any of the job's streams contains the user's name (`%u`).
    #[must_use]
    pub fn needs_user_name(&self, stdin: &StdinSource) -> bool {
        let (stdout, stderr) = output_sinks(&self.options);
        let outputs = [&stdout, &stderr].into_iter().filter_map(|sink| match sink {
            OutputSink::File(pattern) => Some(pattern),
            _ => None,
        });
        let input = match stdin {
            StdinSource::File(pattern) => Some(pattern),
            _ => None,
        };
        outputs
            .chain(input)
            .filter_map(|text| FilePattern::parse(text).ok())
            .any(|pattern| pattern.has_user_placeholder())
    }

    /// Whether the nodes have to agree on when an output file is truncated.
    #[must_use]
    pub fn truncates_shared_output(&self) -> bool {
        if self.options.node.open_mode == Some(OutputOpenMode::Append) {
            return false;
        }
        let (stdout, stderr) = output_sinks(&self.options);
        for sink in [stdout, stderr] {
            if let OutputSink::File(text) = sink
                && let Ok(pattern) = FilePattern::parse(&text)
                && pattern.is_shared_and_truncated(self.ranks_are_subtasks(), self.options.array.is_some())
            {
                return true;
            }
        }
        false
    }

    fn ranks_are_subtasks(&self) -> bool {
        self.options.ranks == self.subtasks.len() && !self.options.is_dynamic()
    }

    /// Whether the job's environment sets one of [`OPENMP_VARIABLES`].
    fn sets_openmp(&self) -> bool {
        let sets = |var: &[u8]| {
            OPENMP_VARIABLES.iter().any(|name| var.starts_with(&[name.as_bytes(), b"="].concat()))
        };
        self.env.iter().any(|var| sets(var))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::JobUuid;
    use crate::cluster::files::JobFile;
    use crate::job::{ContentHash, FileIdentity, JobSubtasks, RecordDecodeDepth};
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
            subtasks: JobSubtasks::uniform(3, 1, 1).unwrap_or_default(),
        }
    }

    #[test]
    fn hello_is_built_from_the_job_record() {
        let mut job = record();
        let hello = StarterHello::from_record(&job, Path::new("/s"), &RunInputs::default());
        assert_eq!((hello.spool.as_slice(), hello.cwd.as_slice()), (&b"/s"[..], &b"/w"[..]));
        assert_eq!((hello.grace_ms, hello.openmp, hello.ranks), (7, OpenMpSetup::Places, 2));
        assert!(hello.env.contains(&b"A=b".to_vec()) && hello.env.contains(&b"DC_SUBTASKS_TOTAL=3".to_vec()));
        assert!(hello.streams.label && !hello.streams.is_first_open && !hello.streams.ranks_are_subtasks);
        assert_eq!(hello.limits, None);
        job.env.push(b"OMP_PLACES=threads".to_vec());
        assert_eq!(
            StarterHello::from_record(&job, Path::new("/s"), &RunInputs::default()).openmp,
            OpenMpSetup::Unchanged
        );
    }

    fn round_trip(hello: StarterHello) -> StarterHello {
        let mut frame = Vec::new();
        ToStarter::Hello(Box::new(hello)).encode(&mut frame);
        let Ok(ToStarter::Hello(hello)) = ToStarter::decode(frame[4], &frame[5..]) else {
            panic!("no hello")
        };
        *hello
    }

    /// Whether `bytes` contains these entries encoded as a list.
    fn contains_encoded_list(bytes: &[u8], entries: &[&str]) -> bool {
        let mut w = crate::codec::ByteWriter::new();
        w.u32(entries.len() as u32);
        entries.iter().for_each(|entry| w.bytes(entry.as_bytes()));
        bytes.windows(w.bytes.len()).any(|window| window == w.bytes)
    }

    #[test]
    fn node_options_are_encoded_as_variables() {
        let mut job = record();
        let broadcast = vec![JobFile { hash: [0xa7; 32], is_kernel: true, name: "k".into() }];
        job.options.node =
            NodeOptions { compat_env: true, broadcast, resumed_job: Some(12), ..NodeOptions::default() };
        let list = format!("DC_BCAST_FILES={}:k:k", "a7".repeat(32));
        let stored = ["A=b", "DC_COMPAT_ENV=1", &list, "DC_RESUMED_JOB=12"];
        let bytes = job.encode_with_headroom(0);
        assert!(contains_encoded_list(&bytes, &stored));
        assert_eq!(JobRecord::decode(job.uuid, &bytes, RecordDecodeDepth::All).as_ref(), Ok(&job));
        assert!(
            contains_encoded_list(&job.abridged_for_node().encode_with_headroom(0), &[])
                && job.abridged_for_node().options.node.broadcast.is_empty()
        );

        let mut hello = StarterHello::from_record(&job, Path::new("/s"), &RunInputs::default());
        hello.broadcast_dir = Some(b"/s/bcast".to_vec());
        let all =
            [&stored[..], &["DC_JOB_NAME=sample", "DC_SUBTASKS_TOTAL=3", "DC_BCAST_DIR=/s/bcast"]].concat();
        let received = round_trip(hello.clone());
        assert_eq!(received, hello);
        assert_eq!(received.rank_environment(), all.iter().map(|var| var.as_bytes()).collect::<Vec<_>>());
    }

    #[test]
    fn user_variable_cannot_set_a_node_option() {
        let mut job = record();
        let list = format!("DC_BCAST_FILES={}:k:k", "a7".repeat(32));
        job.env.extend(["DC_COMPAT_ENV=1", &list, "DC_RESUMED_JOB=12"].map(|var| var.as_bytes().to_vec()));
        assert_eq!(job.encode_with_headroom(0), record().encode_with_headroom(0));
        job.env.push(b"DC_BCAST_DIR=/mine".to_vec());
        let hello = |job| StarterHello::from_record(job, Path::new("/s"), &RunInputs::default());
        let (received, plain) = (round_trip(hello(&job)), hello(&record()));
        assert_eq!(received.rank_environment(), plain.rank_environment());
        assert_eq!((received.options, received.broadcast_dir), (plain.options, None));
    }

    #[test]
    fn a_malformed_entry_sets_no_option() {
        let entries = ["DC_COMPAT_ENV=0", "A=b", "DC_BCAST_FILES=00:f:../x", "DC_RESUMED_JOB=x"];
        let mut env = entries.map(|var| var.as_bytes().to_vec()).to_vec();
        assert_eq!((NodeOptions::extract_from_env(&mut env), env), (NodeOptions::default(), record().env));
    }

    #[test]
    fn user_name_is_needed_only_by_patterns() {
        let mut job = record();
        assert!(!job.needs_user_name(&StdinSource::Null));
        assert!(job.needs_user_name(&StdinSource::File(b"in-%u".to_vec())));
        job.options.streams.stdout = Some(OutputTarget::File(b"out-%u".to_vec()));
        assert!(job.needs_user_name(&StdinSource::Null));
        // With standard output as the result, its pattern is ignored.
        job.options.streams.result_stdout = true;
        assert!(!job.needs_user_name(&StdinSource::Null));
    }
}
