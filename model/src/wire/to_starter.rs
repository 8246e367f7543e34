//! Messages to a starter: the job, launches, stops.

use super::values::{get_list, get_option, get_restart, put_list, put_option, put_restart};
use super::{Fence, FenceId, Given, Host, InputThen, Opening, Place, StreamPlan, frame};
use crate::codec::{DecodeError, Reader, Writer};
use crate::job::{NodeOptions, take_broadcast_dir};
use crate::lease::LeaseTerms;
use crate::versions::VERSIONS;
use crate::{Attempt, Block, CpuSet, JobUuid, Limits, MpiFamily, Rank, Restart, SubtaskId};

/// The least encoded size of a launch, in bytes.
const LAUNCH_BYTES_MIN: usize = 24;

/// The job's description, sent once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    pub job: JobUuid,
    /// The job's spool directory, absolute.
    pub spool: Vec<u8>,
    /// The ranks' working directory, absolute.
    pub cwd: Vec<u8>,
    /// The kernel's file, absolute.
    pub program: Vec<u8>,
    /// The kernel's argv, from argv[0] on.
    pub argv: Vec<Vec<u8>>,
    /// `NAME=value` each. Ranks get [`Hello::variables`], and their subtask's.
    pub env: Vec<Vec<u8>>,
    pub options: NodeOptions,
    /// The directory with the files of [`NodeOptions::broadcast`] on this host, absolute.
    pub broadcast_dir: Option<Vec<u8>>,
    /// How many lanes the job has.
    pub ranks: u32,
    /// Time between the signal and SIGKILL, in ms.
    pub grace_ms: u64,
    /// How OMP_NUM_THREADS, OMP_PLACES and OMP_PROC_BIND are set to match the CPUs.
    pub openmp: OpenMp,
    /// Where the ranks' streams go and come from.
    pub streams: StreamPlan,
    /// The limits and the umask that ranks start with; `None`: the starter's own.
    pub limits: Option<Limits>,
    /// Its place in a cluster; `None`: on a single machine.
    pub place: Option<Place>,
    pub host: Host,
}

/// How a rank's OpenMP runtime is configured for its CPUs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum OpenMp {
    /// Not at all: the user's own settings hold.
    Untold = 0,
    /// One place for each of its cores (or hardware threads).
    Places = 1,
    /// A single place with all its CPUs, because other ranks share them: with separate places every runtime
    /// would start on the same ones.
    OnePlace = 2,
}

/// One attempt to be launched.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Launch {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub rank: Rank,
    /// CPUs to bind it to; empty: not bound.
    pub cpus: CpuSet,
    /// Cores it was given, for OMP_NUM_THREADS.
    pub cores: u32,
    /// The OS's NUMA node to prefer memory from.
    pub numa: Option<u32>,
    pub given: Given,
    pub cells: u64,
    pub block: Option<Block>,
    /// Arguments after the kernel's own.
    pub args: Vec<Vec<u8>>,
    /// Resume only from checkpoints older than this one (two restarts from it failed).
    pub before: Option<Restart>,
    /// Wait for this attempt to end, then take over its lane and cores; an unknown attempt counts as ended.
    pub after: Option<(SubtaskId, Attempt)>,
}

