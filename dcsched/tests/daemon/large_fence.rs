//! The address exchange of a large MPI job, between a real scheduler and imitated nodes. `DC_FENCE_NODES` sets their
//! number; tools/trust runs 128.
#![allow(clippy::unwrap_used)] // A test fails by a panic.

use crate::harness::{DEADLINE, Daemon, Node, Told, record, uuid};
use dc_model::cluster::{FromNode, ToClient, Wants};
use dc_model::job::{GangLauncher, RunInputs};
use dc_model::wire::{Fence, FenceId, FromStarter, Launch, ToStarter};
use dc_model::{Attempt, MpiFamily};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

const RANKS_A_NODE: u32 = 125;
const PART_BYTES: usize = RANKS_A_NODE as usize * 1024;
const ID: FenceId = FenceId { attempt: Attempt(1), group: Fence::ALL, number: 1 };
/// The default of a private cluster, the shortest in use.
const LEASE: Duration = Duration::from_secs(15);
const BEAT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Usual,
    Version5,
    /// The node drops its first reply, as after a restart of its dcd.
    Forgetful,
}

#[derive(Default)]
struct Seen {
    bytes: usize,
    /// The longest time from a heartbeat to its lease.
    lease_wait: Duration,
}

fn part_of(number: u32) -> Vec<u8> {
    let pattern: Vec<u8> = (0..=250u8).map(|byte| byte.wrapping_add(number as u8)).collect();
    pattern.repeat(PART_BYTES / pattern.len() + 1)[..PART_BYTES].to_vec()
}

/// Takes part in the exchange, and keeps its lease until all nodes have their answers.
fn imitate(mut node: Node, kind: Kind, nodes: u32, all: &[u8], answered: &AtomicU32) -> Seen {
    let part =
        Fence { takes_pieces: kind != Kind::Version5, ..Fence::whole(ID, nodes, part_of(node.number)) };
    let mut frame = Vec::new();
    FromStarter::Fence(part).encode(&mut frame);
    let part = FromNode::Report { job: uuid(1), starter: 1, seq: 0, frame };
    let (mut seen, mut beats, mut at) = (Seen::default(), VecDeque::new(), 0);
    let (mut waits, mut forgets) = (false, kind == Kind::Forgetful);
    let (mut next_beat, end) = (Instant::now(), Instant::now() + 2 * DEADLINE);
    let mut has_news = false;
    while answered.load(Ordering::Relaxed) < nodes || !beats.is_empty() {
        assert!(Instant::now() < end, "{} has {at} bytes", node.name);
        if Instant::now() >= next_beat && answered.load(Ordering::Relaxed) < nodes {
            beats.push_back(Instant::now());
            next_beat = Instant::now() + BEAT;
            node.beat().unwrap();
            if waits && !std::mem::take(&mut has_news) {
                node.send(&part).unwrap();
            }
        }
        let (message, body) = match node.talk.receive(Instant::now() + BEAT) {
            Err(error) if error == "deadline" => continue,
            received => received.unwrap(),
        };
        for told in node.take(message, &body) {
            match told {
                Told::Lease(_) => seen.lease_wait = seen.lease_wait.max(beats.pop_front().unwrap().elapsed()),
                Told::Order(_, ToStarter::Gang(gang)) => {
                    for &Launch { subtask, attempt, .. } in gang.ranks.iter().flatten() {
                        node.report(uuid(1), &FromStarter::Started { subtask, attempt, pid: 1, from: None })
                            .unwrap();
                    }
                    waits = true;
                    node.send(&part).unwrap();
                }
                Told::Order(_, ToStarter::Fenced(piece)) => {
                    seen.bytes += piece.bytes.len();
                    assert_eq!(piece.before as usize, at);
                    let length = all.len() - at - piece.after as usize;
                    assert!(piece.bytes == all[at..][..length], "wrong bytes after {at}");
                    assert!(kind != Kind::Version5 || length == all.len());
                    (at, has_news) = ((at + length) % all.len(), true);
                    if at == 0 && !std::mem::take(&mut forgets) && std::mem::take(&mut waits) {
                        answered.fetch_add(1, Ordering::Relaxed);
                    }
                }
                Told::Order(_, order @ (ToStarter::FenceTooLarge(_) | ToStarter::Stop { .. })) => {
                    panic!("{order:?}")
                }
                _ => {}
            }
        }
    }
    seen
}

/// Returns the scheduler's peak memory in MiB.
fn exchange(nodes: u32, kind: impl Fn(u32) -> Kind) -> usize {
    let mut daemon = Daemon::configured("");
    let config = daemon.dir.join("dc.toml");
    let text = std::fs::read_to_string(&config).unwrap();
    std::fs::write(config, text.replace("\"2s\"", &format!("\"{}s\"", LEASE.as_secs()))).unwrap();
    daemon.start();
    let all: Vec<u8> = (1..=nodes).map(part_of).collect::<Vec<_>>().concat();
    let (ranks, answered) = (nodes * RANKS_A_NODE, &AtomicU32::new(0));
    let mut job = record(1, ranks);
    (job.options.ranks, job.options.mpi) = (ranks, Some(MpiFamily::Pmi));
    let launcher =
        GangLauncher { family: MpiFamily::Pmi, path: Vec::new(), timeout_ms: 60_000, verbose: false };
    let inputs = RunInputs { launcher: Some(launcher), ..RunInputs::default() }.encode();
    let wants = Wants { inputs, ..crate::harness::wants() };
    let mut began = Instant::now();
    let seen: Vec<Seen> = std::thread::scope(|scope| {
        let start = |number| {
            let (node, kind, all) = (daemon.node(&format!("n{number}"), RANKS_A_NODE), kind(number), &all);
            scope.spawn(move || imitate(node, kind, nodes, all, answered))
        };
        let threads: Vec<_> = (1..=nodes).map(start).collect();
        began = Instant::now();
        assert!(matches!(daemon.client().submit_as([1; 16], &job, wants), Ok(ToClient::Accepted { .. })));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let status = std::fs::read_to_string(format!("/proc/{}/status", daemon.pid())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
    let peak_mib = peak.unwrap().parse::<usize>().unwrap() >> 10;
    let lease_wait = seen.iter().map(|seen| seen.lease_wait).max().unwrap();
    let answers = seen.iter().map(|seen| seen.bytes).sum::<usize>() as f64 / all.len() as f64;
    println!(
        "trust: address exchange on {nodes} nodes: {ranks} ranks of 1 KiB, {peak_mib} MiB in the scheduler, \
         {answers:.1} answers sent in {:.1?}, longest wait for a lease {lease_wait:.1?}",
        began.elapsed()
    );
    assert!(lease_wait + BEAT < LEASE, "a lease was lost");
    assert!(answers < 1.5 * f64::from(nodes), "a lost answer is repeated for its node alone");
    peak_mib
}

#[test]
fn the_scheduler_holds_one_copy_of_the_addresses_and_loses_no_lease() {
    let nodes: u32 = std::env::var("DC_FENCE_NODES").map_or(32, |nodes| nodes.parse().unwrap());
    let peak_mib = exchange(nodes, |number| if number == 2 { Kind::Forgetful } else { Kind::Usual });
    // A copy for each node would be 125 MiB with 32 nodes, and 2,000 MiB with 128.
    assert!(peak_mib < if nodes <= 32 { 80 } else { 200 }, "{peak_mib} MiB");
}

#[test]
fn a_node_of_version_5_gets_its_answer_whole() {
    exchange(8, |number| if number == 3 { Kind::Version5 } else { Kind::Usual });
}
