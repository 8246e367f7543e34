//! The messages of a serving starter beside launches: what a connection is for, the starter's state, which of
//! its reports are acknowledged, and until when its ranks may run.

use super::frame;
use super::values::{get_option, get_restart, put_option, put_restart};
use crate::codec::{DecodeError, Reader, Writer};
use crate::versions::VERSIONS;
use crate::{Attempt, CpuSet, Device, JobUuid, Rank, Restart, SubtaskId};

/// The least encoded size of an attempt, in bytes.
const KNOWN_BYTES_MIN: usize = 18;

/// The first message on a connection to a serving starter: what the connection is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Opening {
    /// Commands and reports. Replaces the previous control connection.
    Control,
    /// Output frames. Replaces the previous output connection.
    Output {
        /// The offset up to which the reader has everything. `None`, or an offset of another starter: it gets
        /// all output that is kept.
        have: Option<OutputAt>,
    },
    /// Files of the job's directory, for a dcd that runs as another user than the job. After this message
    /// both sides talk like two nodes ([`crate::cluster::data`]); the starter speaks first. There may be
    /// several such connections.
    Data,
}

/// A position in a starter's output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OutputAt {
    pub starter_inc: u64,
    /// Bytes of frames before it, since the starter's beginning.
    pub offset: u64,
}

/// The phase of an attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum KnownPhase {
    /// Before its exec.
    Waiting = 0,
    /// Its exec has succeeded.
    Running = 1,
    /// Its process has ended; the report follows, or is not acknowledged.
    Ended = 2,
}

/// An attempt that runs, or whose end is not acknowledged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Known {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub rank: Rank,
    /// CPUs it is bound to; empty: not bound.
    pub cpus: CpuSet,
    pub devices: Vec<Device>,
    pub phase: KnownPhase,
    /// The checkpoint it was told to resume from.
    pub from: Option<Restart>,
}

/// A starter's state, the first message on every control connection. Unacknowledged reports are then
/// repeated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StarterState {
    /// Identifies the starter: a random number, drawn at its start.
    pub starter_inc: u64,
    pub pid: u32,
    /// The job, once the starter knows it.
    pub job: Option<JobUuid>,
    /// Whether its lease has expired and everything was killed; after a new lease it accepts launches again.
    pub lease_over: bool,
    /// The attempts that it runs, and those whose ends are not acknowledged, by subtask.
    pub attempts: Vec<Known>,
    /// Its reports up to this number are acknowledged.
    pub acked_seq: u64,
    /// The number of its next new report.
    pub next_seq: u64,
}

impl OutputAt {
    pub(super) fn put(w: &mut Writer, at: Self) {
        w.u64(at.starter_inc);
        w.u64(at.offset);
    }

    pub(super) fn get(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { starter_inc: r.u64()?, offset: r.u64()? })
    }
}

impl Opening {
    /// The kind of its frame.
    pub(super) const KIND: u8 = 0x20;

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        frame(out, Self::KIND, |w| {
            VERSIONS.encode(w);
            match self {
                Self::Control => w.u8(1),
                Self::Output { have } => {
                    w.u8(2);
                    put_option(w, have, OutputAt::put);
                }
                Self::Data => w.u8(3),
            }
        });
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        VERSIONS.expect(r)?;
        match r.u8()? {
            1 => Ok(Self::Control),
            2 => Ok(Self::Output { have: get_option(r, OutputAt::get)? }),
            3 => Ok(Self::Data),
            _ => Err(DecodeError::Unknown("kind of connection")),
        }
    }
}

impl Known {
    fn encode(&self, w: &mut Writer) {
        w.u32(self.subtask.0);
        w.u32(self.attempt.0);
        w.u32(self.rank.0);
        self.cpus.encode(w);
        Device::encode_all(w, &self.devices);
        w.u8(self.phase as u8);
        put_option(w, self.from, put_restart);
    }

    fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            subtask: SubtaskId(r.u32()?),
            attempt: Attempt(r.u32()?),
            rank: Rank(r.u32()?),
            cpus: CpuSet::decode(r)?,
            devices: Device::decode_all(r)?,
            phase: match r.u8()? {
                0 => KnownPhase::Waiting,
                1 => KnownPhase::Running,
                2 => KnownPhase::Ended,
                _ => return Err(DecodeError::Unknown("phase of an attempt")),
            },
            from: get_option(r, get_restart)?,
        })
    }
}

impl StarterState {
    /// The kind of its frame.
    pub const KIND: u8 = 0x60;

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        frame(out, Self::KIND, |w| {
            VERSIONS.encode(w);
            w.u64(self.starter_inc);
            w.u32(self.pid);
            put_option(w, self.job, |w, job| w.raw(&job.0));
            w.u8(u8::from(self.lease_over));
            w.u64(self.acked_seq);
            w.u64(self.next_seq);
            w.u32(self.attempts.len() as u32);
            self.attempts.iter().for_each(|known| known.encode(w));
        });
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        VERSIONS.expect(r)?;
        let (starter_inc, pid) = (r.u64()?, r.u32()?);
        let job = get_option(r, |r| Ok(JobUuid(r.array()?)))?;
        let (lease_over, acked_seq, next_seq) = (r.bool()?, r.u64()?, r.u64()?);
        if acked_seq >= next_seq {
            return Err(DecodeError::Impossible("number of a report"));
        }
        let attempts = (0..r.count(KNOWN_BYTES_MIN)?).map(|_| Known::decode(r)).collect::<Result<_, _>>()?;
        Ok(Self { starter_inc, pid, job, lease_over, attempts, acked_seq, next_seq })
    }
}
