//! Limits on the number of connections: in all, not yet authenticated, and of one user. Connections above a
//! limit are closed, so that the others do not run out of descriptors or time. Before authentication only the
//! address is known, which has a limit of its own.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use thiserror::Error;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionLimits {
    pub connections_max: usize,
    /// Limit on the connections that are not yet authenticated.
    pub unauthenticated_max: usize,
    /// Connections of one user from one address (for IPv6, from one /64).
    pub per_user_max: usize,
    /// Connections from one address whose other side is not yet authenticated.
    pub unauthenticated_per_address_max: usize,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self {
            connections_max: 16_384,
            unauthenticated_max: 512,
            per_user_max: 1_024,
            unauthenticated_per_address_max: 64,
        }
    }
}

/// Why a connection is rejected.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ConnectionLimitError {
    #[error("there are {0} connections already")]
    Full(usize),
    /// Too many connections are not yet authenticated.
    #[error("{0} connections are not authenticated yet")]
    Unauthenticated(usize),
    /// Too many connections from this address are not yet authenticated.
    #[error("{0} connections of {1} are not authenticated yet")]
    UnauthenticatedFromAddress(usize, IpAddr),
    /// The user's limit is reached.
    #[error("{user} has {count} connections from {address} already, and may have no more")]
    User { user: String, count: usize, address: IpAddr },
}

#[derive(Default, Debug)]
struct ConnectionCounts {
    limits: ConnectionLimits,
    all: usize,
    unauthenticated: usize,
    unauthenticated_by_address: BTreeMap<IpAddr, usize>,
    by_user: BTreeMap<(IpAddr, String), usize>,
}

/// Counts a daemon's open connections and enforces their limits. Clones share the counts.
#[derive(Clone, Default, Debug)]
pub struct ConnectionLimiter(Arc<Mutex<ConnectionCounts>>);

/// Counts one connection against the limits, until it is dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    limiter: ConnectionLimiter,
    address: IpAddr,
    is_unauthenticated: bool,
    user: Option<String>,
}

impl ConnectionLimiter {
    #[must_use]
    pub fn new(limits: ConnectionLimits) -> Self {
        Self(Arc::new(Mutex::new(ConnectionCounts { limits, ..ConnectionCounts::default() })))
    }

    /// Changes the limits for future connections.
    pub fn set_limits(&self, limits: ConnectionLimits) {
        self.counts().limits = limits;
    }

    /// Acquires a permit for a new connection from an address.
    pub fn try_acquire(&self, from: IpAddr) -> Result<ConnectionPermit, ConnectionLimitError> {
        let address = counting_address(from);
        let mut counts = self.counts();
        let of_address = counts.unauthenticated_by_address.get(&address).copied().unwrap_or_default();
        if counts.all >= counts.limits.connections_max {
            return Err(ConnectionLimitError::Full(counts.all));
        }
        if counts.unauthenticated >= counts.limits.unauthenticated_max {
            return Err(ConnectionLimitError::Unauthenticated(counts.unauthenticated));
        }
        if of_address >= counts.limits.unauthenticated_per_address_max {
            return Err(ConnectionLimitError::UnauthenticatedFromAddress(of_address, from));
        }
        counts.all += 1;
        counts.unauthenticated += 1;
        counts.unauthenticated_by_address.insert(address, of_address + 1);
        Ok(ConnectionPermit { limiter: self.clone(), address, is_unauthenticated: true, user: None })
    }

    /// Whether a connection can be accepted; if not, leave new ones in the kernel's queue.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        let counts = self.counts();
        counts.all < counts.limits.connections_max
            && counts.unauthenticated < counts.limits.unauthenticated_max
    }

    /// The number of all connections, and of those not yet authenticated.
    #[must_use]
    pub fn connection_counts(&self) -> (usize, usize) {
        let counts = self.counts();
        (counts.all, counts.unauthenticated)
    }

    fn counts(&self) -> std::sync::MutexGuard<'_, ConnectionCounts> {
        // No code panics between related updates, so the counts of a poisoned lock are still consistent.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Decrements a count, and removes its entry at 0.
fn decrement_count<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count = count.saturating_sub(1);
        if *count == 0 {
            counts.remove(key);
        }
    }
}

