//! Tests that a gather starts at once on a full cluster, and gives its user nothing else.

use super::{SECOND, TestCluster, spec};
use crate::cluster::event::ClusterEvent;
use crate::cluster::planning::admission::gather::GATHER_BYTES_PER_S_MIN;
use crate::cluster::planning::submission::{DecodedSubmission, JobSubmission};
use dc_job::job::{JobPhase, JobSpec};
use dc_model::cluster::{NodeRequest, ResourceRequest};
use dc_model::job::MergeTarget;
use dc_model::wire::{EndReport, FromStarter};
use dc_model::{JobId, JobUuid, MpiFamily, Outcome, ResultMeta, SubtaskId};
use dcsched_policy::{QueuePolicy, SchedulingPolicy, SiteCalendar};
use dcsched_state::ClusterAction;

/// The job's number, or the text of its refusal.
fn submit(
    world: &mut TestCluster,
    key: u8,
    uid: u32,
    spec: JobSpec,
    resource_request: ResourceRequest,
) -> Result<JobId, String> {
    let (uuid, record) = (JobUuid([key; 16]), vec![1; spec.needs.len()].into());
    let job = JobSubmission {
        uuid,
        key: [key; 16],
        uid,
        resource_request: Box::new(resource_request),
        record,
        decoded: DecodedSubmission::from_spec(spec),
    };
    world.step(ClusterEvent::Submit { request: key.into(), job: Box::new(job) });
    world.sync();
    let refusal = world.actions.iter().find_map(|action| match action {
        ClusterAction::Refused { request, text, .. } if *request == u64::from(key) => Some(text.clone()),
        _ => None,
    });
    refusal.map_or_else(|| Ok(world.cluster.tables().job_by_uuid(uuid).unwrap()), Err)
}

/// Sets up nodes a and b of one core, and a job with a merge that computes on both.
fn cluster_with_computing_job() -> (TestCluster, JobId) {
    let mut world = TestCluster::new();
    world.cluster.tables.config.lease_ns = 3600 * SECOND;
    ["a", "b"].iter().for_each(|name| _ = world.add_node(name, 1));
    let mut merged = spec(&[1, 1]);
    merged.options.merges.push(MergeTarget::concat("/all"));
    let job =
        submit(&mut world, 1, 1000, merged, ResourceRequest { detached: true, ..ResourceRequest::default() })
            .unwrap();
    (world, job)
}

fn commit_result(world: &mut TestCluster, job: JobId, subtask: SubtaskId) {
    let (node, attempt, ..) = world.launched.remove(&(job, subtask)).unwrap();
    let report = Box::new(FromStarter::Ended(EndReport {
        subtask,
        attempt,
        outcome: Outcome::Exited(0),
        ran_ns: SECOND,
        stopped: false,
        checkpoint: None,
        progress_cells: 0,
        result: Some(ResultMeta { len: 5 * GATHER_BYTES_PER_S_MIN, crc: 0 }),
        oom_seen: false,
        usage: Default::default(),
    }));
    world.step(ClusterEvent::StarterReport { node, job: JobUuid([1; 16]), starter: 1, seq: 1, report });
    world.sync();
}

/// Sets up nodes a to d of one core, a job with results on a and b that waits for its merge, and a job with this
/// request on all nodes.
fn cluster_with_merging_job(behind: NodeRequest) -> (TestCluster, JobId) {
    let (mut world, job) = cluster_with_computing_job();
    let next = world.submit_with(
        2,
        &[1; 8],
        ResourceRequest { nodes: behind, detached: true, ..ResourceRequest::default() },
    );
    ["c", "d"].iter().for_each(|name| _ = world.add_node(name, 1));
    [0, 1].map(SubtaskId).into_iter().for_each(|subtask| commit_result(&mut world, job, subtask));
    assert_eq!(world.nodes_of(next).len(), 4, "no core is kept for the gather");
    (world, job)
}

fn gather_request(of: JobId, nodes: &[&str]) -> (JobSpec, ResourceRequest) {
    let mut gang = spec(&vec![1; nodes.len()]);
    gang.options.mpi = Some(MpiFamily::Pmi);
    let nodes =
        NodeRequest { only: nodes.iter().map(|name| (*name).to_owned()).collect(), ..NodeRequest::default() };
    (gang, ResourceRequest { nodes, allocation: Some(of), detached: true, ..ResourceRequest::default() })
}

