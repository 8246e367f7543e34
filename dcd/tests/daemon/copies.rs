//! Checkpoints survive the loss of their node: copied to a partner node and sent to the node where the
//! subtask restarts, or kept in a directory that all nodes share. The kernel is this program itself.

use crate::cluster::*;
use dc_model::cluster::data::NodeAddress;
use dc_model::cluster::node::ToNode;
use dc_model::wire::ToStarter;
use dc_model::{Attempt, JobUuid, Outcome, Restart, SubtaskId};
use dc_spool::checkpoint::{Region, RegionMut};
use dc_spool::kernel::Kernel;
use dc_spool::layout;
use dc_spool::result::{Dtype, Layout, ResultStore};
use dc_sys::files::OpenDir;
use dc_test_support::process::is_alive;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::path::{Path, PathBuf};

const STEPS: u64 = 40;
const CHECKPOINT_EVERY: u64 = 4;
/// The step at which the kernel waits to be killed, if `HALT_AT` is set.
const HALT: u64 = 24;

/// Computes a sum step by step. `HALT_AT` names a file to create at step `HALT`, where the kernel then waits;
/// the step it restarted from is written to `WENT_ON`.
#[test]
#[ignore = "it is the kernel of the other tests"]
fn the_kernel() {
    let mut kernel = Kernel::from_env().unwrap();
    let mut state = [1u8; 8];
    let from = kernel.restore(&mut [RegionMut { id: 1, data: &mut state }]).unwrap().unwrap_or(0);
    std::fs::write(std::env::var_os("WENT_ON").unwrap(), from.to_string()).unwrap();
    for step in from + 1..=STEPS {
        let value = u64::from_le_bytes(state).wrapping_mul(6_364_136_223_846_793_005).wrapping_add(step);
        state = value.to_le_bytes();
        if step % CHECKPOINT_EVERY == 0 {
            kernel.checkpoint(step, &[Region { id: 1, data: &state }]).unwrap();
        }
        if step == HALT
            && let Some(at) = std::env::var_os("HALT_AT")
        {
            std::fs::write(at, "").unwrap();
            loop {
                nix::unistd::pause();
            }
        }
    }
    kernel.result(Dtype::U1, Layout::Bytes, 1, &state).unwrap();
}

fn launch(attempt: u32, resumed_from_file: &Path, halt: Option<&Path>) -> ToStarter {
    let exe = std::env::current_exe().unwrap();
    let halt = halt.map_or_else(String::new, |halt| format!("HALT_AT='{}'", halt.display()));
    let script = format!(
        "{halt} WENT_ON='{}' exec '{}' --exact copies::the_kernel --ignored --nocapture >/dev/null",
        resumed_from_file.display(),
        exe.display()
    );
    shell(0, attempt, &script)
}

fn result(spool: &Path, job: JobUuid, attempt: u32) -> Vec<u8> {
    let results = ResultStore::open(&OpenDir::open(spool).unwrap(), job).unwrap();
    let reader = results.open_verified(SubtaskId(0), Attempt(attempt)).unwrap();
    let mut bytes = vec![0; usize::try_from(reader.meta().len).unwrap()];
    reader.read_at(0, &mut bytes).unwrap();
    bytes
}

fn copy_of(node: &DcdProcess, job: JobUuid, step: u64) -> PathBuf {
    let at = Restart { attempt: Attempt(1), step };
    let dir = node.state.join("copies").join(job.to_string());
    dir.join(layout::CHECKPOINT_DIR).join(layout::subtask_dir_name(SubtaskId(0))).join(layout::checkpoint(at))
}

/// Kills what dies with a host: dcd and the job's starter.
fn kill_host(node: &mut DcdProcess, job: JobUuid) {
    let starter = starter_of(&node.job_dir(job));
    node.kill();
    kill(Pid::from_raw(starter), Signal::SIGKILL).unwrap();
    until("the starter's end", || !is_alive(starter));
}

struct ThreeNodeCluster {
    _sched: FakeNodeScheduler,
    nodes: Vec<DcdProcess>,
    sessions: Vec<FakeSchedulerSession>,
    addresses: Vec<NodeAddress>,
    // Dropped last: nodes find their starters in it, and end them.
    _tmp: tempfile::TempDir,
}

