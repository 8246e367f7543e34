//! This node's position in the job: the job number, the node's name and index, and the other nodes known so far. On a
//! single machine there is only one node.

use dc_model::Rank;
use dc_model::wire::{StarterHello, StarterPlacement};
use std::ffi::CString;

/// Maximum length of `DC_NODELIST`, in bytes: Linux allows no environment variable of 128 KiB.
const NODELIST_BYTES_MAX: usize = 120_000;

#[derive(Debug)]
pub struct NodePosition {
    place: StarterPlacement,
    is_in_cluster: bool,
    nodes: Vec<Vec<u8>>,
    /// `DC_NODELIST`, if it is not too long.
    nodelist_var: Option<CString>,
}

impl NodePosition {
    /// Builds the position from dcrun's `Hello`; `host` is the name of this host.
    #[must_use]
    pub fn new(hello: &StarterHello, host: &str) -> Self {
        let one_machine = || StarterPlacement {
            job: hello.job.short_id(),
            host: host.as_bytes().to_vec(),
            node: 0,
            ranks_max: hello.ranks,
        };
        let place = hello.placement.clone().unwrap_or_else(one_machine);
        let nodes = vec![place.host.clone()];
        let mut here = Self { place, is_in_cluster: hello.placement.is_some(), nodes, nodelist_var: None };
        here.rebuild_nodelist();
        here
    }

    /// Sets the names of the job's nodes from `first` on.
    pub fn set_node_names(&mut self, first: u32, names: Vec<Vec<u8>>) {
        self.nodes.truncate(first as usize);
        self.nodes.extend(names);
        self.rebuild_nodelist();
    }

    fn rebuild_nodelist(&mut self) {
        let bytes = [b"DC_NODELIST=", &self.nodes.join(&b',')[..]].concat();
        self.nodelist_var =
            Some(bytes).filter(|bytes| bytes.len() <= NODELIST_BYTES_MAX).and_then(|b| CString::new(b).ok());
    }

    /// The node-local rank number; on a single machine the rank itself.
    #[must_use]
    pub fn local_rank(&self, rank: Rank, local: u32) -> u32 {
        if self.is_in_cluster { local } else { rank.0 }
    }

    /// The job's number, this node's name, its index and how many ranks it can have at once.
    #[must_use]
    pub fn placement(&self) -> &StarterPlacement {
        &self.place
    }

    #[must_use]
    pub fn node_names(&self) -> &[Vec<u8>] {
        &self.nodes
    }

    /// How many nodes the job has had so far.
    #[must_use]
    pub fn node_count(&self) -> u32 {
        self.nodes.len() as u32
    }

    /// The `DC_NODELIST` variable.
    #[must_use]
    pub fn nodelist_var(&self) -> Option<&CString> {
        self.nodelist_var.as_ref()
    }
}
