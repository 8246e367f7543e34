//! PMI-1, the protocol by which a rank of MPICH and its relatives finds the other ranks: a server for the
//! ranks of one node. Each rank sends lines such as `cmd=get kvsname=dc key=K` and waits for the answer.
//! Values that ranks put are visible to all ranks, on every node, after the next barrier. Version 1.2 adds barriers of
//! some ranks, which sessions need: `cmd=barrier_in group=0,2:TAG`.

pub(super) mod requests;

use crate::pmix::protocol::MpiServiceRequest;
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use dc_model::wire::MpiFence;
use requests::PmiSpawnParser;
use std::collections::{BTreeSet, HashMap};

/// The longest line that a rank may send, in bytes; a barrier may list many ranks.
const PMI_LINE_BYTES_MAX: usize = 1 << 20;
/// The size of a rank's buffer for a value, with its final zero.
const PMI_VALUE_BYTES: usize = 1024;
/// Maximum total size of the keys and values in a job's PMI store, in bytes.
const PMI_STORE_BYTES_MAX: usize = 256 << 20;

/// What the starter must do after the PMI server has handled a line from a rank.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PmiAction {
    /// Send this reply to the rank in a slot.
    Reply(usize, String),
    /// All of a group's ranks on this node are in the barrier. Send these bytes to the group's nodes;
    /// [`PmiServer::on_fenced`] takes those of all.
    Fence { group: u64, nodes: u32, bytes: Vec<u8> },
    /// A rank has called MPI_Abort with this code.
    Abort(usize, i32),
    /// A rank has called MPI_Init.
    Init,
    /// A rank wants PMI-2, and gets an error.
    UnsupportedVersion,
    /// The rank in a slot waits for a reply from the gang's services.
    Request(usize, MpiServiceRequest),
}

/// Where a rank is relative to MPI_Init and MPI_Finalize.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum MpiRankPhase {
    /// The rank has not called MPI_Init.
    #[default]
    BeforeInit,
    Initialized,
    Finalized,
}

#[derive(Default, Debug)]
struct PmiClient {
    phase: MpiRankPhase,
    aborted: Option<i32>,
    line: Vec<u8>,
    spawn: Option<PmiSpawnParser>,
    is_in_barrier: bool,
    /// Whether the rank has put a value before its last barrier, and whether since then.
    has_put: (bool, bool),
}

impl PmiClient {
    /// Whether the rank is in the barrier of MPI_Finalize: unlike in MPI_Init, ranks put nothing before it.
    fn is_in_finalize_barrier(&self) -> bool {
        self.has_put == (true, false)
    }
}

/// A barrier of some ranks (PMI 1.2) that ranks of this node wait in. The threads of a rank may be in several at once.
#[derive(Debug)]
struct PmiGroupBarrier {
    tag: String,
    /// The slots of the barrier's ranks on this node; `missing` has those that have not arrived.
    slots: BTreeSet<usize>,
    missing: BTreeSet<usize>,
    nodes: u32,
}

#[derive(Debug)]
pub struct PmiServer {
    /// The name of the key-value store. MPICH 5 names its shared memory after it, so it must differ between gangs.
    kvs_name: String,
    /// The rank in each slot.
    ranks: Vec<u32>,
    /// The program number of each slot.
    programs: Vec<u32>,
    /// The node of each rank of the job.
    rank_nodes: Vec<u32>,
    universe: u32,
    is_spawned: bool,
    barriers: HashMap<u64, PmiGroupBarrier>,
    process_mapping: String,
    store: HashMap<String, String>,
    store_bytes: usize,
    /// Keys and values put since the last barrier of all nodes.
    new: ByteWriter,
    clients: Vec<PmiClient>,
    /// The ranks that had not entered the final barrier when it was abandoned: they pass without waiting.
    late_for_finalize: BTreeSet<usize>,
}

impl PmiServer {
    /// Creates a server for this node's `ranks`, whose program numbers are `programs`. `nodes` holds the node of each
    /// rank of the job.
    #[must_use]
    pub fn new(kvs_name: String, ranks: Vec<u32>, programs: Vec<u32>, nodes: &[u32]) -> Self {
        Self {
            kvs_name,
            clients: ranks.iter().map(|_| PmiClient::default()).collect(),
            ranks,
            programs,
            rank_nodes: nodes.to_vec(),
            universe: nodes.len() as u32,
            is_spawned: false,
            barriers: HashMap::new(),
            process_mapping: process_mapping(nodes),
            store: HashMap::new(),
            store_bytes: 0,
            new: ByteWriter::new(),
            late_for_finalize: BTreeSet::new(),
        }
    }

