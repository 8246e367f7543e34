//! Messages between dcd and dcsched. dcd connects, describes its node ([`FromNode::Register`]) and the jobs
//! it runs ([`FromNode::Running`] for each job, then [`FromNode::Settled`]); after that, frames of the
//! starters pass both ways unchanged.
//!
//! Leases: dcd numbers its heartbeats and remembers when it sent each, by CLOCK_BOOTTIME. [`ToNode::Lease`]
//! names the heartbeat it answers, and the lease counts from the sending of that heartbeat.
//! [`ToNode::Welcome`] gives the first lease, counted from the sending of [`FromNode::Register`]. Once the
//! lease has ended, dcd ignores everything from that connection, even what arrived earlier: it hangs up and
//! registers anew. A starter's first lease is dcd's own. A starter numbers its reports and repeats them until
//! they are acknowledged.

use super::Position;
use super::data::{NodeAddress, get_peers, put_peers};
use super::lists::{get_list, get_option, get_text, get_texts, get_topology};
use super::lists::{put_list, put_option, put_restart, put_text, put_texts, put_topology};
use super::said::{Said, get_said, put_said};
use super::{Kind, NODE_NAME_BYTES_MAX};
use crate::codec::{DecodeError, Reader, Writer};
use crate::lease::LeaseTerms;
use crate::{Attempt, CpuSet, Device, JobUuid, Rank, Restart, SubtaskId, Topology};

pub const FROM_NODE: &[Kind] = &[
    (0x10, "register", 4 << 20),
    (0x11, "running", 8 << 20),
    (0x12, "settled", 0),
    (0x13, "heartbeat", 64),
    (0x14, "report", 8 << 20),
    (0x15, "closed", 64),
    (0x16, "cannot open", 8 << 10),
    (0x17, "progress", 512 << 10),
    (0x1c, "unfit", 8 << 10),
];

/// What dcsched may send to dcd.
pub const TO_NODE: &[Kind] = &[
    (0x20, "welcome", 64),
    (0x21, "lease", 64),
    (0x22, "open", 15 << 20),
    (0x23, "order", 15 << 20),
    (0x24, "acknowledge", 64),
    (0x25, "close", 64),
    (0x26, "peers", 8 << 20),
    (0x27, "keys", 15 << 20),
    (0x28, "terms", 64),
    (0x29, "position", 64),
];

/// The longest line of a peers file, in bytes, with room to spare.
const LINE_BYTES_MAX: usize = 512;

/// One run of dcd on one boot of a host. Nothing that was told to an earlier incarnation holds for this one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Incarnation {
    pub boot: [u8; 16],
    /// Counts the starts of dcd with this state directory, from 1.
    pub start: u64,
    /// Identifies the state directory: a random number, drawn when it was made.
    pub home: [u8; 16],
}

/// How all processes of a job can be killed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
#[repr(u8)]
pub enum KillMode {
    /// By looking for descendants: a process that forks fast enough may escape.
    #[default]
    Subreaper = 1,
    /// By a cgroup v1 control group, process by process.
    Cgroup1 = 2,
    Cgroup2 = 3,
}

/// Resources that control groups can limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LimitModes {
    pub memory: bool,
    pub pids: bool,
    pub cpuset: bool,
    /// The memory of batch scripts.
    pub scripts: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Register {
    /// Its name in the cluster.
    pub name: String,
    pub incarnation: Incarnation,
    /// How long ago the boot began, in ns.
    pub up_ns: u64,
    /// The newest scheduler epoch this dcd has seen; it must not obey a scheduler with a lower one.
    pub epoch_seen: u32,
    /// Address of its peer port: host:port; empty when it has none.
    pub address: String,
    /// Allowed cores, caches, NUMA domains with their memory, and the host's name.
    pub topology: Topology,
    /// All hardware threads and cores of the machine, allowed or not.
    pub threads_all: u32,
    pub cores_all: u32,
    pub packages: u32,
    /// The topology is not the machine's: bindings are recorded and not applied.
    pub synthetic: bool,
    /// Configured speed, in thousandths of a usual node's; 0: to be measured.
    pub speed_permille: u32,
    /// Memory that all ranks together may use, in bytes; 0: all memory of its domains.
    pub memory_max_bytes: u64,
    pub devices: Vec<Device>,
    pub kill: KillMode,
    /// What it enforces.
    pub limits: LimitModes,
    /// Load average over a minute, in hundredths.
    pub load_centi: u32,
    pub version: String,
    /// Digest of the keys it last received ([`ToNode::Keys`]); zeros: none since its start.
    pub keys: [u8; 32],
    /// The latest [`ToNode::Position`].
    pub position: Option<Position>,
}

