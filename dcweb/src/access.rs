//! Access control: the token, and the host names under which the server may be reached.

use crate::server::WebListenAddress;
use axum::http::Uri;
use axum::http::uri::Authority;
use dc_cli::CliError;
use dc_model::syntax::shell::quoted;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::str::FromStr;
use subtle::ConstantTimeEq;

const TOKEN_BYTES: usize = 32;

/// The access token: 256 random bits, in hexadecimal.
pub struct WebAccessToken(String);

impl WebAccessToken {
    /// Reads the token from `file`, or generates a new one.
    pub fn load_or_generate(file: Option<&Path>) -> Result<Self, CliError> {
        let mut bytes = [0; TOKEN_BYTES];
        getrandom::fill(&mut bytes)
            .map_err(|error| CliError::message(format!("cannot make a token: {error}")))?;
        let new = data_encoding::HEXLOWER.encode(&bytes);
        let Some(path) = file else { return Ok(Self(new)) };
        let stored = match File::options().write(true).create_new(true).mode(0o600).open(path) {
            Ok(mut file) => writeln!(file, "{new}").map(|()| new),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => read_token_file(path),
            Err(error) => Err(error),
        };
        stored.map(Self).map_err(|error| CliError::message(format!("--token-file {}: {error}", quoted(path))))
    }

    pub fn matches(&self, given: &[u8]) -> bool {
        self.0.as_bytes().ct_eq(given).into()
    }
}

fn read_token_file(path: &Path) -> io::Result<String> {
    let file = dc_sys::files::open_after_lease(|| {
        File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path)
    })?;
    let metadata = file.metadata()?;
    if metadata.mode() & 0o077 != 0 || metadata.uid() != nix::unistd::geteuid().as_raw() {
        return Err(io::Error::other("it must be your own, with mode 0600; remove it to get a new token"));
    }
    let mut text = String::new();
    file.take(1024).read_to_string(&mut text)?;
    let token = text.trim();
    if token.len() < 2 * TOKEN_BYTES || !token.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(io::Error::other(
            "a token has at least 64 hexadecimal digits; remove the file to get a new one",
        ));
    }
    Ok(token.to_owned())
}

/// The server's address in the browser, when it is behind a proxy.
#[derive(Clone, Debug)]
pub struct ProxyUrl {
    /// Scheme, host and port, as browsers send them.
    origin: String,
    host: String,
    /// The base path, without a trailing slash. May be empty.
    base_path: String,
}

/// A [`ProxyUrl`] in which `{host}` and `{port}` stand for this host's name and the port that dcweb listens on.
#[derive(Clone, Debug)]
pub struct ProxyUrlPattern(String);

impl FromStr for ProxyUrlPattern {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let pattern = Self(text.to_owned());
        pattern.expand("host", &WebListenAddress::default()).map(|_| pattern)
    }
}

impl ProxyUrlPattern {
    pub fn expand(&self, host: &str, address: &WebListenAddress) -> Result<ProxyUrl, &'static str> {
        let text = self.0.replace("{host}", host);
        match address {
            WebListenAddress::Tcp(address) => text.replace("{port}", &address.port().to_string()).parse(),
            WebListenAddress::Unix(_) if text.contains("{port}") => Err("a Unix socket has no {port}"),
            WebListenAddress::Unix(_) => text.parse(),
        }
    }
}

impl FromStr for ProxyUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORMAT_HINT: &str = "wanted http://HOST/PATH or https://HOST/PATH";
        let uri: Uri = text.parse().map_err(|_| FORMAT_HINT)?;
        let (Some(scheme @ ("http" | "https")), Some(host)) = (uri.scheme_str(), uri.host()) else {
            return Err(FORMAT_HINT);
        };
        if text.contains(['?', '#', '@']) {
            return Err(FORMAT_HINT);
        }
        let (host, default_port) = (host.to_ascii_lowercase(), if scheme == "http" { 80 } else { 443 });
        let port = uri
            .port_u16()
            .filter(|port| *port != default_port)
            .map(|port| format!(":{port}"))
            .unwrap_or_default();
        Ok(Self {
            origin: format!("{scheme}://{host}{port}"),
            host,
            base_path: uri.path().trim_end_matches('/').to_owned(),
        })
    }
}

pub struct WebAccessPolicy {
    /// The token that requests must present; `None` in site mode.
    pub token: Option<WebAccessToken>,
    pub url: Option<ProxyUrl>,
    pub address: WebListenAddress,
}

impl WebAccessPolicy {
    pub fn base_path(&self) -> &str {
        match &self.url {
            Some(url) => &url.base_path,
            None => "",
        }
    }

    /// Whether a Host header is accepted. Any port is allowed, because a tunnel may use a different one.
    pub fn allows_host(&self, header: &str) -> bool {
        self.is_direct_host(header)
            || host_from_header(header).is_some_and(|host| self.url.iter().any(|url| url.host == host))
    }

    pub fn allows_origin(&self, origin: &str, host_header: &str) -> bool {
        self.url.iter().any(|url| url.origin == origin)
            || self.is_direct_host(host_header) && origin.strip_prefix("http://") == Some(host_header)
    }

    /// Whether a Host header names this server as `localhost` or by IP address, which no DNS server can take over.
    fn is_direct_host(&self, header: &str) -> bool {
        let is_own = |ip: IpAddr| {
            ip.is_loopback() || matches!(self.address, WebListenAddress::Tcp(own) if own.ip() == ip)
        };
        host_from_header(header).is_some_and(|host| {
            host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(is_own)
        })
    }

    /// Returns the link to the page, and the ssh tunnel command for reaching it from another computer.
    pub fn link_and_tunnel_hint(&self, user: &str, host: &str) -> (String, Option<String>) {
        /// The local port suggested for a tunnel to a Unix socket.
        const TUNNEL_PORT: u16 = 8642;
        let token = self.token.as_ref().map(|token| format!("#token={}", token.0)).unwrap_or_default();
        let (authority, forward) = match (&self.url, &self.address) {
            (Some(url), _) => return (format!("{}{}/{token}", url.origin, url.base_path), None),
            (None, WebListenAddress::Tcp(address)) => {
                (address.to_string(), format!("{}:{address}", address.port()))
            }
            (None, WebListenAddress::Unix(path)) => {
                (format!("127.0.0.1:{TUNNEL_PORT}"), format!("{TUNNEL_PORT}:{}", path.display()))
            }
        };
        let tunnel = format!("from another computer, first: ssh -N -L {} {user}@{host}", quoted(&forward));
        (format!("http://{authority}/{token}"), Some(tunnel))
    }
}

fn host_from_header(header: &str) -> Option<String> {
    let authority = header.parse::<Authority>().ok().filter(|_| !header.contains('@'))?;
    Some(authority.host().to_ascii_lowercase())
}
