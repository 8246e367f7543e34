//! What a job requires of the cluster beyond its job record: which nodes, how many, whether exclusively.

use super::lists::{get_option, get_texts, put_option, put_texts};
use super::{NODE_NAME_BYTES_MAX, Ticket, Waits};
use crate::Counts;
use crate::codec::{DecodeError, Reader, Writer};

/// No allocation has this number.
const NO_ALLOCATION: u64 = 0;

/// How many nodes, and which.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeWants {
    /// The least number of nodes (`-N min`), all at once; 0: takes nodes as they become free.
    pub nodes_min: u32,
    /// The largest number of nodes (`-N …-max`); 0: any.
    pub nodes_max: u32,
    /// The most ranks on a node at once (`--ntasks-per-node`); 0: any number.
    pub ranks_per_node: u32,
    /// Only these nodes (`-w`), by name; empty: any.
    pub only: Vec<String>,
    pub except: Vec<String>,
    /// Whether its nodes run no ranks of other jobs (`--exclusive`).
    pub exclusive: bool,
}

/// What is submitted together with the job record.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Wants {
    pub nodes: NodeWants,
    /// The job is stopped this long after its first launch, in ns.
    pub time_limit_ns: Option<u64>,
    /// Whether it continues without a command attached (`--detach`).
    pub detached: bool,
    /// Whether nodes keep its directories after its end (`--keep`).
    pub keep: bool,
    /// Encoded [`crate::job::RunInputs`], which have a version of their own.
    pub inputs: Vec<u8>,
    /// The allocation that its cores come from; `None`: the whole cluster.
    pub allocation: Option<u64>,
    /// The state that the job goes on from, as the core encodes it; empty: it begins.
    pub state: Vec<u8>,
    /// An allocation that begins and ends with the job, and has its number. The job runs there and takes none
    /// of its cores: they are for the jobs that it submits.
    pub holds: Option<Box<AllocationWants>>,
    /// What must be so before it may have cores.
    pub waits: Waits,
    /// Its queue and account.
    pub ticket: Ticket,
    /// A script that is lost with its node fails, instead of running again.
    pub no_requeue: bool,
    /// An operator's addition to its priority.
    pub priority: u32,
    /// Replaces the job record's time limit for each task of an array; 0: none.
    pub task_time_s: Option<u32>,
}

/// What an allocation requires.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct AllocationWants {
    /// How many nodes (`nodes_min`, at least 1), and which.
    pub nodes: NodeWants,
    /// Cores on each of them; 0: whole nodes.
    pub cores: u32,
    /// Counted resources on each of them; whole nodes come with all of theirs.
    pub resources: Counts,
    /// It ends this long after it got its cores, in ns.
    pub time_limit_ns: Option<u64>,
}

impl NodeWants {
    /// Whether `-w` and `-x` leave this node.
    #[must_use]
    pub fn allows(&self, node: &str) -> bool {
        let has = |names: &[String]| names.iter().any(|name| name == node);
        (self.only.is_empty() || has(&self.only)) && !has(&self.except)
    }

    fn encode(&self, w: &mut Writer) {
        [self.nodes_min, self.nodes_max, self.ranks_per_node].into_iter().for_each(|v| w.u32(v));
        put_texts(w, &self.only);
        put_texts(w, &self.except);
        w.u8(u8::from(self.exclusive));
    }

    fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            nodes_min: r.u32()?,
            nodes_max: r.u32()?,
            ranks_per_node: r.u32()?,
            only: get_texts(r, NODE_NAME_BYTES_MAX)?,
            except: get_texts(r, NODE_NAME_BYTES_MAX)?,
            exclusive: r.bool()?,
        })
    }
}

impl AllocationWants {
    pub fn encode(&self, w: &mut Writer) {
        self.nodes.encode(w);
        w.u32(self.cores);
        self.resources.encode(w);
        put_option(w, self.time_limit_ns, |w, ns| w.u64(ns));
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            nodes: NodeWants::decode(r)?,
            cores: r.u32()?,
            resources: Counts::decode(r)?,
            time_limit_ns: get_option(r, Reader::u64)?,
        })
    }
}

impl Wants {
    /// Appends the encoded value. Its end is not marked, so it must come last.
    pub fn encode(&self, w: &mut Writer) {
        self.nodes.encode(w);
        put_option(w, self.time_limit_ns, |w, ns| w.u64(ns));
        w.u8(u8::from(self.detached));
        w.u8(u8::from(self.keep));
        w.bytes(&self.inputs);
        // The encoding of the first release ends here.
        let has_version_6 = self.no_requeue || self.priority > 0 || self.task_time_s.is_some();
        let has_ticket = self.ticket != Ticket::default() || has_version_6;
        let has_waits = !self.waits.is_empty() || has_ticket;
        let has_holds = self.holds.is_some() || has_waits;
        let has_state = !self.state.is_empty() || has_holds;
        if self.allocation.is_some() || has_state {
            w.u64(self.allocation.unwrap_or(NO_ALLOCATION));
        }
        if has_state {
            w.bytes(&self.state);
        }
        if has_holds {
            self.holds.as_deref().unwrap_or(&AllocationWants::default()).encode(w);
        }
        if has_waits {
            self.waits.encode(w);
        }
        if has_ticket {
            self.ticket.encode(w);
        }
        if has_version_6 {
            w.u8(u8::from(self.no_requeue));
            w.u32(self.priority);
            put_option(w, self.task_time_s, Writer::u32);
        }
    }

    /// Reads all that is left.
    fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut wants = Self {
            nodes: NodeWants::decode(r)?,
            time_limit_ns: get_option(r, Reader::u64)?,
            detached: r.bool()?,
            keep: r.bool()?,
            inputs: r.bytes()?.to_vec(),
            ..Self::default()
        };
        if !r.rest().is_empty() {
            wants.allocation = Some(r.u64()?).filter(|id| *id != NO_ALLOCATION);
        }
        if !r.rest().is_empty() {
            wants.state = r.bytes()?.to_vec();
        }
        if !r.rest().is_empty() {
            // One of no node stands for none.
            wants.holds = Some(Box::new(AllocationWants::decode(r)?)).filter(|it| it.nodes.nodes_min > 0);
        }
        if !r.rest().is_empty() {
            wants.waits = Waits::decode(r)?;
        }
        if !r.rest().is_empty() {
            wants.ticket = Ticket::decode(r)?;
        }
        if !r.rest().is_empty() {
            (wants.no_requeue, wants.priority) = (r.bool()?, r.u32()?);
            wants.task_time_s = get_option(r, Reader::u32)?;
        }
        Ok(wants)
    }

    /// Encodes it for a journal.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut w = Writer::new();
        self.encode(&mut w);
        w.bytes
    }

    /// Decodes it from a journal.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut r = Reader::new(bytes);
        let wants = Self::decode(&mut r)?;
        r.end()?;
        Ok(wants)
    }
}