/// An attempt on a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Held {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub rank: Rank,
    /// Its CPUs; empty: not bound.
    pub cpus: CpuSet,
    pub devices: Vec<Device>,
    /// Whether it has ended; its report follows.
    pub ended: bool,
    /// The checkpoint it resumed from, once it was started.
    pub from: Option<Restart>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FromNode {
    Register(Box<Register>),
    /// The attempts of a job's starter.
    Running {
        job: JobUuid,
        /// Identifies this starter among all that the job had on the node.
        starter: u64,
        held: Vec<Held>,
    },
    Settled,
    Heartbeat {
        /// From 1, rising.
        number: u64,
        /// Load average over a minute, in hundredths.
        load_centi: u32,
        ranks: u32,
        /// Subtasks done since dcd began.
        done: u64,
        /// Free memory, in bytes.
        memory_free_bytes: u64,
    },
    /// A starter's frame: kind and body of a [`crate::wire::FromStarter`].
    Report {
        job: JobUuid,
        starter: u64,
        /// The starter's number for the report; 0: not to be acknowledged.
        seq: u64,
        /// The whole frame, with its length.
        frame: Vec<u8>,
    },
    /// The job's starter is gone: closed by [`ToNode::Close`], or died with all it ran.
    Closed {
        job: JobUuid,
        /// Whether [`ToNode::Close`] asked for it.
        asked: bool,
    },
    /// The node could not open the job.
    CannotOpen {
        job: JobUuid,
        why: String,
        /// Whether the job's user is not allowed: other nodes will say the same.
        of_user: bool,
    },
    /// A prolog, epilog or health check has failed: the node is to be drained.
    Unfit {
        reason: String,
    },
    /// Progress reported by ranks of a job, only for ranks with news: a hint, sent with heartbeats.
    Progress {
        job: JobUuid,
        /// At most [`SAID_MAX`].
        said: Vec<Said>,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ToNode {
    Welcome {
        epoch: u32,
        node: u32,
        /// Length of a lease, in ms.
        lease_ms: u64,
        /// Interval between heartbeats, in ms.
        heartbeat_ms: u64,
    },
    /// The lease counts from the sending of this heartbeat.
    Lease { number: u64 },
    /// Follows [`ToNode::Welcome`]. Since version 6.
    Terms(LeaseTerms),
    /// To be stored for the next [`Register`]. Since version 6.
    Position(Position),
    /// Starts a starter for this job, unless it has one.
    Open {
        job: JobUuid,
        id: u64,
        uid: u32,
        /// The job record in spool's format.
        record: Vec<u8>,
        /// A whole frame of [`crate::wire::ToStarter::Hello`], with its length and an empty spool path: dcd
        /// fills in its own.
        hello: Vec<u8>,
    },
    /// Whole frames of [`crate::wire::ToStarter`], with their lengths.
    Order { job: JobUuid, frames: Vec<u8> },
    /// All reports of this starter up to this number are on disk.
    Acknowledge { job: JobUuid, starter: u64, seq: u64 },
    /// Nothing more will be launched on this node for this job: end its starter.
    Close {
        job: JobUuid,
        /// Whether to remove the job's directory on this node too.
        remove: bool,
    },
    /// All nodes of the cluster, including this one: sent after [`ToNode::Welcome`], and when they change.
    Peers {
        /// In the order of their names.
        nodes: Vec<NodeAddress>,
    },
    /// The keys accepted at the node's peer port, in place of its own peers file. Sent after
    /// [`ToNode::Welcome`] if the node lacks them, and when they change, before anything that leads a peer
    /// with such a key there.
    Keys {
        /// Whether these are all keys; else they are added to those the node has.
        all: bool,
        /// Fingerprints that are no longer accepted.
        gone: Vec<String>,
        /// Lines in the format of a peers file.
        lines: Vec<String>,
    },
}

fn put_held(w: &mut Writer, held: &Held) {
    [held.subtask.0, held.attempt.0, held.rank.0].into_iter().for_each(|v| w.u32(v));
    held.cpus.encode(w);
    Device::encode_all(w, &held.devices);
    w.u8(u8::from(held.ended));
    put_option(w, held.from, put_restart);
}

fn get_held(r: &mut Reader<'_>) -> Result<Held, DecodeError> {
    Ok(Held {
        subtask: SubtaskId(r.u32()?),
        attempt: Attempt(r.u32()?),
        rank: Rank(r.u32()?),
        cpus: CpuSet::decode(r)?,
        devices: Device::decode_all(r)?,
        ended: r.bool()?,
        from: get_option(r, super::lists::get_restart)?,
    })
}

impl Register {
    fn encode(&self, w: &mut Writer) {
        put_text(w, &self.name);
        w.raw(&self.incarnation.boot);
        w.u64(self.incarnation.start);
        w.raw(&self.incarnation.home);
        w.u64(self.up_ns);
        w.u32(self.epoch_seen);
        put_text(w, &self.address);
        put_topology(w, &self.topology);
        [self.threads_all, self.cores_all, self.packages].into_iter().for_each(|v| w.u32(v));
        w.u8(u8::from(self.synthetic));
        w.u32(self.speed_permille);
        w.u64(self.memory_max_bytes);
        Device::encode_all(w, &self.devices);
        w.u8(self.kill as u8);
        let LimitModes { memory, pids, cpuset, scripts } = self.limits;
        w.u8(u8::from(memory) | u8::from(pids) << 1 | u8::from(cpuset) << 2 | u8::from(scripts) << 3);
        w.u32(self.load_centi);
        put_text(w, &self.version);
        w.raw(&self.keys);
        self.position.iter().for_each(|position| position.encode(w));
    }

    fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            name: get_text(r, NODE_NAME_BYTES_MAX)?,
            incarnation: Incarnation { boot: r.array()?, start: r.u64()?, home: r.array()? },
            up_ns: r.u64()?,
            epoch_seen: r.u32()?,
            address: get_text(r, 300)?,
            topology: get_topology(r)?,
            threads_all: r.u32()?,
            cores_all: r.u32()?,
            packages: r.u32()?,
            synthetic: r.bool()?,
            speed_permille: r.u32()?,
            memory_max_bytes: r.u64()?,
            devices: Device::decode_all(r)?,
            kill: match r.u8()? {
                1 => KillMode::Subreaper,
                2 => KillMode::Cgroup1,
                3 => KillMode::Cgroup2,
                _ => return Err(DecodeError::Unknown("kill mode")),
            },
            limits: match r.u8()? {
                bits @ 0..=15 => LimitModes {
                    memory: bits & 1 != 0,
                    pids: bits & 2 != 0,
                    cpuset: bits & 4 != 0,
                    scripts: bits & 8 != 0,
                },
                _ => return Err(DecodeError::Unknown("limit mode")),
            },
            load_centi: r.u32()?,
            version: get_text(r, 64)?,
            keys: r.array()?,
            position: r.appended(Position::decode)?.filter(|position| *position != Position::default()),
        })
    }
}

