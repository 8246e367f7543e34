//! Hands a mail to the site's server by SMTP, without TLS or a password. Unlike sendmail(1) that needs no setuid or
//! setgid program, so it works under `no_new_privs`.

use dc_cli::zone::local_now;
use dc_config::HostPort;
use dc_model::cluster::is_mail_address;
use dc_model::syntax::escape::escape_controls;
use email_encoding::headers::{rfc2047, writer::EmailWriter};
use lettre::message::Body;
use lettre::message::header::{HeaderName, HeaderValue, Headers};
use lettre::transport::smtp::{Error as SmtpError, client::SmtpConnection, extension::ClientId};
use nix::unistd::{User, geteuid, gethostname};
use std::error::Error;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// Time limit for sending a mail by SMTP. It is shorter than the time limit of alarm and `--notify` commands, so that
/// these can report the failure.
const SEND_TIMEOUT: Duration = Duration::from_secs(dc_model::notify::NOTIFY_TIME_LIMIT_S - 10);
/// Time limit for the connection to one address, and for the greeting. It leaves time for a second address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The pauses between tries to reach a server, which may be restarting.
const RETRY_DELAYS_MS: [u64; 4] = [250, 750, 1500, 2500];
/// RFC 5322 allows 998 characters in a line, including a header's name.
const LINE_BYTES_MAX: usize = 900;

#[derive(Debug)]
pub struct MailMessage {
    /// Addresses, or names of the server's users.
    pub to: Vec<String>,
    pub subject: String,
    pub body: Vec<u8>,
}

/// Sends a mail through the SMTP `server`, with this process's user as the sender.
///
/// # Errors
/// Returns a one-line error. If the server refuses only some addresses, the mail is still sent to the others.
pub fn send(server: &HostPort, message: MailMessage) -> Result<(), String> {
    if let Some(wrong) = message.to.iter().find(|to| !is_mail_address(to)) {
        return Err(format!("{} is not an address", escape_controls(wrong)));
    }
    // lettre limits the time of each read, not that of the whole mail.
    let (address, (report, outcome)) = (server.clone(), mpsc::channel());
    let sent = match thread::Builder::new().spawn(move || report.send(deliver(&address, message))) {
        Ok(_) => outcome.recv_timeout(SEND_TIMEOUT).unwrap_or_else(|_| Err("no answer in time".to_owned())),
        Err(error) => Err(error.to_string()),
    };
    sent.map_err(|why| format!("mail_server {server}: {}", escape_controls(&why)))
}

/// Describes the failure of the step that offers `what` to the server.
fn describe(error: &SmtpError, what: &str) -> String {
    let cause = error.source().map(ToString::to_string).unwrap_or_default();
    match error.status() {
        Some(code) => format!("it refuses {what}: {code} {cause}"),
        None if error.is_response() => "it has closed the connection, or does not speak SMTP".to_owned(),
        None => cause,
    }
}

fn connect(server: &HostPort, host: &str) -> Result<SmtpConnection, String> {
    let (address, hello) = ((server.host.as_str(), server.port), ClientId::Domain(host.to_owned()));
    let open = || SmtpConnection::connect(address, Some(CONNECT_TIMEOUT), &hello, None, None);
    let began = Instant::now();
    let mut smtp = open();
    for pause in RETRY_DELAYS_MS.map(Duration::from_millis) {
        if smtp.is_err() && began.elapsed() + pause < SEND_TIMEOUT {
            thread::sleep(pause);
            smtp = open();
        }
    }
    let mut smtp = smtp.map_err(|error| describe(&error, "this host"))?;
    smtp.set_timeout(Some(SEND_TIMEOUT)).map_err(|error| error.to_string())?;
    Ok(smtp)
}

