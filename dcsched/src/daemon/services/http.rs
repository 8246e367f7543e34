//! Serves the monitoring pages over HTTP, one request for each connection. Threads do the I/O and ask the loop
//! for the text, so a slow client delays no decision, and a loop that hangs shows as status 503.

use dc_config::ServiceEndpoint;
use dc_net::{LocalListener, LocalSocketPolicy};
use dc_sys::mailbox::Mailbox;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

/// Timeout for a client's request, and for the event loop's reply.
const HTTP_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_BYTES_MAX: usize = 8 << 10;
const HEADERS_MAX: usize = 64;
/// Maximum number of open HTTP connections. Further ones are closed at once.
const CONNECTIONS_MAX: usize = 32;
/// The pause after a failed accept, as for lack of descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

const CONTENT_TYPE_PLAIN: &str = "text/plain";
const CONTENT_TYPE_OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0";

pub enum MonitoringPage {
    Metrics,
    Health,
}

pub struct MonitoringRequest {
    pub page: MonitoringPage,
    /// The page, or why the scheduler is not healthy.
    pub answer: Sender<Result<String, String>>,
}

/// Starts the HTTP server at this address. Errors are one line.
pub fn start_monitoring_http_server(
    place: &ServiceEndpoint,
    policy: LocalSocketPolicy,
) -> Result<Mailbox<MonitoringRequest>, String> {
    let accept: Box<dyn Fn() -> Option<OwnedFd> + Send> = match place {
        ServiceEndpoint::Tcp(at) => {
            let listener =
                TcpListener::bind(&at.socket_addresses()[..]).map_err(|error| error.to_string())?;
            Box::new(move || Some(listener.accept().ok()?.0.into()))
        }
        ServiceEndpoint::Unix(path) => {
            let listener = LocalListener::bind(path, policy).map_err(|error| error.to_string())?;
            Box::new(move || {
                wait_readable(&listener, PollTimeout::NONE)?;
                Some(listener.accept().ok()??.0.into())
            })
        }
    };
    let run = move |post| {
        let post = Arc::new(post);
        loop {
            match accept() {
                Some(stream) if Arc::strong_count(&post) <= CONNECTIONS_MAX => {
                    let post = Arc::clone(&post);
                    let _ = thread::Builder::new().spawn(move || handle_connection(stream.into(), &post));
                }
                Some(_) => {}
                None => thread::sleep(ACCEPT_RETRY_DELAY),
            }
        }
    };
    Mailbox::from_thread("metrics", run).map_err(|error| error.to_string())
}

fn wait_readable(fd: &impl AsFd, timeout: PollTimeout) -> Option<()> {
    match poll(&mut [PollFd::new(fd.as_fd(), PollFlags::POLLIN)], timeout) {
        Ok(1) => Some(()),
        _ => None,
    }
}

/// Reads an HTTP request and returns its method and path; `None` if it is malformed or times out.
fn read_request(stream: &mut File) -> Option<(String, String)> {
    let mut bytes = [0; REQUEST_BYTES_MAX];
    let mut len = 0;
    let started = Instant::now();
    loop {
        wait_readable(stream, HTTP_TIMEOUT.checked_sub(started.elapsed())?.try_into().ok()?)?;
        len += stream.read(&mut bytes[len..]).ok().filter(|read| *read > 0)?;
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        if request.parse(&bytes[..len]).ok()?.is_complete() {
            return Some((request.method?.to_owned(), request.path?.split('?').next()?.to_owned()));
        }
    }
}

fn handle_connection(mut stream: File, post: &Mailbox<MonitoringRequest>) {
    let ask = |page, kind| {
        let (answer, answered) = channel();
        post.push(MonitoringRequest { page, answer });
        match answered
            .recv_timeout(HTTP_TIMEOUT)
            .unwrap_or_else(|_| Err("the scheduler's loop hangs".to_owned()))
        {
            Ok(text) => ("200 OK", kind, text),
            Err(why) => ("503 Service Unavailable", CONTENT_TYPE_PLAIN, why + "\n"),
        }
    };
    let refuse = |status| (status, CONTENT_TYPE_PLAIN, "GET /metrics or /health\n".to_owned());
    let (method, path) = read_request(&mut stream).unwrap_or_default();
    let (status, kind, body) = match (method.as_str(), path.as_str()) {
        ("GET" | "HEAD", "/metrics") => ask(MonitoringPage::Metrics, CONTENT_TYPE_OPEN_METRICS),
        ("GET" | "HEAD", "/health") => ask(MonitoringPage::Health, CONTENT_TYPE_PLAIN),
        ("GET" | "HEAD", _) => refuse("404 Not Found"),
        ("", _) => refuse("400 Bad Request"),
        _ => refuse("405 Method Not Allowed"),
    };
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}; charset=utf-8\r\nContent-Length: {}\r\nAllow: GET, HEAD\r\n\
         Connection: close\r\n\r\n",
        body.len()
    );
    write_with_timeout(&mut stream, (head + if method == "HEAD" { "" } else { &body }).as_bytes());
}

/// Writes the response within the timeout. The page of a large cluster does not fit into the socket's buffer.
fn write_with_timeout(stream: &mut File, mut bytes: &[u8]) -> Option<()> {
    let started = Instant::now();
    fcntl(&*stream, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).ok()?;
    while !bytes.is_empty() {
        let left: PollTimeout = HTTP_TIMEOUT.checked_sub(started.elapsed())?.try_into().ok()?;
        poll(&mut [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)], left).ok()?;
        bytes = bytes.get(stream.write(bytes).ok()?..)?;
    }
    Some(())
}
