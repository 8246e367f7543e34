//! Jobs in the first version of the job record and the journal, as that version's dcrun left them: one that
//! failed, one whose dcrun was killed. They are read, replayed and continued. The files are stored without
//! their trailing zeros.

use dc_job::job::{Job, JobAction, JobEvent, JobPhase, JobSpec};
use dc_model::job::{JobRecord, MergeKind};
use dc_model::{Attempt, CpuBind, RestartCauseSet, Topology};
use dc_spool::journal::{JournalTail, read_whole_journal};
use dc_sys::files::OpenDir;

fn load_old_job(job: &[u8], journal: &[u8]) -> (JobRecord, Job) {
    let scratch = tempfile::tempdir().unwrap();
    let segment = scratch.path().join("journal.000001");
    std::fs::write(&segment, journal).unwrap();
    // Restores the preallocated zeros.
    std::fs::File::options().write(true).open(&segment).unwrap().set_len(1 << 16).unwrap();
    let record = dc_spool::job::decode(job).unwrap();
    assert_eq!(dc_spool::job::encode(&record), job, "today's bytes of it are the same");
    let replay = read_whole_journal(&OpenDir::open(scratch.path()).unwrap(), record.uuid).unwrap();
    assert_eq!((replay.epoch, replay.tail), (1, JournalTail::Clean));
    let spec = JobSpec::from_record(&record, Topology::uniform(2, 2, 2));
    let job = Job::replay(spec, replay.records.iter().map(|(_, record)| record)).unwrap();
    (record, job)
}

fn phases_and_attempts(job: &Job) -> Vec<(&'static str, Attempt)> {
    job.durable().subtasks.iter().map(|entry| (entry.phase.name(), entry.attempt)).collect()
}

/// The attempts that are launched when the job is continued.
fn launches_on_resume(job: &mut Job) -> Vec<(u32, Attempt)> {
    let mut out = Vec::new();
    job.step(0, JobEvent::Begin, &mut out);
    let seq = job.durable().seq;
    job.step(1, JobEvent::Durable { seq }, &mut out);
    let launch = |action: &JobAction| match action {
        JobAction::Launch { subtask, attempt, .. } => Some((subtask.0, *attempt)),
        _ => None,
    };
    out.iter().filter_map(launch).collect()
}

#[test]
fn failed_job_of_first_format_resumes() {
    let (record, mut job) =
        load_old_job(include_bytes!("old/failed.job"), include_bytes!("old/failed.journal"));
    assert_eq!(
        (record.name.as_str(), record.options.failure.restarts, record.options.failure.keep_going),
        ("sh", 1, true)
    );
    assert_eq!(record.options.bind, Some(CpuBind::Core));
    assert_eq!(record.options.time_limit_ms, Some(600_000));
    assert_eq!(record.options.merges.iter().map(|merge| merge.kind).collect::<Vec<_>>(), [MergeKind::Concat]);
    assert_eq!(
        record.options.failure.restart_on,
        RestartCauseSet::default(),
        "what was not there is the default"
    );
    assert!(record.limits.is_none() && record.options.mpi.is_none());
    assert_eq!(job.durable().phase, JobPhase::Ended(137));
    let (one, two) = (Attempt(1), Attempt(2));
    assert_eq!(
        phases_and_attempts(&job),
        [("computed", one), ("failed", two), ("failed", one), ("computed", one)]
    );
    assert_eq!(launches_on_resume(&mut job), [(1, Attempt(3)), (2, two)]);
}

#[test]
fn killed_job_of_first_format_resumes() {
    let (record, mut job) =
        load_old_job(include_bytes!("old/killed.job"), include_bytes!("old/killed.journal"));
    assert!(record.options.keep && record.options.bind.is_none());
    assert_eq!(job.durable().phase, JobPhase::Running);
    let one = Attempt(1);
    assert_eq!(
        phases_and_attempts(&job),
        [("computed", one), ("computing", one), ("computed", one), ("computing", one)]
    );
    assert_eq!(launches_on_resume(&mut job), [(1, Attempt(2)), (3, Attempt(2))]);
}