/// Gives the commands one by one, because lettre's envelope takes no bare user names.
fn deliver(server: &HostPort, message: MailMessage) -> Result<(), String> {
    let or =
        |name: Option<String>, other: &str| name.filter(|it| is_mail_address(it)).unwrap_or(other.to_owned());
    let host = or(gethostname().ok().and_then(|name| name.into_string().ok()), "localhost");
    let user = or(User::from_uid(geteuid()).ok().flatten().map(|user| user.name), "dc");
    let began = Instant::now();
    let mut smtp = connect(server, &host)?;
    let domain = or(Some(smtp.server_info().name().to_owned()), "localhost");
    let from = if user.contains('@') { user } else { format!("{user}@{domain}") };
    smtp.command(format!("MAIL FROM:<{from}>\r\n"))
        .map_err(|error| describe(&error, &format!("the sender {from}")))?;
    let (mut accepted, mut refused) = (Vec::new(), Vec::new());
    for mut to in message.to.iter().cloned() {
        let mut answer = smtp.command(format!("RCPT TO:<{to}>\r\n"));
        // Postfix completes a bare user name as it does for mail(1); Exim demands a domain.
        if !to.contains('@') && answer.as_ref().is_err_and(|error| error.status().is_some()) {
            to = format!("{to}@{domain}");
            answer = smtp.command(format!("RCPT TO:<{to}>\r\n"));
        }
        match answer {
            Ok(_) => accepted.push(to),
            Err(error) if error.status().is_some() => refused.push(describe(&error, &to)),
            Err(error) => return Err(describe(&error, &to)),
        }
    }
    // After the time limit the mail has been reported as failed.
    if began.elapsed() >= SEND_TIMEOUT {
        return Err("no answer in time".to_owned());
    }
    if !accepted.is_empty() {
        let text = MailMessage { to: accepted, ..message }
            .into_text(from, &host)
            .map_err(|error| error.to_string())?;
        smtp.command("DATA\r\n")
            .and_then(|_| smtp.message(&text))
            .map_err(|error| describe(&error, "the mail"))?;
    }
    // The server has the mail, so its last reply does not matter.
    let _ = smtp.set_timeout(Some(Duration::from_secs(1)));
    smtp.abort();
    if refused.is_empty() { Ok(()) } else { Err(refused.join("; ")) }
}

impl MailMessage {
    /// Encodes the mail as ASCII in short lines, whatever subject and body hold.
    fn into_text(self, from: String, host: &str) -> Result<Vec<u8>, Box<dyn Error>> {
        let (now, name) = (local_now(), HeaderName::new_from_ascii_str);
        let id =
            format!("<{}.{:x}@{host}>", now.timestamp().as_second(), getrandom::u64().unwrap_or_default());
        let mut headers = Headers::new();
        for (header, value) in [
            ("From", from),
            ("To", self.to.join(", ")),
            ("Subject", self.subject.clone()),
            ("Date", jiff::fmt::rfc2822::to_string(&now)?),
            ("Message-ID", id),
            ("Auto-Submitted", "auto-generated".to_owned()),
            ("MIME-Version", "1.0".to_owned()),
            ("Content-Type", "text/plain; charset=utf-8".to_owned()),
        ] {
            headers.insert_raw(HeaderValue::new(name(header), value));
        }
        // lettre leaves a word of ASCII as it is, even if it looks encoded or is too long for a line.
        if self.subject.contains("=?") || self.subject.len() > LINE_BYTES_MAX {
            let mut encoded = String::new();
            rfc2047::encode(&self.subject, &mut EmailWriter::new(&mut encoded, "Subject: ".len(), 0, false))?;
            headers.insert_raw(HeaderValue::dangerous_new_pre_encoded(
                name("Subject"),
                self.subject,
                encoded,
            ));
        }
        let body =
            String::from_utf8(self.body).map_or_else(|binary| Body::new(binary.into_bytes()), Body::new);
        headers.set(body.encoding());
        Ok([format!("{headers}\r\n").into_bytes(), body.into_vec()].concat())
    }
}
