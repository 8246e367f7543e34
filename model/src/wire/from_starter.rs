//! Messages from a starter.

use super::values::{get_option, get_outcome, get_restart, put_option, put_outcome, put_restart};
use super::{Fence, OutputAt, StarterState, frame};
use crate::codec::{DecodeError, Reader, Writer};
use crate::versions::VERSIONS;
use crate::{Attempt, CpuSet, Outcome, Rank, Restart, ResultMeta, SubtaskId};

/// The kind of a numbered report, and the kinds of reports it may contain.
const NUMBERED: u8 = 0x61;
const NUMBERED_KINDS: [u8; 5] = [66, 67, 68, 69, 72];

/// The usage of an attempt's process and of the children that it waited for; zero if unknown.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Usage {
    pub cpu_us: u64,
    /// The largest resident memory of one of these processes.
    pub peak_bytes: u64,
    /// For an attempt that did not succeed: its run time up to its newest checkpoint.
    pub kept_ns: u64,
    /// The time since the attempt's end, in a report that is repeated.
    pub age_ns: u64,
    /// How long it was paused; its run time is without that.
    pub paused_ns: u64,
}

impl Usage {
    /// It comes last in a message. Zeros are left out, as by the first release.
    pub fn encode(self, w: &mut Writer) {
        if self != Self::default() {
            [self.cpu_us, self.peak_bytes, self.kept_ns].into_iter().for_each(|number| w.u64(number));
        }
        if self.age_ns > 0 || self.paused_ns > 0 {
            w.u64(self.age_ns);
            w.u64(self.paused_ns);
        }
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        if r.rest().is_empty() {
            return Ok(Self::default());
        }
        let (cpu_us, peak_bytes, kept_ns) = (r.u64()?, r.u64()?, r.u64()?);
        let (age_ns, paused_ns) = r.appended(|r| Ok((r.u64()?, r.u64()?)))?.unwrap_or_default();
        Ok(Self { cpu_us, peak_bytes, kept_ns, age_ns, paused_ns })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FromStarter {
    Ready {
        pid: u32,
    },
    /// The attempt's exec has succeeded.
    Started {
        subtask: SubtaskId,
        attempt: Attempt,
        pid: u32,
        /// The checkpoint it was told to resume from.
        from: Option<Restart>,
    },
    /// The attempt's process has ended, and its result is being written to disk; `Ended` follows. Its lane
    /// and cores are free.
    Vacated {
        subtask: SubtaskId,
        attempt: Attempt,
    },
    /// The attempt ended, and its process group is dead. If it could not be launched, no `Started` came
    /// before.
    Ended {
        subtask: SubtaskId,
        attempt: Attempt,
        outcome: Outcome,
        /// From exec to end, in ns.
        ran_ns: u64,
        /// Whether dc had signalled it before it ended.
        stopped: bool,
        /// Its newest valid checkpoint, if any; not looked for after a success.
        checkpoint: Option<Restart>,
        /// Cells it reported as done.
        progress_cells: u64,
        /// The result it committed, if any.
        result: Option<ResultMeta>,
        /// Whether the kernel's OOM killer struck on this node meanwhile, perhaps at this attempt.
        memory_short: bool,
        usage: Usage,
    },
    /// The rank's CPUs differ from those it was given.
    Rebound {
        subtask: SubtaskId,
        rank: Rank,
        wanted: CpuSet,
        found: CpuSet,
    },
    /// An attempt has consumed its standard input up to an offset, and requests more.
    WantInput {
        subtask: SubtaskId,
        attempt: Attempt,
        /// Bytes it was sent so far.
        at: u64,
        /// How many bytes it takes, at most [`INPUT_BYTES_MAX`]; 0: the attempt has ended, having read up to
        /// `at`.
        room: u32,
    },
    /// The ranks of a gang on this node wait for those on other nodes.
    Fence(Fence),
    /// The starter's processes are all in this control group, which is to be removed after the starter's end.
    Grouped {
        dir: Vec<u8>,
    },
    /// One line for the user, such as a skipped checkpoint or a policy that could not be set.
    Notice {
        text: String,
    },
    /// The latest pause of the ranks, which ended `age_ns` ago or still lasts. It may precede the state.
    Paused {
        length_ns: u64,
        age_ns: u64,
    },
    /// From a serving starter: the first message on a control connection.
    State(Box<StarterState>),
    /// A report that the starter keeps until it is acknowledged.
    Numbered {
        /// Its number, from 1.
        seq: u64,
        /// Started, Ended, Rebound, Grouped or Notice.
        report: Box<FromStarter>,
    },
    /// From a serving starter: the first message on an output connection, with the offset at which the frames
    /// begin.
    OutputFrom(OutputAt),
    /// The last message on a connection, with the reason why it is closed.
    Refused {
        text: String,
    },
}

impl FromStarter {
    /// The same report, this much later.
    #[must_use]
    pub fn aged(mut self, ns: u64) -> Self {
        if let Self::Ended { usage, .. } = &mut self {
            usage.age_ns = usage.age_ns.saturating_add(ns);
        }
        self
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Ready { pid } => frame(out, 65, |w| {
                VERSIONS.encode(w);
                w.u32(*pid);
            }),
            Self::Fence(fence) => frame(out, Fence::FROM_STARTER, |w| fence.encode(w)),
            Self::Started { subtask, attempt, pid, from } => frame(out, 66, |w| {
                w.u32(subtask.0);
                w.u32(attempt.0);
                w.u32(*pid);
                put_option(w, *from, put_restart);
            }),
            Self::Vacated { subtask, attempt } => frame(out, 73, |w| {
                w.u32(subtask.0);
                w.u32(attempt.0);
            }),
            Self::Ended {
                subtask,
                attempt,
                outcome,
                ran_ns,
                stopped,
                checkpoint,
                progress_cells,
                result,
                memory_short,
                usage,
            } => {
                frame(out, 67, |w| {
                    w.u32(subtask.0);
                    w.u32(attempt.0);
                    put_outcome(w, *outcome);
                    w.u64(*ran_ns);
                    w.u8(u8::from(*stopped));
                    put_option(w, *checkpoint, put_restart);
                    w.u64(*progress_cells);
                    put_option(w, *result, |w, meta| {
                        w.u64(meta.len);
                        w.u32(meta.crc);
                    });
                    w.u8(u8::from(*memory_short));
                    usage.encode(w);
                });
            }
            Self::Rebound { subtask, rank, wanted, found } => frame(out, 68, |w| {
                w.u32(subtask.0);
                w.u32(rank.0);
                wanted.encode(w);
                found.encode(w);
            }),
            Self::WantInput { subtask, attempt, at, room } => frame(out, 0x50, |w| {
                w.u32(subtask.0);
                w.u32(attempt.0);
                w.u64(*at);
                w.u32(*room);
            }),
            Self::Grouped { dir } => frame(out, 72, |w| w.bytes(dir)),
            Self::Notice { text } => frame(out, 69, |w| w.bytes(text.as_bytes())),
            Self::Paused { length_ns, age_ns } => frame(out, 0x65, |w| {
                w.u64(*length_ns);
                w.u64(*age_ns);
            }),
            Self::State(state) => state.encode(out),
            Self::Numbered { seq, report } => {
                let mut inner = Vec::new();
                report.encode(&mut inner);
                frame(out, NUMBERED, |w| {
                    w.u64(*seq);
                    // The report's own kind and body.
                    w.raw(&inner[4..]);
                });
            }
            Self::OutputFrom(at) => frame(out, 0x62, |w| OutputAt::put(w, *at)),
            Self::Refused { text } => frame(out, 0x63, |w| w.bytes(text.as_bytes())),
        }
    }

    /// Reads one frame.
    ///
    /// # Errors
    /// When it is not one of these messages, or of another version.
    pub fn decode(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut Reader::new(body);
        let message = match kind {
            65 => {
                VERSIONS.expect(r)?;
                Self::Ready { pid: r.u32()? }
            }
            Fence::FROM_STARTER => Self::Fence(Fence::decode(r)?),
            66 => Self::Started {
                subtask: SubtaskId(r.u32()?),
                attempt: Attempt(r.u32()?),
                pid: r.u32()?,
                from: get_option(r, get_restart)?,
            },
            73 => Self::Vacated { subtask: SubtaskId(r.u32()?), attempt: Attempt(r.u32()?) },
            67 => Self::Ended {
                subtask: SubtaskId(r.u32()?),
                attempt: Attempt(r.u32()?),
                outcome: get_outcome(r)?,
                ran_ns: r.u64()?,
                stopped: r.bool()?,
                checkpoint: get_option(r, get_restart)?,
                progress_cells: r.u64()?,
                result: get_option(r, |r| Ok(ResultMeta { len: r.u64()?, crc: r.u32()? }))?,
                memory_short: r.bool()?,
                usage: Usage::decode(r)?,
            },
            68 => Self::Rebound {
                subtask: SubtaskId(r.u32()?),
                rank: Rank(r.u32()?),
                wanted: CpuSet::decode(r)?,
                found: CpuSet::decode(r)?,
            },
            0x50 => Self::WantInput {
                subtask: SubtaskId(r.u32()?),
                attempt: Attempt(r.u32()?),
                at: r.u64()?,
                room: r.u32()?,
            },
            72 => Self::Grouped { dir: r.bytes()?.to_vec() },
            69 => Self::Notice { text: String::from_utf8_lossy(r.bytes()?).into_owned() },
            StarterState::KIND => Self::State(Box::new(StarterState::decode(r)?)),
            NUMBERED => {
                let (seq, kind) = (r.u64()?, r.u8()?);
                if !NUMBERED_KINDS.contains(&kind) {
                    return Err(DecodeError::Unknown("report"));
                }
                let report = Self::decode(kind, r.raw(r.rest().len())?)?;
                Self::Numbered { seq, report: Box::new(report) }
            }
            0x65 => Self::Paused { length_ns: r.u64()?, age_ns: r.u64()? },
            0x62 => Self::OutputFrom(OutputAt::get(r)?),
            0x63 => Self::Refused { text: String::from_utf8_lossy(r.bytes()?).into_owned() },
            _ => return Err(DecodeError::Unknown("message")),
        };
        Ok(message)
    }
}
