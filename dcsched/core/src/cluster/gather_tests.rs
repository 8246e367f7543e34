//! Tests that a gather starts at once on a full cluster, and gives its user nothing else.

use super::super::tests::{SECOND, World, spec};
use super::*;
use crate::cluster::{Calendar, Event, Policy, Queue, Told};
use crate::job::{JobPhase, JobSpec};
use dc_model::cluster::{NodeWants, Wants};
use dc_model::job::MergeTarget;
use dc_model::wire::FromStarter;
use dc_model::{JobUuid, MpiFamily, Outcome, ResultMeta, SubtaskId};

/// The job's number, or the text of its refusal.
fn submit(world: &mut World, key: u8, uid: u32, spec: JobSpec, wants: Wants) -> Result<JobId, String> {
    let (uuid, record) = (JobUuid([key; 16]), vec![1; spec.needs.len()].into());
    let job = Submission { uuid, key: [key; 16], uid, wants: Box::new(wants), record, told: Told::of(spec) };
    world.step(Event::Submit { request: key.into(), job: Box::new(job) });
    world.sync();
    let refusal = world.seen.iter().find_map(|action| match action {
        Action::Refused { request, text, .. } if *request == u64::from(key) => Some(text.clone()),
        _ => None,
    });
    refusal.map_or_else(|| Ok(world.cluster.job_by_uuid(uuid).unwrap()), Err)
}

/// Sets up nodes a to d of one core, a job with results on a and b that waits for its merge, and a job with this
/// request on all nodes.
fn merging(behind: NodeWants) -> (World, JobId) {
    let mut world = World::new();
    ["a", "b"].iter().for_each(|name| _ = world.node(name, 1));
    let mut merged = spec(&[1, 1]);
    merged.options.merges.push(MergeTarget::concat("/all"));
    let job = submit(&mut world, 1, 1000, merged, Wants { detached: true, ..Wants::default() }).unwrap();
    let next = world.submit_with(2, &[1; 8], Wants { nodes: behind, detached: true, ..Wants::default() });
    ["c", "d"].iter().for_each(|name| _ = world.node(name, 1));
    assert_eq!(
        gather(&mut world, 3, job, &["a", "b"]),
        Err(format!("there is no allocation {job} any more"))
    );
    for subtask in [0, 1].map(SubtaskId) {
        let (node, attempt, ..) = world.launched.remove(&(job, subtask)).unwrap();
        let report = Box::new(FromStarter::Ended {
            subtask,
            attempt,
            outcome: Outcome::Exited(0),
            ran_ns: SECOND,
            stopped: false,
            checkpoint: None,
            progress_cells: 0,
            result: Some(ResultMeta { len: 5 * RATE_MIN, crc: 0 }),
            memory_short: false,
            usage: Default::default(),
        });
        world.step(Event::Report { node, job: JobUuid([1; 16]), starter: 1, seq: 1, report });
        world.sync();
    }
    assert_eq!(world.nodes_of(next).len(), 4, "no core is kept for the gather");
    (world, job)
}

fn gather_of(of: JobId, nodes: &[&str]) -> (JobSpec, Wants) {
    let mut gang = spec(&vec![1; nodes.len()]);
    gang.options.mpi = Some(MpiFamily::Pmi);
    let nodes =
        NodeWants { only: nodes.iter().map(|name| (*name).to_owned()).collect(), ..NodeWants::default() };
    (gang, Wants { nodes, allocation: Some(of), detached: true, ..Wants::default() })
}

fn gather(world: &mut World, key: u8, of: JobId, nodes: &[&str]) -> Result<JobId, String> {
    let (spec, wants) = gather_of(of, nodes);
    submit(world, key, 1000, spec, wants)
}

fn is_stopped(world: &World, id: JobId) -> bool {
    !matches!(world.cluster.job(id).unwrap().phase(), JobPhase::Running)
}

#[test]
fn it_starts_on_a_full_cluster_and_ends_with_its_job() {
    let (mut world, job) = merging(NodeWants::default());
    let id = gather(&mut world, 4, job, &["a", "b", "c"]).unwrap();
    let launches = world.seen.iter().filter(|it| matches!(it, Action::LaunchGang { job, .. } if *job == id));
    assert_eq!(launches.count(), 3);
    assert_eq!(gather(&mut world, 5, job, &["a", "b"]), Err(format!("job {job} has had a gather already")));
    assert!(!is_stopped(&world, id));
    world.step(Event::MergeEnded { job, status: 0 });
    world.sync();
    assert!(is_stopped(&world, id));
}

#[test]
fn it_preempts_nothing() {
    let (mut world, job) = merging(NodeWants::default());
    let queues = vec![
        Queue { name: "main".to_owned(), preempt_grace_ns: 0, ..Queue::default() },
        Queue { name: "urgent".to_owned(), preempts: vec![0], ..Queue::default() },
    ];
    world.step(Event::Policy(Box::new((Policy { queues, ..Policy::default() }, Calendar::default()))));
    let stops = |world: &World| world.seen.iter().filter(|it| matches!(it, Action::Stop { .. })).count();
    let (gang, mut wants) = gather_of(job, &["a", "b"]);
    wants.ticket.queue = "urgent".to_owned();
    submit(&mut world, 4, 1000, gang.clone(), wants.clone()).unwrap();
    assert_eq!(stops(&world), 0);
    submit(&mut world, 5, 1000, gang, Wants { allocation: None, ..wants }).unwrap();
    assert_eq!(stops(&world), 2, "the same job does if it is no gather");
}

#[test]
fn its_time_follows_from_the_results() {
    let (mut world, job) = merging(NodeWants::default());
    let id = gather(&mut world, 4, job, &["a", "b"]).unwrap();
    assert_eq!(world.cluster.job(id).unwrap().time_limit_ns(), Some(70 * SECOND));
}

#[test]
fn nothing_else_runs_in_its_place() {
    let (mut world, job) = merging(NodeWants::default());
    let refused =
        |result: Result<JobId, String>, why: &str| assert!(result.unwrap_err().contains(why), "{why}");
    refused(gather(&mut world, 4, job, &["a", "c", "d"]), "one rank on each node");
    refused(gather(&mut world, 5, job, &["a", "a"]), "one rank on each node");
    refused(gather(&mut world, 6, job, &["a", "e"]), "node e does not answer");
    let (gang, wants) = gather_of(job, &["a", "b"]);
    refused(submit(&mut world, 7, 1001, gang.clone(), wants.clone()), "another user's");
    refused(submit(&mut world, 8, 1000, spec(&[1, 1]), wants.clone()), "only the gather");
    let mut wide = gang;
    wide.needs[0].cores = 2;
    refused(submit(&mut world, 9, 1000, wide, wants), "only the gather");
    let (mut world, job) = merging(NodeWants { exclusive: true, ..NodeWants::default() });
    refused(gather(&mut world, 4, job, &["a", "b"]), "node a runs an exclusive job");
}
