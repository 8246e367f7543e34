//! Hands a mail to the site's server by SMTP, without TLS or a password. Unlike sendmail(1) that needs no setuid or
//! setgid program, so it works under `no_new_privs`.

mod message;

pub use message::MailMessage;

use dc_cli::zone::local_now;
use dc_config::HostPort;
use dc_model::cluster::is_mail_address;
use dc_model::syntax::escape::escape_controls;
use nix::unistd::{User, geteuid, gethostname};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

/// Time limit for sending a mail by SMTP. It is shorter than the time limit of alarm and `--notify` commands, so that
/// these can report the failure.
const SEND_TIMEOUT: Duration = Duration::from_secs(dc_model::notify::NOTIFY_TIME_LIMIT_S - 10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pauses between tries to reach a server, which may be restarting.
const RETRY_DELAYS_MS: [u64; 4] = [250, 750, 1500, 2500];
const REPLY_LINE_BYTES_MAX: u64 = 1024;

/// Sends a mail through the SMTP `server`, with this process's user as the sender.
///
/// # Errors
/// Returns a one-line error. If the server refuses only some addresses, the mail is still sent to the others.
pub fn send(server: &HostPort, message: &MailMessage<'_>) -> Result<(), String> {
    if let Some(wrong) = message.to.iter().find(|to| !is_mail_address(to)) {
        return Err(format!("{} is not an address", escape_controls(wrong)));
    }
    let deadline = Instant::now() + SEND_TIMEOUT;
    let mut session = SmtpSession::open(server, deadline);
    for pause in RETRY_DELAYS_MS.map(Duration::from_millis) {
        if session.is_err() && Instant::now() + pause < deadline {
            std::thread::sleep(pause);
            session = SmtpSession::open(server, deadline);
        }
    }
    session.and_then(|it| it.deliver(message)).map_err(|why| format!("mail_server {server}: {why}"))
}

/// A TCP stream whose reads and writes share one deadline.
struct TimedStream {
    stream: TcpStream,
    deadline: Instant,
}

fn time_left(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(ErrorKind::TimedOut.into()) } else { Ok(left) }
}

impl TimedStream {
    fn connect(server: &HostPort, deadline: Instant) -> io::Result<Self> {
        let mut failure = io::Error::other("it has no address");
        for address in (server.host.as_str(), server.port).to_socket_addrs()? {
            match TcpStream::connect_timeout(&address, time_left(deadline)?.min(CONNECT_TIMEOUT)) {
                Ok(stream) => return Ok(Self { stream, deadline }),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
}

impl Read for TimedStream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(Some(time_left(self.deadline)?))?;
        self.stream.read(bytes)
    }
}

impl Write for TimedStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(Some(time_left(self.deadline)?))?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn describe_io_error(error: io::Error) -> String {
    match error.kind() {
        ErrorKind::TimedOut | ErrorKind::WouldBlock => "no answer in time".to_owned(),
        _ => error.to_string(),
    }
}

struct SmtpSession {
    stream: BufReader<TimedStream>,
    /// The server's name, from its greeting.
    domain: String,
}

impl SmtpSession {
    fn open(server: &HostPort, deadline: Instant) -> Result<Self, String> {
        let stream = BufReader::new(TimedStream::connect(server, deadline).map_err(describe_io_error)?);
        let mut session = Self { stream, domain: String::new() };
        let greeting = session.read_reply()?;
        if !greeting.starts_with("220") {
            return Err(format!("it greets with {greeting}"));
        }
        let name = greeting.get(4..).and_then(|text| text.split(' ').next());
        name.filter(|name| is_mail_address(name)).unwrap_or("localhost").clone_into(&mut session.domain);
        Ok(session)
    }

    /// Reads the SMTP server's next reply and returns its first line, which begins with the status code.
    fn read_reply(&mut self) -> Result<String, String> {
        let mut first = None;
        loop {
            let mut line = Vec::new();
            (&mut self.stream)
                .take(REPLY_LINE_BYTES_MAX)
                .read_until(b'\n', &mut line)
                .map_err(describe_io_error)?;
            if !line.ends_with(b"\n") {
                return Err("it has closed the connection, or does not speak SMTP".to_owned());
            }
            let text = first.get_or_insert_with(|| {
                escape_controls(String::from_utf8_lossy(&line).trim_end()).to_string()
            });
            if line.get(3) != Some(&b'-') {
                return Ok(text.clone());
            }
        }
    }

    fn send_command(&mut self, command: &str) -> Result<String, String> {
        self.stream.get_mut().write_all(format!("{command}\r\n").as_bytes()).map_err(describe_io_error)?;
        self.read_reply()
    }

    /// Sends an SMTP command, and fails unless the reply begins with the digit `code`. `what` names the step in an
    /// error.
    fn expect_reply(&mut self, command: &str, code: char, what: &str) -> Result<(), String> {
        let reply = self.send_command(command)?;
        if reply.starts_with(code) { Ok(()) } else { Err(format!("it refuses {what}: {reply}")) }
    }

    /// Adds a recipient, and returns the address in the form that the server accepted. Postfix completes a bare user
    /// name as it does for mail(1); Exim demands a domain.
    fn add_recipient(&mut self, to: &str) -> Result<String, String> {
        let mut offer = |to: String| self.expect_reply(&format!("RCPT TO:<{to}>"), '2', &to).map(|()| to);
        match offer(to.to_owned()) {
            Err(_) if !to.contains('@') => self.add_recipient(&format!("{to}@{}", self.domain)),
            answer => answer,
        }
    }

    fn deliver(mut self, message: &MailMessage<'_>) -> Result<(), String> {
        let or = |name: Option<String>, other: &str| {
            name.filter(|it| is_mail_address(it)).unwrap_or(other.to_owned())
        };
        let host = or(gethostname().ok().and_then(|name| name.into_string().ok()), "localhost");
        let user = or(User::from_uid(geteuid()).ok().flatten().map(|user| user.name), "dc");
        let from = if user.contains('@') { user } else { format!("{user}@{}", self.domain) };
        self.expect_reply(&format!("HELO {host}"), '2', "this host")?;
        self.expect_reply(&format!("MAIL FROM:<{from}>"), '2', &format!("the sender {from}"))?;
        let mut accepted = Vec::new();
        let mut refused = Vec::new();
        for to in message.to {
            match self.add_recipient(to) {
                Ok(to) => accepted.push(to),
                Err(why) => refused.push(why),
            }
        }
        if !accepted.is_empty() {
            let now = local_now();
            let date = jiff::fmt::rfc2822::to_string(&now).map_err(|error| error.to_string())?;
            let id =
                format!("{}.{:x}@{host}", now.timestamp().as_second(), getrandom::u64().unwrap_or_default());
            self.expect_reply("DATA", '3', "the mail")?;
            self.expect_reply(&message.smtp_data_text(&from, &accepted, &date, &id), '2', "the mail")?;
        }
        // The server has the mail, so its last reply does not matter.
        let _ = self.stream.get_mut().write_all(b"QUIT\r\n");
        if refused.is_empty() { Ok(()) } else { Err(refused.join("; ")) }
    }
}
