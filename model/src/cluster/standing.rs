//! Queues and usage, as the scheduler stores and lists them.

use super::lists::{get_list, get_option, get_texts, put_list, put_option, put_text, put_texts};
use super::ticket::get_label;
use super::{NODE_NAME_BYTES_MAX, Ticket, Wants};
use crate::codec::{DecodeError, Reader, Writer};

/// A command's question about queues.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Inquiry {
    /// All queues and shares.
    Standing,
    /// The nodes of the queue that a job with this ticket would get.
    Nodes(Ticket),
    /// Queue and account of at most [`Inquiry::JOBS_MAX`] jobs.
    Labels(Vec<u64>),
    /// Whether this batch script would be accepted. The answer is a refusal, or a text with any warning.
    Trial { wants: Box<Wants>, record: Vec<u8> },
}

/// Core-milliseconds of a user in an account, up to a time on the scheduler's axis.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Consumed {
    pub at: u64,
    /// With decay by the half-life.
    pub recent_ms: u64,
    pub total_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct QueueRow {
    /// Empty at a site without queues.
    pub name: String,
    pub nodes: Vec<String>,
    pub priority: u64,
    /// Time until jobs may start; 0: it is open.
    pub opens_ms: u64,
    /// Jobs that have not ended.
    pub jobs: u64,
    /// Cores in use.
    pub cores: u64,
    pub time_default_ms: Option<u64>,
    pub time_max_ms: Option<u64>,
}

/// An account with its descendants, or one user in it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ShareRow {
    pub account: String,
    pub parent: String,
    /// The user's number, and fair-share factor in thousandths.
    pub user: Option<(u32, u32)>,
    pub shares: u64,
    /// As in [`Consumed`].
    pub recent_ms: u64,
    pub total_ms: u64,
    /// In core-hours.
    pub budget: Option<u64>,
}

impl Inquiry {
    pub const JOBS_MAX: usize = 4096;

    pub(super) fn encode(&self, w: &mut Writer) {
        match self {
            Self::Standing => w.u8(1),
            Self::Nodes(ticket) => {
                w.u8(2);
                ticket.encode(w);
            }
            Self::Labels(jobs) => {
                w.u8(4);
                put_list(w, jobs, |w, job| w.u64(*job));
            }
            Self::Trial { wants, record } => {
                w.u8(3);
                w.bytes(&wants.to_bytes());
                w.bytes(record);
            }
        }
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match r.u8()? {
            1 => Self::Standing,
            2 => Self::Nodes(Ticket::decode(r)?),
            3 => Self::Trial { wants: Box::new(Wants::from_bytes(r.bytes()?)?), record: r.bytes()?.to_vec() },
            4 => Self::Labels(get_list(r, 8, Reader::u64)?),
            _ => return Err(DecodeError::Unknown("inquiry")),
        })
    }
}

impl Consumed {
    pub fn encode(&self, w: &mut Writer) {
        [self.at, self.recent_ms, self.total_ms].into_iter().for_each(|v| w.u64(v));
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { at: r.u64()?, recent_ms: r.u64()?, total_ms: r.u64()? })
    }
}

impl QueueRow {
    pub(super) fn encode(&self, w: &mut Writer) {
        put_text(w, &self.name);
        put_texts(w, &self.nodes);
        [self.priority, self.opens_ms, self.jobs, self.cores].into_iter().for_each(|v| w.u64(v));
        [self.time_default_ms, self.time_max_ms].into_iter().for_each(|v| put_option(w, v, Writer::u64));
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            name: get_label(r)?,
            nodes: get_texts(r, NODE_NAME_BYTES_MAX)?,
            priority: r.u64()?,
            opens_ms: r.u64()?,
            jobs: r.u64()?,
            cores: r.u64()?,
            time_default_ms: get_option(r, Reader::u64)?,
            time_max_ms: get_option(r, Reader::u64)?,
        })
    }
}

impl ShareRow {
    pub(super) fn encode(&self, w: &mut Writer) {
        put_text(w, &self.account);
        put_text(w, &self.parent);
        put_option(w, self.user, |w, (uid, fair)| [uid, fair].into_iter().for_each(|v| w.u32(v)));
        [self.shares, self.recent_ms, self.total_ms].into_iter().for_each(|v| w.u64(v));
        put_option(w, self.budget, Writer::u64);
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            account: get_label(r)?,
            parent: get_label(r)?,
            user: get_option(r, |r| Ok((r.u32()?, r.u32()?)))?,
            shares: r.u64()?,
            recent_ms: r.u64()?,
            total_ms: r.u64()?,
            budget: get_option(r, Reader::u64)?,
        })
    }
}
