//! An HTTP client for dcweb that sends requests verbatim, each on a new connection.

use serde_json::Value;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

pub struct HttpResponse {
    pub status: u16,
    /// Status line and headers, in lower case.
    pub head: String,
    pub body: Vec<u8>,
}

impl HttpResponse {
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

/// Sends one request and reads the response. `line` is the method and path. Each header ends with CR LF.
pub fn send_request(
    mut stream: impl Read + Write,
    line: &str,
    headers: &str,
    body: &str,
) -> io::Result<HttpResponse> {
    let request = format!(
        "{line} HTTP/1.1\r\n{headers}Connection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    // A server may refuse a request, and close, before it has all of it.
    let mut bytes = Vec::new();
    let (sent, read) = (stream.write_all(request.as_bytes()), stream.read_to_end(&mut bytes));
    let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") else {
        return Err(sent.and(read).err().unwrap_or(io::ErrorKind::UnexpectedEof.into()));
    };
    let head = String::from_utf8_lossy(&bytes[..end]).to_lowercase();
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0);
    Ok(HttpResponse { status, head, body: bytes.split_off(end + 4) })
}

/// A dcweb server on loopback. If the test started it, it is killed on drop.
pub struct WebServer {
    pub address: String,
    pub token: String,
    child: Option<Child>,
}

impl WebServer {
    /// Parses the address and token from a line that contains dcweb's link.
    #[must_use]
    pub fn from_link(line: &str) -> Option<Self> {
        let (address, rest) = line.split_once("http://")?.1.split_once('/')?;
        Some(Self {
            address: address.to_owned(),
            token: rest.split_once("#token=")?.1.trim().to_owned(),
            child: None,
        })
    }

    pub fn start(dcweb: &mut Command) -> io::Result<Self> {
        let mut child = dcweb.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let line =
            child.stdout.take().and_then(|out| BufReader::new(out).lines().next()?.ok()).unwrap_or_default();
        let mut web = Self::from_link(&line)
            .ok_or_else(|| io::Error::other(format!("dcweb printed no link: {line}")))?;
        web.child = Some(child);
        Ok(web)
    }

    /// Returns the headers for host, token and content type.
    #[must_use]
    pub fn headers(&self) -> String {
        format!("Host: {}\r\nX-DC-Token: {}\r\nContent-Type: application/json\r\n", self.address, self.token)
    }

    pub fn send(&self, line: &str, headers: &str, body: &str) -> io::Result<HttpResponse> {
        let stream = TcpStream::connect(&self.address)?;
        stream.set_read_timeout(Some(crate::DEADLINE))?;
        send_request(stream, line, headers, body)
    }

    /// Sends a request to a route below `api/v1/`.
    pub fn request(&self, method: &str, route: &str, body: &str) -> io::Result<HttpResponse> {
        self.send(&format!("{method} /api/v1/{route}"), &self.headers(), body)
    }
}

impl Drop for WebServer {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
