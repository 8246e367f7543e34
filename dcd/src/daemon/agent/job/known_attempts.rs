//! The attempts of a starter as dcd has seen them pass, so that dcd can speak for a starter that hangs in a file system.

use dc_model::cluster::node::HeldAttempt;
use dc_model::wire::{AttemptLaunch, EndReport, FromStarter, KILL_IF_NOTHING_WRITTEN, ToStarter};
use dc_model::{Attempt, SubtaskId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A starter whose attempts are all to stop is killed once it has read nothing for this many looks.
const UNREAD_LOOKS_MAX: u32 = 30;
const LOOK_INTERVAL_NS: u64 = 337_000_000;

type Key = (SubtaskId, Attempt);

#[derive(Debug, Default)]
pub(super) struct KnownAttempts {
    /// Whether the starter has no others.
    is_complete: bool,
    /// Each attempt until dcsched has acknowledged its end.
    held: BTreeMap<Key, HeldAttempt>,
    /// The numbers of the reports of those that have ended.
    ends: VecDeque<(u64, Key)>,
    /// The attempts that are to stop and have not ended.
    stopping: BTreeSet<Key>,
    unread_looks: u32,
    next_look_ns: u64,
    /// The first of the heartbeats in a row at which a stop was pending and the starter had not read its orders.
    unread_since_ns: Option<u64>,
}

impl KnownAttempts {
    pub fn replace(&mut self, attempts: impl IntoIterator<Item = HeldAttempt>) {
        self.is_complete = true;
        self.held = attempts.into_iter().map(|held| ((held.subtask, held.attempt), held)).collect();
        self.ends.clear();
        self.stopping.retain(|key| matches!(self.held.get(key), Some(held) if !held.ended));
    }

    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub fn list(&self) -> Vec<HeldAttempt> {
        self.held.values().cloned().collect()
    }

    fn on_launch(&mut self, launch: &AttemptLaunch) {
        let AttemptLaunch { subtask, attempt, rank, .. } = *launch;
        let cpus = launch.usable_cpus();
        let devices = launch.resources.devices.clone();
        self.held.insert(
            (subtask, attempt),
            HeldAttempt { subtask, attempt, rank, cpus, devices, ended: false, from: None },
        );
    }

    pub fn on_order(&mut self, order: &ToStarter) {
        match order {
            ToStarter::Launch(launch) => self.on_launch(launch),
            ToStarter::Gang(gang) => gang.ranks.iter().flatten().for_each(|launch| self.on_launch(launch)),
            ToStarter::Stop { subtask, attempt, signal } if *signal != KILL_IF_NOTHING_WRITTEN => {
                if matches!(self.held.get(&(*subtask, *attempt)), Some(held) if !held.ended) {
                    self.stopping.insert((*subtask, *attempt));
                }
            }
            ToStarter::KillAll => {
                self.stopping.extend(self.held.iter().filter(|(_, held)| !held.ended).map(|(key, _)| key))
            }
            _ => {}
        }
    }

    pub fn on_report(&mut self, seq: u64, report: &FromStarter) {
        self.unread_looks = 0;
        self.unread_since_ns = None;
        if let FromStarter::Ended(EndReport { subtask, attempt, .. }) = *report
            && let Some(held) = self.held.get_mut(&(subtask, attempt))
        {
            held.ended = true;
            self.stopping.remove(&(subtask, attempt));
            self.ends.push_back((seq, (subtask, attempt)));
        }
    }

    pub fn on_acknowledged(&mut self, seq: u64) {
        while let Some(&(end, key)) = self.ends.front()
            && end <= seq
        {
            self.held.remove(&key);
            self.ends.pop_front();
        }
    }

    /// When to call [`Self::is_stop_unheard`]. There is no such time while the starter has anything that is wanted.
    pub fn next_look_ns(&self) -> Option<u64> {
        let are_all_stopping =
            self.is_complete && !self.held.is_empty() && self.stopping.len() == self.held.len();
        if are_all_stopping { Some(self.next_look_ns) } else { None }
    }

    /// The attempts that dcd has to stop itself while others are still wanted. This is asked at each heartbeat.
    pub fn unheard_single_stops(&mut self, has_unread: impl FnOnce() -> bool, now_ns: u64) -> Vec<Key> {
        if self.stopping.is_empty() || self.next_look_ns().is_some() || !has_unread() {
            self.unread_since_ns = None;
            return Vec::new();
        }
        let since_ns = *self.unread_since_ns.get_or_insert(now_ns);
        if now_ns < since_ns + u64::from(UNREAD_LOOKS_MAX) * LOOK_INTERVAL_NS {
            return Vec::new();
        }
        self.unread_since_ns = None;
        self.stopping.iter().copied().collect()
    }

    /// The attempts that have died with their starter, if dcd has killed it for not reading their stop.
    pub fn killed_for_unheard_stop(&self) -> BTreeSet<Key> {
        if self.unread_looks > UNREAD_LOOKS_MAX { self.stopping.clone() } else { BTreeSet::new() }
    }

    /// Whether dcd has to carry out the stop itself.
    pub fn is_stop_unheard(&mut self, has_unread: bool, now_ns: u64) -> bool {
        if !matches!(self.next_look_ns(), Some(due) if due <= now_ns) {
            return false;
        }
        self.next_look_ns = now_ns + LOOK_INTERVAL_NS;
        self.unread_looks = if has_unread { self.unread_looks + 1 } else { 0 };
        self.unread_looks > UNREAD_LOOKS_MAX
    }
}