/// A gang to be launched: all of its ranks, or none.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Gang {
    pub family: MpiFamily,
    /// The launcher's file, absolute.
    pub launcher: Vec<u8>,
    /// Time within which all ranks must have started, in ms.
    pub timeout_ms: u64,
    /// Whether the launcher's own messages are always passed on.
    pub verbose: bool,
    /// The subtasks of each rank on this node, by rank; all of them have the same attempt and the same
    /// `before`.
    pub ranks: Vec<Vec<Launch>>,
    /// The node of each rank of the gang, as an index into its nodes.
    pub nodes: Vec<u32>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ToStarter {
    Hello(Box<Hello>),
    Launch(Box<Launch>),
    Gang(Box<Gang>),
    /// Sends this signal (and SIGCONT) to one attempt's process group, and SIGKILL after the grace period.
    Stop {
        subtask: SubtaskId,
        /// The attempt to stop; a different attempt of the subtask is left alone.
        attempt: Attempt,
        signal: u8,
    },
    /// A requested piece of an attempt's standard input.
    Input {
        subtask: SubtaskId,
        attempt: Attempt,
        /// The offset that was requested: a piece for another offset is dropped, so that no input is given
        /// twice.
        at: u64,
        /// At most [`INPUT_BYTES_MAX`] bytes.
        bytes: Vec<u8>,
        then: InputThen,
    },
    /// Updates the list of the job's nodes: `names` replace all from index `first` on. Later launches use the
    /// new list.
    Nodes {
        /// The index of the first name.
        first: u32,
        /// Their names in the cluster.
        names: Vec<Vec<u8>>,
    },
    /// Sends this signal to every running attempt, or to one subtask's. It does not count as a stop by dc:
    /// how attempts end is judged as if they had not been signalled. A SIGSTOP to all also holds later
    /// launches, until SIGCONT.
    Signal {
        signal: u8,
        /// Only this subtask's attempt.
        only: Option<SubtaskId>,
        /// Only the ranks' first processes, not their process groups.
        leaders_only: bool,
        /// Whether the ranks are asked for a checkpoint too.
        wants_checkpoint: bool,
    },
    /// Every node of a gang has sent its [`crate::wire::Fence`] of this number; this contains the bytes of
    /// all of them.
    Fenced(Fence),
    /// Another node waits in this exchange: the starter sends its part again, if it has one.
    FenceWanted(FenceId),
    /// The parts of this exchange exceed [`Fence::BYTES_MAX`].
    FenceTooLarge(FenceId),
    KillAll,
    /// Nothing more will be launched: the starter ends once all attempts have ended and all output is sent
    /// (and, if it serves, acknowledged).
    Bye,
    /// To a serving starter: the first message on a connection.
    Open(Opening),
    /// Reports up to this number are acknowledged and need not be kept.
    Ack {
        seq: u64,
    },
    /// To a serving starter: ranks may run until this instant. An instant before the current one changes
    /// nothing.
    Lease {
        /// By CLOCK_BOOTTIME, in ns.
        until_boottime_ns: u64,
    },
    /// To a serving starter, on its output connection: all frames up to this offset were received.
    AckOutput {
        /// The offset, at the end of a frame.
        offset: u64,
    },
    /// Kill everything and exit at once; unacknowledged reports and output are lost.
    Close,
    Terms(LeaseTerms),
    /// The scheduler has killed the attempts that it has given up: the others may go on after a lapse of the lease.
    Resume,
    /// A line for a script's standard error. It may precede the attempt's launch.
    Remark {
        subtask: SubtaskId,
        attempt: Attempt,
        text: String,
    },
    /// Replaces the time limit of all attempts; 0: none.
    TimeLimit {
        seconds: u32,
    },
}

fn put_launch(w: &mut Writer, launch: &Launch) {
    w.u32(launch.subtask.0);
    w.u32(launch.attempt.0);
    w.u32(launch.rank.0);
    launch.cpus.encode(w);
    w.u32(launch.cores);
    put_option(w, launch.numa, |w, node| w.u32(node));
    launch.given.encode(w);
    w.u64(launch.cells);
    put_option(w, launch.block, |w, b| [b.x0, b.y0, b.x1, b.y1].into_iter().for_each(|v| w.u32(v)));
    put_list(w, &launch.args);
    put_option(w, launch.before, put_restart);
    put_option(w, launch.after, |w, (subtask, attempt)| {
        w.u32(subtask.0);
        w.u32(attempt.0);
    });
}

fn get_launch(r: &mut Reader<'_>) -> Result<Launch, DecodeError> {
    Ok(Launch {
        subtask: SubtaskId(r.u32()?),
        attempt: Attempt(r.u32()?),
        rank: Rank(r.u32()?),
        cpus: CpuSet::decode(r)?,
        cores: r.u32()?,
        numa: get_option(r, Reader::u32)?,
        given: Given::decode(r)?,
        cells: r.u64()?,
        block: get_option(r, |r| Ok(Block { x0: r.u32()?, y0: r.u32()?, x1: r.u32()?, y1: r.u32()? }))?,
        args: get_list(r)?,
        before: get_option(r, get_restart)?,
        after: get_option(r, |r| Ok((SubtaskId(r.u32()?), Attempt(r.u32()?))))?,
    })
}