impl ConnectionPermit {
    /// Stops counting the connection as unauthenticated.
    pub fn on_authenticated(&mut self) {
        if std::mem::take(&mut self.is_unauthenticated) {
            let mut counts = self.limiter.counts();
            counts.unauthenticated = counts.unauthenticated.saturating_sub(1);
            decrement_count(&mut counts.unauthenticated_by_address, &self.address);
        }
    }

    /// Counts the connection towards this user's limit.
    pub(crate) fn count_for_user(&mut self, user: &str) -> Result<(), ConnectionLimitError> {
        if self.user.is_some() {
            return Ok(());
        }
        let mut counts = self.limiter.counts();
        let (key, per_user_max) = ((self.address, user.to_owned()), counts.limits.per_user_max);
        let count = counts.by_user.entry(key).or_default();
        if *count >= per_user_max {
            return Err(ConnectionLimitError::User {
                user: user.to_owned(),
                count: *count,
                address: self.address,
            });
        }
        *count += 1;
        self.user = Some(user.to_owned());
        Ok(())
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.on_authenticated();
        let mut counts = self.limiter.counts();
        counts.all = counts.all.saturating_sub(1);
        if let Some(user) = self.user.take() {
            decrement_count(&mut counts.by_user, &(self.address, user));
        }
    }
}

/// The address under which a connection from `from` counts towards the limits: for IPv6 the whole /64 of a host.
fn counting_address(from: IpAddr) -> IpAddr {
    match from.to_canonical() {
        IpAddr::V6(v6) => IpAddr::V6((u128::from(v6) >> 64 << 64).into()),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPS: ConnectionLimits = ConnectionLimits {
        connections_max: 4,
        unauthenticated_max: 3,
        per_user_max: 2,
        unauthenticated_per_address_max: 2,
    };

    #[test]
    fn permits_are_counted_and_released() {
        let limiter = ConnectionLimiter::new(CAPS);
        let (a, b): (IpAddr, IpAddr) = ("10.0.0.1".parse().unwrap(), "10.0.0.2".parse().unwrap());
        let mut one = limiter.try_acquire(a).unwrap();
        let two = limiter.try_acquire("::ffff:10.0.0.1".parse().unwrap()).unwrap();
        assert_eq!(
            limiter.try_acquire(a).unwrap_err(),
            ConnectionLimitError::UnauthenticatedFromAddress(2, a)
        );
        let three = limiter.try_acquire(b).unwrap();
        assert!(!limiter.has_capacity());
        assert_eq!(limiter.try_acquire(b).unwrap_err(), ConnectionLimitError::Unauthenticated(3));
        one.on_authenticated();
        one.on_authenticated();
        assert_eq!(limiter.connection_counts(), (3, 2));
        let four = limiter.try_acquire(a).unwrap();
        assert_eq!(limiter.try_acquire(b).unwrap_err(), ConnectionLimitError::Full(4));
        drop((one, two, three, four));
        assert_eq!(limiter.connection_counts(), (0, 0));
        assert!(limiter.counts().unauthenticated_by_address.is_empty());
    }

    #[test]
    fn user_limit_does_not_affect_other_users_of_host() {
        let limiter = ConnectionLimiter::new(CAPS);
        let (a, b): (IpAddr, IpAddr) = ("10.0.0.1".parse().unwrap(), "10.0.0.2".parse().unwrap());
        let enter = |from| {
            let mut permit = limiter.try_acquire(from).unwrap();
            permit.on_authenticated();
            permit
        };
        let mut places = [enter(a), enter(a), enter(a)];
        places[0].count_for_user("ann").unwrap();
        places[1].count_for_user("ann").unwrap();
        let error = places[2].count_for_user("ann").unwrap_err();
        assert_eq!(error.to_string(), "ann has 2 connections from 10.0.0.1 already, and may have no more");
        places[2].count_for_user("bob").unwrap();
        enter(b).count_for_user("ann").unwrap();
        // New limits apply at once.
        limiter.set_limits(ConnectionLimits { connections_max: 9, per_user_max: 3, ..CAPS });
        let mut more = enter(a);
        more.count_for_user("ann").unwrap();
        drop((places, more));
        assert!(limiter.counts().by_user.is_empty());
    }

    #[test]
    fn ipv6_addresses_are_counted_per_64_prefix() {
        let counted = |text: &str| counting_address(text.parse().unwrap());
        assert_eq!(counted("2001:db8:1:2:3:4:5:6"), counted("2001:db8:1:2::1"));
        assert_ne!(counted("2001:db8:1:2::1"), counted("2001:db8:1:3::1"));
    }
}
