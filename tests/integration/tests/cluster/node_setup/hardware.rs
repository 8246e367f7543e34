//! Nodes with other hardware than configured, and cards that come and go.

use super::gpus::{WAIT, cluster_with_cards};
use super::{add_node, dcrun, read, wait_for_node_state};
use dc_integration::{OneHostCluster, until};
use serde_json::json;
use std::fs;

fn set_first_card(cluster: &OneHostCluster, is_there: bool) {
    let (there, away) = (cluster.path("host/proc/driver/nvidia/gpus/0000:3a:00.0"), cluster.path("away"));
    if is_there { fs::rename(away, there) } else { fs::rename(there, away) }.unwrap();
}

#[track_caller]
fn assert_drained(cluster: &OneHostCluster, name: &str, text: &str) {
    let reason = wait_for_node_state(cluster, name, "drained")["reason"].to_string();
    assert!(reason.contains(text), "{reason}");
}

#[test]
fn node_with_less_than_configured_is_drained() {
    let mut cluster = cluster_with_cards();
    add_node(&mut cluster, "typed", "resources = 'gpu:b10:1'");
    assert_eq!(wait_for_node_state(&cluster, "typed", "up")["resources"], json!({"gpu:card_b10_x": 1}));
    assert_eq!(dcrun(&cluster, "--gpus 1", "echo $CUDA_VISIBLE_DEVICES").1, "GPU-b\n");
    for (name, lines, text) in [
        ("count", "resources = 'gpu:3'", "gpu:3 is configured, gpu:card_a10_x:1,gpu:card_b10_x:1 found"),
        ("type", "resources = 'gpu:a10:1,gpu:t4:1'", "gpu:t4:1 is configured"),
        ("cpus", "cpus = '0-3'", "CPUs 2,3"),
        ("memory", "memory = '1T'", "1048576M of memory"),
    ] {
        add_node(&mut cluster, name, lines);
        assert_drained(&cluster, name, text);
    }
    cluster.env.push(("DC_GPU_ROOT", cluster.path("empty")));
    add_node(&mut cluster, "real", "resources = 'gpu:2'\ntopology = 'auto'");
    assert_drained(&cluster, "real", "none found");
    add_node(&mut cluster, "described", "resources = 'gpu:a100:2,gpu:t4:1,shard:t4:4'");
    assert_eq!(
        wait_for_node_state(&cluster, "described", "up")["resources"],
        json!({"gpu:a100": 2, "gpu:t4": 1, "shard:t4": 4})
    );
}

#[test]
fn cards_come_and_go_while_dcd_runs() {
    let mut cluster = cluster_with_cards();
    let has_both = |cluster: &OneHostCluster, state| {
        until("both cards", || {
            (wait_for_node_state(cluster, "g", state)["resources"]["gpu:card_a10_x"] == 1).then_some(())
        })
    };
    set_first_card(&cluster, false);
    add_node(&mut cluster, "g", "health_interval = '100ms'\nretry_max = '100ms'");
    wait_for_node_state(&cluster, "g", "up");
    let show = "echo $CUDA_VISIBLE_DEVICES";
    assert_eq!(
        dcrun(&cluster, "--detach -n 2 --gpus 1", &format!("{show} >>held; [ $DC_GRES_GPU = 1 ] || {WAIT}"))
            .0,
        0
    );
    until("the first rank", || (read(&cluster, "held") == "GPU-b\n").then_some(()));
    set_first_card(&cluster, true);
    until("the second rank", || (read(&cluster, "held") == "GPU-b\nGPU-a\n").then_some(()));
    cluster.kill("dcd");
    cluster.spawn("dcd", &["--name", "g"]);
    assert_eq!(dcrun(&cluster, "--gpus 1", show).1, "GPU-a\n");
    fs::write(cluster.path("go"), "").unwrap();

    set_first_card(&cluster, false);
    assert_drained(&cluster, "g", "0000:3a:00.0 has vanished");
    cluster.kill_dcsched();
    cluster.start_dcsched();
    set_first_card(&cluster, true);
    has_both(&cluster, "up");

    set_first_card(&cluster, false);
    assert_drained(&cluster, "g", "vanished");
    assert_eq!(cluster.run_captured("dcctl", &["drain", "g", "--reason", "fan"]).0, 0);
    set_first_card(&cluster, true);
    has_both(&cluster, "drained");
    assert_drained(&cluster, "g", "fan");
}
