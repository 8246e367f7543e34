//! Parses addresses: a host and a port, or the path of a socket. Names are not resolved here.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use thiserror::Error;

/// The environment variable that names the scheduler for clients and overrides every dc.toml. It has the syntax of
/// [`ServiceEndpoint::parse_list`].
pub const SCHEDULER_VARIABLE: &str = "DC_SCHED";

/// The longest host name, in bytes (RFC 1035).
const HOST_BYTES_MAX: usize = 253;

/// Text that is not a valid address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("not an address: wanted HOST:PORT, [IPV6]:PORT, or the path of a socket that begins with / or ./")]
pub struct InvalidEndpoint;

/// A host and a port. The host `*` means all addresses of this host.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct HostPort {
    /// A name, an address, or `*`; an IPv6 address without its brackets.
    pub host: String,
    pub port: u16,
}

impl HostPort {
    /// Reads `host:port`, `1.2.3.4:port`, `[::1]:port` or `*:port`.
    pub fn parse(text: &str) -> Result<Self, InvalidEndpoint> {
        let (host, port) = text.rsplit_once(':').ok_or(InvalidEndpoint)?;
        let is_number = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
        let port = port.parse().ok().filter(|_| is_number).ok_or(InvalidEndpoint)?;
        Ok(Self { host: parse_host(host)?, port })
    }

    /// Whether this is a wildcard address, which cannot be connected to.
    #[must_use]
    pub fn is_wildcard(&self) -> bool {
        self.host == "*" || self.host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified())
    }

    /// The socket addresses for this host and port, preferred ones first; empty if the host is a name that needs
    /// resolving. `*` gives both address families.
    #[must_use]
    pub fn socket_addresses(&self) -> Vec<SocketAddr> {
        if self.host == "*" {
            let any: [IpAddr; 2] = [Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::UNSPECIFIED.into()];
            return any.map(|address| SocketAddr::new(address, self.port)).to_vec();
        }
        self.host.parse().map(|address| SocketAddr::new(address, self.port)).into_iter().collect()
    }
}

/// Parses a host without a port: a name, an IPv4 address, `*`, or an IPv6 address in brackets, which are
/// removed.
pub(crate) fn parse_host(text: &str) -> Result<String, InvalidEndpoint> {
    if let Some(inner) = text.strip_prefix('[') {
        let address: Ipv6Addr =
            inner.strip_suffix(']').and_then(|inner| inner.parse().ok()).ok_or(InvalidEndpoint)?;
        return Ok(address.to_string());
    }
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    let is_name = text.bytes().all(plain) && !text.starts_with(['-', '.']) && !text.is_empty();
    if text != "*" && (!is_name || text.len() > HOST_BYTES_MAX) {
        return Err(InvalidEndpoint);
    }
    Ok(text.to_owned())
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ServiceEndpoint {
    /// On another host, with TLS.
    Tcp(HostPort),
    /// On this host, at a Unix socket.
    Unix(PathBuf),
}

impl ServiceEndpoint {
    /// Parses an address, or a path that begins with `/` or `./`; the latter is resolved against `base`.
    pub fn parse(text: &str, base: &Path) -> Result<Self, InvalidEndpoint> {
        if text.contains('\0') {
            return Err(InvalidEndpoint);
        }
        if text.starts_with('/') || text.starts_with("./") || text.starts_with("../") {
            return Ok(Self::Unix(base.join(text.strip_prefix("./").unwrap_or(text))));
        }
        match HostPort::parse(text)? {
            endpoint if endpoint.is_wildcard() || endpoint.port == 0 => Err(InvalidEndpoint),
            endpoint => Ok(Self::Tcp(endpoint)),
        }
    }

    /// Parses one endpoint, or several separated by commas. A single path may contain commas too.
    pub fn parse_list(text: &str, base: &Path) -> Result<Vec<Self>, InvalidEndpoint> {
        let each: Result<Vec<_>, _> = text.split(',').map(|one| Self::parse(one, base)).collect();
        each.or_else(|_| Ok(vec![Self::parse(text, base)?]))
    }

    /// The host and port, unless the endpoint is a Unix socket.
    #[must_use]
    pub fn tcp(&self) -> Option<&HostPort> {
        if let Self::Tcp(at) = self { Some(at) } else { None }
    }
}

/// Whether these endpoints belong to several schedulers. One socket plus one address count as a single scheduler.
#[must_use]
pub fn are_several_schedulers(places: &[ServiceEndpoint]) -> bool {
    let addresses = places.iter().filter_map(ServiceEndpoint::tcp).count();
    addresses > 1 || places.len() - addresses > 1
}

/// Formats endpoints in the syntax of [`ServiceEndpoint::parse_list`].
#[must_use]
pub fn format_endpoints(places: &[ServiceEndpoint]) -> String {
    places.iter().map(ServiceEndpoint::to_string).collect::<Vec<_>>().join(",")
}

impl fmt::Display for ServiceEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(endpoint) => endpoint.fmt(f),
            Self::Unix(path) => dc_sys::files::escaped(path).fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places() {
        let at = |text: &str| {
            ServiceEndpoint::parse(text, Path::new("/base")).map(|endpoint| endpoint.to_string())
        };
        for (text, shown) in [
            ("head:4444", "head:4444"),
            ("10.0.0.1:1", "10.0.0.1:1"),
            ("[fe80:0::1]:65535", "[fe80::1]:65535"),
            ("/run/dc/s", "/run/dc/s"),
            ("./s", "/base/s"),
        ] {
            assert_eq!(at(text).as_deref(), Ok(shown), "{text}");
        }
        for bad in [
            "",
            "head",
            "head:",
            "head:0",
            "head:65536",
            ":1",
            "head:+1",
            "fe80::1:1",
            "[head]:1",
            "*:1",
            "0.0.0.0:1",
            "a b:1",
            "-a:1",
            "/a\0b",
        ] {
            assert_eq!(at(bad), Err(InvalidEndpoint), "{bad}");
        }
    }

    #[test]
    fn endpoint_lists_are_parsed() {
        let of = |text: &str| {
            ServiceEndpoint::parse_list(text, Path::new("/b"))
                .map(|it| (it.len(), are_several_schedulers(&it), format_endpoints(&it)))
        };
        assert_eq!(of("a:1,[::1]:2,./s"), Ok((3, true, "a:1,[::1]:2,/b/s".to_owned())));
        assert_eq!(of("/s,a:1"), Ok((2, false, "/s,a:1".to_owned())));
        assert_eq!(of("/a,b/socket"), Ok((1, false, "/a,b/socket".to_owned())));
        assert_eq!(
            [of("a:1,"), of("a:1,b"), of(",")],
            [Err(InvalidEndpoint), Err(InvalidEndpoint), Err(InvalidEndpoint)]
        );
    }

    #[test]
    fn wildcard_listens_on_both_address_families() {
        let of = |text: &str| HostPort::parse(text).map(|endpoint| endpoint.socket_addresses().len());
        assert_eq!([of("*:1"), of("127.0.0.1:0"), of("[::]:5"), of("head:5")], [Ok(2), Ok(1), Ok(1), Ok(0)]);
        assert!(
            HostPort::parse("[::]:5").unwrap().is_wildcard()
                && !HostPort::parse("head:5").unwrap().is_wildcard()
        );
    }
}
