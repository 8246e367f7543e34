//! Tests of how jobs end (cancelled together, by a time limit over a restart, with a reason) and of what is archived.

use super::*;
use dc_model::LaunchStage;

const MINUTE: u64 = 60 * SECOND;

fn has_stopped(world: &TestCluster, job: JobId, reason: StopReason) -> bool {
    world.records.contains(&ClusterRecord::Job { job, record: Record::Stopping { reason } })
}

#[test]
fn jobs_cancelled_together_do_not_start_on_freed_cores() {
    let mut world = TestCluster::new();
    world.add_node("a", 1);
    let jobs: Vec<JobId> = (1..=5).map(|key| world.submit(key, &[1])).collect();
    let other = world.submit(6, &[1]);
    assert_eq!(world.launched.len(), 1);
    world.take_actions();
    world.step(ClusterEvent::Cancel { jobs: jobs.clone() });
    let (attempt, subtask) = (Attempt(1), SubtaskId(0));
    let stop = ClusterAction::Stop { node: NodeId(1), job: JobUuid([1; 16]), subtask, attempt, signal: 15 };
    assert!(world.take_actions().contains(&stop));
    world.sync();
    assert!(jobs.iter().all(|job| has_stopped(&world, *job, StopReason::Signal(15))));
    assert_eq!(world.launched.len(), 1, "the others have ended without a launch");
    // The cores go to the job that was not cancelled.
    world.end_attempt(jobs[0], 0, Outcome::Signalled(15));
    assert_eq!(world.nodes_of(other), [NodeId(1)]);
    assert!(jobs.iter().all(|job| world.cluster.tables().job(*job).unwrap().status().is_some()));
}

#[test]
fn time_limit_keeps_counting_during_scheduler_outage() {
    let mut world = TestCluster::new();
    world.add_node("a", 1);
    let limited =
        ResourceRequest { time_limit_ns: Some(60 * MINUTE), detached: true, ..ResourceRequest::default() };
    let job = world.submit_with(1, &[1], limited);
    world.now += 40 * MINUTE;
    let started_at = world.cluster.tables().job(job).unwrap().first_launch();
    let (node, attempt, cpus, rank) = world.launched[&(job, SubtaskId(0))].clone();
    // Ten minutes without a scheduler, in which the attempt runs on.
    let mut world = TestCluster::from_journal(world.records, world.now + 10 * MINUTE);
    assert_eq!(world.cluster.tables().job(job).unwrap().first_launch(), started_at);
    world.register("a", 1, 1);
    let (subtask, devices) = (SubtaskId(0), Vec::new());
    let held = dc_model::cluster::node::HeldAttempt {
        subtask,
        attempt,
        rank,
        cpus,
        devices,
        ended: false,
        from: None,
    };
    world.step(ClusterEvent::AttemptsListed { node, job: JobUuid([1; 16]), starter: 1, held: vec![held] });
    world.step(ClusterEvent::ListingComplete { node });
    for _ in 0..10 {
        assert!(!has_stopped(&world, job, StopReason::TimeLimit));
        world.step(ClusterEvent::Heartbeat { node, number: 1 });
        world.wait(MINUTE);
    }
    assert!(has_stopped(&world, job, StopReason::TimeLimit));
}

fn send_notice(world: &mut TestCluster, job: JobId, text: &str) {
    let report = Box::new(FromStarter::Notice { text: text.to_owned() });
    let job = world.cluster.tables().job(job).unwrap().uuid();
    world.step(ClusterEvent::StarterReport { node: NodeId(1), job, starter: 1, seq: 1, report });
}

#[test]
fn launch_failure_reason_is_stored_with_job_end() {
    let mut world = TestCluster::new();
    world.add_node("a", 2);
    let (job, other) = (world.submit(1, &[1]), world.submit(2, &[1]));
    send_notice(&mut world, job, "cannot open /nowhere/1: No such file");
    world.end_attempt(job, 0, Outcome::NotLaunched { stage: LaunchStage::Files, errno: 2 });
    send_notice(&mut world, other, "a checkpoint was removed");
    world.end_attempt(other, 0, Outcome::Exited(7));
    let reason = |world: &TestCluster, job| world.cluster.tables().job(job).unwrap().end_reason().to_owned();
    assert_eq!(reason(&world, job), "a: cannot open /nowhere/1: No such file");
    assert_eq!(reason(&world, other), "", "its status says it");
    let world = TestCluster::from_journal(world.records, world.now);
    assert_eq!(reason(&world, job), "a: cannot open /nowhere/1: No such file");
}

