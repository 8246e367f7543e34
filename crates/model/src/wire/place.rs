//! A starter's place in a cluster: what ranks, and the names of their files, are told of the job and its
//! nodes.

/// A node of a job. A starter on a single machine gets none: there the job is known by its uuid alone, and
/// the host is its only node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Place {
    /// The job's number in the cluster.
    pub job: u64,
    /// The node's name in the cluster.
    pub host: Vec<u8>,
    /// Its index among the job's nodes, from 0. It does not change while the job lasts.
    pub node: u32,
    /// The most ranks of the job on this node at once.
    pub ranks_max: u32,
}
