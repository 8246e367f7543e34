//! dcsched is killed with SIGKILL again and again, at random moments, while many jobs of all kinds are
//! submitted, run, merged, cancelled and end: each acknowledged job ends as it must, its results are there
//! once and correct, no job appears that was not submitted, and no process is left.
//!
//! `DC_JOBS` (60) and `DC_KILLS` (8) set the numbers; DC_TEST_SEED reproduces the moments and the kinds.

use dc_integration::cluster::field;
use dc_integration::hosts::HostProcess;
use dc_integration::random::{TestRng, count_from_env};
use dc_integration::wait::within;
use dc_integration::{ClusterSpec, LedgerJob, TestCluster};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Number of commands that run concurrently.
const CONCURRENT_COMMANDS: usize = 12;
/// If no command ends for this long, the test counts as hung.
const HANG_TIMEOUT: Duration = Duration::from_secs(120);

/// The kind of a job, which determines how it must end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WorkloadJobKind {
    /// Merges the results of four subtasks.
    Merged,
    /// Exits with this status.
    Status(i32),
    /// Runs forever, and is cancelled.
    Cancelled,
}

/// A job, and the command currently running for it.
struct InFlightJob {
    job: LedgerJob,
    kind: WorkloadJobKind,
    /// The host that submits it.
    host: usize,
    is_detached: bool,
    /// The job id, once `dcrun --detach` has printed it.
    id: Option<u64>,
    command: HostProcess,
}

impl InFlightJob {
    /// Submits the `number`-th job: attached or detached, from a random host.
    fn start(cluster: &TestCluster, number: u64, random: &mut TestRng) -> Self {
        let kind = match random.below(8) {
            0 => WorkloadJobKind::Cancelled,
            1 => WorkloadJobKind::Status(0),
            2 => WorkloadJobKind::Status(3 + random.below(90) as i32),
            _ => WorkloadJobKind::Merged,
        };
        let job = LedgerJob::new(&format!("j{number}"), 4, 10 + random.below(30));
        let host = random.below(cluster.len() as u64) as usize;
        let is_detached = kind == WorkloadJobKind::Cancelled || random.below(2) == 0;
        let command = submit(cluster, &job, kind, host, is_detached);
        Self { job, kind, host, is_detached, id: None, command }
    }

    /// Handles the exit of the job's current command and starts the next one. Returns `None` once the job has ended
    /// correctly.
    fn advance(self, cluster: &TestCluster, status: i32) -> Option<Self> {
        let said =
            || format!("{} {:?}: status {status}\n{}", self.job.name, self.kind, self.command.diagnostics());
        let out = self.command.stdout_text();
        // dcrun did not reach the scheduler within its timeout, so the command is repeated. A job submitted
        // nevertheless would be found at the end.
        let err = self.command.stderr_text();
        let is_too_late =
            status == 125 && err.lines().count() == 1 && err.starts_with("dcrun: the scheduler at");
        let Some(id) = self.id else {
            if is_too_late {
                let command = submit(cluster, &self.job, self.kind, self.host, self.is_detached);
                return Some(Self { command, ..self });
            }
            if let Ok(id) = out.trim().parse() {
                assert!(status == 0, "{}", said());
                let command = match self.kind {
                    // This command merges the results, unless a node is first.
                    WorkloadJobKind::Merged => attach(cluster, id),
                    WorkloadJobKind::Cancelled => cancel(cluster, id),
                    WorkloadJobKind::Status(_) => return None,
                };
                return Some(Self { id: Some(id), command, ..self });
            }
            self.assert_expected_end(cluster, status, &said());
            return None;
        };
        if self.kind == WorkloadJobKind::Cancelled {
            // dcsched was down, or its answer was lost: the command is repeated.
            let is_told =
                status == 0 || self.command.stderr_text().contains("has ended already, with status 143");
            return (!is_told).then(|| Self { command: cancel(cluster, id), ..self });
        }
        if is_too_late {
            return Some(Self { command: attach(cluster, id), ..self });
        }
        self.assert_expected_end(cluster, status, &said());
        None
    }

    fn assert_expected_end(&self, cluster: &TestCluster, status: i32, said: &str) {
        match self.kind {
            WorkloadJobKind::Merged => {
                assert!(status == 0, "{said}\n{}", cluster.job_diagnostics(&self.job.name));
                self.job.assert_merged(cluster);
            }
            WorkloadJobKind::Status(wanted) => {
                assert!(status == wanted, "{said}\n{}", cluster.job_diagnostics(&self.job.name))
            }
            WorkloadJobKind::Cancelled => panic!("{said}"),
        }
    }
}

fn submit(
    cluster: &TestCluster,
    job: &LedgerJob,
    kind: WorkloadJobKind,
    host: usize,
    is_detached: bool,
) -> HostProcess {
    let options = if is_detached { "--detach -n 4" } else { "-n 4" };
    let plain = |script: &str| {
        let dcrun = cluster.command(host, "dcrun").args(&format!("{options} -J {} sh -c", job.name));
        dcrun.arg(script).start()
    };
    match kind {
        WorkloadJobKind::Merged => job.start(cluster, host, options),
        WorkloadJobKind::Status(status) => plain(&format!("exit {status}")),
        WorkloadJobKind::Cancelled => plain("exec sleep 10000"),
    }
}

fn attach(cluster: &TestCluster, id: u64) -> HostProcess {
    cluster.command(0, "dcrun").args(&format!("--attach {id}")).start()
}

fn cancel(cluster: &TestCluster, id: u64) -> HostProcess {
    cluster.command(1, "dccancel").args(&id.to_string()).start()
}