fn submit_gather(world: &mut TestCluster, key: u8, of: JobId, nodes: &[&str]) -> Result<JobId, String> {
    let (spec, request) = gather_request(of, nodes);
    submit(world, key, 1000, spec, request)
}

fn add_urgent_queue(world: &mut TestCluster) {
    let queues = vec![
        QueuePolicy { name: "main".to_owned(), preempt_grace_ns: 0, ..QueuePolicy::default() },
        QueuePolicy { name: "urgent".to_owned(), preempts: vec![0], ..QueuePolicy::default() },
    ];
    world.step(ClusterEvent::Policy(Box::new((
        SchedulingPolicy { queues, ..SchedulingPolicy::default() },
        SiteCalendar::default(),
    ))));
}

fn end_stopped_gang(world: &mut TestCluster, id: JobId) {
    for action in &world.actions {
        if let ClusterAction::LaunchGang { node, job, attempt, members, .. } = action {
            let (subtask, rank) = (members[0].subtasks[0], members[0].rank);
            world.launched.insert((*job, subtask), (*node, *attempt, Default::default(), rank));
        }
    }
    (0..2).for_each(|rank| world.end_by_ordered_stop(id, rank));
}

fn wait_seconds(world: &mut TestCluster, seconds: u64) {
    (0..seconds).for_each(|_| world.wait(SECOND));
}

fn is_stopped(world: &TestCluster, id: JobId) -> bool {
    !matches!(world.cluster.tables().job(id).unwrap().phase(), JobPhase::Running)
}

#[test]
fn gather_starts_on_full_cluster_and_ends_with_its_job() {
    let (mut world, job) = cluster_with_merging_job(NodeRequest::default());
    let id = submit_gather(&mut world, 4, job, &["a", "b", "c"]).unwrap();
    let launches =
        world.actions.iter().filter(|it| matches!(it, ClusterAction::LaunchGang { job, .. } if *job == id));
    assert_eq!(launches.count(), 3);
    assert_eq!(
        submit_gather(&mut world, 5, job, &["a", "b"]),
        Err(format!("job {job} has had a gather already"))
    );
    assert!(!is_stopped(&world, id));
    world.step(ClusterEvent::MergeEnded { job, status: 0 });
    world.sync();
    assert!(is_stopped(&world, id));
}

#[test]
fn gather_preempts_nothing() {
    let (mut world, job) = cluster_with_merging_job(NodeRequest::default());
    add_urgent_queue(&mut world);
    let stops = |world: &TestCluster| {
        world.actions.iter().filter(|it| matches!(it, ClusterAction::Stop { .. })).count()
    };
    let (gang, mut request) = gather_request(job, &["a", "b"]);
    request.scheduling.queue = "urgent".to_owned();
    submit(&mut world, 4, 1000, gang.clone(), request.clone()).unwrap();
    assert_eq!(stops(&world), 0);
    submit(&mut world, 5, 1000, gang, ResourceRequest { allocation: None, ..request }).unwrap();
    assert_eq!(stops(&world), 2, "the same job does if it is no gather");
}

#[test]
fn gather_time_limit_follows_from_result_size() {
    let (mut world, job) = cluster_with_merging_job(NodeRequest::default());
    let id = submit_gather(&mut world, 4, job, &["a", "b"]).unwrap();
    assert_eq!(world.cluster.tables().job(id).unwrap().time_limit_ns(), Some(70 * SECOND));
}

