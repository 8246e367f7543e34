//! Jobs on nodes of two cores that have joined in a mixed order.

use super::{SECOND, TestCluster, spec};
use crate::cluster::event::ClusterEvent;
use crate::cluster::planning::submission::{DecodedSubmission, JobSubmission};
use dc_job::job::JobSpec;
use dc_model::cluster::{
    AllocationRequest, NearnessRequest, NodeRequest, RequiredNode, ResourceRequest, ShapeRequest,
};
use dc_model::job::Array;
use dc_model::syntax::hostlist;
use dc_model::{JobId, JobUuid, MpiFamily, NodeId, Outcome, SubtaskId};
use dcsched_fit::SiteSwitch;
use dcsched_policy::{SchedulingPolicy, SiteCalendar};
use dcsched_state::ClusterAction;

const ANYWHERE: NearnessRequest =
    NearnessRequest { is_contiguous: false, switches_max: 0, switch_wait_s: None };
const CONTIGUOUS: NearnessRequest = NearnessRequest { is_contiguous: true, ..ANYWHERE };
const TWO_RACKS: [(&str, Option<usize>); 2] = [("n[1-4]", None), ("n[5-8]", None)];

fn names(list: &str) -> Vec<String> {
    if list.is_empty() { Vec::new() } else { hostlist::parse(list, 10_000).unwrap() }
}

fn one_switch(wait_s: u32) -> NearnessRequest {
    NearnessRequest { switches_max: 1, switch_wait_s: Some(wait_s), ..ANYWHERE }
}

fn whole_nodes(count: u32) -> ShapeRequest {
    ShapeRequest { nodes_min: count, nodes_max: count, is_exclusive: true, ..ShapeRequest::default() }
}

fn script(shape: ShapeRequest, only: &str, nearness: NearnessRequest) -> ResourceRequest {
    let nodes = NodeRequest { nodes_min: shape.nodes_min, only: names(only), ..NodeRequest::default() };
    let holds = AllocationRequest { nodes, ..AllocationRequest::default() };
    ResourceRequest {
        own_allocation: Some(holds.into()),
        shape: Some(shape.into()),
        detached: true,
        nearness,
        ..ResourceRequest::default()
    }
}

struct Site(TestCluster);

impl Site {
    fn new(switches: &[(&str, Option<usize>)]) -> Self {
        Self::with_nodes([6, 1, 8, 3, 5, 2, 7, 4], switches)
    }

    fn with_nodes(numbers: impl IntoIterator<Item = u32>, switches: &[(&str, Option<usize>)]) -> Self {
        let mut world = TestCluster::new();
        let switches = switches.iter().map(|&(list, parent)| SiteSwitch { nodes: names(list), parent });
        let policy = SchedulingPolicy {
            switches: switches.collect(),
            switch_wait_max_s: 30,
            ..SchedulingPolicy::default()
        };
        world.step(ClusterEvent::Policy(Box::new((policy, SiteCalendar::default()))));
        for number in numbers {
            world.add_node(&format!("n{number}"), 2);
        }
        Self(world)
    }

    fn submit_spec(&mut self, spec: JobSpec, request: ResourceRequest) -> JobId {
        let key = [self.0.cluster.tables().last_job_id().0 as u8 + 1; 16];
        let job = JobSubmission {
            uuid: JobUuid(key),
            key,
            uid: 1000,
            resource_request: Box::new(request),
            record: vec![1].into(),
            decoded: DecodedSubmission::from_spec(spec),
        };
        self.0.step(ClusterEvent::Submit { request: 1, job: Box::new(job) });
        self.0.sync();
        self.0.cluster.tables().job_by_uuid(JobUuid(key)).unwrap_or(JobId::NONE)
    }

    fn submit(&mut self, request: ResourceRequest) -> JobId {
        self.submit_spec(spec(&[1]), request)
    }

    fn submit_whole(&mut self, count: u32, nearness: NearnessRequest) -> JobId {
        self.submit(script(whole_nodes(count), "", nearness))
    }

    /// Fills each of these nodes with a job without a time limit.
    fn occupy(&mut self, list: &str) -> Vec<JobId> {
        names(list).iter().map(|name| self.submit(script(whole_nodes(1), name, ANYWHERE))).collect()
    }

    fn list(&self, nodes: impl Iterator<Item = NodeId>) -> String {
        let mut names: Vec<_> = nodes.map(|node| self.0.cluster.tables().node_name(node)).collect();
        names.sort_by_key(|name| hostlist::natural_sort_key(name));
        hostlist::compress(names)
    }