/// The test's workload: the jobs in flight and those already submitted.
struct RandomWorkload {
    random: TestRng,
    submitted: BTreeMap<String, WorkloadJobKind>,
    in_flight: Vec<InFlightJob>,
    last_end: Instant,
}

impl RandomWorkload {
    /// Submits jobs while there is room, up to `jobs` in all, and handles commands that have ended.
    fn poll(&mut self, cluster: &TestCluster, jobs: u64) {
        for one in std::mem::take(&mut self.in_flight) {
            match one.command.status() {
                None => self.in_flight.push(one),
                Some(status) => {
                    self.in_flight.extend(one.advance(cluster, status));
                    self.last_end = Instant::now();
                }
            }
        }
        while self.in_flight.len() < CONCURRENT_COMMANDS && (self.submitted.len() as u64) < jobs {
            let one = InFlightJob::start(cluster, self.submitted.len() as u64, &mut self.random);
            self.submitted.insert(one.job.name.clone(), one.kind);
            self.in_flight.push(one);
        }
        let hangs: Vec<_> = self.in_flight.iter().map(|one| (&one.job.name, one.kind, one.id)).collect();
        assert!(
            self.last_end.elapsed() < HANG_TIMEOUT,
            "nothing ends any more: {hangs:?}\n{}",
            cluster.daemon_logs()
        );
    }

    fn run_until(&mut self, cluster: &TestCluster, jobs: u64, is_so: impl Fn(&Self) -> bool) {
        while !is_so(self) {
            self.poll(cluster, jobs);
            within(Duration::from_millis(5), || None::<()>);
        }
    }
}

/// Subtasks that the journal records as done twice: job and subtask.
fn subtasks_done_twice(cluster: &TestCluster) -> Vec<String> {
    let mut done = BTreeSet::new();
    let journal = cluster.journal();
    let of_jobs = journal.iter().filter(|row| row["name"] == "job");
    let decisions = of_jobs.map(|row| (field(&row["fields"], "job"), field(&row["fields"], "decision")));
    let ends = decisions.filter_map(|(job, decision)| {
        let subtask = decision.strip_prefix("Done { subtask: ")?.split_once(", ")?.0.to_owned();
        Some(format!("job {job} subtask {subtask}"))
    });
    ends.filter(|end| !done.insert(end.clone())).collect()
}

#[test]
fn dcsched_is_killed_again_and_again_during_many_jobs() {
    let (jobs, kills) = (count_from_env("DC_JOBS", 30), count_from_env("DC_KILLS", 5));
    let what = "a dcsched that is killed again and again";
    let Some(mut cluster) = TestCluster::start(what, ClusterSpec::new(4, 4).lease_ms(30_000)) else { return };
    let random = TestRng::for_test("dcsched_is_killed_again_and_again_during_many_jobs");
    let seed = random.seed();
    let mut flow = RandomWorkload {
        random,
        submitted: BTreeMap::new(),
        in_flight: Vec::new(),
        last_end: Instant::now(),
    };
    for kill in 1..=kills {
        let begun = (jobs * kill / (kills + 1)) as usize;
        flow.run_until(&cluster, jobs, |flow| flow.submitted.len() >= begun);
        let moment = Instant::now() + Duration::from_micros(flow.random.below(400_000));
        flow.run_until(&cluster, jobs, |_| Instant::now() >= moment);
        cluster.kill_dcsched();
        cluster.start_dcsched();
    }
    flow.run_until(&cluster, jobs, |flow| flow.submitted.len() as u64 == jobs && flow.in_flight.is_empty());

    // Detached jobs end too; each job is listed exactly once with the expected status, and no others.
    cluster.wait_for_all_jobs(jobs as usize, HANG_TIMEOUT);
    let mut rows = cluster.jobs().unwrap();
    // The scheduler submits a job of its own for a merge to which no command has attached in time.
    rows.retain(|row| !field(row, "name").starts_with("merge-"));
    let ended: Vec<_> = rows.iter().map(|row| (field(row, "name"), field(row, "status"))).collect();
    let status = |kind: &WorkloadJobKind| match kind {
        WorkloadJobKind::Merged => 0,
        WorkloadJobKind::Status(status) => *status,
        WorkloadJobKind::Cancelled => 143,
    };
    let wanted = flow.submitted.iter().map(|(name, kind)| (name.clone(), status(kind).to_string()));
    let (wanted, ended_once): (BTreeSet<_>, BTreeSet<_>) =
        (wanted.collect(), ended.iter().cloned().collect());
    assert_eq!(ended_once.difference(&wanted).collect::<Vec<_>>(), Vec::<&(String, String)>::new());
    assert_eq!((ended.len(), ended_once.len()), (wanted.len(), wanted.len()));

    cluster.ledger.assert_consistent();
    assert_eq!(subtasks_done_twice(&cluster), Vec::<String>::new());
    // No rank was disturbed: each subtask ran to its end exactly once.
    let merged = flow.submitted.values().filter(|kind| **kind == WorkloadJobKind::Merged).count();
    let entries = cluster.ledger.entries();
    let ended: Vec<_> =
        entries.iter().filter(|entry| entry.has_ended).map(|entry| (&entry.job, entry.subtask)).collect();
    let twice = ended.iter().find(|one| ended.iter().filter(|other| other == one).count() > 1);
    let name = |uuid: &str| rows.iter().find(|row| field(row, "uuid") == uuid).map(|row| field(row, "name"));
    let story = twice
        .map(|(job, subtask)| format!("subtask {subtask}: {}", cluster.job_diagnostics(&name(job).unwrap())));
    assert_eq!(ended.len(), 4 * merged, "{}", story.unwrap_or_default());
    eprintln!("trust: dcsched killed while jobs run, {jobs} jobs, seed {seed}: {kills} kills");
    cluster.assert_clean_shutdown();
}