    /// Sets `MPI_UNIVERSE_SIZE`.
    pub fn set_universe_size(&mut self, universe: u32) {
        self.universe = universe;
    }

    #[must_use]
    pub fn universe_size(&self) -> u32 {
        self.universe
    }

    /// Marks the ranks as started by MPI_Comm_spawn, and stores the PMI values by which they find their parents.
    pub fn set_spawned(&mut self, values: Vec<(String, String)>) {
        self.is_spawned = true;
        self.store.extend(values);
    }

    /// The number of ranks on this node.
    #[must_use]
    pub fn slot_count(&self) -> usize {
        self.ranks.len()
    }

    /// The slot of a rank on this node.
    #[must_use]
    pub fn slot_of_rank(&self, rank: u32) -> Option<usize> {
        self.ranks.iter().position(|here| *here == rank)
    }

    #[must_use]
    pub fn rank_at(&self, slot: usize) -> u32 {
        self.ranks[slot]
    }

    /// Records that a rank has passed MPI_Init or MPI_Finalize, for ranks that do not speak PMI-1.
    pub fn set_phase(&mut self, slot: usize, phase: MpiRankPhase) {
        if let Some(client) = self.clients.get_mut(slot) {
            client.phase = phase;
        }
    }

    pub fn set_aborted(&mut self, slot: usize, code: i32) {
        if let Some(client) = self.clients.get_mut(slot) {
            client.aborted = Some(code);
        }
    }

    #[must_use]
    pub fn phase(&self, slot: usize) -> MpiRankPhase {
        match self.clients.get(slot) {
            Some(client) => client.phase,
            None => MpiRankPhase::BeforeInit,
        }
    }

    /// The code with which a rank has called MPI_Abort.
    #[must_use]
    pub fn abort_code(&self, slot: usize) -> Option<i32> {
        self.clients.get(slot).and_then(|client| client.aborted)
    }

    /// The `PMI_*` environment variables of a rank, except for `PMI_FD`.
    #[must_use]
    pub fn pmi_env_vars(&self, slot: usize) -> Vec<String> {
        let own = [format!("PMI_RANK={}", self.ranks[slot]), format!("PMI_SIZE={}", self.rank_nodes.len())];
        let mut variables = Vec::from(own);
        if self.is_spawned {
            variables.push("PMI_SPAWNED=1".to_owned());
        }
        variables
    }

