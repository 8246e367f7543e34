//! The durable state of a cluster as bytes, for snapshots; and as text, in the order of its numbers, for tests.

use super::durable::{Allocation, Durable, Kept, Over, Replayed, Seen};
use super::incidents::Incidents;
use super::job::{LiveJob, State};
use super::{Cluster, Config, JobId};
use crate::job::{self, JobSpec};
use dc_model::EndState;
use dc_model::cluster::{AllocationWants, Wants};
use dc_model::codec::{DecodeError, Reader, Writer};
use dc_model::{CpuSet, Device, JobUuid, Pieces, Tick};
use std::fmt::Write as _;

const VERSION: u16 = 3;
/// Without restores, incidents and shared bytes of job records.
const VERSION_2: u16 = 2;
/// The first release's: without points in time, reasons of ends, and allocations.
const VERSION_1: u16 = 1;

impl Cluster {
    /// The state after all records up to [`Cluster::seq`]. Large job records are shared and not copied.
    #[must_use]
    pub fn state(&self) -> Pieces {
        let mut state = Pieces::new();
        let w = state.writer();
        w.u16(VERSION);
        w.u64(self.durable.last_job);
        w.u32(self.durable.last_node);
        w.u64(self.durable.lease_ns);
        let (boot, offset_ns) = self.durable.axis.unwrap_or_default();
        w.raw(&boot);
        w.u64(offset_ns);
        self.durable.history.encode(w);
        w.u64(self.durable.restored);
        w.u32(self.durable.nodes.len() as u32);
        for (id, seen) in &self.durable.nodes {
            w.u32(*id);
            w.bytes(seen.name.as_bytes());
            let (is_drained, has_home) = (seen.drained.is_some(), seen.home.is_some());
            w.u8(u8::from(seen.up) | u8::from(is_drained) << 1 | u8::from(has_home) << 2);
            w.bytes(seen.drained.as_deref().unwrap_or_default().as_bytes());
            seen.home.iter().for_each(|home| w.raw(home));
        }
        w.u32(self.durable.jobs.len() as u32);
        let mut put_record = super::records::encoder();
        // Both maps are ordered by job number, and every live job is in `durable.jobs`.
        let mut live = self.jobs.iter().peekable();
        for (id, kept) in &self.durable.jobs {
            let w = state.writer();
            w.u64(*id);
            w.raw(&kept.uuid.0);
            w.raw(&kept.key);
            w.u32(kept.uid);
            w.sized(|w| kept.wants.encode(w));
            put_record(&mut state, &kept.record);
            put_times(state.writer(), kept);
            let of_job = job_state(live.next_if(|(live, _)| *live == id).map(|(_, live)| &**live), kept);
            let w = state.writer();
            w.u8(u8::from(kept.incidents.is_some()));
            kept.incidents.iter().for_each(|incidents| incidents.encode(w));
            w.u8(u8::from(of_job.is_some()));
            match of_job {
                Some(State::Open(durable)) => durable.encode(w),
                Some(State::Past(past)) => state.push(past.bytes()),
                None => {}
            }
        }
        let w = state.writer();
        w.u32(self.durable.allocations.len() as u32);
        self.durable.allocations.iter().for_each(|(id, allocation)| put_allocation(w, *id, allocation));
        state
    }

    /// Reads a state; the records after it follow by [`Cluster::replay`]. `spec` decodes a submitted job.
    ///
    /// # Errors
    /// When the bytes are invalid or of another version, or a job's record and its state do not match.
    pub fn state_from_bytes(
        config: Config,
        bytes: &[u8],
        spec: &mut dyn FnMut(&Wants, &[u8]) -> Option<JobSpec>,
    ) -> Result<Self, DecodeError> {
        let mut durable = Durable::default();
        if bytes.is_empty() {
            return Ok(Self::with(config, durable));
        }
        let r = &mut Reader::new(bytes);
        let version = r.u16()?;
        if !(VERSION_1..=VERSION).contains(&version) {
            return Err(DecodeError::Unknown("version of a cluster's state"));
        }
        let last = (r.u64()?, r.u32()?);
        durable.lease_ns = r.u64()?;
        if version > VERSION_1 {
            let axis = (r.array()?, r.u64()?);
            durable.axis = (axis != Default::default()).then_some(axis);
            durable.history = super::history::History::decode(r)?;
        }
        if version > VERSION_2 {
            durable.restored = r.u64()?;
        }
        for _ in 0..r.count(13)? {
            let (id, name) = (r.u32()?, text(r)?);
            let (bits, reason) = (r.u8()?, text(r)?);
            let home = if bits & 4 != 0 { Some(r.array()?) } else { None };
            if bits > 7 || id > last.1 {
                return Err(DecodeError::Impossible("node"));
            }
            let drained = (bits & 2 != 0).then_some(reason);
            durable.insert_node(id, Seen { name, up: bits & 1 != 0, drained, home });
        }
        let mut get_record = super::records::decoder();
        for _ in 0..r.count(54)? {
            let (id, uuid, key, uid) = (r.u64()?, JobUuid(r.array()?), r.array()?, r.u32()?);
            let wants = Box::new(Wants::from_bytes(r.bytes()?)?);

            let record = if version > VERSION_2 {
                get_record(r)?
            } else {
                durable.bases.store(uid, r.bytes()?.into())
            };
            let (began, over) = if version > VERSION_1 { get_times(r)? } else { (None, None) };
            let incidents =
                if version > VERSION_2 && r.bool()? { Some(Box::new(Incidents::decode(r)?)) } else { None };
            let state = if r.bool()? { Some(job::Durable::decode(r)?) } else { None };
            let past = state.as_ref().and_then(job::Past::of);
            let replayed = match state {
                None => None,
                // A job that has ended decides nothing more, and its record is not decoded.
                Some(_) if past.is_some() => past.map(Replayed::Past),
                Some(state) => {
                    let spec = spec(&wants, &record.bytes()).ok_or(DecodeError::Impossible("job record"))?;
                    if spec.needs.len() != state.entries.len() || spec.is_gang() != state.gang.is_some() {
                        return Err(DecodeError::Impossible("state of a job"));
                    }
                    Some(Replayed::Open(Box::new((spec, state))))
                }
            };
            if id > last.0 {
                return Err(DecodeError::Impossible("number of a job"));
            }
            durable.insert_job(id, Kept { uuid, key, uid, wants, record, incidents, began, over, replayed });
        }
        if version > VERSION_1 {
            for _ in 0..r.count(50)? {
                let (id, allocation) = get_allocation(r)?;
                durable.allocations.insert(id, allocation);
            }
        }
        r.end()?;
        (durable.last_job, durable.last_node) = last;
        Ok(Self::with(config, durable))
    }