impl FromNode {
    #[must_use]
    pub fn kind(&self) -> u8 {
        match self {
            Self::Register(_) => 0x10,
            Self::Running { .. } => 0x11,
            Self::Settled => 0x12,
            Self::Heartbeat { .. } => 0x13,
            Self::Report { .. } => 0x14,
            Self::Closed { .. } => 0x15,
            Self::CannotOpen { .. } => 0x16,
            Self::Progress { .. } => 0x17,
            Self::Unfit { .. } => 0x1c,
        }
    }

    #[must_use]
    pub fn body(&self) -> Vec<u8> {
        let w = &mut Writer::new();
        match self {
            Self::Register(register) => register.encode(w),
            Self::Running { job, starter, held } => {
                w.raw(&job.0);
                w.u64(*starter);
                put_list(w, held, put_held);
            }
            Self::Settled => {}
            Self::Unfit { reason } => put_text(w, reason),
            Self::Heartbeat { number, load_centi, ranks, done, memory_free_bytes } => {
                w.u64(*number);
                w.u32(*load_centi);
                w.u32(*ranks);
                w.u64(*done);
                w.u64(*memory_free_bytes);
            }
            Self::Report { job, starter, seq, frame } => {
                w.raw(&job.0);
                w.u64(*starter);
                w.u64(*seq);
                w.bytes(frame);
            }
            Self::Closed { job, asked } => {
                w.raw(&job.0);
                w.u8(u8::from(*asked));
            }
            Self::CannotOpen { job, why, of_user } => {
                w.raw(&job.0);
                put_text(w, why);
                w.u8(u8::from(*of_user));
            }
            Self::Progress { job, said } => {
                w.raw(&job.0);
                put_said(w, said);
            }
        }
        std::mem::take(&mut w.bytes)
    }

