//! Files broadcast to nodes: through a tree with dead nodes, verified, cached, and in a job's directory.

use crate::cluster::*;
use dc_model::Outcome;
use dc_model::cluster::data::NodeAddress;
use dc_model::cluster::files::{JobFile, hash_to_hex};
use dc_model::cluster::node::{FromNode, ToNode};
use dc_model::wire::ToStarter;
use dc_node_client::client::NodeDialTarget;
use dc_node_client::push::{BroadcastError, FileContentId, broadcast_file, hash_file};
use std::path::{Path, PathBuf};

struct BroadcastCluster {
    _sched: FakeNodeScheduler,
    nodes: Vec<DcdProcess>,
    sessions: Vec<FakeSchedulerSession>,
    addresses: Vec<NodeAddress>,
    // Dropped last: nodes find their starters in it, and end them.
    tmp: tempfile::TempDir,
}

impl BroadcastCluster {
    fn new(count: usize) -> Self {
        let mut sched = FakeNodeScheduler::local();
        let tmp = tempfile::tempdir().unwrap();
        let (mut nodes, mut sessions, mut addresses) = (Vec::new(), Vec::new(), Vec::new());
        for i in 0..count {
            nodes.push(DcdProcess::start_with(&sched, tmp.path(), &format!("n{i}"), ""));
            let (session, register, _) = sched.accept_and_settle(1);
            sessions.push(session);
            let fingerprint = String::new();
            addresses.push(NodeAddress { name: register.name, address: register.address, fingerprint });
        }
        let mut test_cluster = Self { tmp, _sched: sched, nodes, sessions, addresses };
        let nodes = test_cluster.addresses.clone();
        test_cluster
            .sessions
            .iter_mut()
            .for_each(|session| session.send(&ToNode::Peers { nodes: nodes.clone() }));
        test_cluster
    }

    fn file(&self, name: &str, bytes: &[u8]) -> PathBuf {
        let path = self.tmp.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        path
    }

    fn blob(&self, node: usize, content: &FileContentId) -> PathBuf {
        self.nodes[node].state.join("blobs").join(hash_to_hex(&content.hash))
    }
}

fn at(node: &NodeAddress) -> Option<NodeDialTarget> {
    Some(NodeDialTarget::Local(PathBuf::from(&node.address)))
}

fn dead_node(name: &str) -> NodeAddress {
    NodeAddress { name: name.into(), address: "/nonexistent/peer.sock".into(), fingerprint: String::new() }
}

#[test]
fn broadcast_reaches_all_live_nodes() {
    let test_cluster = BroadcastCluster::new(6);
    let bytes: Vec<u8> = (0..3_000_000u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 11) as u8).collect();
    let path = test_cluster.file("data", &bytes);
    let what = hash_file(&path).unwrap();
    // Dead nodes at the root, at the head of a branch and at a leaf.
    let mut nodes = vec![dead_node("d0"), test_cluster.addresses[0].clone(), dead_node("d1")];
    nodes.extend(test_cluster.addresses[1..].iter().cloned());
    nodes.push(dead_node("d2"));
    for _ in 0..2 {
        let mut failed: Vec<String> =
            broadcast_file(&path, what, &nodes, at).unwrap().into_iter().map(|(name, _)| name).collect();
        failed.sort();
        assert_eq!(failed, ["d0", "d1", "d2"]);
        for node in 0..6 {
            assert_eq!(std::fs::read(test_cluster.blob(node, &what)).unwrap(), bytes);
        }
    }
    let left = std::fs::read_dir(test_cluster.nodes[0].state.join("blobs")).unwrap().count();
    assert_eq!(left, 1, "nothing unfinished is left");
    let nobody = broadcast_file(&path, what, &[dead_node("d0")], at);
    assert!(matches!(nobody, Err(BroadcastError::NoNodeAccepted(why)) if why.contains("d0")));
}

