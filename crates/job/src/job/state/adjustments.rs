//! Durable adjustments to the memory and time that the user requested. `resize.rs` decides on them.

use dc_model::codec::{ByteLayout, ByteReader, ByteWriter, DecodeError};
use dc_model::stored::StoredFormat;
use dc_model::{Adjustment, Record, SubtaskId};
use std::collections::BTreeMap;

const MIB: u64 = 1 << 20;
/// No subtask's memory request is lowered below this many bytes.
const LOWERED_BYTES_MIN: u64 = 32 * MIB;

/// The memory and time that a subtask gets after it had too little; 0 means not raised.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RaisedLimits {
    pub mem_bytes: u64,
    pub time_s: u32,
    /// The subtask's failures in this run that led to more memory. They do not use up restarts.
    pub excused_failures: u32,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ResourceAdjustments {
    /// Raised limits of subtasks that are not done.
    pub(crate) raised: BTreeMap<SubtaskId, RaisedLimits>,
    pub(crate) for_later_subtasks: Adjustment,
}

/// Scales an amount by thousandths, rounding up.
pub(crate) fn scale_by_permille(amount: u64, permille: u32) -> u64 {
    u64::try_from((u128::from(amount) * u128::from(permille)).div_ceil(1000)).unwrap_or(u64::MAX)
}

/// Scales a size by thousandths, rounding up to whole MiB.
pub(crate) fn scale_bytes_by_permille(bytes: u64, permille: u32) -> u64 {
    scale_by_permille(bytes, permille).div_ceil(MIB).saturating_mul(MIB)
}

impl ResourceAdjustments {
    pub(crate) fn update(&mut self, record: &Record) {
        match record {
            Record::Raised { subtask, mem_bytes, time_s } => {
                let raise = self.raised.entry(*subtask).or_default();
                raise.mem_bytes = raise.mem_bytes.max(*mem_bytes);
                raise.time_s = raise.time_s.max(*time_s);
                raise.excused_failures = raise.excused_failures.saturating_add(u32::from(*mem_bytes > 0));
            }
            Record::Adjusted(later) => self.for_later_subtasks = *later,
            Record::Done { subtask, .. } => drop(self.raised.remove(subtask)),
            Record::Epoch { .. } => self.raised.values_mut().for_each(|raise| raise.excused_failures = 0),
            _ => {}
        }
    }

    #[must_use]
    pub fn raised_limits(&self, subtask: SubtaskId) -> RaisedLimits {
        self.raised.get(&subtask).copied().unwrap_or_default()
    }

    /// The adjusted memory for a subtask that requested `asked` bytes and has not been raised.
    pub(crate) fn adjusted_bytes(&self, asked: u64) -> u64 {
        match self.for_later_subtasks.mem_permille {
            0 => asked,
            permille => scale_bytes_by_permille(asked, permille)
                .clamp(asked.min(LOWERED_BYTES_MIN), asked.max(self.for_later_subtasks.mem_max_bytes)),
        }
    }

    /// A subtask's raised time limit in seconds, where that is longer than the user's.
    pub(crate) fn raised_time_limit_s(&self, subtask: SubtaskId) -> u32 {
        self.raised_limits(subtask).time_s.max(self.for_later_subtasks.time_s)
    }

    pub(crate) fn encode(&self, w: &mut ByteWriter) {
        StoredFormat::put(&self.for_later_subtasks, w);
        w.u32(self.raised.len() as u32);
        for (subtask, raise) in &self.raised {
            [subtask.0, raise.time_s, raise.excused_failures].into_iter().for_each(|v| w.u32(v));
            w.u64(raise.mem_bytes);
        }
    }

    pub(crate) fn decode(r: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        let (for_later_subtasks, count) = (StoredFormat::get(r)?, r.count(20)?);
        let one = |_| {
            Ok((
                SubtaskId(r.u32()?),
                RaisedLimits { time_s: r.u32()?, excused_failures: r.u32()?, mem_bytes: r.u64()? },
            ))
        };
        Ok(Self { for_later_subtasks, raised: (0..count).map(one).collect::<Result<_, _>>()? })
    }
}
