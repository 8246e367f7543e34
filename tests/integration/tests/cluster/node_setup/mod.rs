//! What a node does around its ranks, and what it gives them.

mod enforce;
mod gpus;
mod hardware;
mod hooks;
mod retry;

use dc_integration::{OneHostCluster, until};
use dc_model::wire::EnforcedLimits;
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::os::unix::process::CommandExt;

/// Starts a node with these lines in its table of dc.toml.
fn add_node(cluster: &mut OneHostCluster, name: &str, lines: &str) {
    let mut file = fs::File::options().append(true).open(cluster.path("dc.toml")).unwrap();
    file.write_all(format!("[[nodes]]\nname = \"{name}\"\n{lines}\n").as_bytes()).unwrap();
    cluster.spawn("dcd", &["--name", name]);
}

/// Waits until a node is in this state; returns its row.
fn wait_for_node_state(cluster: &OneHostCluster, name: &str, state: &str) -> Value {
    until(state, || {
        cluster.json_rows("dcinfo", &["-t", state], "nodes").into_iter().find(|row| row["name"] == name)
    })
}

/// Whether cgroups can be created here. Reports a skip if not.
fn can_enforce() -> bool {
    let can =
        dc_host::cgroup::parents::enforceable_on_node(EnforcedLimits::ALL, false) == EnforcedLimits::ALL;
    if !can {
        dc_test_support::skip!("no control groups with limits can be made here");
    }
    can
}

fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines
}

fn read(cluster: &OneHostCluster, name: &str) -> String {
    fs::read_to_string(cluster.path(name)).unwrap_or_default()
}

/// Runs sbatch with a script.
fn sbatch(cluster: &OneHostCluster, options: &str, script: &str) -> Option<i32> {
    let mut command = cluster.command("dcrun", &[]);
    command
        .arg0("sbatch")
        .args(options.split_whitespace())
        .args(["-Q", "--wrap", script])
        .status()
        .unwrap()
        .code()
}

/// The output of a script of sbatch that must succeed.
#[track_caller]
fn sbatch_output(cluster: &OneHostCluster, options: &str, script: &str) -> String {
    assert_eq!(sbatch(cluster, &format!("-W -o out {options}"), script), Some(0), "{}", read(cluster, "out"));
    read(cluster, "out")
}

/// Runs a script as the kernel of a job; returns status, output and messages.
fn dcrun(cluster: &OneHostCluster, options: &str, script: &str) -> (i32, String, String) {
    let args: Vec<&str> = options.split_whitespace().chain(["sh", "-c", script]).collect();
    cluster.run_captured("dcrun", &args)
}
