//! The durable state of alarms, in journal records and snapshots (docs/design/alarm-states.md).

use dc_model::codec::{DecodeError, Layout, Reader, Writer};
use dc_model::stored::Stored;
use dcsched_core::alarm::{Alarm, Alarms};

pub const ALARM: u16 = 66;
pub const BACKUP: u16 = 67;

/// The times from which a backup's age is computed, in seconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Backup {
    /// The last good backup on any member; 0: none is known.
    pub taken_s: u64,
    /// When the backup's age was first checked. Without a backup the age counts from here.
    pub watched_s: u64,
}

dc_model::layouts! { Stored; struct Backup { taken_s, watched_s } }

pub fn note<T>(kind: u16, value: &T) -> (u16, Vec<u8>)
where
    Stored: Layout<T>,
{
    let mut w = Writer::new();
    Stored::put(value, &mut w);
    (kind, w.bytes)
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Raised {
    pub alarms: Alarms,
    pub backup: Backup,
}

impl Raised {
    pub fn on_note(&mut self, kind: u16, payload: &[u8]) -> Result<(), DecodeError> {
        let r = &mut Reader::new(payload);
        match kind {
            BACKUP => self.backup = Stored::get(r)?,
            _ => self.alarms.update(Stored::get(r)?),
        }
        r.end()
    }

    /// Writes nothing for a cluster that never had alarms.
    pub fn encode(&self, w: &mut Writer) {
        if *self != Self::default() {
            Stored::put(&self.backup, w);
            Stored::put(&self.alarms.iter().cloned().collect::<Vec<_>>(), w);
        }
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut raised = Self::default();
        if !r.rest().is_empty() {
            raised.backup = Stored::get(r)?;
            let alarms: Vec<Alarm> = Stored::get(r)?;
            alarms.into_iter().for_each(|alarm| raised.alarms.update(alarm));
        }
        Ok(raised)
    }
}
