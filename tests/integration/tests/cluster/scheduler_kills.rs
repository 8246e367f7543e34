//! dcsched is killed with SIGKILL again and again, at random moments, while many jobs of all kinds are
//! submitted, run, merged, cancelled and end: each acknowledged job ends as it must, its results are there
//! once and correct, no job appears that was not submitted, and no process is left.
//!
//! `DC_JOBS` (60) and `DC_KILLS` (8) set the numbers; DC_TEST_SEED reproduces the moments and the kinds.

use dc_integration::cluster::field;
use dc_integration::hosts::Inside;
use dc_integration::random::{Random, count};
use dc_integration::wait::within;
use dc_integration::{Cluster, Job, Plan};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Number of commands that run concurrently.
const AT_ONCE: usize = 12;
/// If no command ends for this long, the test counts as hung.
const PATIENCE: Duration = Duration::from_secs(120);

/// The kind of a job, which determines how it must end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// Merges the results of four subtasks.
    Merged,
    /// Exits with this status.
    Status(i32),
    /// Runs forever, and is cancelled.
    Cancelled,
}

/// A job, and the command currently running for it.
struct Underway {
    job: Job,
    kind: Kind,
    /// The host that submits it.
    host: usize,
    is_detached: bool,
    /// The job id, once `dcrun --detach` has printed it.
    id: Option<u64>,
    command: Inside,
}

impl Underway {
    /// Submits the `number`-th job: attached or detached, from a random host.
    fn begin(cluster: &Cluster, number: u64, random: &mut Random) -> Self {
        let kind = match random.below(8) {
            0 => Kind::Cancelled,
            1 => Kind::Status(0),
            2 => Kind::Status(3 + random.below(90) as i32),
            _ => Kind::Merged,
        };
        let job = Job::new(&format!("j{number}"), 4, 10 + random.below(30));
        let host = random.below(cluster.len() as u64) as usize;
        let is_detached = kind == Kind::Cancelled || random.below(2) == 0;
        let command = submit(cluster, &job, kind, host, is_detached);
        Self { job, kind, host, is_detached, id: None, command }
    }

    /// Handles the exit of the job's current command and starts the next one. Returns `None` once the job has ended
    /// correctly.
    fn next(self, cluster: &Cluster, status: i32) -> Option<Self> {
        let said = || format!("{} {:?}: status {status}\n{}", self.job.name, self.kind, self.command.said());
        let out = self.command.out();
        // dcrun did not reach the scheduler within its timeout, so the command is repeated. A job submitted
        // nevertheless would be found at the end.
        let err = self.command.err();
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
                    // The results still need a command that merges them.
                    Kind::Merged => attach(cluster, id),
                    Kind::Cancelled => cancel(cluster, id),
                    Kind::Status(_) => return None,
                };
                return Some(Self { id: Some(id), command, ..self });
            }
            self.ended_right(cluster, status, &said());
            return None;
        };
        if self.kind == Kind::Cancelled {
            // dcsched was down, or its answer was lost: the command is repeated.
            let is_told = status == 0 || self.command.err().contains("has ended already, with status 143");
            return (!is_told).then(|| Self { command: cancel(cluster, id), ..self });
        }
        if is_too_late {
            return Some(Self { command: attach(cluster, id), ..self });
        }
        self.ended_right(cluster, status, &said());
        None
    }

    fn ended_right(&self, cluster: &Cluster, status: i32, said: &str) {
        match self.kind {
            Kind::Merged => {
                assert!(status == 0, "{said}\n{}", cluster.story(&self.job.name));
                self.job.is_merged(cluster);
            }
            Kind::Status(wanted) => assert!(status == wanted, "{said}\n{}", cluster.story(&self.job.name)),
            Kind::Cancelled => panic!("{said}"),
        }
    }
}

fn submit(cluster: &Cluster, job: &Job, kind: Kind, host: usize, is_detached: bool) -> Inside {
    let options = if is_detached { "--detach -n 4" } else { "-n 4" };
    let plain = |script: &str| {
        let dcrun = cluster.ask(host, "dcrun").words(&format!("{options} -J {} sh -c", job.name));
        dcrun.arg(script).start()
    };
    match kind {
        Kind::Merged => job.start(cluster, host, options),
        Kind::Status(status) => plain(&format!("exit {status}")),
        Kind::Cancelled => plain("exec sleep 10000"),
    }
}

fn attach(cluster: &Cluster, id: u64) -> Inside {
    cluster.ask(0, "dcrun").words(&format!("--attach {id}")).start()
}

fn cancel(cluster: &Cluster, id: u64) -> Inside {
    cluster.ask(1, "dccancel").words(&id.to_string()).start()
}

