//! Mixed jobs under random faults. Each round submits some jobs, injects two faults that may overlap, and
//! waits until all nodes are up again. `DC_JOBS` (56) is the number of jobs; `DC_TEST_SEED` repeats jobs and
//! faults, though not their exact timing.

use crate::audit::LedgerAudit;
use crate::site::{CORES, FaultCluster, LEASE_MS};
use crate::steps::{MPIRUNS, TASK};
use crate::{script, submit, two_ranks};
use dc_integration::hosts::HostProcess;
use dc_integration::ledger::LedgerEntry;
use dc_integration::random::{TestRng, count_from_env};
use dc_integration::wait::within;
use dc_integration::{DEADLINE, Ledger, LedgerJob, TestCluster, until};
use serde_json::Value;
use std::ops::Range;
use std::time::{Duration, Instant};

pub const TASKS: u32 = 3;
const JOBS_PER_ROUND: usize = 14;

pub enum MixedJobKind {
    /// A script that exits with this status.
    Script(u64),
    NoRequeue,
    Array,
    /// A script that waits for the success of the job with this name.
    After(String),
    /// A script with a step of dcrun.
    Step,
    /// A script of so many nodes. It runs two steps of srun or mpirun with a task on each, and ignores their statuses.
    SlurmSteps(u32),
    /// An attached dcrun with checkpoints.
    Dcrun(LedgerJob, HostProcess),
}

pub struct MixedJob {
    pub name: String,
    pub id: u64,
    pub kind: MixedJobKind,
    pub at_ns: u64,
}

