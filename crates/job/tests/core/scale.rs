//! Measures a job's state machine with a million subtasks on a thousand nodes of 128 cores: bytes per subtask and time
//! per step. Run by hand, built for release: `cargo test --release -p dc-job --test core scale:: -- --ignored
//! --nocapture`.
// This test measures time and prints results.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::disallowed_macros)]

use dc_job::job::{Job, JobAction, JobEvent, JobSpec, NodeShareSpec, SubtaskNeed};
use dc_model::{Attempt, Outcome, SubtaskId, Topology};
use std::collections::VecDeque;
use std::time::Instant;

const NODES: u32 = 1000;
const CORES: u32 = 128;
const SUBTASKS: u64 = 1_000_000;
const WINDOW: u32 = 1024;

fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB"));
    kib.unwrap().trim().parse::<u64>().unwrap() << 10
}

fn node_share(number: u32) -> NodeShareSpec {
    NodeShareSpec {
        node_share: number,
        node: number,
        topology: Topology::uniform(CORES, 16, 64),
        memory_max_bytes: None,
        speed_permille: 900 + number % 7 * 30,
        ranks_max: None,
        fixed_ranks: Vec::new(),
        devices: Vec::new(),
    }
}

fn cluster_spec(needs: Vec<SubtaskNeed>, ranks: u32) -> JobSpec {
    let none = Topology { host: String::new(), cores: Vec::new(), numa: Vec::new() };
    JobSpec { topology: none, releases_cores: true, ..JobSpec::with_defaults(needs, ranks) }
}

fn run(name: &str, need: impl Fn(u64) -> SubtaskNeed) {
    let before = resident_bytes();
    let needs: Vec<SubtaskNeed> = (0..SUBTASKS).map(need).collect();
    let started = Instant::now();
    let mut job = Job::new(cluster_spec(needs, NODES * CORES));
    println!("{name}: made in {:.0} ms", started.elapsed().as_secs_f64() * 1000.0);
    let queued = resident_bytes() - before;
    println!("{name}: {} bytes a queued subtask, needs included", queued / SUBTASKS);

    let mut times_ns: Vec<u64> = Vec::new();
    let mut running: VecDeque<(SubtaskId, Attempt)> = VecDeque::new();
    let (mut done, mut out) = (0u64, Vec::new());
    let started = Instant::now();
    let mut events: VecDeque<JobEvent> =
        VecDeque::from([JobEvent::Begin, JobEvent::GrantWindow { grants: WINDOW }]);
    events.extend((1..=NODES).map(|number| JobEvent::NodeShareJoined(Box::new(node_share(number)))));
    while done < SUBTASKS {
        let event = match events.pop_front() {
            Some(event) => event,
            None => {
                // End an attempt from the middle, so that nodes are freed in no particular order.
                let at = (done as usize).wrapping_mul(7919) % running.len();
                let (subtask, attempt) = running.swap_remove_back(at).unwrap();
                done += 1;
                JobEvent::Ended {
                    subtask,
                    attempt,
                    outcome: Outcome::Exited(0),
                    ran_ns: 1_000_000_000,
                    stopped: false,
                    checkpoint: None,
                    progress_cells: 0,
                    result: None,
                }
            }
        };
        let start = Instant::now();
        job.step(0, event, &mut out);
        let _ = std::hint::black_box(job.core_demand());
        times_ns.push(start.elapsed().as_nanos() as u64);
        for action in out.drain(..) {
            match action {
                JobAction::Sync => events.push_back(JobEvent::Durable { seq: job.durable().seq }),
                JobAction::Launch { subtask, attempt, .. } => running.push_back((subtask, attempt)),
                _ => {}
            }
        }
    }
    times_ns.sort_unstable();
    let at = |permille: usize| times_ns[times_ns.len() * permille / 1000] as f64 / 1000.0;
    let max = *times_ns.last().unwrap() as f64 / 1000.0;
    let all_ns: u64 = times_ns.iter().sum();
    println!(
        "{name}: {:.2} us a subtask; a step: p50 {:.1} us, p99 {:.1} us, p99.9 {:.1} us, most {max:.1} us; in all {:.1} s",
        all_ns as f64 / SUBTASKS as f64 / 1000.0,
        at(500),
        at(990),
        at(999),
        started.elapsed().as_secs_f64(),
    );
}

#[test]
#[ignore = "takes a minute, and a machine of its own"]
fn measure_job_with_million_subtasks() {
    let sizes = |n: u64| 1000 + n.wrapping_mul(2_654_435_761) % 9000;
    run("one core each", |n| SubtaskNeed { cells: sizes(n), cores: 1, mem_bytes: 0 });
    run("1 to 8 cores", |n| SubtaskNeed { cells: sizes(n), cores: 1 << (n % 4), mem_bytes: 0 });
    run("with memory", |n| SubtaskNeed { cells: sizes(n), cores: 1, mem_bytes: (n % 8) << 27 });
}

#[test]
#[ignore = "a figure, and no promise"]
fn measure_memory_of_ten_thousand_jobs() {
    let before = resident_bytes();
    let need = |n: u64| SubtaskNeed { cells: 1000 + n, cores: 1, mem_bytes: 0 };
    let job = |_| Job::new(cluster_spec((0..100).map(need).collect(), 100));
    let jobs: Vec<Job> = (0..10_000).map(job).collect();
    println!("{} bytes a job of a hundred subtasks", (resident_bytes() - before) / jobs.len() as u64);
}