impl ThreeNodeCluster {
    fn new(more: &str) -> Self {
        let mut sched = FakeNodeScheduler::local();
        let tmp = tempfile::tempdir().unwrap();
        let mut it = (Vec::new(), Vec::new(), Vec::new());
        for name in ["a", "b", "c"] {
            it.0.push(DcdProcess::start_with(&sched, tmp.path(), name, more));
            let (session, register, _) = sched.accept_and_settle(1);
            it.1.push(session);
            let fingerprint = String::new();
            it.2.push(NodeAddress { name: register.name, address: register.address, fingerprint });
        }
        Self { _tmp: tmp, _sched: sched, nodes: it.0, sessions: it.1, addresses: it.2 }
    }

    /// Sends these nodes each other's addresses.
    fn announce_peers(&mut self, of: &[usize]) {
        let nodes: Vec<NodeAddress> = of.iter().map(|i| self.addresses[*i].clone()).collect();
        for i in of {
            self.sessions[*i].send(&ToNode::Peers { nodes: nodes.clone() });
        }
    }

    fn run(&mut self, on: usize, job: &NodeTestJob, order: ToStarter) {
        self.sessions[on].open(job);
        self.sessions[on].order(job.uuid, &[order]);
    }
}

/// The digest of an undisturbed run. The job's cwd is one directory for all nodes.
fn undisturbed_digest(three: &mut ThreeNodeCluster, dir: &Path) -> Vec<u8> {
    let job = NodeTestJob::quiet(dir);
    three.run(2, &job, launch(1, &dir.join("went-on"), None));
    assert_eq!(three.sessions[2].wait_for_end(job.uuid, 0, 1).2, Outcome::Exited(0));
    let digest = result(&three.nodes[2].job_dir(job.uuid), job.uuid, 1);
    assert_eq!(std::fs::read_to_string(dir.join("went-on")).unwrap(), "0");
    digest
}

const PARTNER: &str = "[checkpoints]\nkeep = \"partner\"";

/// Runs on node `a` up to step `HALT`, kills `a`, and restarts on node `on`. `corrupt` may damage the copies.
fn resume_after_node_loss(on: usize, corrupt: impl FnOnce(&ThreeNodeCluster, JobUuid)) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut three = ThreeNodeCluster::new(PARTNER);
    three.announce_peers(&[0, 1, 2]);
    let digest = undisturbed_digest(&mut three, dir.path());
    let job = NodeTestJob::quiet(dir.path());
    let (halted, resumed_from_file) = (dir.path().join("halted"), dir.path().join("went-on"));
    three.run(0, &job, launch(1, &resumed_from_file, Some(&halted)));
    three.sessions[0].wait_for_start(job.uuid, 0, 1);
    until("the step at which it stays", || halted.exists());
    until("the copy", || copy_of(&three.nodes[1], job.uuid, HALT).exists());
    kill_host(&mut three.nodes[0], job.uuid);
    corrupt(&three, job.uuid);
    three.announce_peers(&[1, 2]);
    three.run(on, &job, launch(2, &resumed_from_file, None));
    assert_eq!(three.sessions[on].wait_for_end(job.uuid, 0, 2).2, Outcome::Exited(0));
    assert_eq!(result(&three.nodes[on].job_dir(job.uuid), job.uuid, 2), digest);
    // The copies are removed with the job.
    let copies: Vec<PathBuf> =
        three.nodes.iter().map(|node| node.state.join("copies").join(job.uuid.to_string())).collect();
    three.sessions[on].close(job.uuid, true);
    if on == 1 {
        until("no copies there", || !copies[1].exists());
    }
    std::fs::read_to_string(&resumed_from_file).unwrap()
}

#[test]
fn subtask_of_a_lost_node_resumes_on_its_partner() {
    assert_eq!(resume_after_node_loss(1, |_, _| {}), HALT.to_string());
}

#[test]
fn third_node_fetches_the_copy_and_resumes() {
    assert_eq!(resume_after_node_loss(2, |_, _| {}), HALT.to_string());
}

#[test]
fn damaged_copy_falls_back_to_an_older_one_or_none() {
    let from = resume_after_node_loss(2, |three, job| {
        let path = copy_of(&three.nodes[1], job, HALT);
        let mut bytes = std::fs::read(&path).unwrap();
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        std::fs::write(&path, bytes).unwrap();
    });
    let from: u64 = from.parse().unwrap();
    assert!(from < HALT && from.is_multiple_of(CHECKPOINT_EVERY), "went on from {from}");
}

