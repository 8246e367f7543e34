//! This node's position in the job: the job number, the node's name and index, and the other nodes known so far. On a
//! single machine there is only one node.

use dc_model::Rank;
use dc_model::wire::{Hello, Place};
use std::ffi::CString;

/// The longest list of node names for ranks, in bytes: Linux allows no variable of 128 KiB.
const LIST_BYTES_MAX: usize = 120_000;

#[derive(Debug)]
pub struct Position {
    place: Place,
    is_in_cluster: bool,
    nodes: Vec<Vec<u8>>,
    /// `DC_NODELIST`, if it is not too long.
    list: Option<CString>,
}

impl Position {
    /// Builds the position from dcrun's `Hello`; `host` is the name of this host.
    #[must_use]
    pub fn new(hello: &Hello, host: &str) -> Self {
        let one_machine = || Place {
            job: hello.job.number(),
            host: host.as_bytes().to_vec(),
            node: 0,
            ranks_max: hello.ranks,
        };
        let place = hello.place.clone().unwrap_or_else(one_machine);
        let nodes = vec![place.host.clone()];
        let mut here = Self { place, is_in_cluster: hello.place.is_some(), nodes, list: None };
        here.make_list();
        here
    }

    /// Sets the names of the job's nodes from `first` on.
    pub fn on_nodes(&mut self, first: u32, names: Vec<Vec<u8>>) {
        self.nodes.truncate(first as usize);
        self.nodes.extend(names);
        self.make_list();
    }

    fn make_list(&mut self) {
        let bytes = [b"DC_NODELIST=", &self.nodes.join(&b',')[..]].concat();
        self.list =
            Some(bytes).filter(|bytes| bytes.len() <= LIST_BYTES_MAX).and_then(|b| CString::new(b).ok());
    }

    /// The node-local rank number; on a single machine the rank itself.
    #[must_use]
    pub fn local(&self, rank: Rank, local: u32) -> u32 {
        if self.is_in_cluster { local } else { rank.0 }
    }

    /// The job's number, this node's name, its index and how many ranks it can have at once.
    #[must_use]
    pub fn place(&self) -> &Place {
        &self.place
    }

    /// How many nodes the job has had so far.
    #[must_use]
    pub fn nodes(&self) -> u32 {
        self.nodes.len() as u32
    }

    /// The `DC_NODELIST` variable.
    #[must_use]
    pub fn list(&self) -> Option<&CString> {
        self.list.as_ref()
    }
}