    fn nodes_of(&self, job: JobId) -> String {
        self.list(self.0.cluster.tables().nodes_in_use(job).into_iter().map(|(node, _)| node))
    }

    fn reservation_of(&self, job: JobId) -> (String, u64) {
        let reservation = self.0.cluster.tables.pass.backfill_of(job).unwrap();
        (self.list(reservation.nodes.keys().copied()), reservation.start)
    }

    fn end(&mut self, job: JobId) {
        self.0.end_attempt(job, 0, Outcome::Exited(0));
    }
}

#[test]
fn idle_nodes_are_given_out_by_name() {
    let mut site = Site::new(&[]);
    let four = site.submit_whole(4, ANYWHERE);
    let one = site.submit_whole(1, ANYWHERE);
    assert_eq!(site.nodes_of(four), "n[1-4]");
    assert_eq!(site.nodes_of(one), "n5");
}

#[test]
fn scripts_and_mpi_jobs_prefer_neighbours() {
    let mut site = Site::new(&[]);
    site.occupy("n[2,5]");
    let three = site.submit_whole(3, ANYWHERE);
    assert_eq!(site.nodes_of(three), "n[6-8]");
    let ranks = spec(&[1; 4]).with_options(|options| options.mpi = Some(MpiFamily::Pmi));
    let gang = site.submit_spec(ranks, ResourceRequest::default());
    assert_eq!(site.nodes_of(gang), "n[3-4]");
}

#[test]
fn a_required_node_gets_its_neighbours() {
    let mut site = Site::new(&[]);
    let required_nodes = vec![RequiredNode { name: "n8".to_owned(), tasks: 0 }];
    let job = site.submit(script(ShapeRequest { required_nodes, ..whole_nodes(3) }, "", ANYWHERE));
    assert_eq!(site.nodes_of(job), "n[6-8]");
}

#[test]
fn only_fewer_switches_are_worth_emptier_nodes() {
    for (switches, expected) in [(&[][..], "n[1,8]"), (&TWO_RACKS[..], "n[1-2]")] {
        let mut site = Site::new(switches);
        let cores = |count| ShapeRequest { is_exclusive: false, ..whole_nodes(count) };
        site.submit(script(cores(2), "n[1,8]", ANYWHERE));
        let job = site.submit(script(cores(2), "", ANYWHERE));
        assert_eq!(site.nodes_of(job), expected);
    }
}

#[test]
fn jobs_get_the_fewest_and_smallest_switches() {
    let mut site = Site::new(&[("n[1,3,5,7]", None), ("n[2,4,6,8]", None)]);
    site.occupy("n8");
    let three = site.submit_whole(3, ANYWHERE);
    assert_eq!(site.nodes_of(three), "n[2,4,6]");

    let mut site = Site::new(&TWO_RACKS);
    site.occupy("n[1-2]");
    let ranks = spec(&[1; 6]).with_options(|options| options.mpi = Some(MpiFamily::Pmi));
    let gang = site.submit_spec(ranks, ResourceRequest::default());
    assert_eq!(site.nodes_of(gang), "n[5-7]");
}

#[test]
fn switches_with_one_parent_go_together() {
    let leaves = [("n[1-2]", Some(1)), ("n[3-4]", Some(2)), ("n[5-6]", Some(1)), ("n[7-8]", Some(2))];
    let mut site = Site::new(&[&[("", None), ("", Some(0)), ("", Some(0))], &leaves[..]].concat());
    let job = site.submit_whole(4, ANYWHERE);
    assert_eq!(site.nodes_of(job), "n[1-2,5-6]");
}

#[test]
fn each_task_of_an_array_gets_one_switch() {
    let mut site = Site::new(&TWO_RACKS);
    let shape = ShapeRequest { has_task_allocations: true, ..whole_nodes(3) };
    let tasks = spec(&[1, 1]).with_options(|options| options.array = Array::from_indices(vec![0, 1]).ok());
    let request = ResourceRequest { own_allocation: None, ..script(shape, "", one_switch(20)) };
    let array = site.submit_spec(tasks, request);
    let mut lists = Vec::new();
    for subtask in [0, 1] {
        let holdings = &site.0.cluster.tables.durable.task_holdings[&(array, SubtaskId(subtask))];
        lists.push(site.list(holdings.iter().map(|held| held.node)));
    }
    lists.sort();
    assert_eq!(lists, ["n[1-3]", "n[5-7]"]);
}