#[test]
fn invalid_gather_requests_are_refused() {
    let (mut world, job) = cluster_with_merging_job(NodeRequest::default());
    let refused =
        |result: Result<JobId, String>, why: &str| assert!(result.unwrap_err().contains(why), "{why}");
    refused(submit_gather(&mut world, 4, job, &["a", "c", "d"]), "one rank on each node");
    refused(submit_gather(&mut world, 5, job, &["a", "a"]), "one rank on each node");
    refused(submit_gather(&mut world, 6, job, &["a", "e"]), "node e does not answer");
    let (gang, request) = gather_request(job, &["a", "b"]);
    refused(submit(&mut world, 7, 1001, gang.clone(), request.clone()), "another user's");
    refused(submit(&mut world, 8, 1000, spec(&[1, 1]), request.clone()), "only the gather");
    let mut wide = gang;
    wide.needs[0].cores = 2;
    refused(submit(&mut world, 9, 1000, wide, request), "only the gather");
    let (mut world, job) =
        cluster_with_merging_job(NodeRequest { exclusive: true, ..NodeRequest::default() });
    refused(submit_gather(&mut world, 4, job, &["a", "b"]), "node a runs an exclusive job");
}

#[test]
fn site_can_refuse_all_gathers() {
    let (mut world, job) = cluster_with_merging_job(NodeRequest::default());
    world.cluster.tables.config.allows_mpi_gather = false;
    assert!(submit_gather(&mut world, 4, job, &["a", "b"]).unwrap_err().contains("gather in dc.toml"));
}

#[test]
fn early_gather_stays_beside_the_ranks_and_for_a_time_after_them() {
    let (mut world, job) = cluster_with_computing_job();
    world.add_node("c", 1);
    let refusal = submit_gather(&mut world, 2, job, &["a", "c"]);
    assert_eq!(refusal, Err("node c runs no rank of the job".to_owned()));
    let id = submit_gather(&mut world, 3, job, &["a", "b"]).unwrap();
    assert_eq!(
        submit_gather(&mut world, 4, job, &["a", "b"]),
        Err(format!("job {job} has had a gather already"))
    );
    wait_seconds(&mut world, 200);
    commit_result(&mut world, job, SubtaskId(0));
    wait_seconds(&mut world, 60);
    assert!(!is_stopped(&world, id));
    wait_seconds(&mut world, 10);
    assert!(is_stopped(&world, id));
    end_stopped_gang(&mut world, id);
    commit_result(&mut world, job, SubtaskId(1));
    submit_gather(&mut world, 5, job, &["a", "b"]).expect("the merge gets a gather of its own");
}

#[test]
fn early_gather_gets_its_whole_time_for_the_merge() {
    let (mut world, job) = cluster_with_computing_job();
    let id = submit_gather(&mut world, 2, job, &["a", "b"]).unwrap();
    for subtask in [0, 1].map(SubtaskId) {
        commit_result(&mut world, job, subtask);
        wait_seconds(&mut world, 60);
        assert!(!is_stopped(&world, id));
    }
    wait_seconds(&mut world, 20);
    assert!(is_stopped(&world, id));
}

#[test]
fn early_gather_gives_way_to_an_exclusive_job() {
    let (mut world, job) = cluster_with_computing_job();
    let id = submit_gather(&mut world, 2, job, &["a", "b"]).unwrap();
    let next = world.submit_on_nodes(3, &[1], NodeRequest { exclusive: true, ..NodeRequest::default() });
    commit_result(&mut world, job, SubtaskId(0));
    assert_eq!(world.nodes_of(next).len(), 1);
    wait_seconds(&mut world, 1);
    assert!(is_stopped(&world, id));
}

#[test]
fn early_gather_leaves_with_its_preempted_job() {
    let (mut world, job) = cluster_with_computing_job();
    let id = submit_gather(&mut world, 2, job, &["a", "b"]).unwrap();
    add_urgent_queue(&mut world);
    let mut request = ResourceRequest { detached: true, ..ResourceRequest::default() };
    (request.nodes.nodes_min, request.scheduling.queue) = (2, "urgent".to_owned());
    let urgent = world.submit_with(3, &[1, 1], request);
    (0..2).for_each(|subtask| world.end_by_ordered_stop(job, subtask));
    wait_seconds(&mut world, 1);
    assert_eq!(world.nodes_of(urgent).len(), 2);
    assert!(is_stopped(&world, id));
}

#[test]
fn early_gather_does_not_wait_for_lost_nodes() {
    let (mut world, job) = cluster_with_computing_job();
    let id = submit_gather(&mut world, 2, job, &["a", "b"]).unwrap();
    world.wait(2 * world.cluster.tables.config.lease_ns);
    wait_seconds(&mut world, 1);
    assert!(is_stopped(&world, id));
}