    /// Handles bytes that a rank has sent. `None`: they are not valid PMI-1.
    pub fn on_bytes(&mut self, slot: usize, bytes: &[u8]) -> Option<Vec<PmiAction>> {
        let mut actions = Vec::new();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            let client = self.clients.get_mut(slot)?;
            client.line.extend_from_slice(piece);
            if client.line.len() > PMI_LINE_BYTES_MAX {
                return None;
            }
            if client.line.pop_if(|last| *last == b'\n').is_none() {
                continue;
            }
            let line = std::mem::take(&mut client.line);
            if client.spawn.is_none() && line != b"mcmd=spawn" {
                self.on_line(slot, std::str::from_utf8(&line).ok()?, &mut actions);
            } else if let Some(spawn) = client.spawn.get_or_insert_default().on_line(&line) {
                client.spawn = None;
                actions.push(PmiAction::Request(slot, MpiServiceRequest::MpiSpawnRequest(spawn)));
            }
        }
        Some(actions)
    }

    fn on_line(&mut self, slot: usize, line: &str, actions: &mut Vec<PmiAction>) {
        if let Some(request) = requests::parse_request(line) {
            return actions.push(PmiAction::Request(slot, request));
        }
        // A value is the last field, and may contain spaces.
        let (fields, value) = line.split_once(" value=").unwrap_or((line, ""));
        let field = |name: &str| {
            fields
                .split(' ')
                .find_map(|field| field.strip_prefix(name)?.strip_prefix('='))
                .unwrap_or_default()
        };
        let answer = match field("cmd") {
            "initack" => format!(
                "cmd=initack rc=0\ncmd=set size={}\ncmd=set rank={}\ncmd=set debug=0",
                self.rank_nodes.len(),
                self.ranks[slot]
            ),
            "init" if field("pmi_version") == "2" => {
                actions.push(PmiAction::UnsupportedVersion);
                "cmd=response_to_init pmi_version=1 pmi_subversion=2 rc=-1".to_owned()
            }
            "init" => {
                self.clients[slot].phase = MpiRankPhase::Initialized;
                actions.push(PmiAction::Init);
                "cmd=response_to_init pmi_version=1 pmi_subversion=2 rc=0".to_owned()
            }
            "get_maxes" => format!("cmd=maxes kvsname_max=256 keylen_max=64 vallen_max={PMI_VALUE_BYTES}"),
            "get_appnum" => format!("cmd=appnum appnum={}", self.programs[slot]),
            "get_universe_size" => format!("cmd=universe_size size={}", self.universe),
            "get_my_kvsname" => format!("cmd=my_kvsname kvsname={}", self.kvs_name),
            "put" => self.put(slot, field("key"), value),
            "get" => match self.get(field("key")) {
                Some(value) => format!("cmd=get_result rc=0 msg=success value={value}"),
                None => "cmd=get_result rc=-1 msg=key_not_found value=unknown".to_owned(),
            },
            "barrier_in" if field("group").is_empty() => return self.on_barrier(slot, actions),
            "barrier_in" => match self.on_group_barrier(slot, field("group"), actions) {
                Some(()) => return,
                None => "cmd=barrier_out rc=-1 msg=invalid_group tag=0".to_owned(),
            },
            "finalize" => {
                self.clients[slot].phase = MpiRankPhase::Finalized;
                "cmd=finalize_ack".to_owned()
            }
            "abort" => {
                let code = field("exitcode").parse().unwrap_or(1);
                self.clients[slot].aborted = Some(code);
                return actions.push(PmiAction::Abort(slot, code));
            }
            "" => return,
            other => format!("cmd={other}_result rc=-1 msg=not_supported"),
        };
        actions.push(PmiAction::Reply(slot, answer + "\n"));
    }

    fn get(&self, key: &str) -> Option<&str> {
        match key {
            // Without the mapping, ranks compare their host names.
            "PMI_process_mapping" if self.process_mapping.len() < PMI_VALUE_BYTES => {
                Some(&self.process_mapping)
            }
            key => self.store.get(key).map(String::as_str),
        }
    }

    fn put(&mut self, slot: usize, key: &str, value: &str) -> String {
        self.store_bytes += key.len() + value.len();
        if self.store_bytes > PMI_STORE_BYTES_MAX {
            return "cmd=put_result rc=-1 msg=too_much".to_owned();
        }
        // Names of hosts come before the first barrier of MPI_Init, which must not be taken for the last.
        self.clients[slot].has_put.1 |= !key.starts_with("hostname");
        self.new.bytes(key.as_bytes());
        self.new.bytes(value.as_bytes());
        self.store.insert(key.to_owned(), value.to_owned());
        "cmd=put_result rc=0 msg=success".to_owned()
    }

    fn on_barrier(&mut self, slot: usize, actions: &mut Vec<PmiAction>) {
        self.clients[slot].is_in_barrier = true;
        let is_late = self.late_for_finalize.remove(&slot);
        if is_late {
            self.release_barrier(MpiFence::ALL_RANKS_GROUP, actions);
        }
        // Other nodes may still wait: in MPICH 5 only a node's first rank puts values, so that the barrier is not
        // recognised as the last where all ranks are in it.
        if (is_late && self.late_for_finalize.is_empty())
            || self.clients.iter().all(|client| client.is_in_barrier)
        {
            actions.push(self.fence_action(MpiFence::ALL_RANKS_GROUP, self.node_count()));
        }
    }

    /// Enters a rank into the barrier of a group of ranks. `name` is `WORLD`, `NODE` or a list of ranks, then `:` and a
    /// tag. Returns `None` if that is no group of this rank.
    fn on_group_barrier(&mut self, slot: usize, name: &str, actions: &mut Vec<PmiAction>) -> Option<()> {
        let group = fence_group_number(name);
        if !self.barriers.contains_key(&group) {
            let barrier = self.new_group_barrier(name).filter(|barrier| barrier.slots.contains(&slot))?;
            self.barriers.insert(group, barrier);
        }
        let barrier = self.barriers.get_mut(&group)?;
        barrier.missing.take(&slot)?;
        if barrier.missing.is_empty() {
            let nodes = barrier.nodes;
            actions.push(self.fence_action(group, nodes));
        }
        Some(())
    }

    fn new_group_barrier(&self, name: &str) -> Option<PmiGroupBarrier> {
        let (members, tag) = name.split_once(':').unwrap_or((name, "0"));
        let all = 0..self.ranks.len();
        let (slots, nodes): (BTreeSet<usize>, u32) = match members {
            "WORLD" => (all.collect(), self.node_count()),
            "NODE" => (all.collect(), 1),
            list => {
                let ranks: BTreeSet<u32> =
                    list.split(',').map(|rank| rank.parse().ok()).collect::<Option<_>>()?;
                let nodes: Option<BTreeSet<_>> =
                    ranks.iter().map(|rank| self.rank_nodes.get(*rank as usize)).collect();
                (all.filter(|slot| ranks.contains(&self.ranks[*slot])).collect(), nodes?.len() as u32)
            }
        };
        Some(PmiGroupBarrier { tag: tag.to_owned(), missing: slots.clone(), slots, nodes })
    }

    fn node_count(&self) -> u32 {
        self.rank_nodes.iter().max().unwrap_or(&0) + 1
    }

    fn fence_action(&mut self, group: u64, nodes: u32) -> PmiAction {
        // Another barrier may end before this one, and must then bring the same values.
        let is_world =
            self.barriers.len() <= 1 && self.barriers.values().all(|one| one.slots.len() == self.ranks.len());
        let is_for_all = is_world && nodes == self.node_count();
        let bytes = if is_for_all { std::mem::take(&mut self.new.bytes) } else { self.new.bytes.clone() };
        PmiAction::Fence { group, nodes, bytes }
    }

    /// Completes a barrier that every node has reached, given the combined bytes of all nodes.
    pub fn on_fenced(
        &mut self,
        group: u64,
        bytes: &[u8],
        actions: &mut Vec<PmiAction>,
    ) -> Result<(), DecodeError> {
        let r = &mut ByteReader::new(bytes);
        while !r.rest().is_empty() {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let key = text(r.bytes()?);
            let value = text(r.bytes()?);
            self.store.insert(key, value);
        }
        self.release_barrier(group, actions);
        Ok(())
    }

    /// Ends a group's barrier.
    pub fn release_barrier(&mut self, group: u64, actions: &mut Vec<PmiAction>) {
        if let Some(PmiGroupBarrier { tag, slots, .. }) = self.barriers.remove(&group) {
            let answer = |slot| PmiAction::Reply(slot, format!("cmd=barrier_out rc=0 tag={tag}\n"));
            return actions.extend(slots.into_iter().map(answer));
        }
        for (slot, client) in self.clients.iter_mut().enumerate().filter(|(_, client)| client.is_in_barrier) {
            client.is_in_barrier = false;
            client.has_put = (client.has_put.0 | client.has_put.1, false);
            actions.push(PmiAction::Reply(slot, "cmd=barrier_out\n".to_owned()));
        }
    }

    /// Whether ranks wait in the barrier of MPI_Finalize.
    #[must_use]
    pub fn has_ranks_in_finalize_barrier(&self) -> bool {
        let mut waiting = self.clients.iter().filter(|client| client.is_in_barrier).peekable();
        waiting.peek().is_some() && waiting.all(PmiClient::is_in_finalize_barrier)
    }

    /// Releases the ranks in the barrier of MPI_Finalize, and those that reach it later. MPICH before 4.2
    /// hangs there over several hosts: to close its connections a rank needs another one, which already waits
    /// in this barrier.
    pub fn abandon_finalize_barrier(&mut self, actions: &mut Vec<PmiAction>) {
        if self.has_ranks_in_finalize_barrier() {
            self.late_for_finalize =
                (0..self.clients.len()).filter(|slot| !self.clients[*slot].is_in_barrier).collect();
            self.release_barrier(MpiFence::ALL_RANKS_GROUP, actions);
        }
    }
}

/// Hashes the name of a group of ranks (FNV-1a) to a fence group number that is the same on every node, and never
/// [`MpiFence::ALL_RANKS_GROUP`].
pub fn fence_group_number(name: &str) -> u64 {
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    name.bytes().fold(0xcbf2_9ce4_8422_2325, mix).max(1)
}

/// The placement of ranks in MPICH's format: runs of equal nodes as (first node, nodes, ranks on each).
fn process_mapping(nodes: &[u32]) -> String {
    let mut blocks: Vec<(u32, u32, usize)> = Vec::new();
    for run in nodes.chunk_by(|a, b| a == b) {
        let node = run.first().copied().unwrap_or_default();
        match blocks.last_mut() {
            Some((first, count, ranks)) if *ranks == run.len() && *first + *count == node => *count += 1,
            _ => blocks.push((node, 1, run.len())),
        }
    }
    let blocks: Vec<String> =
        blocks.iter().map(|(first, count, ranks)| format!("({first},{count},{ranks})")).collect();
    format!("(vector,{})", blocks.join(","))
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