/// The test's workload: the jobs in flight and those already submitted.
struct Flow {
    random: Random,
    begun: BTreeMap<String, Kind>,
    underway: Vec<Underway>,
    last_end: Instant,
}

impl Flow {
    /// Submits jobs while there is room, up to `jobs` in all, and handles commands that have ended.
    fn turn(&mut self, cluster: &Cluster, jobs: u64) {
        for one in std::mem::take(&mut self.underway) {
            match one.command.status() {
                None => self.underway.push(one),
                Some(status) => {
                    self.underway.extend(one.next(cluster, status));
                    self.last_end = Instant::now();
                }
            }
        }
        while self.underway.len() < AT_ONCE && (self.begun.len() as u64) < jobs {
            let one = Underway::begin(cluster, self.begun.len() as u64, &mut self.random);
            self.begun.insert(one.job.name.clone(), one.kind);
            self.underway.push(one);
        }
        let hangs: Vec<_> = self.underway.iter().map(|one| (&one.job.name, one.kind, one.id)).collect();
        assert!(self.last_end.elapsed() < PATIENCE, "nothing ends any more: {hangs:?}\n{}", cluster.said());
    }

    fn until(&mut self, cluster: &Cluster, jobs: u64, is_so: impl Fn(&Self) -> bool) {
        while !is_so(self) {
            self.turn(cluster, jobs);
            within(Duration::from_millis(5), || None::<()>);
        }
    }
}

/// Subtasks that the journal records as done twice: job and subtask.
fn done_twice(cluster: &Cluster) -> Vec<String> {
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
    let (jobs, kills) = (count("DC_JOBS", 30), count("DC_KILLS", 5));
    let what = "a dcsched that is killed again and again";
    let Some(mut cluster) = Cluster::start(what, Plan::new(4, 4).lease_ms(30_000)) else { return };
    let random = Random::of_this_run("dcsched_is_killed_again_and_again_during_many_jobs");
    let seed = random.seed();
    let mut flow = Flow { random, begun: BTreeMap::new(), underway: Vec::new(), last_end: Instant::now() };
    for kill in 1..=kills {
        let begun = (jobs * kill / (kills + 1)) as usize;
        flow.until(&cluster, jobs, |flow| flow.begun.len() >= begun);
        let moment = Instant::now() + Duration::from_micros(flow.random.below(400_000));
        flow.until(&cluster, jobs, |_| Instant::now() >= moment);
        cluster.kill_dcsched();
        cluster.start_dcsched();
    }
    flow.until(&cluster, jobs, |flow| flow.begun.len() as u64 == jobs && flow.underway.is_empty());

    // Detached jobs end too; each job is listed exactly once with the expected status, and no others.
    cluster.all_end(jobs as usize, PATIENCE);
    let rows = cluster.jobs().unwrap();
    let ended: Vec<_> = rows.iter().map(|row| (field(row, "name"), field(row, "status"))).collect();
    let status = |kind: &Kind| match kind {
        Kind::Merged => 0,
        Kind::Status(status) => *status,
        Kind::Cancelled => 143,
    };
    let wanted = flow.begun.iter().map(|(name, kind)| (name.clone(), status(kind).to_string()));
    let (wanted, ended_once): (BTreeSet<_>, BTreeSet<_>) =
        (wanted.collect(), ended.iter().cloned().collect());
    assert_eq!(ended_once.difference(&wanted).collect::<Vec<_>>(), Vec::<&(String, String)>::new());
    assert_eq!((ended.len(), ended_once.len()), (wanted.len(), wanted.len()));

    cluster.ledger.is_right();
    assert_eq!(done_twice(&cluster), Vec::<String>::new());
    // No rank was disturbed: each subtask ran to its end exactly once.
    let merged = flow.begun.values().filter(|kind| **kind == Kind::Merged).count();
    let entries = cluster.ledger.entries();
    let ended: Vec<_> =
        entries.iter().filter(|entry| entry.has_ended).map(|entry| (&entry.job, entry.subtask)).collect();
    let twice = ended.iter().find(|one| ended.iter().filter(|other| other == one).count() > 1);
    let name = |uuid: &str| rows.iter().find(|row| field(row, "uuid") == uuid).map(|row| field(row, "name"));
    let story =
        twice.map(|(job, subtask)| format!("subtask {subtask}: {}", cluster.story(&name(job).unwrap())));
    assert_eq!(ended.len(), 4 * merged, "{}", story.unwrap_or_default());
    eprintln!("trust: dcsched killed while jobs run, {jobs} jobs, seed {seed}: {kills} kills");
    cluster.ends_clean();
}