impl ToStarter {
    /// Whether a starter or dcd of this version can read the message.
    #[must_use]
    pub fn is_known_to(&self, version: u16) -> bool {
        version >= crate::VERSION_6
            || !matches!(self, Self::Terms(_) | Self::Resume | Self::Remark { .. } | Self::TimeLimit { .. })
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Hello(hello) => frame(out, 1, |w| {
                VERSIONS.encode(w);
                w.raw(&hello.job.0);
                w.bytes(&hello.spool);
                w.bytes(&hello.cwd);
                w.bytes(&hello.program);
                put_list(w, &hello.argv);
                put_list(w, &hello.options.in_hello(&hello.env, hello.broadcast_dir.as_deref()));
                w.u32(hello.ranks);
                w.u64(hello.grace_ms);
                w.u8(hello.openmp as u8);
                hello.streams.encode(w);
                put_option(w, hello.limits.as_ref(), |w, limits| limits.encode(w));
                put_option(w, hello.place.as_ref(), |w, place| place.encode(w));
                hello.host.encode(w);
            }),
            Self::Launch(launch) => frame(out, 2, |w| put_launch(w, launch)),
            Self::Stop { subtask, attempt, signal } => frame(out, 3, |w| {
                w.u32(subtask.0);
                w.u32(attempt.0);
                w.u8(*signal);
            }),
            Self::Input { subtask, attempt, at, bytes, then } => frame(out, 0x10, |w| {
                w.u32(subtask.0);
                w.u32(attempt.0);
                w.u64(*at);
                w.bytes(bytes);
                w.u8(*then as u8);
            }),
            Self::Gang(gang) => frame(out, 6, |w| {
                w.u8(gang.family as u8);
                w.bytes(&gang.launcher);
                w.u64(gang.timeout_ms);
                w.u8(u8::from(gang.verbose));
                w.u32(gang.ranks.len() as u32);
                for rank in &gang.ranks {
                    w.u32(rank.len() as u32);
                    rank.iter().for_each(|launch| put_launch(w, launch));
                }
                w.u32(gang.nodes.len() as u32);
                gang.nodes.iter().for_each(|node| w.u32(*node));
            }),
            Self::Fenced(fence) => frame(out, Fence::TO_STARTER, |w| fence.encode(w)),
            Self::FenceWanted(id) => frame(out, Fence::WANTED, |w| id.encode(w)),
            Self::FenceTooLarge(id) => frame(out, Fence::TOO_LARGE, |w| id.encode(w)),
            Self::KillAll => frame(out, 4, |_| {}),
            Self::Bye => frame(out, 5, |_| {}),
            Self::Open(opening) => opening.encode(out),
            Self::Ack { seq } => frame(out, 0x21, |w| w.u64(*seq)),
            Self::Lease { until_boottime_ns } => frame(out, 0x22, |w| w.u64(*until_boottime_ns)),
            Self::AckOutput { offset } => frame(out, 0x23, |w| w.u64(*offset)),
            Self::Close => frame(out, 0x24, |_| {}),
            Self::Terms(terms) => frame(out, 0x29, |w| terms.encode(w)),
            Self::Resume => frame(out, 0x26, |_| {}),
            Self::Remark { subtask, attempt, text } => frame(out, 0x27, |w| {
                w.u32(subtask.0);
                w.u32(attempt.0);
                w.bytes(text.as_bytes());
            }),
            Self::TimeLimit { seconds } => frame(out, 0x28, |w| w.u32(*seconds)),
            Self::Nodes { first, names } => frame(out, 9, |w| {
                w.u32(*first);
                put_list(w, names);
            }),
            Self::Signal { signal, only, leaders_only, wants_checkpoint } => frame(out, 8, |w| {
                w.u8(*signal);
                put_option(w, *only, |w, only| w.u32(only.0));
                w.u8(u8::from(*leaders_only));
                w.u8(u8::from(*wants_checkpoint));
            }),
        }
    }

    /// Reads one frame.
    ///
    /// # Errors
    /// When it is not one of these messages, or of another version.
    pub fn decode(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut Reader::new(body);
        let message = match kind {
            1 => {
                VERSIONS.expect(r)?;
                let mut hello = Box::new(Hello {
                    job: JobUuid(r.array()?),
                    spool: r.bytes()?.to_vec(),
                    cwd: r.bytes()?.to_vec(),
                    program: r.bytes()?.to_vec(),
                    argv: get_list(r)?,
                    env: get_list(r)?,
                    options: NodeOptions::default(),
                    broadcast_dir: None,
                    ranks: r.u32()?,
                    grace_ms: r.u64()?,
                    openmp: match r.u8()? {
                        0 => OpenMp::Untold,
                        1 => OpenMp::Places,
                        2 => OpenMp::OnePlace,
                        _ => return Err(DecodeError::Unknown("OpenMP setting")),
                    },
                    streams: StreamPlan::decode(r)?,
                    limits: get_option(r, Limits::decode)?,
                    place: get_option(r, Place::decode)?,
                    host: Host::decode(r)?,
                });
                hello.options = NodeOptions::take_from(&mut hello.env);
                hello.broadcast_dir = take_broadcast_dir(&mut hello.env);
                Self::Hello(hello)
            }
            2 => Self::Launch(Box::new(get_launch(r)?)),
            3 => Self::Stop { subtask: SubtaskId(r.u32()?), attempt: Attempt(r.u32()?), signal: r.u8()? },
            4 => Self::KillAll,
            5 => Self::Bye,
            Opening::KIND => Self::Open(Opening::decode(r)?),
            0x21 => Self::Ack { seq: r.u64()? },
            0x22 => Self::Lease { until_boottime_ns: r.u64()? },
            0x23 => Self::AckOutput { offset: r.u64()? },
            0x24 => Self::Close,
            0x29 => Self::Terms(LeaseTerms::decode(r)?),
            0x26 => Self::Resume,
            0x27 => Self::Remark {
                subtask: SubtaskId(r.u32()?),
                attempt: Attempt(r.u32()?),
                text: String::from_utf8_lossy(r.bytes()?).into_owned(),
            },
            0x28 => Self::TimeLimit { seconds: r.u32()? },
            0x10 => Self::Input {
                subtask: SubtaskId(r.u32()?),
                attempt: Attempt(r.u32()?),
                at: r.u64()?,
                bytes: r.bytes()?.to_vec(),
                then: InputThen::from_number(r.u8()?)?,
            },
            8 => Self::Signal {
                signal: r.u8()?,
                only: get_option(r, |r| Ok(SubtaskId(r.u32()?)))?,
                leaders_only: r.bool()?,
                wants_checkpoint: r.bool()?,
            },
            9 => Self::Nodes { first: r.u32()?, names: get_list(r)? },
            Fence::TO_STARTER => Self::Fenced(Fence::decode(r)?),
            Fence::WANTED => Self::FenceWanted(FenceId::decode(r)?),
            Fence::TOO_LARGE => Self::FenceTooLarge(FenceId::decode(r)?),
            6 => Self::Gang(Box::new(Gang {
                family: MpiFamily::from_number(r.u8()?).ok_or(DecodeError::Unknown("MPI"))?,
                launcher: r.bytes()?.to_vec(),
                timeout_ms: r.u64()?,
                verbose: r.bool()?,
                ranks: (0..r.count(4)?)
                    .map(|_| (0..r.count(LAUNCH_BYTES_MIN)?).map(|_| get_launch(r)).collect())
                    .collect::<Result<_, _>>()?,
                nodes: (0..r.count(4)?).map(|_| r.u32()).collect::<Result<_, _>>()?,
            })),
            _ => return Err(DecodeError::Unknown("message")),
        };
        Ok(message)
    }
}
