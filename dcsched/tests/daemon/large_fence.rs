//! The address exchange of a large MPI job, between a real scheduler and imitated nodes. `DC_FENCE_NODES` sets their
//! number; tools/trust runs 128.

use crate::harness::{DEADLINE, FakeClusterNode, FakeNodeMessage, TestScheduler, record, uuid};
use dc_model::cluster::{FromNode, ResourceRequest, ToClient};
use dc_model::job::{GangLauncher, RunInputs};
use dc_model::wire::{AttemptLaunch, FromStarter, MpiFence, MpiFenceId, ToStarter};
use dc_model::{Attempt, MpiFamily};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

const RANKS_PER_NODE: u32 = 125;
const PART_BYTES: usize = RANKS_PER_NODE as usize * 1024;
const FENCE_ID: MpiFenceId = MpiFenceId { attempt: Attempt(1), group: MpiFence::ALL_RANKS_GROUP, number: 1 };
/// The default of a private cluster, the shortest in use.
const LEASE: Duration = Duration::from_secs(15);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq)]
enum FakeNodeBehaviour {
    Usual,
    /// The node drops its first reply, as after a restart of its dcd.
    Forgetful,
}

#[derive(Default)]
struct FenceNodeStats {
    bytes: usize,
    /// The longest time from a heartbeat to its lease.
    lease_wait: Duration,
}

fn part_of(number: u32) -> Vec<u8> {
    let pattern: Vec<u8> = (0..=250u8).map(|byte| byte.wrapping_add(number as u8)).collect();
    pattern.repeat(PART_BYTES / pattern.len() + 1)[..PART_BYTES].to_vec()
}

/// Takes part in the exchange, and keeps its lease until all nodes have their answers.
fn run_fake_node(
    mut node: FakeClusterNode,
    kind: FakeNodeBehaviour,
    nodes: u32,
    all: &[u8],
    answered: &AtomicU32,
) -> FenceNodeStats {
    let part = MpiFence::unchunked(FENCE_ID, nodes, part_of(node.number));
    let mut frame = Vec::new();
    FromStarter::Fence(part).encode(&mut frame);
    let part = FromNode::Report { job: uuid(1), starter: 1, seq: 0, frame };
    let (mut stats, mut beats, mut at) = (FenceNodeStats::default(), VecDeque::new(), 0);
    let (mut waits, mut forgets) = (false, kind == FakeNodeBehaviour::Forgetful);
    let (mut next_beat, end) = (Instant::now(), Instant::now() + 2 * DEADLINE);
    let mut has_news = false;
    while answered.load(Ordering::Relaxed) < nodes || !beats.is_empty() {
        assert!(Instant::now() < end, "{} has {at} bytes", node.name);
        if Instant::now() >= next_beat && answered.load(Ordering::Relaxed) < nodes {
            beats.push_back(Instant::now());
            next_beat = Instant::now() + HEARTBEAT_INTERVAL;
            node.send_heartbeat().unwrap();
            if waits && !std::mem::take(&mut has_news) {
                node.send(&part).unwrap();
            }
        }
        let (message, body) = match node.connection.receive(Instant::now() + HEARTBEAT_INTERVAL) {
            Err(error) if error == "deadline" => continue,
            received => received.unwrap(),
        };
        for told in node.decode_messages(message, &body) {
            match told {
                FakeNodeMessage::Lease(_) => {
                    stats.lease_wait = stats.lease_wait.max(beats.pop_front().unwrap().elapsed())
                }
                FakeNodeMessage::Order(_, ToStarter::Gang(gang)) => {
                    for &AttemptLaunch { subtask, attempt, .. } in gang.ranks.iter().flatten() {
                        node.report(uuid(1), &FromStarter::Started { subtask, attempt, pid: 1, from: None })
                            .unwrap();
                    }
                    waits = true;
                    node.send(&part).unwrap();
                }
                FakeNodeMessage::Order(_, ToStarter::FenceComplete(piece)) => {
                    stats.bytes += piece.bytes.len();
                    assert_eq!(piece.bytes_before as usize, at);
                    let length = all.len() - at - piece.bytes_after as usize;
                    assert!(piece.bytes == all[at..][..length], "wrong bytes after {at}");
                    (at, has_news) = ((at + length) % all.len(), true);
                    if at == 0 && !std::mem::take(&mut forgets) && std::mem::take(&mut waits) {
                        answered.fetch_add(1, Ordering::Relaxed);
                    }
                }
                FakeNodeMessage::Order(_, order @ (ToStarter::FenceTooLarge(_) | ToStarter::Stop { .. })) => {
                    panic!("{order:?}")
                }
                _ => {}
            }
        }
    }
    stats
}

