//! Limits on the number of connections: in all, not yet authenticated, and of one user. Connections above a
//! limit are closed, so that the others do not run out of descriptors or time. Before authentication only the
//! address is known, which has a limit of its own.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use thiserror::Error;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Caps {
    pub connections_max: usize,
    /// Limit on the connections that are not yet authenticated.
    pub unproved_max: usize,
    /// Connections of one user from one address (for IPv6, from one /64).
    pub per_user_max: usize,
    /// Connections from one address whose other side is not yet authenticated.
    pub unproved_per_address_max: usize,
}

impl Default for Caps {
    fn default() -> Self {
        Self { connections_max: 16_384, unproved_max: 512, per_user_max: 1_024, unproved_per_address_max: 64 }
    }
}

/// Why a connection is rejected.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum TurnedAway {
    #[error("there are {0} connections already")]
    Full(usize),
    /// Too many connections are not yet authenticated.
    #[error("{0} connections are not authenticated yet")]
    Unproved(usize),
    /// Too many connections from this address are not yet authenticated.
    #[error("{0} connections of {1} are not authenticated yet")]
    AddressUnproved(usize, IpAddr),
    /// The user's limit is reached.
    #[error("{user} has {count} connections from {address} already, and may have no more")]
    User { user: String, count: usize, address: IpAddr },
}

#[derive(Default, Debug)]
struct Counts {
    caps: Caps,
    all: usize,
    unproved: usize,
    unproved_by_address: BTreeMap<IpAddr, usize>,
    by_user: BTreeMap<(IpAddr, String), usize>,
}

/// Counts connections. Clones share the counts.
#[derive(Clone, Default, Debug)]
pub struct Gate(Arc<Mutex<Counts>>);

/// Counts one connection against the limits, until it is dropped.
#[derive(Debug)]
pub struct Place {
    gate: Gate,
    address: IpAddr,
    is_unproved: bool,
    user: Option<String>,
}

impl Gate {
    #[must_use]
    pub fn new(caps: Caps) -> Self {
        Self(Arc::new(Mutex::new(Counts { caps, ..Counts::default() })))
    }

    /// Changes the limits for future connections.
    pub fn set_caps(&self, caps: Caps) {
        self.counts().caps = caps;
    }

    /// Acquires a permit for a new connection from an address.
    pub fn try_enter(&self, from: IpAddr) -> Result<Place, TurnedAway> {
        let address = counted(from);
        let mut counts = self.counts();
        let of_address = counts.unproved_by_address.get(&address).copied().unwrap_or_default();
        if counts.all >= counts.caps.connections_max {
            return Err(TurnedAway::Full(counts.all));
        }
        if counts.unproved >= counts.caps.unproved_max {
            return Err(TurnedAway::Unproved(counts.unproved));
        }
        if of_address >= counts.caps.unproved_per_address_max {
            return Err(TurnedAway::AddressUnproved(of_address, from));
        }
        counts.all += 1;
        counts.unproved += 1;
        counts.unproved_by_address.insert(address, of_address + 1);
        Ok(Place { gate: self.clone(), address, is_unproved: true, user: None })
    }

    /// Whether a connection can be accepted; if not, leave new ones in the kernel's queue.
    #[must_use]
    pub fn has_room(&self) -> bool {
        let counts = self.counts();
        counts.all < counts.caps.connections_max && counts.unproved < counts.caps.unproved_max
    }

    /// The number of all connections, and of those not yet authenticated.
    #[must_use]
    pub fn counted(&self) -> (usize, usize) {
        let counts = self.counts();
        (counts.all, counts.unproved)
    }

    fn counts(&self) -> std::sync::MutexGuard<'_, Counts> {
        // No code panics between related updates, so the counts of a poisoned lock are still consistent.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Decrements a count, and removes its entry at 0.
fn take_one<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count = count.saturating_sub(1);
        if *count == 0 {
            counts.remove(key);
        }
    }
}

