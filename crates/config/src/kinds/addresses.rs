//! Value kinds for addresses: to listen at, and of schedulers, nodes and relays.

use super::{ValueKind, expect_string, invalid_value_error, toml_string};
use crate::choices::RelaySetting;
use crate::endpoint::{HostPort, ServiceEndpoint, parse_host};
use crate::error::quote_for_message;
use crate::pattern;
use std::path::Path;
use toml::de::DeValue;

/// Value kind of dc.toml: a `HOST:PORT` to listen at; must not be empty.
#[derive(Clone, Copy, Debug)]
pub struct ListenAddressKind;

impl ValueKind for ListenAddressKind {
    type Value = Option<HostPort>;

    fn describe_accepted_values(&self) -> String {
        "\"HOST:PORT\", where HOST may be * for all addresses (0: any that is free)".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<Option<HostPort>, String> {
        let found = expect_string(self, value)?;
        let endpoint = HostPort::parse(found).map_err(|_| invalid_value_error(self, found))?;
        Ok(Some(endpoint))
    }

    fn format(&self, value: &Option<HostPort>) -> String {
        value.as_ref().map_or_else(String::new, |endpoint| toml_string(&endpoint.to_string()))
    }
}

/// Value kind of dc.toml: the `HOST:PORT` of a server to connect to.
#[derive(Clone, Copy, Debug)]
pub struct ServerAddressKind;

impl ValueKind for ServerAddressKind {
    type Value = Option<HostPort>;

    fn describe_accepted_values(&self) -> String {
        "\"HOST:PORT\"".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<Option<HostPort>, String> {
        let found = expect_string(self, value)?;
        let server = HostPort::parse(found).ok().filter(|it| !it.is_wildcard() && it.port != 0);
        server.map(Some).ok_or_else(|| invalid_value_error(self, found))
    }

    fn format(&self, value: &Option<HostPort>) -> String {
        ListenAddressKind.format(value)
    }
}

/// Value kind of dc.toml: a loopback address or a Unix socket, which other hosts cannot reach.
#[derive(Clone, Copy, Debug)]
pub struct LocalEndpointKind;

impl ValueKind for LocalEndpointKind {
    type Value = Option<ServiceEndpoint>;

    fn describe_accepted_values(&self) -> String {
        "\"127.0.0.1:PORT\", \"[::1]:PORT\", or the path of a socket that begins with / or ./".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, base: &Path) -> Result<Option<ServiceEndpoint>, String> {
        let found = expect_string(self, value)?;
        let is_local = |endpoint: &ServiceEndpoint| match endpoint {
            ServiceEndpoint::Tcp(at) => {
                at.socket_addresses().first().is_some_and(|address| address.ip().is_loopback())
            }
            ServiceEndpoint::Unix(_) => true,
        };
        ServiceEndpoint::parse(found, base)
            .ok()
            .filter(is_local)
            .map(Some)
            .ok_or_else(|| invalid_value_error(self, found))
    }

    fn format(&self, value: &Option<ServiceEndpoint>) -> String {
        value.as_ref().map_or_else(String::new, format_endpoint)
    }
}

fn format_endpoint(endpoint: &ServiceEndpoint) -> String {
    match endpoint {
        ServiceEndpoint::Tcp(endpoint) => toml_string(&endpoint.to_string()),
        ServiceEndpoint::Unix(path) => toml_string(&path.to_string_lossy()),
    }
}

/// Value kind of dc.toml: the address of the scheduler, or those of several; empty only as a default.
#[derive(Clone, Copy, Debug)]
pub struct SchedulerEndpointsKind;

/// Limit on the number of scheduler addresses; each is tried in every search for the leader.
const SCHEDULERS_MAX: usize = 16;

impl ValueKind for SchedulerEndpointsKind {
    type Value = Vec<ServiceEndpoint>;

    fn describe_accepted_values(&self) -> String {
        "\"HOST:PORT\", the path of a socket that begins with / or ./, or a list of those".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, base: &Path) -> Result<Vec<ServiceEndpoint>, String> {
        let items = match value {
            DeValue::Array(items) => items.iter().map(|item| item.get_ref()).collect(),
            one => vec![one],
        };
        if !(1..=SCHEDULERS_MAX).contains(&items.len()) {
            return Err(format!("the list has {} addresses: wanted 1 to {SCHEDULERS_MAX}", items.len()));
        }
        let mut endpoints = Vec::new();
        for item in items {
            let found = expect_string(self, item)?;
            let endpoint =
                ServiceEndpoint::parse(found, base).map_err(|_| invalid_value_error(self, found))?;
            if endpoints.contains(&endpoint) {
                return Err(format!("{} is in the list twice", quote_for_message(found)));
            }
            endpoints.push(endpoint);
        }
        Ok(endpoints)
    }

    fn format(&self, endpoints: &Vec<ServiceEndpoint>) -> String {
        let list = endpoints.iter().map(format_endpoint).collect::<Vec<_>>().join(", ");
        if endpoints.len() > 1 { format!("[{list}]") } else { list }
    }
}

/// Value kind of dc.toml: the address at which others reach a node. It is a host, with a port if that differs from the
/// one the node listens at.
#[derive(Clone, Copy, Debug)]
pub struct AdvertisedAddressKind;

impl AdvertisedAddressKind {
    /// Splits an advertised address into its host and, if there is one, its port. `text` must not contain `%` patterns.
    pub(crate) fn split_host_and_port(text: &str) -> Option<(String, Option<u16>)> {
        let is_bare = text.ends_with(']') || !text.contains(':');
        let (host, port) = if is_bare {
            (parse_host(text).ok()?, None)
        } else {
            let endpoint = HostPort::parse(text).ok()?;
            (endpoint.host, Some(endpoint.port))
        };
        (host != "*" && port != Some(0)).then_some((host, port))
    }
}

impl ValueKind for AdvertisedAddressKind {
    type Value = String;

    fn describe_accepted_values(&self) -> String {
        "\"HOST\" or \"HOST:PORT\", in which %n is the node's name and %h its host's name".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<String, String> {
        let found = expect_string(self, value)?;
        // Checked with sample names in place of the patterns.
        let is_good = pattern::is_valid_pattern(found)
            && Self::split_host_and_port(&pattern::expand_pattern(found, "n", "h")).is_some();
        if is_good { Ok(found.to_owned()) } else { Err(invalid_value_error(self, found)) }
    }

    fn format(&self, value: &String) -> String {
        toml_string(value)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct RelayKind;

impl ValueKind for RelayKind {
    type Value = RelaySetting;

    fn describe_accepted_values(&self) -> String {
        "\"none\" or \"HOST:PORT\"".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<RelaySetting, String> {
        match expect_string(self, value)? {
            "none" => Ok(RelaySetting::None),
            found => {
                let endpoint = HostPort::parse(found)
                    .ok()
                    .filter(|endpoint| endpoint.port > 0 && !endpoint.is_wildcard());
                endpoint.map(RelaySetting::At).ok_or_else(|| invalid_value_error(self, found))
            }
        }
    }

    fn format(&self, value: &RelaySetting) -> String {
        match value {
            RelaySetting::None => toml_string("none"),
            RelaySetting::At(endpoint) => toml_string(&endpoint.to_string()),
        }
    }
}
