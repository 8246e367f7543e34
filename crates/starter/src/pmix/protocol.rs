//! The messages between a starter and its PMIx server, and the requests of MPI processes that both protocols share.

use dc_model::codec::{ByteFormat, ByteLayout, ByteReader, ByteWriter, DecodeError};
use dc_model::wire::{FRAME_BYTES_MAX, write_frame};
use dc_model::{CpuSet, layouts};
use std::path::PathBuf;

/// The first argument that makes the starter's program act as a PMIx server.
pub const PMIX_ROLE_ARG: &str = "pmix";
/// The name of Open MPI's session directory, within the directory for libpmix's files.
pub const SESSION_DIR: &str = "session";
/// The number that identifies the `MPI_COMM_WORLD` of the job's own ranks. Spawned worlds get the following numbers.
pub const JOB_WORLD_NUMBER: u32 = 0;

/// A process, by its `MPI_COMM_WORLD` and its rank there.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Member {
    pub world: u32,
    pub rank: u32,
}

impl Member {
    /// The wildcard rank number that stands for all ranks of an `MPI_COMM_WORLD`.
    pub const ALL: u32 = u32::MAX - 1;
}

/// One command of MPI_Comm_spawn.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SpawnProgram {
    pub name: Vec<u8>,
    pub args: Vec<Vec<u8>>,
    pub count: u32,
    /// Variables in addition to the job's.
    pub env: Vec<Vec<u8>>,
    /// The working directory; empty for the job's.
    pub directory: Vec<u8>,
    /// Directories to search before those of `PATH`.
    pub path: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct MpiSpawnRequest {
    pub programs: Vec<SpawnProgram>,
    /// The first keys and values of the new world's PMI store.
    pub values: Vec<(String, String)>,
    /// Whether a failure must end the job: in Open MPI 4 only the call's root returns, and the other ranks wait for ever.
    pub strands_others: bool,
}

/// A request of an MPI process that may concern any node of the gang: to publish or look up a name, spawn processes, or
/// get a peer's addresses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MpiServiceRequest {
    /// Publish a name. With `is_once` the first lookup removes it.
    Publish {
        name: Vec<u8>,
        value: Vec<u8>,
        is_once: bool,
    },
    Lookup {
        name: Vec<u8>,
        waits: bool,
    },
    Unpublish {
        name: Vec<u8>,
    },
    /// Start processes for MPI_Comm_spawn. The reply is the new world's number.
    MpiSpawnRequest(MpiSpawnRequest),
    /// The addresses of a process on another node.
    Addresses(Member),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MpiServiceReply {
    Done(Vec<u8>),
    Spawned(u32),
    NotFound,
    Exists,
    Failed,
}

/// The job's namespace, nodes and directories, as the starter describes them to its PMIx server.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PmixJobInfo {
    /// A namespace that no other job on this host has.
    pub nspace: String,
    /// The names of the job's nodes.
    pub hosts: Vec<Vec<u8>>,
    /// The index of this node.
    pub node: u32,
    /// The directory for the library's files.
    pub directory: PathBuf,
    /// Whether the ranks are root in their container, and so name that user to the server.
    pub are_ranks_root: bool,
    /// The libpmix of the ranks' MPI; empty if none is known.
    pub library: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PmixWorldInfo {
    pub number: u32,
    /// The node of each rank.
    pub nodes: Vec<u32>,
    /// For each rank on this node: the number of its program, and the CPUs that it is bound to.
    pub here: Vec<(u32, CpuSet)>,
    pub universe: u32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ToPmixServer {
    PmixJobInfo(PmixJobInfo),
    PmixWorldInfo(PmixWorldInfo),
    /// Answers [`FromPmixServer::Collective`] or [`FromPmixServer::MpiServiceRequest`].
    MpiServiceReply {
        ticket: u32,
        reply: MpiServiceReply,
    },
    /// Another node wants the addresses of a process of this one.
    Addresses(Member),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FromPmixServer {
    /// The world's ranks on this node can be started, each with these variables.
    Ready {
        world: u32,
        variables: Vec<Vec<Vec<u8>>>,
    },
    /// The world's ranks cannot be served.
    Failed {
        world: u32,
        why: String,
    },
    /// All of the members on this node wait for those on others. The reply has the bytes of all nodes. `name` is
    /// empty for a plain fence.
    Collective {
        ticket: u32,
        name: String,
        members: Vec<Member>,
        bytes: Vec<u8>,
    },
    MpiServiceRequest {
        ticket: u32,
        request: MpiServiceRequest,
    },
    Addresses {
        of: Member,
        reply: MpiServiceReply,
    },
    Connected(Member),
    Finalized(Member),
    Aborted {
        who: Member,
        code: i32,
    },
}

/// The wire format of the PMIx and service messages, which are never stored.
#[derive(Debug)]
pub struct MpiWireFormat;
impl ByteFormat for MpiWireFormat {}

layouts! { MpiWireFormat;
    struct Member { world, rank }
    struct SpawnProgram { name, args, count, env, directory, path }
    struct MpiSpawnRequest { programs, values, strands_others }
    enum MpiServiceRequest: u8, "request" {
        1 => Publish { name, value, is_once }, 2 => Lookup { name, waits }, 3 => Unpublish { name }, 4 => MpiSpawnRequest(spawn),
        5 => Addresses(member),
    }
    enum MpiServiceReply: u8, "reply" { 1 => Done(bytes), 2 => Spawned(world), 3 => NotFound, 4 => Exists, 5 => Failed }
    struct PmixJobInfo { nspace, hosts, node, directory, library, are_ranks_root }
    struct PmixWorldInfo { number, nodes, here, universe }
    enum ToPmixServer: u8, "message" {
        1 => PmixJobInfo(begin), 2 => PmixWorldInfo(world), 3 => MpiServiceReply { ticket, reply }, 4 => Addresses(member),
    }
    enum FromPmixServer: u8, "message" {
        1 => Ready { world, variables }, 2 => Failed { world, why }, 3 => Collective { ticket, name, members, bytes },
        4 => MpiServiceRequest { ticket, request }, 5 => Addresses { of, reply }, 6 => Connected(member), 7 => Finalized(member),
        8 => Aborted { who, code },
    }
}

/// The kind of a frame whose message continues in the next one, as the addresses of a large job do.
pub const CONTINUED_FRAME_KIND: u8 = 2;

#[must_use]
pub fn encode<T>(message: &T) -> Vec<u8>
where
    MpiWireFormat: ByteLayout<T>,
{
    let mut whole = ByteWriter::new();
    let mut out = Vec::new();
    MpiWireFormat::put(message, &mut whole);
    let mut pieces = whole.bytes.chunks(FRAME_BYTES_MAX - 1).peekable();
    while let Some(piece) = pieces.next() {
        write_frame(&mut out, if pieces.peek().is_some() { CONTINUED_FRAME_KIND } else { 1 }, |w| {
            w.bytes.extend(piece)
        });
    }
    out
}

pub fn decode<T>(body: &[u8]) -> Result<T, DecodeError>
where
    MpiWireFormat: ByteLayout<T>,
{
    MpiWireFormat::get(&mut ByteReader::new(body))
}