#[test]
fn file_with_wrong_checksum_is_not_stored() {
    let test_cluster = BroadcastCluster::new(3);
    let path = test_cluster.file("data", b"the right bytes");
    let what = hash_file(&path).unwrap();
    std::fs::write(&path, b"the wrong bytes").unwrap();
    let refused = broadcast_file(&path, what, &test_cluster.addresses, at);
    assert!(
        matches!(refused, Err(BroadcastError::NoNodeAccepted(why)) if why.contains("the received file has the wrong checksum"))
    );
    for node in 0..3 {
        assert!(!test_cluster.blob(node, &what).exists());
    }
    // Larger than a node's cache.
    let huge = FileContentId { bytes: u64::MAX, ..what };
    let refused = broadcast_file(&path, huge, &test_cluster.addresses[..1], at);
    assert!(
        matches!(refused, Err(BroadcastError::NoNodeAccepted(why)) if why.contains("over this node's limit"))
    );
}

fn job_with(test_cluster: &BroadcastCluster, files: &[JobFile], kernel: &Path) -> (NodeTestJob, ToNode) {
    let job = NodeTestJob::quiet(test_cluster.tmp.path());
    let mut hello = job.hello();
    hello.options.broadcast = files.to_vec();
    hello.program = kernel.as_os_str().as_encoded_bytes().to_vec();
    let mut frame = Vec::new();
    ToStarter::Hello(Box::new(hello)).encode(&mut frame);
    let record = dc_spool::job::encode(&job.record());
    let open = ToNode::Open { job: job.uuid, id: 7, uid: job.uid, record, hello: frame };
    (job, open)
}

#[test]
fn node_fetches_missing_job_files_from_a_peer() {
    let mut test_cluster = BroadcastCluster::new(2);
    let data = test_cluster.file("data", b"42");
    // The kernel is broadcast too: a shell under another name.
    let kernel = test_cluster.file("kernel", &std::fs::read("/bin/sh").unwrap());
    let (data, program) = (hash_file(&data).unwrap(), hash_file(&kernel).unwrap());
    // Sent to one node only; the other fetches the files from it.
    broadcast_file(&test_cluster.tmp.path().join("data"), data, &test_cluster.addresses[..1], at).unwrap();
    broadcast_file(&kernel, program, &test_cluster.addresses[..1], at).unwrap();
    let files = [
        JobFile { hash: data.hash, is_kernel: false, name: "data".into() },
        JobFile { hash: program.hash, is_kernel: true, name: "kernel".into() },
    ];
    for node in 0..2 {
        // The kernel's path in the job record does not exist: the copy is what runs.
        let (job, open) = job_with(&test_cluster, &files, Path::new("/nonexistent/kernel"));
        let script = "read x < \"$DC_BCAST_DIR/data\" || :; [ \"$x\" = 42 ]";
        test_cluster.sessions[node].send(&open);
        test_cluster.sessions[node].order(job.uuid, &[shell(0, 1, script)]);
        assert_eq!(test_cluster.sessions[node].wait_for_end(job.uuid, 0, 1).2, Outcome::Exited(0));
        let dir = test_cluster.nodes[node].job_dir(job.uuid);
        assert!(dir.join("bcast/data").exists());
        test_cluster.sessions[node].close(job.uuid, true);
        until("the job's directory to go", || !dir.exists());
        assert!(test_cluster.blob(node, &data).exists(), "kept for the next job");
    }
}

#[test]
fn job_does_not_open_if_no_node_has_its_file() {
    let mut test_cluster = BroadcastCluster::new(2);
    let files = [JobFile { hash: [7; 32], is_kernel: false, name: "data".into() }];
    let (job, open) = job_with(&test_cluster, &files, Path::new("/bin/sh"));
    test_cluster.sessions[0].send(&open);
    match test_cluster.sessions[0].next() {
        FromNode::CannotOpen { job: of, why, .. } => {
            assert_eq!(of, job.uuid);
            assert!(why.contains("--bcast"), "{why}");
        }
        other => panic!("{other:?}"),
    }
    assert!(!test_cluster.nodes[0].job_dir(job.uuid).exists());
}
