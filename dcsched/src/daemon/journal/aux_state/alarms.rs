//! The durable state of alarms, in journal records and snapshots (docs/design/alarm-states.md).

use dc_model::codec::{ByteLayout, ByteReader, ByteWriter, DecodeError};
use dc_model::stored::StoredFormat;
use dcsched_core::alarm::{ActiveAlarms, Alarm};

pub const ALARM_RECORD_TYPE: u16 = 66;
pub const BACKUP_TIMES_RECORD_TYPE: u16 = 67;

/// The times from which a backup's age is computed, in seconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct BackupTimes {
    /// The last good backup on any member; 0: none is known.
    pub taken_s: u64,
    /// When the backup's age was first checked. Without a backup the age counts from here.
    pub watched_s: u64,
}

dc_model::layouts! { StoredFormat; struct BackupTimes { taken_s, watched_s } }

pub fn encode_alarm_record<T>(kind: u16, value: &T) -> (u16, Vec<u8>)
where
    StoredFormat: ByteLayout<T>,
{
    (kind, StoredFormat::to_bytes(value))
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct DurableAlarmState {
    pub alarms: ActiveAlarms,
    pub backup: BackupTimes,
}

impl DurableAlarmState {
    pub fn on_aux_record(&mut self, kind: u16, payload: &[u8]) -> Result<(), DecodeError> {
        let r = &mut ByteReader::new(payload);
        match kind {
            BACKUP_TIMES_RECORD_TYPE => self.backup = StoredFormat::get(r)?,
            _ => self.alarms.update(StoredFormat::get(r)?),
        }
        r.expect_end()
    }

    /// Encodes the alarm state for a snapshot. Writes nothing for a cluster that never had alarms.
    pub fn encode(&self, w: &mut ByteWriter) {
        if *self != Self::default() {
            StoredFormat::put(&self.backup, w);
            StoredFormat::put(&self.alarms.iter().cloned().collect::<Vec<_>>(), w);
        }
    }

    pub fn decode(r: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        let mut state = Self::default();
        if !r.rest().is_empty() {
            state.backup = StoredFormat::get(r)?;
            let alarms: Vec<Alarm> = StoredFormat::get(r)?;
            alarms.into_iter().for_each(|alarm| state.alarms.update(alarm));
        }
        Ok(state)
    }
}
