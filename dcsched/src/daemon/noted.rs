//! Durable state outside the core: the usage ledger, crontabs, pending notifications and alarms. Its auxiliary records
//! are interleaved with the decisions in the journal, and its bytes follow the core's in a snapshot.

use super::alarms::notes::{self as alarms, Raised};
use super::notify::{self, Owed};
use crate::cron::tables::{self, Tables};
use dc_model::Pieces;
use dc_model::cluster::ClusterRecord;
use dc_model::codec::{DecodeError, Layout, Reader};
use dc_model::stored::Stored;
use dcsched_accounting::ledger::Ledger;
use dcsched_accounting::note::{self, Note};

/// Trailer of a snapshot that includes auxiliary state. The last byte is the version.
const MAGIC: &[u8] = b"dcnotes\x01";

/// The name of an auxiliary record type; `None` for other types.
pub fn name(kind: u16) -> Option<&'static str> {
    match kind {
        tables::INSTALLED => Some("cron-table"),
        tables::RAN => Some("cron-run"),
        notify::OWED => Some("notification"),
        alarms::ALARM => Some("alarm"),
        alarms::BACKUP => Some("backup"),
        crate::failover::keys::KEYS => Some("keys"),
        _ => note::KINDS.contains(&kind).then_some("books"),
    }
}

#[derive(Default, Debug)]
pub struct Noted {
    pub ledger: Ledger,
    pub cron: Tables,
    pub owed: Owed,
    pub raised: Raised,
}

impl Noted {
    /// Applies a record if it is an auxiliary record.
    pub fn on_record(&mut self, kind: u16, payload: &[u8]) -> Result<(), DecodeError> {
        match kind {
            tables::INSTALLED => self.cron.on_installed(payload),
            tables::RAN => self.cron.on_ran(payload),
            notify::OWED => self.owed.on_note(payload),
            alarms::ALARM | alarms::BACKUP => self.raised.on_note(kind, payload),
            _ if note::KINDS.contains(&kind) => {
                Note::decode(kind, payload).map(|note| self.ledger.on_note(note))
            }
            _ => Ok(()),
        }
    }

    pub fn on_decision(&mut self, decision: &ClusterRecord) {
        self.ledger.on_decision(decision);
        self.owed.on_decision(decision);
    }

    /// Appends the auxiliary state to the core's encoded state.
    pub fn after(&self, mut state: Pieces) -> Pieces {
        let core_bytes = state.len() as u64;
        let w = state.writer();
        Stored::put(&self.ledger, w);
        self.cron.encode(w);
        self.owed.encode(w);
        self.raised.encode(w);
        w.u64(core_bytes);
        w.raw(MAGIC);
        state
    }

    /// Splits a snapshot into the core's bytes and this state. The first release wrote only the former.
    pub fn split(state: &[u8]) -> Result<(&[u8], Self), DecodeError> {
        let Some(rest) = state.strip_suffix(MAGIC) else { return Ok((state, Self::default())) };
        let (both, core_bytes) = rest.split_last_chunk().ok_or(DecodeError::Short)?;
        let r = &mut Reader::new(both);
        let core = r.raw(u64::from_le_bytes(*core_bytes) as usize)?;
        let noted = Self {
            ledger: Stored::get(r)?,
            cron: Tables::decode(r)?,
            owed: Owed::decode(r)?,
            raised: Raised::decode(r)?,
        };
        r.end()?;
        Ok((core, noted))
    }
}

impl super::Daemon {
    /// Applies an auxiliary record as a replay would, and appends it to the journal.
    pub(super) fn note(&mut self, (kind, payload): (u16, Vec<u8>)) -> Result<(), super::Failed> {
        let applied = self.noted.on_record(kind, &payload);
        applied.map_err(|error| super::Failed::System(format!("its own record of type {kind} {error}")))?;
        Ok(self.journal.note(kind, payload)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::Record;
    use dc_model::cluster::books::Entry;
    use dc_model::cluster::{Wants, cron};

    #[test]
    fn a_snapshot_has_all_of_it() {
        let entry = cron::Entry { line: 2, schedule: "@daily".into(), ..cron::Entry::default() };
        let mut noted = Noted::default();
        for (kind, payload) in [
            tables::installed(5, 1000, &cron::Table { text: "text".into(), entries: vec![entry] }),
            tables::ran(5, 0, &tables::Past { until_s: 2000, job: 3, note: "why".into() }),
            notify::owed(7, 5, &Wants::default(), b"record"),
            alarms::note(alarms::BACKUP, &alarms::Backup { taken_s: 8, watched_s: 9 }),
            (alarms::ALARM, [&[1, 2][..], &[0; 24]].concat()),
            Note::Closing(vec![Entry { id: 7, ..Entry::default() }]).encode(),
        ] {
            noted.on_record(kind, &payload).unwrap();
        }
        noted.on_decision(&ClusterRecord::Job { job: 7, record: Record::Ended { status: 0 } });
        assert!(
            noted.ledger.closed().len() == 1 && noted.owed.due().is_some() && noted.cron.due_s().is_some()
        );
        let bytes = noted.after(b"core".to_vec().into()).to_vec();
        let (core, again) = Noted::split(&bytes).unwrap();
        assert_eq!((core, format!("{again:?}")), (&b"core"[..], format!("{noted:?}")));
        let released = include_bytes!("../../tests/formats/old/cluster.state");
        assert_eq!(Noted::split(released).unwrap().0, released);
    }
}