    pub fn decode(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut Reader::new(body);
        let message = match kind {
            0x10 => Self::Register(Box::new(Register::decode(r)?)),
            0x11 => Self::Running {
                job: JobUuid(r.array()?),
                starter: r.u64()?,
                held: get_list(r, 18, get_held)?,
            },
            0x12 => Self::Settled,
            0x13 => Self::Heartbeat {
                number: r.u64()?,
                load_centi: r.u32()?,
                ranks: r.u32()?,
                done: r.u64()?,
                memory_free_bytes: r.u64()?,
            },
            0x14 => Self::Report {
                job: JobUuid(r.array()?),
                starter: r.u64()?,
                seq: r.u64()?,
                frame: r.bytes()?.to_vec(),
            },
            0x15 => Self::Closed { job: JobUuid(r.array()?), asked: r.bool()? },
            0x16 => {
                Self::CannotOpen { job: JobUuid(r.array()?), why: get_text(r, 4096)?, of_user: r.bool()? }
            }
            0x17 => Self::Progress { job: JobUuid(r.array()?), said: get_said(r)? },
            0x1c => Self::Unfit { reason: get_text(r, 4096)? },
            _ => return Err(DecodeError::Unknown("message")),
        };
        Ok(message)
    }
}

impl ToNode {
    #[must_use]
    pub fn kind(&self) -> u8 {
        match self {
            Self::Welcome { .. } => 0x20,
            Self::Lease { .. } => 0x21,
            Self::Open { .. } => 0x22,
            Self::Order { .. } => 0x23,
            Self::Acknowledge { .. } => 0x24,
            Self::Close { .. } => 0x25,
            Self::Peers { .. } => 0x26,
            Self::Keys { .. } => 0x27,
            Self::Terms(_) => 0x28,
            Self::Position(_) => 0x29,
        }
    }

    #[must_use]
    pub fn body(&self) -> Vec<u8> {
        let w = &mut Writer::new();
        match self {
            Self::Welcome { epoch, node, lease_ms, heartbeat_ms } => {
                w.u32(*epoch);
                w.u32(*node);
                w.u64(*lease_ms);
                w.u64(*heartbeat_ms);
            }
            Self::Lease { number } => w.u64(*number),
            Self::Terms(terms) => terms.encode(w),
            Self::Position(position) => position.encode(w),
            Self::Open { job, id, uid, record, hello } => {
                w.raw(&job.0);
                w.u64(*id);
                w.u32(*uid);
                w.bytes(record);
                w.bytes(hello);
            }
            Self::Order { job, frames } => {
                w.raw(&job.0);
                w.bytes(frames);
            }
            Self::Acknowledge { job, starter, seq } => {
                w.raw(&job.0);
                w.u64(*starter);
                w.u64(*seq);
            }
            Self::Close { job, remove } => {
                w.raw(&job.0);
                w.u8(u8::from(*remove));
            }
            Self::Peers { nodes } => put_peers(w, nodes),
            Self::Keys { all, gone, lines } => {
                w.u8(u8::from(*all));
                put_texts(w, gone);
                put_texts(w, lines);
            }
        }
        std::mem::take(&mut w.bytes)
    }

    pub fn decode(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut Reader::new(body);
        let message = match kind {
            0x20 => {
                Self::Welcome { epoch: r.u32()?, node: r.u32()?, lease_ms: r.u64()?, heartbeat_ms: r.u64()? }
            }
            0x21 => Self::Lease { number: r.u64()? },
            0x22 => Self::Open {
                job: JobUuid(r.array()?),
                id: r.u64()?,
                uid: r.u32()?,
                record: r.bytes()?.to_vec(),
                hello: r.bytes()?.to_vec(),
            },
            0x23 => Self::Order { job: JobUuid(r.array()?), frames: r.bytes()?.to_vec() },
            0x24 => Self::Acknowledge { job: JobUuid(r.array()?), starter: r.u64()?, seq: r.u64()? },
            0x25 => Self::Close { job: JobUuid(r.array()?), remove: r.bool()? },
            0x26 => Self::Peers { nodes: get_peers(r)? },
            0x28 => Self::Terms(LeaseTerms::decode(r)?),
            0x29 => Self::Position(Position::decode(r)?),
            0x27 => Self::Keys {
                all: r.bool()?,
                gone: get_texts(r, LINE_BYTES_MAX)?,
                lines: get_texts(r, LINE_BYTES_MAX)?,
            },
            _ => return Err(DecodeError::Unknown("message")),
        };
        Ok(message)
    }
}
