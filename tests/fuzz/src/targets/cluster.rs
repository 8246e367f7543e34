//! Messages between the processes of a cluster, and a scheduler's snapshot. Decoded messages must survive
//! encoding and decoding; an accepted state must be usable.

use dc_job::job::{JobSpec, SubtaskNeed};
use dc_model::cluster::data::{DataReply, DataRequest};
use dc_model::cluster::peer::{FromPeer, ToPeer};
use dc_model::cluster::{FromClient, FromNode, ResourceRequest, ToClient, ToNode};
use dcsched_core::cluster::{Cluster, ClusterConfig, ClusterEvent};

/// One message of each kind, from dc-model's own tests: a kind and a body per line.
const GOLDEN: &str = concat!(
    include_str!("../../../../crates/model/src/cluster/golden.hex"),
    include_str!("../../../../crates/model/src/cluster/data_golden.hex")
);

fn assert_round_trip<M: PartialEq + std::fmt::Debug, E: std::fmt::Debug + PartialEq>(
    data: (u8, &[u8]),
    decode: impl Fn(u8, &[u8]) -> Result<M, E>,
    parts: impl Fn(&M) -> (u8, Vec<u8>),
) {
    let Ok(message) = decode(data.0, data.1) else { return };
    let (kind, body) = parts(&message);
    assert_eq!(decode(kind, &body), Ok(message), "encoded and decoded again");
}

/// Decodes the input as each kind of message: kinds overlap only between different senders.
pub fn messages(data: &[u8]) {
    let Some((kind, body)) = data.split_first() else { return };
    let data = (*kind, body);
    assert_round_trip(data, FromNode::decode, |m| (m.kind(), m.body()));
    assert_round_trip(data, ToNode::decode, |m| (m.kind(), m.body()));
    assert_round_trip(data, FromClient::decode, |m| (m.kind(), m.body()));
    assert_round_trip(data, ToClient::decode, |m| (m.kind(), m.body()));
    assert_round_trip(data, FromPeer::decode, |m| (m.kind(), m.body()));
    assert_round_trip(data, ToPeer::decode, |m| (m.kind(), m.body()));
    assert_round_trip(data, DataRequest::decode, |m| (m.kind(), m.body()));
    assert_round_trip(data, DataReply::decode, |m| (m.kind(), m.body()));
    if let Ok(wants) = ResourceRequest::from_bytes(body) {
        assert_eq!(ResourceRequest::from_bytes(&wants.to_bytes()), Ok(wants));
    }
}

pub fn golden_seeds() -> Vec<Vec<u8>> {
    let byte = |pair: &[u8; 2]| u8::from_str_radix(std::str::from_utf8(pair).unwrap_or("0"), 16).unwrap_or(0);
    let bytes = |text: &str| -> Vec<u8> { text.as_bytes().as_chunks().0.iter().map(byte).collect() };
    GOLDEN.lines().map(bytes).collect()
}

/// A simulated job record: one byte per subtask, its number of cores.
fn fake_job_spec(record: &[u8]) -> Option<JobSpec> {
    let need = |cores: &u8| SubtaskNeed { cells: 1, cores: u32::from(*cores), mem_bytes: 0 };
    let mut fake_job_spec =
        JobSpec::with_defaults(record.iter().map(need).collect(), (record.len() as u32).max(1));
    fake_job_spec.topology.cores.clear();
    fake_job_spec.topology.numa.clear();
    fake_job_spec.releases_cores = true;
    Some(fake_job_spec)
}

pub fn state(data: &[u8]) {
    super::aux_records::run(data);
    let read = |bytes: &[u8]| {
        Cluster::from_snapshot(ClusterConfig::default(), bytes, &mut |_, record| fake_job_spec(record))
    };
    let Ok(mut cluster) = read(data) else { return };
    let bytes = cluster.tables().snapshot().to_vec();
    let again = read(&bytes).expect("what was written can be read");
    assert_eq!(again.tables().projection(), cluster.tables().projection());
    cluster.step(0, ClusterEvent::Start, &mut Vec::new());
}

pub fn state_seeds() -> Vec<Vec<u8>> {
    let mut cluster = Cluster::new(ClusterConfig::default());
    let mut out = Vec::new();
    cluster.step(0, ClusterEvent::Start, &mut out);
    let empty = cluster.tables().snapshot().to_vec();
    for key in 1..4u8 {
        let record: Vec<u8> = (0..key).map(|_| 1).collect();
        let job = dcsched_core::cluster::JobSubmission {
            uuid: dc_model::JobUuid([key; 16]),
            key: [key; 16],
            uid: 1000,
            resource_request: Box::default(),
            decoded: dcsched_core::cluster::DecodedSubmission::from_spec(
                fake_job_spec(&record).expect("any is one"),
            ),
            record: record.into(),
        };
        cluster.step(0, ClusterEvent::Submit { request: 1, job: Box::new(job) }, &mut out);
    }
    [vec![empty, cluster.tables().snapshot().to_vec()], super::aux_records::seeds()].concat()
}
