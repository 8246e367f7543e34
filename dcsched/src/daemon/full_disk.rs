//! The start of a scheduler whose disk has no room even for the record of its epoch.

use crate::daemon::error::DaemonError;
use crate::daemon::journal::open::open_journal_store;
use crate::daemon::net::standby_listener::StandbyListener;
use crate::daemon::settings::DaemonSettings;
use crate::daemon::signals::{DaemonSignals, SignalAction};
use dc_net::ClusterId;
use dcsched_store::{JournalStore, RecoveredState, StoreError};
use nix::poll::{PollFd, PollFlags, poll};
use std::os::fd::AsFd;
use tracing::{info, warn};

const RETRY_INTERVAL_MS: u16 = 1000;

/// Opens the state directory. While its disk is full, commands at the Unix socket get that answer. `None` if a signal ends
/// the wait.
pub(super) fn open_store_when_there_is_room(
    settings: &DaemonSettings,
    signals: &mut DaemonSignals,
) -> Result<Option<(JournalStore, RecoveredState)>, DaemonError> {
    let mut listener = None;
    loop {
        let error = match open_journal_store(settings) {
            Err(StoreError::File(error)) if error.is_disk_full() => error,
            opened => {
                listener.iter().for_each(|_| info!("there is space for the journal again"));
                return opened.map(Some).map_err(|error| DaemonError::Startup(error.to_string()));
            }
        };
        if listener.is_none() {
            let text = format!("the scheduler's disk is full, and it starts when there is space: {error}");
            warn!("{text}");
            let started = StandbyListener::start(settings, ClusterId([0; 16]), false, text);
            listener = Some(started.inspect_err(|why| warn!("{why}")));
        }
        // An interrupted wait is no error.
        let _ = poll(&mut [PollFd::new(signals.as_fd(), PollFlags::POLLIN)], RETRY_INTERVAL_MS);
        if signals.next_action() == Some(SignalAction::Shutdown) {
            return Ok(None);
        }
    }
}