#[test]
fn node_refusal_is_shown_as_pending_and_end_reason() {
    let mut world = TestCluster::new();
    world.add_node("a", 1);
    let (job, uuid) = (world.submit(1, &[1]), JobUuid([1; 16]));
    world.step(ClusterEvent::NodeRefusedJob {
        node: NodeId(1),
        job: uuid,
        why: "there is no user 1000".to_owned(),
    });
    world.sync();
    let for_owner = world.cluster.status().shown_to(dc_model::cluster::query::privacy::Audience::Owner);
    assert_eq!(for_owner.pending_reason_text(job), "a cannot run it: there is no user 1000");
    assert!(for_owner.explain_job(job).contains("there is no user 1000"));
    assert!(!world.cluster.status().explain_job(job).contains("user 1000"));
    world.step(ClusterEvent::Stop { job, reason: StopReason::Error });
    world.sync();
    assert_eq!(
        world.cluster.tables().job(job).unwrap().end_reason(),
        "a cannot run it: there is no user 1000"
    );
}

#[test]
fn archive_of_ended_jobs_is_shortened_and_bounded() {
    let mut world = TestCluster::new();
    world.cluster = Cluster::new(ClusterConfig { ended_bytes_max: 6000, ..ClusterConfig::default() })
        .with_record_shortener(|record| (record.len() > 1).then(|| vec![1]));
    world.step(ClusterEvent::Start);
    world.add_node("a", 4);
    let jobs: Vec<JobId> = (1..=9).map(|key| world.submit(key, &[1, 1])).collect();
    for job in &jobs {
        (0..2).for_each(|subtask| world.end_attempt(*job, subtask, Outcome::Exited(0)));
    }
    let known: Vec<JobId> = world.cluster.tables().job_ids().collect();
    assert!(known.len() > 2 && known.len() < 6 && known.last() == jobs.last(), "{known:?}");
    assert!(known.iter().all(|job| world.cluster.tables().job(*job).unwrap().record().len() == 1));
    assert!(world.records.contains(&ClusterRecord::Forgotten { job: jobs[0] }));
}

#[test]
fn a_failure_with_a_finished_subtask_outlasts_later_ended_jobs() {
    let mut world = TestCluster::new();
    world.cluster = Cluster::new(ClusterConfig { ended_jobs_max: 3, ..ClusterConfig::default() });
    world.step(ClusterEvent::Start);
    world.add_node("a", 2);
    let inputs = dc_model::job::RunInputs::default().encode();
    let failed = world.submit_with(1, &[1, 1], ResourceRequest { inputs, ..ResourceRequest::default() });
    world.end_attempt(failed, 0, Outcome::Exited(0));
    world.end_attempt(failed, 1, Outcome::Exited(1));
    for key in 2..12 {
        let job = world.submit(key, &[1]);
        world.end_attempt(job, 0, Outcome::Exited(key % 2));
    }
    assert_eq!(world.cluster.tables().job_ids().count(), 3);
    assert!(world.cluster.tables().job(failed).is_some());
}

#[test]
fn standby_archives_ended_jobs_like_its_leader() {
    let new = || {
        Cluster::new(ClusterConfig::default())
            .with_record_shortener(|record| (record.len() > 1).then(|| vec![1]))
    };
    let mut world = TestCluster::new();
    world.cluster = new();
    world.step(ClusterEvent::Start);
    world.add_node("a", 4);
    let (ended, running) = (world.submit(1, &[1, 1]), world.submit(2, &[1, 1]));
    (0..2).for_each(|subtask| world.end_attempt(ended, subtask, Outcome::Exited(0)));
    let mut standby = new();
    for record in &world.records {
        standby.replay(record, |_, _| Some(spec(&[1, 1]))).unwrap();
    }
    assert_ne!(standby.tables().snapshot().to_vec(), world.cluster.tables().snapshot().to_vec());
    [ended, running].into_iter().for_each(|job| standby.shrink_replayed_job(job));
    assert_eq!(standby.tables().snapshot().to_vec(), world.cluster.tables().snapshot().to_vec());
}

#[test]
fn job_can_be_resubmitted_with_state_only_after_it_ends() {
    let mut world = TestCluster::new();
    world.add_node("a", 1);
    let job = world.submit(1, &[1]);
    let again = |world: &mut TestCluster, uid| {
        let resource_request =
            Box::new(ResourceRequest { resume_state: vec![1], ..ResourceRequest::default() });
        let (uuid, key, decoded) = (JobUuid([1; 16]), [9; 16], DecodedSubmission::from_spec(spec(&[1])));
        let again = JobSubmission { uuid, key, uid, resource_request, record: [1][..].into(), decoded };
        world.take_actions();
        world.step(ClusterEvent::Submit { request: 9, job: Box::new(again) });
        world.sync();
        let status = |action: &ClusterAction| {
            if let ClusterAction::Refused { status, .. } = action { Some(*status) } else { None }
        };
        world.take_actions().iter().find_map(status)
    };
    assert_eq!(again(&mut world, 1000), Some(75), "it still runs");
    world.end_attempt(job, 0, Outcome::Exited(1));
    assert_eq!(again(&mut world, 1001), Some(75), "it is another user's");
    assert_eq!(again(&mut world, 1000), None);
    assert!(world.cluster.tables().job(job).is_none());
    let known =
        TestCluster::from_journal(world.records, world.now).cluster.tables().job_by_uuid(JobUuid([1; 16]));
    assert_eq!(known, Some(job.next()));
}