#[test]
fn a_contiguous_job_reserves_consecutive_nodes_and_keeps_them() {
    let mut site = Site::new(&[]);
    let blockers = site.occupy("n[3,6]");
    let job = site.submit_whole(4, CONTIGUOUS);
    assert_eq!(site.nodes_of(job), "");
    let reason = site.0.cluster.status().pending_reason_text(job);
    assert!(reason.contains("on consecutive nodes (--contiguous)"), "{reason}");
    assert_eq!(site.0.cluster.status().slurm_reason_code(job), "Resources");
    assert_eq!(site.reservation_of(job).0, "n[1-4]");
    let later: Vec<_> = (0..4).map(|_| site.submit_whole(1, ANYWHERE)).collect();
    let lists: Vec<_> = later.iter().map(|job| site.nodes_of(*job)).collect();
    assert_eq!(lists, ["n5", "n7", "n8", ""]);
    site.end(blockers[0]);
    assert_eq!(site.nodes_of(job), "n[1-4]");
}

#[test]
fn a_contiguous_job_takes_the_most_nodes_of_one_run() {
    let mut site = Site::new(&[]);
    site.occupy("n3");
    let shape = ShapeRequest { nodes_min: 2, prefers_most_nodes: true, ..whole_nodes(8) };
    let job = site.submit(script(shape, "", CONTIGUOUS));
    assert_eq!(site.nodes_of(job), "n[4-8]");
}

#[test]
fn a_job_that_can_never_be_contiguous_is_refused() {
    let mut site = Site::new(&[]);
    assert_eq!(site.submit(script(whole_nodes(3), "n[1-2,4-5]", CONTIGUOUS)), JobId::NONE);
    let is_refusal = |action: &ClusterAction| matches!(action, ClusterAction::Refused { text, .. } if text.contains("leave out --contiguous"));
    assert!(site.0.actions.iter().any(is_refusal));
}

#[test]
fn a_job_waits_for_one_switch() {
    let mut site = Site::new(&TWO_RACKS);
    let blockers = site.occupy("n[1,5]");
    let job = site.submit_whole(4, one_switch(20));
    let reason = site.0.cluster.status().pending_reason_text(job);
    assert!(reason.contains("on 1 switch (--switches) or in 0:20 on any"), "{reason}");
    site.end(blockers[1]);
    assert_eq!(site.nodes_of(job), "n[5-8]");
}

#[test]
fn the_wait_for_switches_ends_at_the_jobs_or_the_sites_limit() {
    for (asked_s, waited_s) in [(20, 20), (3600, 30)] {
        let mut site = Site::new(&TWO_RACKS);
        site.occupy("n[1,5]");
        let job = site.submit_whole(4, one_switch(asked_s));
        assert_eq!(site.reservation_of(job).1, waited_s * SECOND);
        site.0.wait((waited_s - 1) * SECOND);
        assert_eq!(site.nodes_of(job), "");
        site.0.wait(SECOND);
        assert_eq!(site.nodes_of(job), "n[2-4,6]");
    }
}

#[test]
fn a_site_without_switches_lets_no_job_wait_for_them() {
    let mut site = Site::new(&[]);
    let job = site.submit_whole(8, one_switch(20));
    assert_eq!(site.nodes_of(job), "n[1-8]");
}

#[test]
fn a_rule_finds_nodes_beyond_those_that_are_compared() {
    let mut site = Site::with_nodes(1..=600, &[]);
    let allowed: Vec<_> = (1..580).step_by(2).map(|number| format!("n{number}")).collect();
    let job = site.submit(script(whole_nodes(3), &(allowed.join(",") + ",n[590-592]"), CONTIGUOUS));
    assert_eq!(site.nodes_of(job), "n[590-592]");
}

#[test]
fn a_large_idle_cluster_fills_one_switch_after_another() {
    let racks: Vec<_> = (0..12).map(|rack| format!("n[{}-{}]", rack * 32 + 1, rack * 32 + 32)).collect();
    let racks: Vec<_> = racks.iter().map(|list| (list.as_str(), None)).collect();
    let mut site = Site::with_nodes((1..=384).rev(), &racks);
    let jobs = [2, 32, 30].map(|count| site.submit_whole(count, ANYWHERE));
    assert_eq!(jobs.map(|job| site.nodes_of(job)), ["n[1-2]", "n[33-64]", "n[3-32]"]);
}
