//! Valid sample records and messages. A test changes only the fields that it is about.

use dc_model::job::{ContentHash, FileIdentity, JobOptions, JobRecord, JobSubtasks};
use dc_model::wire::{AttemptLaunch, OpenMpSetup, StarterHello, StreamPlan};
use dc_model::{Attempt, CpuSet, JobUuid, Rank, SubtaskId};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

/// A UUID that no other test uses: tests run side by side, and find processes by it.
#[must_use]
pub fn unique_job_uuid() -> JobUuid {
    static JOBS: AtomicU32 = AtomicU32::new(0);
    let mut uuid = JobUuid([0xdc; 16]);
    uuid.0[..4].copy_from_slice(&std::process::id().to_le_bytes());
    uuid.0[4..8].copy_from_slice(&JOBS.fetch_add(1, Ordering::Relaxed).to_le_bytes());
    uuid
}

/// A job of `true`, with a rank for each subtask.
#[must_use]
pub fn record(uuid: JobUuid, subtasks: u32) -> JobRecord {
    JobRecord {
        uuid,
        name: "sample".to_owned(),
        kernel: FileIdentity { path: "/bin/true".into(), len_bytes: 1, hash: ContentHash(2) },
        programs: Vec::new(),
        argv: vec![b"true".to_vec()],
        cwd: "/".into(),
        env: vec![b"A=b".to_vec()],
        limits: None,
        options: JobOptions { ranks: subtasks, ..JobOptions::default() },
        domain: None,
        subtasks: JobSubtasks::uniform(subtasks, 1, 1).unwrap(),
    }
}

/// A starter's first message for 16 ranks of the shell. `dir` is the job's directory and the ranks' working directory.
#[must_use]
pub fn shell_hello(job: JobUuid, dir: &Path) -> StarterHello {
    let dir = dir.as_os_str().as_encoded_bytes().to_vec();
    StarterHello {
        job,
        spool: dir.clone(),
        cwd: dir,
        program: b"/bin/sh".to_vec(),
        argv: vec![b"sh".to_vec()],
        env: vec![b"PATH=/usr/bin:/bin".to_vec()],
        ranks: 16,
        grace_ms: 30_000,
        openmp: OpenMpSetup::Unchanged,
        streams: StreamPlan::default(),
        limits: None,
        placement: None,
        options: Default::default(),
        broadcast_dir: None,
        host: Default::default(),
    }
}

/// Attempt 1 of a subtask that runs a shell script, unbound, on the rank of the same number.
#[must_use]
pub fn shell_launch(subtask: u32, script: &str) -> AttemptLaunch {
    AttemptLaunch {
        subtask: SubtaskId(subtask),
        attempt: Attempt(1),
        rank: Rank(subtask),
        cpus: CpuSet::new(),
        cores: 1,
        numa: None,
        cells: 10,
        block: None,
        args: vec![b"-c".to_vec(), script.as_bytes().to_vec()],
        resume_before: None,
        predecessor: None,
        follows_unused_grants: false,
        resources: Default::default(),
    }
}