fn submit_next(cluster: &TestCluster, earlier: &[MixedJob], random: &mut TestRng) -> MixedJob {
    let (name, at_ns) = (format!("j{}", earlier.len()), Ledger::now_ns());
    // Some end before a fault, some within the last lease, and some are paused.
    let ticks = 1 + random.below(18);
    let text = format!("begin {name} $DC_CPUS; work {ticks}; end");
    let batch = |options: &str, text: &str| submit(cluster, &name, &format!("{options} -t 1h"), text);
    let (id, kind) = match earlier.len() % 11 {
        0 => {
            let (job, name) = (LedgerJob::new(&name, TASKS, 40 * ticks), name.as_str());
            let dcrun = job.start(cluster, 0, "-n 3");
            let id = until(name, || cluster.jobs()?.iter().find(|row| row["name"] == name)?["id"].as_u64());
            (id, MixedJobKind::Dcrun(job, dcrun))
        }
        1 => (batch("--no-requeue", &text), MixedJobKind::NoRequeue),
        2 => (batch(&format!("-a 0-{}", TASKS - 1), &text), MixedJobKind::Array),
        3 => {
            let rank = format!("begin {name}-step$1 $DC_CPUS; work {ticks}; end");
            let step = two_ranks(cluster, &format!("{name}-step"), &rank);
            let text = format!("begin {name}; work {}; dcrun {step} $DC_ATTEMPT; end", random.below(6));
            (batch(&format!("-n 2 -N {}", 1 + random.below(2)), &text), MixedJobKind::Step)
        }
        4 => {
            let other = &earlier[earlier.len().saturating_sub(1 + random.below(7) as usize)];
            (batch(&format!("-d afterok:{}", other.id), &text), MixedJobKind::After(other.name.clone()))
        }
        5 | 9 => {
            let task =
                format!("DC_SUBTASK={TASK} DC_ATTEMPT=1; begin {name}-step$1; work {}; end", ticks / 2);
            let task = script(cluster, &format!("{name}-task"), &task);
            let [first, second] =
                [(); 2].map(|()| ["srun", "srun", MPIRUNS[0], MPIRUNS[1]][random.below(4) as usize]);
            let text = format!(
                "begin {name}; set +e; scontrol show hostnames >{name}.$DC_ATTEMPT.nodes
                 {first} sh {task} $DC_ATTEMPT-1; work {}; {second} sh {task} $DC_ATTEMPT-2; end",
                random.below(4)
            );
            let nodes = 2 + random.below(2) as u32;
            (batch(&format!("-N {nodes} -n {nodes}"), &text), MixedJobKind::SlurmSteps(nodes))
        }
        // A whole node, which is seldom free.
        10 => (batch(&format!("-p urgent -c {CORES}"), &text), MixedJobKind::Script(0)),
        _ => {
            let status = if random.below(4) == 0 { 1 + random.below(100) } else { 0 };
            (batch("", &format!("{text}; exit {status}")), MixedJobKind::Script(status))
        }
    };
    MixedJob { name, id, kind, at_ns }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum ClusterFault {
    SchedulerKilled,
    SchedulerDown,
    DcdKilled,
    DcdDown,
    Partition,
    PowerOff,
    Handover,
    /// A handover to a head whose clock is two hours wrong.
    WrongClock,
}
use ClusterFault::{
    DcdDown, DcdKilled, Handover, Partition, PowerOff, SchedulerDown, SchedulerKilled, WrongClock,
};

/// A period in which the scheduler may have declared a node lost, which is a valid reason for running something again.
pub struct NodeAbsence {
    pub host: String,
    /// Time of the first fault of the round.
    pub from_ns: u64,
    /// When all nodes were up again.
    pub to_ns: u64,
    /// Processes that had exited by themselves before the node came back, so that it knows their ends.
    pub exited: Vec<LedgerEntry>,
}

/// The faults of a run that may make a job run again.
#[derive(Default)]
pub struct FaultHistory {
    pub absences: Vec<NodeAbsence>,
    /// The periods, in ns, of rounds in which two schedulers started.
    pub double_restarts: Vec<Range<u64>>,
}

/// The processes of a host that wrote their end between these times, and are gone.
fn exited(cluster: &TestCluster, index: usize, times: Range<u64>) -> Vec<LedgerEntry> {
    let host = cluster.host(index);
    let mut entries = cluster.ledger.entries();
    entries.retain(|it| it.has_ended && it.host == host.name() && times.contains(&it.alive_ns));
    entries.retain(|it| !host.outside_path(format!("/proc/{}", it.pid)).exists());
    entries
}

/// Injects two faults, and repairs them. Faults of nodes spare the first one, which may be the scheduler's host.
fn round(
    cluster: &mut FaultCluster,
    faults: [ClusterFault; 2],
    random: &mut TestRng,
    history: &mut FaultHistory,
) {
    let (nodes, first) = (cluster.node_hosts(), random.below(3) as usize);
    let mut events = Vec::new();
    for (fault, host) in faults.into_iter().zip([first, (first + 1) % 3].map(|at| nodes.start + 1 + at)) {
        let begin_ms = random.below(LEASE_MS / 2);
        // The scheduler declares a node lost 2 s after its lease: most long faults last longer than that.
        let is_short = matches!(fault, SchedulerKilled | DcdKilled | Handover);
        let length_ms = if is_short { 0 } else { LEASE_MS + 1000 + random.below(3000) };
        events.extend([(begin_ms, true, fault, host), (begin_ms + length_ms, false, fault, host)]);
    }
    events.sort_by_key(|event| event.0);
    let (began, from_ns) = (Instant::now(), Ledger::now_ns());
    let (mut absent, mut scheduler_faults) = (Vec::new(), 0);
    let mut scheduler_starts = 0;
    for (at_ms, begins, fault, host) in events {
        std::thread::sleep(Duration::from_millis(at_ms).saturating_sub(began.elapsed()));
        let now_ns = Ledger::now_ns();
        let is_of_node = matches!(fault, DcdKilled | DcdDown | Partition | PowerOff);
        let location = if is_of_node { cluster.host(host).name() } else { "the head" };
        println!("{now_ns}: {fault:?} {} on {location}", if begins { "begins" } else { "ends" });
        match (fault, begins) {
            (DcdDown | Partition, false) => absent.push((host, exited(cluster, host, 0..now_ns))),
            // The newest ends may not be on disk.
            (PowerOff, true) => absent.push((host, exited(cluster, host, 0..now_ns - LEASE_MS * 500_000))),
            _ => {}
        }
        match (fault, begins) {
            (SchedulerKilled | SchedulerDown, _) => {
                scheduler_faults += if begins { 1 } else { -1 };
                match (scheduler_faults, begins) {
                    (1, true) => cluster.kill_scheduler(),
                    (0, false) => {
                        cluster.start_scheduler();
                        scheduler_starts += 1;
                    }
                    _ => {}
                }
            }
            (Handover, true) if scheduler_faults == 0 => {
                cluster.hand_over(0);
                scheduler_starts += 1;
            }
            (WrongClock, true) if scheduler_faults == 0 => {
                cluster.hand_over([7200, -7200][random.below(2) as usize]);
                scheduler_starts += 1;
            }
            (WrongClock, false) => cluster.correct_clocks(),
            (Handover | WrongClock, _) => {}
            (DcdKilled | DcdDown, true) => cluster.kill_dcd(host),
            (DcdKilled | DcdDown, false) => cluster.start_dcd(host),
            (Partition, true) => match random.below(3) {
                0 => cluster.net.isolate(host),
                1 => cluster.net.drop_outgoing(host),
                _ => cluster.net.drop_incoming(host),
            },
            (Partition, false) => cluster.net.heal(host),
            (PowerOff, true) => cluster.host(host).power_off(),
            (PowerOff, false) => cluster.power_on(host),
        }
    }
    if scheduler_starts > 1 {
        history.double_restarts.push(from_ns..Ledger::now_ns());
    }
    // A node is still listed as up when a partition was short: only a job shows that it is back.
    cluster.wait_until_up(&nodes.collect::<Vec<_>>());
    for (host, _) in &absent {
        let dcbatch = cluster.command(0, "dcbatch").args("-W -p urgent -J probe -o /dev/null --wrap true -w");
        dcbatch.arg(cluster.host(*host).name()).run().assert_status(0);
    }
    let to_ns = Ledger::now_ns();
    let absence =
        |(host, exited)| NodeAbsence { host: cluster.host(host).name().to_owned(), from_ns, to_ns, exited };
    history.absences.extend(absent.into_iter().map(absence));
}

fn run(what: &str, mut site: FaultCluster) {
    let (mut random, total) = (TestRng::for_test(what), count_from_env("DC_JOBS", 56) as usize);
    let mut jobs = Vec::new();
    let mut deck = Vec::new();
    let mut history = FaultHistory::default();
    while jobs.len() < total {
        for _ in 0..JOBS_PER_ROUND.min(total - jobs.len()) {
            jobs.push(submit_next(&site, &jobs, &mut random));
        }
        // Four rounds have each fault once.
        if deck.is_empty() {
            deck = vec![
                SchedulerKilled,
                SchedulerDown,
                DcdKilled,
                DcdDown,
                Partition,
                PowerOff,
                Handover,
                WrongClock,
            ];
        }
        let faults = [(); 2].map(|()| deck.swap_remove(random.below(deck.len() as u64) as usize));
        round(&mut site, faults, &mut random, &mut history);
        let unfinished = |jobs: Vec<Value>| jobs.iter().filter(|job| job["status"].is_null()).count();
        let has_room = within(2 * DEADLINE, || (unfinished(site.jobs()?) < 3 * JOBS_PER_ROUND).then_some(()));
        assert!(has_room.is_some(), "jobs pile up\n{}", site.command(0, "dcqueue").run().stdout);
    }
    site.wait_for_all_jobs(total, 2 * DEADLINE);
    let counts = LedgerAudit::new(&site, &history).check(&jobs);
    site.assert_clean_shutdown();
    println!("trust: {what}, seed {}: {total} jobs, {counts}", random.seed());
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn mixed_jobs_agree_with_their_ledger() {
    let what = "mixed jobs under random faults";
    FaultCluster::single(what).into_iter().for_each(|site| run(what, site));
}

#[test]
#[ignore = "a part of tools/trust: three heads with etcd"]
fn mixed_jobs_agree_with_their_ledger_on_three_heads() {
    let what = "mixed jobs under random faults, on three heads";
    FaultCluster::with_heads(what).into_iter().for_each(|site| run(what, site));
}
