//! Tests of how jobs end (cancelled together, by a time limit over a restart, with a reason) and of what is archived.

use super::*;
use dc_model::LaunchStage;

const MINUTE: u64 = 60 * SECOND;

fn has_stopped(world: &World, job: JobId, reason: StopReason) -> bool {
    world.records.contains(&ClusterRecord::Job { job, record: Record::Stopping { reason } })
}

#[test]
fn none_of_the_jobs_that_are_cancelled_begins_because_another_ends() {
    let mut world = World::new();
    world.node("a", 1);
    let jobs: Vec<JobId> = (1..=5).map(|key| world.submit(key, &[1])).collect();
    let other = world.submit(6, &[1]);
    assert_eq!(world.launched.len(), 1);
    world.take();
    world.step(Event::Cancel { jobs: jobs.clone() });
    let (attempt, subtask) = (Attempt(1), SubtaskId(0));
    let stop = Action::Stop { node: 1, job: JobUuid([1; 16]), subtask, attempt, signal: 15 };
    assert!(world.take().contains(&stop));
    world.sync();
    assert!(jobs.iter().all(|job| has_stopped(&world, *job, StopReason::Signal(15))));
    assert_eq!(world.launched.len(), 1, "the others have ended without a launch");
    // The cores go to the job that was not cancelled.
    world.ends(jobs[0], 0, Outcome::Signalled(15));
    assert_eq!(world.nodes_of(other), [1]);
    assert!(jobs.iter().all(|job| world.cluster.job(*job).unwrap().status().is_some()));
}

#[test]
fn a_time_limit_counts_on_while_no_scheduler_runs() {
    let mut world = World::new();
    world.node("a", 1);
    let limited = Wants { time_limit_ns: Some(60 * MINUTE), detached: true, ..Wants::default() };
    let job = world.submit_with(1, &[1], limited);
    world.now += 40 * MINUTE;
    let began = world.cluster.job(job).unwrap().first_launch();
    let (node, attempt, cpus, rank) = world.launched[&(job, SubtaskId(0))].clone();
    // Ten minutes without a scheduler, in which the attempt runs on.
    let mut world = World::after(world.records, world.now + 10 * MINUTE);
    assert_eq!(world.cluster.job(job).unwrap().first_launch(), began);
    world.register("a", 1, 1);
    let (subtask, devices) = (SubtaskId(0), Vec::new());
    let held =
        dc_model::cluster::node::Held { subtask, attempt, rank, cpus, devices, ended: false, from: None };
    world.step(Event::Held { node, job: JobUuid([1; 16]), starter: 1, held: vec![held] });
    world.step(Event::Settled { node });
    for _ in 0..10 {
        assert!(!has_stopped(&world, job, StopReason::TimeLimit));
        world.step(Event::Heard { node, number: 1 });
        world.wait(MINUTE);
    }
    assert!(has_stopped(&world, job, StopReason::TimeLimit));
}

fn says(world: &mut World, job: JobId, text: &str) {
    let report = Box::new(FromStarter::Notice { text: text.to_owned() });
    let job = world.cluster.job(job).unwrap().uuid();
    world.step(Event::Report { node: 1, job, starter: 1, seq: 1, report });
}

#[test]
fn why_a_rank_could_not_be_launched_is_kept_with_the_end() {
    let mut world = World::new();
    world.node("a", 2);
    let (job, other) = (world.submit(1, &[1]), world.submit(2, &[1]));
    says(&mut world, job, "cannot open /nowhere/1: No such file");
    world.ends(job, 0, Outcome::NotLaunched { stage: LaunchStage::Files, errno: 2 });
    says(&mut world, other, "a checkpoint was removed");
    world.ends(other, 0, Outcome::Exited(7));
    let reason = |world: &World, job| world.cluster.job(job).unwrap().reason_of_end().to_owned();
    assert_eq!(reason(&world, job), "a: cannot open /nowhere/1: No such file");
    assert_eq!(reason(&world, other), "", "its status says it");
    let world = World::after(world.records, world.now);
    assert_eq!(reason(&world, job), "a: cannot open /nowhere/1: No such file");
}

