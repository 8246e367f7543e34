//! Mail of `--mail-type`, `--notify` and alarms, to an SMTP server of the test on loopback.

use super::text;
use dc_integration::{OneHostCluster, TestCommand, TestDir, built_path, until, workspace_root};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::sync::{Arc, Mutex};

/// A fake SMTP server. Like Exim, it requires a domain. It refuses `nobody@`, and never replies for `hangs@`.
struct FakeSmtpServer {
    address: SocketAddr,
    /// For each mail: the accepted RCPT commands, then its lines as they were sent.
    mails: Arc<Mutex<Vec<String>>>,
}

impl FakeSmtpServer {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Self { address: listener.local_addr().unwrap(), mails: Arc::default() };
        let mails = Arc::clone(&server.mails);
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mails = Arc::clone(&mails);
                std::thread::spawn(move || Self::serve(&stream.unwrap(), &mails));
            }
        });
        server
    }

    fn serve(mut stream: &TcpStream, mails: &Mutex<Vec<String>>) {
        let (mut lines, mut mail) = (BufReader::new(stream).lines().map_while(Result::ok), String::new());
        let mut reply = |text: &str| drop(write!(stream, "{text}\r\n"));
        reply("220-mx.example.org ESMTP\r\n220 ready");
        while let Some(line) = lines.next() {
            match line.split(' ').next().unwrap() {
                "EHLO" => reply("250-mx.example.org\r\n250 8BITMIME"),
                "RCPT" if line.contains("<hangs@") => {}
                "RCPT" if line.contains("<nobody@") => reply("550 unknown user"),
                "RCPT" if !line.contains('@') => reply("501 a domain is needed"),
                "RCPT" => {
                    mail += &format!("{line}\n");
                    reply("250 ok");
                }
                "DATA" => {
                    reply("354 go on");
                    mail.extend(lines.by_ref().take_while(|line| line != ".").map(|line| line + "\n"));
                    mails.lock().unwrap().push(std::mem::take(&mut mail));
                    reply("250 queued");
                }
                _ => reply("250 ok"),
            }
        }
    }

    fn setting(&self) -> String {
        format!("mail_server = \"{}\"", self.address)
    }

    #[track_caller]
    fn wait_for_mail(&self, part: &str) -> String {
        until(part, || self.mails.lock().unwrap().iter().find(|mail| mail.contains(part)).cloned())
    }
}

/// The example of a manual page that begins with these words, without them.
pub fn example(page: &str, begin: &str) -> String {
    let page = text(workspace_root().join("man").join(page));
    page.lines()
        .find_map(|line| line.strip_prefix(".Dl ")?.strip_prefix(begin))
        .unwrap()
        .replace("\\(dq", "\"")
}

fn submit(cluster: &OneHostCluster, args: &[&str]) {
    let (status, _, err) =
        cluster.run_captured("dcbatch", &[args, &["--parsable", "-W", "--wrap", "true"]].concat());
    assert_eq!((status, err.as_str()), (0, ""));
}

