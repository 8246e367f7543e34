//! Checks that a scheduler could start from a set of files, for backup and restore.

use super::Failed;
use super::backup::exists;
use super::place::Place;
use dc_net::{ClusterId, KeyPair};
use dc_sys::files::shown;
use dcsched::daemon::{Noted, Replay};
use dcsched_core::cluster::{Cluster, Config};
use dcsched_store::Stopped;

pub struct Verified {
    pub store: Stopped,
    pub core: Cluster,
    pub noted: Noted,
    /// The highest job id in the journal or the accounting database.
    pub last_job: u64,
}

/// Locks and replays the state, and checks the key, peers file and accounting database if they exist.
pub fn verify(place: &Place) -> Result<Verified, Failed> {
    let store = Stopped::open(&place.state)?;
    let Replay { core, noted, .. } =
        Replay::of(Config::default(), &place.state, store.state(), store.records())?;
    dc_net::may_know(&place.peers, ClusterId(store.cluster().0))?;
    if exists(&place.key)? {
        KeyPair::read(&place.key)?;
    }
    let booked = if exists(&place.books)? { dcsched_accounting::backup::check(&place.books) } else { Ok(0) };
    let booked = booked.map_err(|error| {
        Failed::own(format!(
            "{}: {error}; repair the accounting database with sqlite3, or move it away",
            shown(&place.books)
        ))
    })?;
    Ok(Verified { last_job: core.last_job().max(booked), store, core, noted })
}
