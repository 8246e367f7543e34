//! Nodes that disappear and return, without jobs: a host is cut off, paused, switched off; dcsched and dcd
//! are killed. dcsched's decisions about them are read from its journal.

use dc_integration::hosts::VirtualNetwork;
use dc_integration::random::rounds;
use dc_integration::wait::until;
use dc_integration::{ClusterSpec, TestCluster, process};
use std::time::{Duration, Instant};

const LEASE: Duration = Duration::from_secs(2);
/// dcsched's margin, plus the delay of a busy test machine.
const MARGIN: Duration = Duration::from_secs(5 + 5);

fn start_three_nodes(what: &str) -> Option<TestCluster> {
    TestCluster::start_daemons(what, ClusterSpec::new(3, 4).lease_ms(LEASE.as_millis() as u64))
}

/// Asserts that node n3, and no other, is declared lost soon after its lease has expired.
fn assert_lost_after_lease(cluster: &TestCluster, since: Instant) {
    cluster.wait_for_node_record(2, "node-lost");
    let took = since.elapsed();
    // The node's last lease started with a heartbeat up to a sixth of the lease earlier.
    assert!(took > LEASE / 6 * 4 && took < LEASE + MARGIN, "{took:?}");
    for other in [0, 1] {
        assert_eq!(cluster.node_record_names(other), ["node-seen", "node-home", "node-up"]);
    }
}

fn check_node_lost_and_rejoins(what: &str, cut: fn(&mut VirtualNetwork)) {
    let Some(mut cluster) = start_three_nodes(what) else { return };
    let since = Instant::now();
    cut(&mut cluster.net);
    assert_lost_after_lease(&cluster, since);
    cluster.net.heal(2);
    cluster.wait_for_node_record(2, "node-up");
    assert_eq!(cluster.node_record_names(2), ["node-seen", "node-home", "node-up", "node-lost", "node-up"]);
    cluster.assert_clean_shutdown();
}

#[test]
fn isolated_node_is_lost_and_rejoins() {
    check_node_lost_and_rejoins("a node that is cut off both ways", |net| net.isolate(2));
}

#[test]
fn node_that_cannot_send_is_lost_and_rejoins() {
    check_node_lost_and_rejoins("a node from which nothing comes", |net| net.drop_outgoing(2));
}

#[test]
fn node_that_cannot_receive_is_lost_and_rejoins() {
    check_node_lost_and_rejoins("a node that nothing reaches", |net| net.drop_incoming(2));
}

#[test]
fn paused_node_is_lost_and_rejoins() {
    let Some(cluster) = start_three_nodes("a node that is paused") else { return };
    let since = Instant::now();
    cluster.host(2).pause();
    assert_lost_after_lease(&cluster, since);
    cluster.host(2).resume();
    cluster.wait_for_node_record(2, "node-up");
    cluster.assert_clean_shutdown();
}

#[test]
fn powered_off_node_is_lost_and_rejoins() {
    let Some(mut cluster) = start_three_nodes("a node that is switched off") else { return };
    let since = Instant::now();
    cluster.host(2).power_off();
    assert_lost_after_lease(&cluster, since);
    cluster.power_on(2);
    cluster.wait_for_node_record(2, "node-up");
    cluster.assert_clean_shutdown();
}

#[test]
fn restarted_dcd_registers_as_a_new_instance() {
    let Some(mut cluster) = start_three_nodes("a dcd that is killed") else { return };
    for start in 2..5 {
        cluster.kill_dcd(2);
        cluster.start_dcd(2);
        cluster.dcd(2).wait_for_stderr(&format!("start={start}"));
        cluster.dcd(2).wait_for_stderr("registered");
    }
    assert!(
        !cluster.node_record_names(2).contains(&"node-lost".to_owned()),
        "{:?}",
        cluster.node_record_names(2)
    );
    cluster.assert_clean_shutdown();
}

/// After each restart of dcsched the nodes reconnect, the epoch is one higher, and no node is lost. A second
/// dcsched on the same state directory is refused.
#[test]
fn nodes_reconnect_to_restarted_dcsched() {
    let what = "a dcsched that is killed";
    let Some(mut cluster) = TestCluster::start_daemons(what, ClusterSpec::new(3, 4).lease_ms(20_000)) else {
        return;
    };
    let kills = 4 * rounds().min(25);
    for kill in 0..kills {
        cluster.kill_dcsched();
        cluster.start_dcsched();
        for index in 0..3 {
            cluster.dcd(index).wait_for_stderr(&format!("registered epoch={}", kill + 2));
        }
    }
    for index in 0..3 {
        assert!(
            !cluster.node_record_names(index).contains(&"node-lost".to_owned()),
            "{:?}",
            cluster.node_record_names(index)
        );
    }
    let second = cluster.command(0, "dcsched").run();
    assert!(second.code == 125 && second.stderr.contains("in use"), "{second:?}");
    eprintln!("trust: dcsched killed beside three nodes: {kills} kills");
    cluster.assert_clean_shutdown();
}

/// A node without a key of the cluster is refused, and disturbs nothing.
#[test]
fn dcd_with_unknown_key_is_refused() {
    let Some(mut cluster) = start_three_nodes("a dcd with a strange key") else { return };
    cluster.kill_dcd(2);
    let key = ClusterSpec::node_state_dir(&cluster.net).join("key");
    let strange = dc_net::KeyPair::generate().unwrap();
    let file = cluster.net.path().join("strange");
    strange.write_new(&file).unwrap();
    cluster.host(2).sh(&format!("cat {} > {}", file.display(), key.display())).run().assert_status(0);
    cluster.start_dcd(2);
    cluster.wait_for_node_record(2, "node-lost");
    let dcsched = process::ProcessSnapshot::from_pid(cluster.dcsched_pid()).unwrap();
    until("dcsched", || dcsched.is_alive().then_some(()));
    for other in [0, 1] {
        assert_eq!(cluster.node_record_names(other), ["node-seen", "node-home", "node-up"]);
    }
    assert!(!cluster.dcd(2).stderr_text().contains("registered"), "{}", cluster.dcd(2).stderr_text());
}