#[test]
fn why_no_node_takes_a_job_is_told_while_it_waits_and_when_it_ends() {
    let mut world = World::new();
    world.node("a", 1);
    let (job, uuid) = (world.submit(1, &[1]), JobUuid([1; 16]));
    world.step(Event::CannotOpen { node: 1, job: uuid, why: "there is no user 1000".to_owned() });
    world.sync();
    assert_eq!(world.cluster.reason(job), "a cannot run it: there is no user 1000");
    assert!(world.cluster.explain_job(job).contains("there is no user 1000"));
    world.step(Event::Stop { job, reason: StopReason::Error });
    world.sync();
    assert_eq!(world.cluster.job(job).unwrap().reason_of_end(), "a cannot run it: there is no user 1000");
}

#[test]
fn what_is_kept_of_ended_jobs_is_short_and_bounded() {
    let mut world = World::new();
    world.cluster = Cluster::new(Config { ended_bytes_max: 6000, ..Config::default() })
        .with_short_records(|record| (record.len() > 1).then(|| vec![1]));
    world.step(Event::Begin);
    world.node("a", 4);
    let jobs: Vec<JobId> = (1..=9).map(|key| world.submit(key, &[1, 1])).collect();
    for job in &jobs {
        (0..2).for_each(|subtask| world.ends(*job, subtask, Outcome::Exited(0)));
    }
    let known: Vec<JobId> = world.cluster.jobs().collect();
    assert!(known.len() > 2 && known.len() < 6 && known.last() == jobs.last(), "{known:?}");
    assert!(known.iter().all(|job| world.cluster.job(*job).unwrap().record().len() == 1));
    assert!(world.records.contains(&ClusterRecord::Forgotten { job: jobs[0] }));
}

#[test]
fn a_standby_keeps_the_same_of_ended_jobs_as_its_leader() {
    let new =
        || Cluster::new(Config::default()).with_short_records(|record| (record.len() > 1).then(|| vec![1]));
    let mut world = World::new();
    world.cluster = new();
    world.step(Event::Begin);
    world.node("a", 4);
    let (ended, running) = (world.submit(1, &[1, 1]), world.submit(2, &[1, 1]));
    (0..2).for_each(|subtask| world.ends(ended, subtask, Outcome::Exited(0)));
    let mut standby = new();
    for record in &world.records {
        standby.replay(record, |_, _| Some(spec(&[1, 1]))).unwrap();
    }
    assert_ne!(standby.state().to_vec(), world.cluster.state().to_vec());
    [ended, running].into_iter().for_each(|job| standby.shrink_replayed(job));
    assert_eq!(standby.state().to_vec(), world.cluster.state().to_vec());
}

#[test]
fn a_job_is_submitted_again_with_its_state_once_its_run_has_ended() {
    let mut world = World::new();
    world.node("a", 1);
    let job = world.submit(1, &[1]);
    let again = |world: &mut World, uid| {
        let wants = Box::new(Wants { state: vec![1], ..Wants::default() });
        let (uuid, key, told) = (JobUuid([1; 16]), [9; 16], Told::of(spec(&[1])));
        let again = Submission { uuid, key, uid, wants, record: [1][..].into(), told };
        world.take();
        world.step(Event::Submit { request: 9, job: Box::new(again) });
        world.sync();
        let status =
            |action: &Action| if let Action::Refused { status, .. } = action { Some(*status) } else { None };
        world.take().iter().find_map(status)
    };
    assert_eq!(again(&mut world, 1000), Some(75), "it still runs");
    world.ends(job, 0, Outcome::Exited(1));
    assert_eq!(again(&mut world, 1001), Some(75), "it is another user's");
    assert_eq!(again(&mut world, 1000), None);
    assert!(world.cluster.job(job).is_none());
    let known = World::after(world.records, world.now).cluster.job_by_uuid(JobUuid([1; 16]));
    assert_eq!(known, Some(job + 1));
}
