//! Encodes a job's durable state: for snapshots, for subscribers that connect late, and for keeping ended jobs in
//! memory. The encoding has its own version. A subtask that succeeded at its first attempt takes about five bytes.

use super::adjustments::ResourceAdjustments;
use super::durable::{DurableJobState, JobPhase};
use super::subtask::DurableSubtaskState;
use super::subtask_codec::{SUBTASK_STATE_BYTES_MIN, get_subtask_state, put_subtask_state};
use dc_model::StopReason;
use dc_model::codec::{ByteLayout, ByteReader, ByteWriter, DecodeError};
use dc_model::job::BlockSplit;
use dc_model::stored::StoredFormat;

const JOB_STATE_VERSION: u16 = 2;

impl DurableJobState {
    pub fn encode(&self, w: &mut ByteWriter) {
        w.u16(JOB_STATE_VERSION);
        let (phase, value, signal) = match self.phase {
            JobPhase::New => (0, 0, 0),
            JobPhase::Running => (1, 0, 0),
            JobPhase::Stopping(reason) => match reason {
                StopReason::SubtaskFailed => (2, 1, 0),
                StopReason::TimeLimit => (2, 2, 0),
                StopReason::Interrupted => (2, 3, 0),
                StopReason::Signal(signal) => (2, 4, signal),
                StopReason::BrokenPipe => (2, 5, 0),
                StopReason::Error => (2, 6, 0),
            },
            JobPhase::Merging => (3, 0, 0),
            JobPhase::Merged => (4, 0, 0),
            JobPhase::Ended(status) => (5, status, 0),
        };
        [phase, value, signal].into_iter().for_each(|byte| w.u8(byte));
        w.u64(self.epoch);
        w.u64(self.seq);
        let has_sizes = self.sizes != ResourceAdjustments::default();
        w.u8(u8::from(self.gang.is_some())
            | u8::from(has_sizes) << 1
            | u8::from(!self.splits.is_empty()) << 2);
        if has_sizes {
            self.sizes.encode(w);
        }
        self.gang.iter().for_each(|entry| put_subtask_state(w, entry));
        w.u32(self.subtasks.len() as u32);
        self.subtasks.iter().for_each(|entry| put_subtask_state(w, entry));
        w.u32(self.nodes.len() as u32);
        self.nodes.iter().for_each(|node| w.u32(*node));
        if !self.splits.is_empty() {
            StoredFormat::put(&self.splits, w);
        }
    }

    /// Decodes a job's durable state.
    ///
    /// # Errors
    /// When the bytes are invalid or of another version.
    pub fn decode(r: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        if r.u16()? != JOB_STATE_VERSION {
            return Err(DecodeError::Unknown("version of a job's state"));
        }
        let phase = match (r.u8()?, r.u8()?, r.u8()?) {
            (0, 0, 0) => JobPhase::New,
            (1, 0, 0) => JobPhase::Running,
            (2, 1, 0) => JobPhase::Stopping(StopReason::SubtaskFailed),
            (2, 2, 0) => JobPhase::Stopping(StopReason::TimeLimit),
            (2, 3, 0) => JobPhase::Stopping(StopReason::Interrupted),
            (2, 4, signal) => JobPhase::Stopping(StopReason::Signal(signal)),
            (2, 5, 0) => JobPhase::Stopping(StopReason::BrokenPipe),
            (2, 6, 0) => JobPhase::Stopping(StopReason::Error),
            (3, 0, 0) => JobPhase::Merging,
            (4, 0, 0) => JobPhase::Merged,
            (5, status, 0) => JobPhase::Ended(status),
            _ => return Err(DecodeError::Unknown("state of a job")),
        };
        let (epoch, seq) = (r.u64()?, r.u64()?);
        let has = Some(r.u8()?).filter(|has| *has < 8).ok_or(DecodeError::Invalid("state of a job"))?;
        let sizes =
            if has & 2 != 0 { ResourceAdjustments::decode(r)? } else { ResourceAdjustments::default() };
        let gang = if has & 1 != 0 { Some(get_subtask_state(r)?) } else { None };
        let subtasks: Vec<DurableSubtaskState> =
            (0..r.count(SUBTASK_STATE_BYTES_MIN)?).map(|_| get_subtask_state(r)).collect::<Result<_, _>>()?;
        let nodes = (0..r.count(4)?).map(|_| r.u32()).collect::<Result<_, _>>()?;
        let splits: Vec<BlockSplit> = if has & 4 != 0 { StoredFormat::get(r)? } else { Vec::new() };
        let first = subtasks.len().saturating_sub(splits.len());
        if splits.iter().zip(first..).any(|(split, count)| split.subtask.index() >= count) {
            return Err(DecodeError::Invalid("cut of a block"));
        }
        Ok(Self { phase, epoch, seq, subtasks, nodes, gang, sizes, splits })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::SubtaskNeed;
    use crate::job::state::subtask::SubtaskPhase;
    use dc_model::{Attempt, CpuSet, GiveUp, Outcome, Rank, Record, SubtaskId};

    /// An ended job whose first subtask succeeded and whose second never started.
    fn ended_job_state() -> DurableJobState {
        let last_outcome = Some(Outcome::Exited(0));
        let done = DurableSubtaskState {
            phase: SubtaskPhase::Computed,
            attempt: Attempt(1),
            rank: Rank(2),
            node: 3,
            last_outcome,
            ..DurableSubtaskState::new(1)
        };
        let subtasks = vec![done, DurableSubtaskState::new(1)];
        DurableJobState {
            phase: JobPhase::Ended(7),
            epoch: 1,
            seq: 9,
            subtasks,
            nodes: vec![3],
            gang: None,
            sizes: ResourceAdjustments::default(),
            splits: Vec::new(),
        }
    }

    #[test]
    fn job_state_encoding_is_stable() {
        let w = &mut ByteWriter::new();
        ended_job_state().encode(w);
        let head = [2, 0, 5, 7, 0, 1, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0];
        assert_eq!(w.bytes, [&head[..], &[0x8b, 1, 2, 3, 0, 0], &[1, 0, 0, 0, 3, 0, 0, 0]].concat());
        assert_eq!(DurableJobState::decode(&mut ByteReader::new(&w.bytes)), Ok(ended_job_state()));
    }

    #[test]
    fn node_indices_follow_first_launch_order() {
        let mut durable = DurableJobState::new(&[SubtaskNeed { cells: 1, cores: 1, mem_bytes: 0 }; 3]);
        let mut update = |record: &Record| durable.update(record).unwrap();
        update(&Record::Epoch { epoch: 1 });
        for (subtask, attempt, node) in [(1, 1, 7), (0, 1, 4), (1, 2, 4), (2, 1, 9)] {
            let (subtask, attempt) = (SubtaskId(subtask), Attempt(attempt));
            if attempt.0 > 1 {
                update(&Record::GivenUp { subtask, attempt: Attempt(1), why: GiveUp::NodeLost });
            }
            update(&Record::Granted { subtask, attempt });
            update(&Record::Launched { subtask, attempt, rank: Rank(0), cpus: CpuSet::new(), node });
        }
        assert_eq!(durable.nodes, [7, 4, 9]);
        assert_eq!((durable.node_index(4), durable.node_index(5)), (Some(1), None));
        let w = &mut ByteWriter::new();
        durable.encode(w);
        assert_eq!(DurableJobState::decode(&mut ByteReader::new(&w.bytes)), Ok(durable));
    }
}
