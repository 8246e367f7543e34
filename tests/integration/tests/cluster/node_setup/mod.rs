//! What a node does around its ranks, and what it gives them.

mod enforce;
mod gpus;
mod hooks;
mod retry;

use dc_integration::{Small, until};
use dc_model::wire::Enforced;
use serde_json::Value;
use std::fs;
use std::io::Write;

/// Starts a node with these lines in its table of dc.toml.
fn add_node(small: &mut Small, name: &str, lines: &str) {
    let mut file = fs::File::options().append(true).open(small.path("dc.toml")).unwrap();
    file.write_all(format!("[[nodes]]\nname = \"{name}\"\n{lines}\n").as_bytes()).unwrap();
    small.spawn("dcd", &["--name", name]);
}

/// Waits until a node is in this state; returns its row.
fn node_in(small: &Small, name: &str, state: &str) -> Value {
    until(state, || small.rows("dcinfo", &["-t", state], "nodes").into_iter().find(|row| row["name"] == name))
}

/// Whether cgroups can be created here. Reports a skip if not.
fn can_enforce() -> bool {
    let can = dc_host::cgroup::homes::of_node(Enforced::ALL, false) == Enforced::ALL;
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

fn read(small: &Small, name: &str) -> String {
    fs::read_to_string(small.path(name)).unwrap_or_default()
}

/// Runs a script as the kernel of a job; returns status, output and messages.
fn dcrun(small: &Small, options: &str, script: &str) -> (i32, String, String) {
    let args: Vec<&str> = options.split_whitespace().chain(["sh", "-c", script]).collect();
    small.said("dcrun", &args)
}