    /// The durable state as text: what tests compare.
    #[must_use]
    pub fn projection(&self) -> String {
        let mut text = format!(
            "last job {} node {} lease {}\n",
            self.durable.last_job, self.durable.last_node, self.durable.lease_ns
        );
        for (id, seen) in &self.durable.nodes {
            let _ = writeln!(text, "node {id} {seen:?}");
        }
        text += &self.durable.history.projection();
        for (id, allocation) in &self.durable.allocations {
            let _ = writeln!(text, "allocation {id} {allocation:?}");
        }
        for (id, kept) in &self.durable.jobs {
            let _ = writeln!(text, "job {id} {:?} {:?} {}", kept.uuid, kept.key, kept.uid);
            let _ = writeln!(text, "began {:?} over {:?}", kept.began, kept.over);
            text.extend(kept.incidents.iter().map(|incidents| format!("{incidents:?}\n")));
            match job_state(self.jobs.get(id).map(Box::as_ref), kept) {
                Some(State::Open(durable)) => text += &durable.projection(),
                Some(State::Past(past)) => {
                    text += &past.durable().map(|it| it.projection()).unwrap_or_default()
                }
                None => {}
            }
        }
        text
    }
}

fn put_allocation(w: &mut Writer, id: JobId, allocation: &Allocation) {
    w.u64(id);
    w.raw(&allocation.key);
    w.u32(allocation.uid);
    allocation.wants.encode(w);
    w.u8(u8::from(allocation.began.is_some()) | u8::from(allocation.is_freed) << 1);
    w.u64(allocation.began.unwrap_or(0));
    w.u32(allocation.holds.len() as u32);
    for (node, cpus) in &allocation.holds {
        w.u32(*node);
        cpus.encode(w);
    }
    w.u32(allocation.devices.len() as u32);
    for (node, devices) in &allocation.devices {
        w.u32(*node);
        Device::encode_all(w, devices);
    }
}

fn get_allocation(r: &mut Reader<'_>) -> Result<(JobId, Allocation), DecodeError> {
    let (id, key, uid, wants) = (r.u64()?, r.array()?, r.u32()?, Box::new(AllocationWants::decode(r)?));
    let (bits, at) = (r.u8()?, r.u64()?);
    if bits > 3 {
        return Err(DecodeError::Impossible("allocation"));
    }
    let holds = (0..r.count(8)?).map(|_| Ok((r.u32()?, CpuSet::decode(r)?))).collect::<Result<_, _>>()?;
    let devices =
        (0..r.count(8)?).map(|_| Ok((r.u32()?, Device::decode_all(r)?))).collect::<Result<_, _>>()?;
    let began = (bits & 1 != 0).then_some(at);
    Ok((id, Allocation { key, uid, wants, began, is_freed: bits & 2 != 0, holds, devices }))
}

/// When a job began and ended, and why.
fn put_times(w: &mut Writer, kept: &Kept) {
    let state = kept.over.as_ref().and_then(|over| over.state);
    w.u8(u8::from(kept.began.is_some())
        | u8::from(kept.over.is_some()) << 1
        | u8::from(state.is_some()) << 2);
    state.iter().for_each(|state| w.u8(*state as u8));
    kept.began.iter().for_each(|at| w.u64(*at));
    if let Some(Over { at, reason, .. }) = &kept.over {
        w.u64(*at);
        w.bytes(reason.as_bytes());
    }
}

fn get_times(r: &mut Reader<'_>) -> Result<(Option<Tick>, Option<Over>), DecodeError> {
    let bits = r.u8()?;
    if bits > 7 {
        return Err(DecodeError::Impossible("times of a job"));
    }
    let state = if bits & 4 != 0 { Some(EndState::from_number(r.u8()?)?) } else { None };
    let began = if bits & 1 != 0 { Some(r.u64()?) } else { None };
    let over = if bits & 2 != 0 { Some(Over { at: r.u64()?, reason: text(r)?, state }) } else { None };
    Ok((began, over))
}

fn job_state<'a>(live: Option<&'a LiveJob>, kept: &'a Kept) -> Option<State<'a>> {
    match (live, &kept.replayed) {
        (Some(live), _) => live.state(),
        (None, Some(Replayed::Open(open))) => Some(State::Open(&open.1)),
        (None, Some(Replayed::Past(past))) => Some(State::Past(past)),
        (None, None) => None,
    }
}

pub(super) fn text(r: &mut Reader<'_>) -> Result<String, DecodeError> {
    std::str::from_utf8(r.bytes()?).map(str::to_owned).map_err(|_| DecodeError::Impossible("text"))
}