#[test]
fn checkpoint_of_a_possibly_live_attempt_is_not_used() {
    let dir = tempfile::tempdir().unwrap();
    let mut three = ThreeNodeCluster::new(PARTNER);
    three.announce_peers(&[0, 1, 2]);
    let job = NodeTestJob::quiet(dir.path());
    let (halted, resumed_from_file) = (dir.path().join("halted"), dir.path().join("went-on"));
    // Attempt 2 has written a checkpoint and it was copied; the same attempt 2 is then launched elsewhere.
    three.run(0, &job, launch(2, &resumed_from_file, Some(&halted)));
    three.sessions[0].wait_for_start(job.uuid, 0, 2);
    until("the step at which it stays", || halted.exists());
    let copies = three.nodes[1].state.join("copies").join(job.uuid.to_string()).join("ckpt/00000000");
    until("a copy", || std::fs::read_dir(&copies).is_ok_and(|mut names| names.next().is_some()));
    three.run(1, &job, launch(2, &resumed_from_file, None));
    assert_eq!(three.sessions[1].wait_for_end(job.uuid, 0, 2).2, Outcome::Exited(0));
    assert_eq!(std::fs::read_to_string(&resumed_from_file).unwrap(), "0");
}

/// A job that has left a checkpoint on `a` and its copy on `b`, and is closed there, as after a preemption.
fn waiting_job(three: &mut ThreeNodeCluster, dir: &Path) -> NodeTestJob {
    three.announce_peers(&[0, 1, 2]);
    let job = NodeTestJob::quiet(dir);
    three.run(0, &job, launch(1, &dir.join("went-on"), None));
    three.sessions[0].wait_for_end(job.uuid, 0, 1);
    until("the copy", || copy_of(&three.nodes[1], job.uuid, STEPS).exists());
    let starter = starter_of(&three.nodes[0].job_dir(job.uuid));
    three.sessions[0].close(job.uuid, false);
    until("the starter's end", || !is_alive(starter));
    job
}

#[test]
fn a_waiting_job_s_checkpoint_is_copied_again_when_either_node_is_lost() {
    for (lost, others) in [(0, [1, 2]), (1, [0, 2])] {
        let dir = tempfile::tempdir().unwrap();
        let mut three = ThreeNodeCluster::new(PARTNER);
        let job = waiting_job(&mut three, dir.path());
        let has_result_copy = |node: &DcdProcess| {
            let results = node.state.join("copies").join(job.uuid.to_string()).join(layout::RESULT_DIR);
            results.join(layout::result(SubtaskId(0), Attempt(1))).exists()
        };
        until("the result's first copy", || has_result_copy(&three.nodes[1]));
        three.nodes[lost].kill();
        three.announce_peers(&others);
        until("the second copy", || copy_of(&three.nodes[2], job.uuid, STEPS).exists());
        until("the result's second copy", || has_result_copy(&three.nodes[2]));
        three.nodes[others[0]].kill();
        three.announce_peers(&[2]);
        let resumed_from_file = dir.path().join("went-on");
        three.run(2, &job, launch(2, &resumed_from_file, None));
        assert_eq!(three.sessions[2].wait_for_end(job.uuid, 0, 2).2, Outcome::Exited(0));
        assert_eq!(std::fs::read_to_string(&resumed_from_file).unwrap(), STEPS.to_string());
    }
}

#[test]
fn shared_directory_serves_checkpoints_to_all_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let shared = dir.path().join("shared");
    std::fs::create_dir(&shared).unwrap();
    let mut three =
        ThreeNodeCluster::new(&format!("[checkpoints]\nkeep = \"shared\"\nshared_dir = {shared:?}"));
    let job = NodeTestJob::quiet(dir.path());
    let (halted, resumed_from_file) = (dir.path().join("halted"), dir.path().join("went-on"));
    three.run(0, &job, launch(1, &resumed_from_file, Some(&halted)));
    three.sessions[0].wait_for_start(job.uuid, 0, 1);
    until("the step at which it stays", || halted.exists());
    kill_host(&mut three.nodes[0], job.uuid);
    three.run(1, &job, launch(2, &resumed_from_file, None));
    assert_eq!(three.sessions[1].wait_for_end(job.uuid, 0, 2).2, Outcome::Exited(0));
    assert_eq!(std::fs::read_to_string(&resumed_from_file).unwrap(), HALT.to_string());
    result(&shared.join(job.uuid.to_string()), job.uuid, 2);
    three.sessions[1].close(job.uuid, true);
    until("nothing shared is left", || !shared.join(job.uuid.to_string()).exists());
}