#[test]
fn mail_arrives_under_no_new_privs_and_after_a_hung_delivery() {
    // The flag belongs to a thread, and to the processes that it starts.
    let test = std::thread::spawn(|| {
        nix::sys::prctl::set_no_new_privs().unwrap();
        let (server, mut cluster) = (FakeSmtpServer::start(), OneHostCluster::start());
        let path = format!("{}:/usr/bin:/bin", built_path("dcsched").parent().unwrap().display());
        cluster.env.extend([("PATH", path.into()), ("USER", "ada".into())]);
        let alarms = format!("[alarms]\ncommand{}\nhold = \"0s\"", example("dc-alarms.7", "command"));
        cluster.configure(&format!("{}\n{alarms}", server.setting()));
        cluster.kill_dcsched();
        cluster.start_dcsched();

        submit(&cluster, &["--mail-type=END", "--mail-user=hangs@example.org"]);
        submit(&cluster, &["--mail-type=END", "--mail-user=nobody@example.org,bo@example.org", "-J", "two"]);
        let mail = server.wait_for_mail("\nSubject: dc Job_id=2 Name=two Ended, COMPLETED, ExitCode 0\n");
        assert!(
            mail.starts_with("RCPT TO:<bo@example.org>\nFrom: ") && mail.ends_with("Cluster: dc\n"),
            "{mail}"
        );
        until("the refusal", || {
            cluster.dcsched_log().contains("nobody@example.org: 550 unknown user").then_some(())
        });
        assert!(!cluster.dcsched_log().contains("for job 1"), "the first mail has stopped hanging");

        submit(&cluster, &["--notify", example("dcbatch.1", "--notify ").trim_matches('\'')]);
        let mail = server.wait_for_mail("\nSubject: job 3\n");
        assert!(
            mail.starts_with("RCPT TO:<ada@mx.example.org>\n") && mail.ends_with("\n\ncompleted\n"),
            "{mail}"
        );

        assert!(cluster.run("dcctl", &["drain", "n1", "--reason", "fan"]).status.success());
        let mail = server.wait_for_mail("\nSubject: dc: node-drained begins: n1\n");
        assert!(mail.starts_with("RCPT TO:<root@") && mail.contains("fan"), "{mail}");

        // A command takes the server's place. For one address it hangs, as postdrop does without its group.
        let mailer = "#!/bin/sh\ncase $3 in hangs) while [ ! -e go -a -e mailer ]; do sleep 0.1; done ;; esac\n\
                      echo $3 >>sent; exit 75\n";
        fs::write(cluster.path("mailer"), mailer).unwrap();
        fs::set_permissions(cluster.path("mailer"), fs::Permissions::from_mode(0o755)).unwrap();
        cluster.configure(&format!("{}\nmail_command = \"mailer\"", server.setting()));
        assert!(cluster.run("dcctl", &["reload"]).status.success());
        submit(&cluster, &["--mail-type=END", "--mail-user=hangs"]);
        submit(&cluster, &["--mail-type=END", "--mail-user=bo"]);
        until("the hint", || {
            cluster.dcsched_log().contains("status 75; a mailer that is setuid").then_some(())
        });
        assert_eq!(text(cluster.path("sent")), "bo\n");
    });
    test.join().unwrap();
}

#[test]
fn any_text_is_mailed_whole_and_failures_are_named() {
    const DECODE: &str = "import email, email.policy, re, sys
text = re.sub(r'(?m)^\\.|^RCPT .*\\n', '', sys.stdin.read())
mail = email.message_from_string(text, policy=email.policy.strict)
sys.stdout.buffer.write((mail['Subject'] + '|' + mail.get_content().replace('\\r\\n', '\\n')).encode())";
    let (server, test_dir) = (FakeSmtpServer::start(), TestDir::new());
    let mail =
        |args: &str| -> TestCommand { test_dir.command("dcsched").args("mail --config dc.toml").args(args) };
    test_dir.write("dc.toml", "");
    mail("ada").run().assert_status(125).assert_stderr_line(&["set mail_server"]);
    test_dir.write("dc.toml", format!("[scheduler]\n{}", server.setting()));
    let (long_subject, long_line) = ("größer ".repeat(200) + "x", "y".repeat(5000) + "\n");
    let table = [
        ("-plain", "a\n.\n..b\nQUIT\n"),
        ("=?utf-8?B?eA==?=", "\n"),
        (&long_subject, "süß\n.\n"),
        ("a\tb", &long_line),
    ];
    for (nth, (subject, body)) in table.into_iter().enumerate() {
        mail(&format!("to{nth}@example.org -s"))
            .arg(subject)
            .run_with_stdin(body.as_bytes())
            .assert_status(0);
        let sent = server.wait_for_mail(&format!("<to{nth}@"));
        assert!(sent.is_ascii() && sent.lines().all(|line| line.len() < 999), "{sent}");
        let decoded = test_dir
            .command("python3")
            .arg("-c")
            .arg(DECODE)
            .run_with_stdin(sent.as_bytes())
            .assert_status(0);
        assert_eq!(decoded.stdout_text(), format!("{subject}|{body}"));
    }
    mail("lines@example.org -s").arg("a\r\nBcc: eve@example.org").run().assert_status(0);
    assert!(!server.wait_for_mail("<lines@").contains("Bcc"));
    mail("").arg("a>\r\nDATA").run().assert_status(125).assert_stderr_line(&["is not an address"]);
    mail("nobody@example.org,cy@example.org")
        .run()
        .assert_status(125)
        .assert_stderr_line(&["550 unknown user"]);
    server.wait_for_mail("\nTo: cy@example.org\n");

    // A server that is starting closes the first connection.
    let starting = TcpListener::bind("127.0.0.1:0").unwrap();
    test_dir.write("dc.toml", format!("[scheduler]\nmail_server = \"{}\"", starting.local_addr().unwrap()));
    let mails = Arc::clone(&server.mails);
    std::thread::spawn(move || FakeSmtpServer::serve(&starting.incoming().nth(1).unwrap().unwrap(), &mails));
    mail("late@example.org").run().assert_status(0);
    server.wait_for_mail("<late@");
}
