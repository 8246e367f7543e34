//! Fail-over between three heads with a real etcd, on virtual hosts. The evidence is what jobs write themselves, the
//! replies that commands got, and the members' files.

mod audit;
mod clocks;
mod disk;
mod jupyterhub;
mod keys;
mod load;
mod log;
mod mistakes;
mod operation;
mod outages;
mod rounds;
mod space;
mod takeover;
mod versions;
mod work;

use dc_integration::cluster::HEADS;
use dc_integration::hosts::{HostCommand, HostOutput};
use dc_integration::{ClusterSpec, DEADLINE, FailoverCluster, workspace_root};
use std::fs;

/// Describes two nodes with room for one [`work::LongJobs`] and some short jobs.
fn cluster_spec() -> ClusterSpec {
    ClusterSpec::with_heads(2, 8)
}

/// The two other heads.
fn other_heads(head: usize) -> [usize; 2] {
    [1, 2].map(|step| HEADS[(head - HEADS[0] + step) % HEADS.len()])
}

/// Writes the script `NAME.sh`, which has the functions of `fixtures/ledger.sh`; returns the file's name.
fn script(heads: &FailoverCluster, name: &str, text: &str) -> String {
    let (file, functions) =
        (format!("{name}.sh"), workspace_root().join("tests/integration/fixtures/ledger.sh"));
    write(heads, &file, &format!("#!/bin/sh\nset -eu\n. '{}'\n{text}\n", functions.display()));
    file
}

/// A file of the shared directory; empty if it is missing.
fn read(heads: &FailoverCluster, file: &str) -> String {
    fs::read_to_string(heads.net.shared_dir().join(file)).unwrap_or_default()
}

fn write(heads: &FailoverCluster, file: &str, text: &str) {
    fs::write(heads.net.shared_dir().join(file), text).unwrap();
}

/// A shell command on a host, with Slurm's commands if the test has linked them in `slurm`.
fn sh<'a>(heads: &'a FailoverCluster, host: usize, text: &str) -> HostCommand<'a> {
    heads.command(host, "sh").arg("-ec").arg(format!("PATH=$PWD/slurm:$PATH\n{text}"))
}

/// Runs a shell command on the login host, asserts success, and returns its output.
#[track_caller]
fn output_of(heads: &FailoverCluster, text: &str) -> String {
    let ended = sh(heads, 0, text).start().finish_within(2 * DEADLINE);
    assert!(
        ended.code == 0,
        "{text}: status {}: {}{}\n{}",
        ended.code,
        ended.stdout,
        ended.stderr,
        heads.daemon_logs()
    );
    ended.stdout.trim().to_owned()
}

/// Runs a command on the leader's host, and again if a busy machine has moved the leadership meanwhile.
#[track_caller]
fn on_leader(heads: &FailoverCluster, text: &str) -> HostOutput {
    heads.wait_for(text, || {
        let leader = heads.leader();
        let changes = || heads.log(leader).matches("steps down").count();
        let (before, ended) = (changes(), sh(heads, leader, text).run());
        let has_moved = || heads.leader() != leader || changes() != before;
        assert!(ended.code == 0 || has_moved(), "{text}: {}\n{}", ended.stderr, heads.daemon_logs());
        (ended.code == 0).then_some(ended)
    })
}

/// Asserts that a command has failed with this status and one line that has these words.
#[track_caller]
fn assert_refused(ended: &HostOutput, status: i32, words: &str) {
    assert!(
        ended.code == status && ended.stderr.lines().count() == 1 && ended.stderr.contains(words),
        "{ended:?}"
    );
}

/// Hands the leadership over until this head has it.
#[track_caller]
fn make_leader(heads: &FailoverCluster, head: usize) {
    heads.wait_for("the handover", || {
        sh(heads, 0, &format!("dcctl handover {}", heads.host(head).name())).run();
        (heads.leader() == head).then_some(())
    });
}

/// Submits a job with this name, and waits until it has run.
#[track_caller]
fn run_job(heads: &FailoverCluster, name: &str) {
    load::submit_until_accepted(heads, name).finish_within(2 * DEADLINE).assert_status(0);
    let told = load::submissions(heads).into_iter().rfind(|it| it.id.is_some() && it.name.starts_with(name));
    load::wait_until_run(heads, &[told.unwrap().name]);
}

/// Waits until a head's dcsched has failed, with these words in its last line.
#[track_caller]
fn wait_for_dcsched_failure(heads: &FailoverCluster, head: usize, words: &str) {
    let status =
        heads.wait_for(&format!("the end of dcsched on head {head}"), || heads.dcsched(head).status());
    let last = heads.dcsched(head).stderr_text().lines().last().unwrap_or_default().to_owned();
    assert!(
        matches!(status, 1 | 125) && last.contains(words),
        "status {status}: {last}\n{}",
        heads.daemon_logs()
    );
    println!("{last}");
}
