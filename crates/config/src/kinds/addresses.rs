//! Value kinds for addresses: to listen at, and of schedulers, nodes and relays.

use super::{Kind, not, text, written};
use crate::choices::Relay;
use crate::error::quoted;
use crate::pattern;
use crate::place::{HostPort, Place, read_host};
use std::path::Path;
use toml::de::DeValue;

/// An address to listen at; must not be empty.
#[derive(Clone, Copy, Debug)]
pub struct Listen;

impl Kind for Listen {
    type Value = Option<HostPort>;

    fn says(&self) -> String {
        "\"HOST:PORT\", where HOST may be * for all addresses (0: any that is free)".to_owned()
    }

    fn read(&self, value: &DeValue<'_>, _: &Path) -> Result<Option<HostPort>, String> {
        let found = text(self, value)?;
        let place = HostPort::parse(found).map_err(|_| not(self, found))?;
        Ok(Some(place))
    }

    fn show(&self, value: &Option<HostPort>) -> String {
        value.as_ref().map_or_else(String::new, |place| written(&place.to_string()))
    }
}

/// The address of a server to connect to.
#[derive(Clone, Copy, Debug)]
pub struct ServerAddress;

impl Kind for ServerAddress {
    type Value = Option<HostPort>;

    fn says(&self) -> String {
        "\"HOST:PORT\"".to_owned()
    }

    fn read(&self, value: &DeValue<'_>, _: &Path) -> Result<Option<HostPort>, String> {
        let found = text(self, value)?;
        let server = HostPort::parse(found).ok().filter(|it| !it.is_any() && it.port != 0);
        server.map(Some).ok_or_else(|| not(self, found))
    }

    fn show(&self, value: &Option<HostPort>) -> String {
        Listen.show(value)
    }
}

/// An address that other hosts cannot reach.
#[derive(Clone, Copy, Debug)]
pub struct LocalPlace;

impl Kind for LocalPlace {
    type Value = Option<Place>;

    fn says(&self) -> String {
        "\"127.0.0.1:PORT\", \"[::1]:PORT\", or the path of a socket that begins with / or ./".to_owned()
    }

    fn read(&self, value: &DeValue<'_>, base: &Path) -> Result<Option<Place>, String> {
        let found = text(self, value)?;
        let is_local = |place: &Place| match place {
            Place::Tcp(at) => at.addresses().first().is_some_and(|address| address.ip().is_loopback()),
            Place::Unix(_) => true,
        };
        Place::parse(found, base).ok().filter(is_local).map(Some).ok_or_else(|| not(self, found))
    }

    fn show(&self, value: &Option<Place>) -> String {
        value.as_ref().map_or_else(String::new, place_text)
    }
}

fn place_text(place: &Place) -> String {
    match place {
        Place::Tcp(place) => written(&place.to_string()),
        Place::Unix(path) => written(&path.to_string_lossy()),
    }
}

/// The address of the scheduler, or those of several; empty only as a default.
#[derive(Clone, Copy, Debug)]
pub struct SchedulerPlace;

/// The most scheduler addresses; each is tried in every search for the leader.
const SCHEDULERS_MAX: usize = 16;

impl Kind for SchedulerPlace {
    type Value = Vec<Place>;

    fn says(&self) -> String {
        "\"HOST:PORT\", the path of a socket that begins with / or ./, or a list of those".to_owned()
    }

    fn read(&self, value: &DeValue<'_>, base: &Path) -> Result<Vec<Place>, String> {
        let items = match value {
            DeValue::Array(items) => items.iter().map(|item| item.get_ref()).collect(),
            one => vec![one],
        };
        if !(1..=SCHEDULERS_MAX).contains(&items.len()) {
            return Err(format!("the list has {} addresses: wanted 1 to {SCHEDULERS_MAX}", items.len()));
        }
        let mut places = Vec::new();
        for item in items {
            let found = text(self, item)?;
            let place = Place::parse(found, base).map_err(|_| not(self, found))?;
            if places.contains(&place) {
                return Err(format!("{} is in the list twice", quoted(found)));
            }
            places.push(place);
        }
        Ok(places)
    }

    fn show(&self, places: &Vec<Place>) -> String {
        let list = places.iter().map(place_text).collect::<Vec<_>>().join(", ");
        if places.len() > 1 { format!("[{list}]") } else { list }
    }
}

/// The address at which others reach a node: a host, with a port if that differs from the one it listens at.
#[derive(Clone, Copy, Debug)]
pub struct Told;

impl Told {
    /// The host and, if there is one, the port. `text` must not contain `%` patterns.
    pub(crate) fn split(text: &str) -> Option<(String, Option<u16>)> {
        let is_bare = text.ends_with(']') || !text.contains(':');
        let (host, port) = if is_bare {
            (read_host(text).ok()?, None)
        } else {
            let place = HostPort::parse(text).ok()?;
            (place.host, Some(place.port))
        };
        (host != "*" && port != Some(0)).then_some((host, port))
    }
}

impl Kind for Told {
    type Value = String;

    fn says(&self) -> String {
        "\"HOST\" or \"HOST:PORT\", in which %n is the node's name and %h its host's name".to_owned()
    }

    fn read(&self, value: &DeValue<'_>, _: &Path) -> Result<String, String> {
        let found = text(self, value)?;
        // Checked with sample names in place of the patterns.
        let is_good = pattern::is_good(found) && Self::split(&pattern::filled(found, "n", "h")).is_some();
        if is_good { Ok(found.to_owned()) } else { Err(not(self, found)) }
    }

    fn show(&self, value: &String) -> String {
        written(value)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct RelayOf;

impl Kind for RelayOf {
    type Value = Relay;

    fn says(&self) -> String {
        "\"none\" or \"HOST:PORT\"".to_owned()
    }

    fn read(&self, value: &DeValue<'_>, _: &Path) -> Result<Relay, String> {
        match text(self, value)? {
            "none" => Ok(Relay::None),
            found => {
                let place = HostPort::parse(found).ok().filter(|place| place.port > 0 && !place.is_any());
                place.map(Relay::At).ok_or_else(|| not(self, found))
            }
        }
    }

    fn show(&self, value: &Relay) -> String {
        match value {
            Relay::None => written("none"),
            Relay::At(place) => written(&place.to_string()),
        }
    }
}