/// Returns the scheduler's peak memory in MiB.
fn run_address_exchange(nodes: u32, kind: impl Fn(u32) -> FakeNodeBehaviour) -> usize {
    let mut daemon = TestScheduler::configured("");
    let config = daemon.dir.join("dc.toml");
    let text = std::fs::read_to_string(&config).unwrap();
    std::fs::write(config, text.replace("\"2s\"", &format!("\"{}s\"", LEASE.as_secs()))).unwrap();
    daemon.start();
    let all: Vec<u8> = (1..=nodes).map(part_of).collect::<Vec<_>>().concat();
    let (ranks, answered) = (nodes * RANKS_PER_NODE, &AtomicU32::new(0));
    let mut job = record(1, ranks);
    (job.options.ranks, job.options.mpi) = (ranks, Some(MpiFamily::Pmi));
    let launcher =
        GangLauncher { family: MpiFamily::Pmi, path: Vec::new(), timeout_ms: 60_000, verbose: false };
    let inputs = RunInputs { launcher: Some(launcher), ..RunInputs::default() }.encode();
    let wants = ResourceRequest { inputs, ..crate::harness::resource_request() };
    let mut started = Instant::now();
    let stats: Vec<FenceNodeStats> = std::thread::scope(|scope| {
        let start = |number| {
            let (node, kind, all) = (daemon.node(&format!("n{number}"), RANKS_PER_NODE), kind(number), &all);
            scope.spawn(move || run_fake_node(node, kind, nodes, all, answered))
        };
        let threads: Vec<_> = (1..=nodes).map(start).collect();
        started = Instant::now();
        assert!(matches!(daemon.client().submit_as([1; 16], &job, wants), Ok(ToClient::Accepted { .. })));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let status = std::fs::read_to_string(format!("/proc/{}/status", daemon.pid())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
    let peak_mib = peak.unwrap().parse::<usize>().unwrap() >> 10;
    let lease_wait = stats.iter().map(|stats| stats.lease_wait).max().unwrap();
    let answers = stats.iter().map(|stats| stats.bytes).sum::<usize>() as f64 / all.len() as f64;
    println!(
        "trust: address exchange on {nodes} nodes: {ranks} ranks of 1 KiB, {peak_mib} MiB in the scheduler, \
         {answers:.1} answers sent in {:.1?}, longest wait for a lease {lease_wait:.1?}",
        started.elapsed()
    );
    assert!(lease_wait + HEARTBEAT_INTERVAL < LEASE, "a lease was lost");
    assert!(answers < 1.5 * f64::from(nodes), "a lost answer is repeated for its node alone");
    peak_mib
}

#[test]
fn large_fence_uses_one_copy_and_loses_no_lease() {
    let nodes: u32 = std::env::var("DC_FENCE_NODES").map_or(32, |nodes| nodes.parse().unwrap());
    let peak_mib = run_address_exchange(nodes, |number| {
        if number == 2 { FakeNodeBehaviour::Forgetful } else { FakeNodeBehaviour::Usual }
    });
    // A copy for each node would be 125 MiB with 32 nodes, and 2,000 MiB with 128.
    assert!(peak_mib < if nodes <= 32 { 80 } else { 200 }, "{peak_mib} MiB");
}
