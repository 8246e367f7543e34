//! The user's X display, as DISPLAY and the authority file describe it.

use crate::process_env::ProcessEnv;
use dc_node_client::x11::{
    FAMILY_IPV4, FAMILY_IPV6, FAMILY_LOCAL, X11SetupPrefix, find_cookie, setup_message,
};
use dc_sys::files::escaped;
use nix::sys::socket::{MsgFlags, send};
use std::ffi::OsString;
use std::io::{self, Read};
use std::net::{IpAddr, TcpStream, ToSocketAddrs};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::PathBuf;
use std::time::Duration;
use thiserror::Error;

/// The TCP port of display 0.
const FIRST_PORT: u16 = 6000;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const AUTHORITY_BYTES_MAX: u64 = 16 << 20;

/// Why the user's display cannot be forwarded.
#[derive(Debug, Error)]
pub enum DisplayError {
    #[error("--x11: DISPLAY is not set: log in with ssh -X or ssh -Y")]
    NotSet,
    #[error("--x11: DISPLAY is {}; wanted a display such as :0 or localhost:10.0", escaped(.0))]
    Name(OsString),
    #[error(
        "--x11: cannot connect to display {}: {source}; correct DISPLAY, or log in again with ssh -X",
        escaped(.name)
    )]
    Connect { name: OsString, source: io::Error },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UserDisplay {
    /// Empty for a Unix socket.
    host: String,
    number: u16,
    authority: PathBuf,
}

/// Splits `[HOST]:NUMBER[.SCREEN]` into host and number.
fn parse_display_name(name: &str) -> Option<(&str, u16)> {
    let (host, rest) = name.rsplit_once(':')?;
    let (number, screen) = rest.split_once('.').unwrap_or((rest, "0"));
    let number = number.parse::<u16>().ok().filter(|_| screen.parse::<u16>().is_ok())?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    match host {
        "" | "unix" => Some(("", number)),
        _ => FIRST_PORT.checked_add(number).map(|_| (host, number)),
    }
}

impl UserDisplay {
    /// Finds the display, and checks that it takes connections.
    pub fn find(process_env: &ProcessEnv) -> Result<Self, DisplayError> {
        let var = |name| process_env.var(name).filter(|value| !value.is_empty());
        let name = var("DISPLAY").ok_or(DisplayError::NotSet)?;
        let (host, number) =
            name.to_str().and_then(parse_display_name).ok_or_else(|| DisplayError::Name(name.to_owned()))?;
        let authority = match var("XAUTHORITY") {
            Some(file) => process_env.cwd.join(file),
            None => process_env.cwd.join(var("HOME").unwrap_or_default()).join(".Xauthority"),
        };
        let display = Self { host: host.to_owned(), number, authority };
        match display.connect() {
            Ok(_) => Ok(display),
            Err(source) => Err(DisplayError::Connect { name: name.to_owned(), source }),
        }
    }

    /// Returns a socket, and the display's address unless that is on this host.
    fn connect(&self) -> io::Result<(OwnedFd, Option<IpAddr>)> {
        if self.host.is_empty() {
            let path = format!("/tmp/.X11-unix/X{}", self.number);
            let by_name = |_| UnixStream::connect_addr(&SocketAddr::from_abstract_name(&path)?);
            return Ok((UnixStream::connect(&path).or_else(by_name)?.into(), None));
        }
        let mut connected = Err(io::ErrorKind::AddrNotAvailable.into());
        for address in (&*self.host, FIRST_PORT + self.number).to_socket_addrs()? {
            connected = connected.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT));
        }
        let socket = connected?;
        socket.set_nodelay(true)?;
        let address = socket.peer_addr()?.ip();
        Ok((socket.into(), Some(address).filter(|it| !it.is_loopback())))
    }

    /// Connects for a client on a node, and sends its first message with the user's own cookie. Without a cookie the
    /// server decides by host or user.
    pub(crate) fn connect_client(&self, prefix: &X11SetupPrefix) -> io::Result<OwnedFd> {
        let (socket, remote) = self.connect()?;
        let (family, address) = match remote {
            None => (FAMILY_LOCAL, nix::unistd::gethostname()?.into_vec()),
            Some(IpAddr::V4(address)) => (FAMILY_IPV4, address.octets().to_vec()),
            Some(IpAddr::V6(address)) => (FAMILY_IPV6, address.octets().to_vec()),
        };
        let mut authority = Vec::new();
        let _ = std::fs::File::open(&self.authority)
            .and_then(|file| file.take(AUTHORITY_BYTES_MAX).read_to_end(&mut authority));
        let cookie = find_cookie(&authority, family, &address, self.number).unwrap_or_default();
        send(socket.as_raw_fd(), &setup_message(prefix, cookie), MsgFlags::MSG_NOSIGNAL)?;
        Ok(socket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_names_are_split_like_xlibs() {
        for (name, wanted) in [
            (":0", Some(("", 0))),
            ("unix:1.0", Some(("", 1))),
            ("localhost:10.0", Some(("localhost", 10))),
            ("[::1]:11", Some(("::1", 11))),
        ] {
            assert_eq!(parse_display_name(name), wanted, "{name}");
        }
        for name in ["0", ":", "host:", ":x", ":0.", ":-1", "host:65535", ":99999999999"] {
            assert_eq!(parse_display_name(name), None, "{name}");
        }
    }
}
