//! The scheduler's state as written by earlier releases: all jobs are there, and continue.

use dc_job::job::{JobPhase, JobSpec};
use dc_model::cluster::ResourceRequest;
use dc_model::{JobId, StopReason, Topology};
use dcsched::daemon::journal::records;
use dcsched_core::cluster::{Cluster, ClusterConfig, ClusterEvent};
use dcsched_store::JournalStore;
use std::fs;

fn spec(_: &ResourceRequest, record: &[u8]) -> Option<JobSpec> {
    let record = dc_spool::job::decode(record).ok()?;
    Some(dc_job::job::JobSpec::from_record(
        &record,
        Topology { host: String::new(), cores: Vec::new(), numa: Vec::new() },
    ))
}

/// Checks that the first job runs, the second waits, and all have these statuses. Job `cancelled` had three subtasks.
fn assert_jobs_continue(core: Cluster, statuses: &[(u64, Option<u8>)], cancelled: u64) {
    let mut core = core.with_spec_decoder(spec).with_record_shortener(dc_spool::job::strip_lists);
    core.step(1, ClusterEvent::Start, &mut Vec::new());
    let found: Vec<_> =
        core.tables().job_ids().map(|job| (job.0, core.tables().job(job).unwrap().status())).collect();
    assert_eq!(found, statuses);
    assert_eq!([1, 2].map(|job| core.tables().job(JobId(job)).unwrap().phase()), [JobPhase::Running; 2]);
    assert_eq!(
        core.tables().job(JobId(1)).unwrap().resource_request().time_limit_ns,
        Some(3600 * 1_000_000_000)
    );
    let record = |job| dc_spool::job::decode(&core.tables().job(job).unwrap().record()).unwrap();
    assert_eq!((record(JobId(1)).argv.len(), record(JobId(1)).name.as_str()), (2, "runs"));
    assert_eq!((record(JobId(cancelled)).argv.len(), record(JobId(cancelled)).subtasks.len()), (0, 3));

    // Written again, it gives the same state.
    let bytes = core.tables().snapshot().to_vec();
    let again = Cluster::from_snapshot(ClusterConfig::default(), &bytes, &mut spec).unwrap();
    assert_eq!(again.tables().projection(), core.tables().projection());
    core.step(2, ClusterEvent::Cancel { jobs: vec![JobId(2)] }, &mut Vec::new());
    let stopped = core.tables().job(JobId(2)).unwrap().phase();
    assert!(matches!(stopped, JobPhase::Stopping(StopReason::Signal(15)) | JobPhase::Ended(143)));
}

#[test]
fn snapshot_of_earlier_release_is_read() {
    let state = include_bytes!("old/cluster.state");
    let core = Cluster::from_snapshot(ClusterConfig::default(), state, &mut spec).unwrap();
    let ended = [(67, Some(125)), (68, Some(7)), (69, Some(143)), (70, Some(0)), (71, None), (72, None)];
    assert_jobs_continue(core, &[&[(1, None), (2, None)], &ended[..]].concat(), 69);
}

#[test]
fn journal_of_earlier_release_is_replayed() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("state");
    dcsched_store::init(&dir).unwrap();
    // The files are stored without their trailing zeros.
    fs::write(dir.join("cluster"), include_bytes!("old/cluster.cluster")).unwrap();
    fs::write(dir.join("snapshot.000001"), include_bytes!("old/cluster.snapshot")).unwrap();
    fs::write(dir.join("journal.000001"), include_bytes!("old/cluster.journal")).unwrap();
    let (_store, recovered) = JournalStore::open(&dir).unwrap();
    let mut core = Cluster::new(ClusterConfig::default());
    for record in recovered.records.iter() {
        if records::is_decision(record.kind) {
            core.replay(&records::decode(record.kind, record.payload).unwrap(), spec).unwrap();
        }
    }
    let ended = [(3, Some(0)), (4, Some(125)), (5, Some(7)), (6, Some(143))];
    assert_jobs_continue(core, &[&[(1, None), (2, None)], &ended[..]].concat(), 6);
}

#[test]
fn a_snapshot_of_version_2_is_read_and_written_as_version_3() {
    let mut state = include_bytes!("old/cluster-2.state").to_vec();
    for version in [2, 3] {
        assert_eq!(state[0], version);
        let mut core = Cluster::from_snapshot(ClusterConfig::default(), &state, &mut spec)
            .unwrap()
            .with_spec_decoder(spec);
        core.step(1, ClusterEvent::Start, &mut Vec::new());
        let record = |job| dc_spool::job::decode(&core.tables().job(job).unwrap().record()).unwrap();
        assert_eq!([1, 2, 3].map(|job| record(JobId(job)).name), ["held", "after", "array"]);
        assert!(record(JobId(2)).argv[2].ends_with(b"echo two"));
        assert!(
            core.status().pending_reason_text(JobId(1)).starts_with("held")
                && core.status().pending_reason_text(JobId(2)).contains("afterok:1")
        );
        assert_eq!(core.tables().job(JobId(1)).unwrap().time_limit_ns(), Some(3600 * 1_000_000_000));
        state = core.tables().snapshot().to_vec();
    }
}