impl Place {
    /// Stops counting the connection as unauthenticated.
    pub fn on_proved(&mut self) {
        if std::mem::take(&mut self.is_unproved) {
            let mut counts = self.gate.counts();
            counts.unproved = counts.unproved.saturating_sub(1);
            take_one(&mut counts.unproved_by_address, &self.address);
        }
    }

    /// Counts the connection towards this user's limit.
    pub(crate) fn count_for(&mut self, user: &str) -> Result<(), TurnedAway> {
        if self.user.is_some() {
            return Ok(());
        }
        let mut counts = self.gate.counts();
        let (key, per_user_max) = ((self.address, user.to_owned()), counts.caps.per_user_max);
        let count = counts.by_user.entry(key).or_default();
        if *count >= per_user_max {
            return Err(TurnedAway::User { user: user.to_owned(), count: *count, address: self.address });
        }
        *count += 1;
        self.user = Some(user.to_owned());
        Ok(())
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.on_proved();
        let mut counts = self.gate.counts();
        counts.all = counts.all.saturating_sub(1);
        if let Some(user) = self.user.take() {
            take_one(&mut counts.by_user, &(self.address, user));
        }
    }
}

/// The address for which connections are counted: for IPv6 the whole /64 of a host.
fn counted(from: IpAddr) -> IpAddr {
    match from.to_canonical() {
        IpAddr::V6(v6) => IpAddr::V6((u128::from(v6) >> 64 << 64).into()),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPS: Caps =
        Caps { connections_max: 4, unproved_max: 3, per_user_max: 2, unproved_per_address_max: 2 };

    #[test]
    fn places_are_counted_and_given_back() {
        let gate = Gate::new(CAPS);
        let (a, b): (IpAddr, IpAddr) = ("10.0.0.1".parse().unwrap(), "10.0.0.2".parse().unwrap());
        let mut one = gate.try_enter(a).unwrap();
        let two = gate.try_enter("::ffff:10.0.0.1".parse().unwrap()).unwrap();
        assert_eq!(gate.try_enter(a).unwrap_err(), TurnedAway::AddressUnproved(2, a));
        let three = gate.try_enter(b).unwrap();
        assert!(!gate.has_room());
        assert_eq!(gate.try_enter(b).unwrap_err(), TurnedAway::Unproved(3));
        one.on_proved();
        one.on_proved();
        assert_eq!(gate.counted(), (3, 2));
        let four = gate.try_enter(a).unwrap();
        assert_eq!(gate.try_enter(b).unwrap_err(), TurnedAway::Full(4));
        drop((one, two, three, four));
        assert_eq!(gate.counted(), (0, 0));
        assert!(gate.counts().unproved_by_address.is_empty());
    }

    #[test]
    fn a_user_takes_no_place_of_others_on_the_same_host() {
        let gate = Gate::new(CAPS);
        let (a, b): (IpAddr, IpAddr) = ("10.0.0.1".parse().unwrap(), "10.0.0.2".parse().unwrap());
        let enter = |from| {
            let mut place = gate.try_enter(from).unwrap();
            place.on_proved();
            place
        };
        let mut places = [enter(a), enter(a), enter(a)];
        places[0].count_for("ann").unwrap();
        places[1].count_for("ann").unwrap();
        let error = places[2].count_for("ann").unwrap_err();
        assert_eq!(error.to_string(), "ann has 2 connections from 10.0.0.1 already, and may have no more");
        places[2].count_for("bob").unwrap();
        enter(b).count_for("ann").unwrap();
        // New limits apply at once.
        gate.set_caps(Caps { connections_max: 9, per_user_max: 3, ..CAPS });
        let mut more = enter(a);
        more.count_for("ann").unwrap();
        drop((places, more));
        assert!(gate.counts().by_user.is_empty());
    }

    #[test]
    fn a_host_of_ipv6_has_a_64() {
        let counted = |text: &str| counted(text.parse().unwrap());
        assert_eq!(counted("2001:db8:1:2:3:4:5:6"), counted("2001:db8:1:2::1"));
        assert_ne!(counted("2001:db8:1:2::1"), counted("2001:db8:1:3::1"));
    }
}
