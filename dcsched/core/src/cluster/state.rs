//! The durable state of a cluster as bytes, for snapshots, and as text ordered by job and node number, for tests.

use super::durable::{Allocation, Durable, Kept, Over, Replayed, Seen};
use super::job::{LiveJob, State};
use super::lanes::NodePositions;
use super::{Cluster, Config};
use crate::job::{self, JobSpec};
use dc_model::cluster::{AllocationWants, Wants};
use dc_model::codec::{DecodeError, Delimited, Layout, Reader, Writer};
use dc_model::stored::Stored;
use dc_model::{Pieces, Tick, layout};
use std::fmt::Write as _;

const VERSION: u16 = 3;
/// Snapshot format without restores, incidents and shared bytes of job records.
const VERSION_2: u16 = 2;
/// Snapshot format of the first release: without timestamps, end reasons and allocations.
const VERSION_1: u16 = 1;

impl Cluster {
    /// Encodes the state after all records up to [`Cluster::last_seq`]. Large job records are shared and not copied.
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
        Stored::put(&self.durable.history, w);
        w.u64(self.durable.restored);
        Stored::put(&self.durable.nodes, w);
        w.u32(self.durable.jobs.len() as u32);
        let mut put_record = super::records::encoder();
        // Both maps are ordered by job number, and every live job is in `durable.jobs`.
        let mut live = self.jobs.iter().peekable();
        for (id, kept) in &self.durable.jobs {
            let w = state.writer();
            Stored::put(&((*id, kept.uuid), (kept.key, kept.uid)), w);
            Delimited::<Stored>::put(&kept.wants, w);
            put_record(&mut state, &kept.record);
            put_times(state.writer(), kept);
            let of_job = job_state(live.next_if(|(live, _)| *live == id).map(|(_, live)| &**live), kept);
            let w = state.writer();
            Stored::put(&kept.incidents, w);
            w.u8(u8::from(of_job.is_some()));
            match of_job {
                Some(State::Open(durable)) => durable.encode(w),
                Some(State::Past(past)) => state.push(past.bytes()),
                None => {}
            }
        }
        Stored::put(&self.durable.allocations, state.writer());
        let has_axis_check = self.durable.axis_check != Default::default();
        if !self.durable.history.gpu_ms.is_empty() || has_axis_check {
            Stored::put(&self.durable.history.gpu_ms, state.writer());
        }
        if has_axis_check {
            Stored::put(&self.durable.axis_check, state.writer());
        }
        state
    }

    /// Decodes a snapshot. Apply later records with [`Cluster::replay`]. `spec` decodes a submitted job.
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
            durable.history = Stored::get(r)?;
        }
        if version > VERSION_2 {
            durable.restored = r.u64()?;
        }
        for _ in 0..r.count(13)? {
            let (id, seen) = (r.u32()?, Stored::get(r)?);
            if id > last.1 {
                return Err(DecodeError::Impossible("node"));
            }
            durable.insert_node(id, seen);
        }
        let mut get_record = super::records::decoder();
        for _ in 0..r.count(54)? {
            let ((id, uuid), (key, uid)): ((u64, _), _) = Stored::get(r)?;
            let wants: Box<Wants> = Delimited::<Stored>::get(r)?;
            let record = if version > VERSION_2 {
                get_record(r)?
            } else {
                durable.bases.store(uid, r.bytes()?.into())
            };
            let (began, over) = if version > VERSION_1 { get_times(r)? } else { (None, None) };
            let incidents = if version > VERSION_2 { Stored::get(r)? } else { None };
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
            durable.allocations = Stored::get(r)?;
            durable
                .allocations
                .keys()
                .copied()
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|id| durable.position_nodes(id));
        }
        durable.history.gpu_ms = r.appended(Stored::get)?.unwrap_or_default();
        durable.axis_check = r.appended(Stored::get)?.unwrap_or_default();
        r.end()?;
        (durable.last_job, durable.last_node) = last;
        Ok(Self::with(config, durable))
    }

    /// The durable state as text, for comparison in tests.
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
        if self.durable.axis_check != Default::default() {
            let _ = writeln!(text, "{:?}", self.durable.axis_check);
        }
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

layout!(Stored: Allocation, 37 + <Stored as Layout<AllocationWants>>::BYTES_MIN,
|Allocation { key, uid, wants, began, is_freed, has_lost_node, holds, devices, positions }, w| {
    // Until a node is lost, the positions follow from the names.
    let has_positions = *has_lost_node && !positions.is_empty();
    Stored::put(&(*key, *uid), w);
    Stored::put(wants, w);
    w.u8(u8::from(began.is_some())
        | u8::from(*is_freed) << 1
        | u8::from(*has_lost_node) << 2
        | u8::from(has_positions) << 3);
    w.u64(began.unwrap_or(0));
    Stored::put(holds, w);
    Stored::put(devices, w);
    if has_positions {
        Stored::put(positions, w);
    }
},
|r| {
    let ((key, uid), wants) = Stored::get(r)?;
    let (bits @ 0..=15, at) = (r.u8()?, r.u64()?) else { return Err(DecodeError::Impossible("allocation")) };
    let (began, is_freed, has_lost_node) = ((bits & 1 != 0).then_some(at), bits & 2 != 0, bits & 4 != 0);
    let (holds, devices) = Stored::get(r)?;
    let positions = if bits & 8 != 0 { Stored::get(r)? } else { NodePositions::default() };
    Ok(Allocation { key, uid, wants, began, is_freed, has_lost_node, holds, devices, positions })
});

layout!(Stored: Seen, 9,
|Seen { name, up, drained, home }, w| {
    Stored::put(name, w);
    w.u8(u8::from(*up) | u8::from(drained.is_some()) << 1 | u8::from(home.is_some()) << 2);
    w.bytes(drained.as_deref().unwrap_or_default().as_bytes());
    home.iter().for_each(|home| w.raw(home));
},
|r| {
    let (name, bits, reason): (_, u8, _) = Stored::get(r)?;
    let home = if bits & 4 != 0 { Some(r.array()?) } else { None };
    let seen = Seen { name, up: bits & 1 != 0, drained: (bits & 2 != 0).then_some(reason), home };
    if bits > 7 { Err(DecodeError::Impossible("node")) } else { Ok(seen) }
});

/// Writes when a job started and ended, and why.
fn put_times(w: &mut Writer, kept: &Kept) {
    let state = kept.over.as_ref().and_then(|over| over.state);
    w.u8(u8::from(kept.began.is_some())
        | u8::from(kept.over.is_some()) << 1
        | u8::from(state.is_some()) << 2);
    state.iter().for_each(|state| Stored::put(state, w));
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
    let state = if bits & 4 != 0 { Some(Stored::get(r)?) } else { None };
    let began = if bits & 1 != 0 { Some(r.u64()?) } else { None };
    let over = if bits & 2 != 0 { Some(Over { at: r.u64()?, reason: Stored::get(r)?, state }) } else { None };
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
