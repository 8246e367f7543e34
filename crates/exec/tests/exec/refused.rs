//! Requests that are refused, at which step, and that they start and change nothing.

use crate::harness::{ANN, BOB, DC, DcExecTestHost, ZED, as_user, host, request, start};
use dc_exec::{DcExecOutcome, DcExecRequest, DcExecVerb, Stage};
use std::fs;
use std::io::{Read, Seek, Write};
use std::process::{Command, Stdio};

fn refusal_for_user(host: &DcExecTestHost, uid: u32) -> (Stage, String) {
    let response = host.send(&start(uid));
    assert!(!host.job_dir(&start(uid)).exists(), "{response:?}");
    (response.stage(), response.text().to_owned())
}

#[test]
fn unconfigured_callers_are_refused() {
    let Some(host) = host() else { return };
    for caller in [ANN, BOB, 0, 65534] {
        for verb in DcExecVerb::ALL {
            // The request does not matter: dc-exec does not read it.
            let response = host.send_as(&request(verb, ANN, 1), caller);
            assert_eq!(response.stage(), Stage::Caller, "{caller}: {response:?}");
        }
    }
    // Users outside dcd's group cannot even execute it.
    // setpriv(1) itself executes with capabilities that a shell behind it has not.
    let mut args = as_user(ANN, ANN);
    args.extend(["/bin/sh", "-c", "exec \"$@\" 2>/dev/null", "sh"].map(str::to_owned));
    let response = host.send_through(&args, &start(ANN), &[], None);
    assert!(matches!(response.outcome, DcExecOutcome::NoReply), "{response:?}");
    assert!(!host.job_dir(&start(ANN)).exists());
}

#[test]
fn system_and_unknown_users_are_refused() {
    let Some(host) = host() else { return };
    let cases = [
        (0, "uid_min"),
        (1, "uid_min"),
        (500, "uid_min"),
        (999, "uid_min"),
        (DC, "dcd's own user"),
        (65534, "it is nobody"),
        (65535, "it is nobody"),
        (u32::MAX, "it is nobody"),
        (4999, "no account"),
        (ZED, "root's group"),
    ];
    for (uid, why) in cases {
        let (stage, text) = refusal_for_user(&host, uid);
        assert_eq!(stage, Stage::Account, "{uid}: {text}");
        assert!(text.contains(why), "{uid}: {text}");
    }
    host.configure("uid_min = 4202\n");
    assert_eq!(refusal_for_user(&host, ANN).0, Stage::Account);
    assert!(matches!(host.send(&start(BOB)).outcome, DcExecOutcome::Started));
}

#[test]
fn allow_and_deny_lists_are_enforced() {
    let Some(host) = host() else { return };
    let least = fs::read_to_string(host.path("/etc/dc/exec.conf")).unwrap();
    let with = |lines: &str, uid: u32| {
        fs::write(host.path("/etc/dc/exec.conf"), format!("{least}{lines}\n")).unwrap();
        host.send(&DcExecRequest { first_lease_ms: 1, ..start(uid) }).outcome
    };
    let is = |outcome: &DcExecOutcome, expected: Stage| matches!(outcome, DcExecOutcome::Refused { stage, .. } if *stage == expected);
    for line in ["deny_users = bob", "deny_users = 4202 low", "deny_groups = guests", "deny_groups = 4301"] {
        assert!(is(&with(line, BOB), Stage::Account), "{line}");
        assert!(matches!(with(line, ANN), DcExecOutcome::Started), "{line}");
    }
    for line in ["allow_users = ann", "allow_groups = extra", "allow_users = low\nallow_groups = 4302"] {
        assert!(is(&with(line, BOB), Stage::Account), "{line}");
        assert!(matches!(with(line, ANN), DcExecOutcome::Started), "{line}");
    }
    assert!(is(&with("allow_groups = hpc\ndeny_users = bob", BOB), Stage::Account));
    // An unknown name would deny nobody: it refuses everybody.
    for line in
        ["deny_users = bbo", "deny_groups = gusets", "deny_users = bob nosuch", "allow_users = ann nosuch"]
    {
        assert!(is(&with(line, ANN), Stage::Config), "{line}");
    }
}

#[test]
fn untrusted_or_invalid_config_is_refused() {
    let cases = [
        "chmod 664 /etc/dc/exec.conf",
        "chmod 646 /etc/dc/exec.conf",
        "chown dc /etc/dc/exec.conf",
        "chmod 775 /etc/dc",
        "chown dc /etc/dc",
        "chmod 777 /etc",
        "mv /etc/dc/exec.conf /etc/dc/other; ln -s other /etc/dc/exec.conf",
        "mv /etc/dc /etc/dcx; ln -s dcx /etc/dc",
        "rm /etc/dc/exec.conf",
        "rm /etc/dc/exec.conf; mkdir /etc/dc/exec.conf",
        "rm /etc/dc/exec.conf; mkfifo -m 600 /etc/dc/exec.conf",
        "echo colour = red >>/etc/dc/exec.conf",
        "echo caller = ann >>/etc/dc/exec.conf",
        "printf x >>/etc/dc/exec.conf",
        ": >/etc/dc/exec.conf",
        "head -c 70000 /dev/zero >/etc/dc/exec.conf",
    ];
    assert_start_refused_after_each(&cases, Stage::Config);
}

#[test]
fn untrusted_starter_binary_is_refused() {
    let cases = [
        "chmod 775 /opt/bin/dc-starter",
        "chmod 757 /opt/bin/dc-starter",
        "chown dc /opt/bin/dc-starter",
        "chown ann /opt/bin/dc-starter",
        "chmod 4755 /opt/bin/dc-starter",
        "chmod 2755 /opt/bin/dc-starter",
        "chmod 700 /opt/bin/dc-starter",
        "chmod 777 /opt/bin",
        "chown dc /opt/bin",
        "mv /opt/bin/dc-starter /opt/bin/x; ln -s x /opt/bin/dc-starter",
        "rm /opt/bin/dc-starter",
        "rm /opt/bin/dc-starter; mkdir /opt/bin/dc-starter",
    ];
    assert_start_refused_after_each(&cases, Stage::Starter);
}

#[test]
fn unsafe_job_directories_are_refused() {
    let job = start(ANN).job_uuid_text();
    let job = format!("/opt/node/jobs/{job}");
    let made = [
        "chown dc /opt/node/jobs".to_owned(),
        "chmod 775 /opt/node/jobs".into(),
        "chmod 777 /opt/node/jobs".into(),
        "chmod 777 /opt/node".into(),
        "chown ann /opt/node".into(),
        "mv /opt/node/jobs /opt/node/x; ln -s x /opt/node/jobs".into(),
        "rmdir /opt/node/jobs".into(),
        format!("ln -s /opt/victim {job}"),
        format!("touch {job}"),
        format!("mkfifo {job}"),
        format!("mkdir -m 700 {job}; chown bob {job}"),
        format!("mkdir -m 750 {job}; chown ann {job}"),
        format!("mkdir -m 707 {job}; chown ann {job}"),
        format!("mkdir {job}; mount -t tmpfs -o uid=4201,mode=700 none {job}"),
    ];
    assert_start_refused_after_each(&made.each_ref().map(String::as_str), Stage::Directory);
}

/// Runs each script on its own host; a start must then fail at `stage` and change nothing.
fn assert_start_refused_after_each(scripts: &[&str], stage: Stage) {
    for script in scripts {
        let Some(host) = host() else { return };
        let before = host.job_dir(&start(ANN)).exists();
        host.sh(script);
        let there = host.job_dir(&start(ANN)).exists();
        let response = host.send(&start(ANN));
        assert_eq!(response.stage(), stage, "{script}: {response:?}");
        host.assert_nothing_started(&start(ANN));
        assert_eq!((before, host.job_dir(&start(ANN)).exists()), (false, there), "{script}");
        assert_eq!(fs::read_to_string(host.path("/opt/victim/file")).unwrap(), "precious\n");
    }
}

/// Runs dc-exec as dcd's user with `bytes` as input; returns exit code, output and error output.
fn run_with_raw_input(host: &DcExecTestHost, args: &[&str], bytes: &[u8]) -> (Option<i32>, Vec<u8>, String) {
    let all = [&host.enter_prefix()[..], &as_user(DC, DC), &["/opt/bin/dc-exec".to_owned()]].concat();
    let mut outcome = tempfile::tempfile().unwrap();
    let mut command = Command::new(&all[0]);
    command.args(&all[1..]).args(args).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.stderr(outcome.try_clone().unwrap()).spawn().unwrap();
    let _ = child.stdin.take().unwrap().write_all(bytes);
    let mut out = Vec::new();
    child.stdout.take().unwrap().read_to_end(&mut out).unwrap();
    if out.get(6) == Some(&2) {
        // dc-exec has become a starter by then, with an arbitrary lease.
        child.kill().unwrap();
    }
    let code = child.wait().unwrap().code();
    let mut stderr = String::new();
    outcome.rewind().unwrap();
    outcome.read_to_string(&mut stderr).unwrap();
    (code, out, stderr)
}

#[test]
fn malformed_requests_are_refused() {
    let Some(host) = host() else { return };
    let good = start(ANN).encode();
    let mut bad: Vec<Vec<u8>> =
        vec![vec![], good[..71].to_vec(), [&good[..], b"x"].concat(), vec![0; 1 << 16]];
    for (at, value) in [(0, b'X'), (4, 2), (6, 0), (6, 9), (7, 1), (12, 9), (64, 1)] {
        let mut other = good.clone();
        other[at] = value;
        bad.push(other);
    }
    // Requests of the other verbs, while the command line says start.
    bad.extend(DcExecVerb::ALL[2..].iter().map(|verb| request(*verb, ANN, 1).encode()));
    for bytes in bad {
        let (code, out, stderr) = run_with_raw_input(&host, &["start"], &bytes);
        assert_eq!((code, out.len(), out[7]), (Some(125), 256, Stage::Request as u8), "{stderr}");
        assert!(stderr.starts_with("dc-exec: request: ") && stderr.lines().count() == 1, "{stderr}");
    }
    assert!(!host.job_dir(&start(ANN)).exists());
}

/// Seeded random mutations of a start request: whatever is accepted starts a job of an ordinary user, never of root.
#[test]
fn mutated_requests_never_start_root_job() {
    let Some(host) = host() else { return };
    let seed = std::env::var("DC_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(1u64);
    println!("seed {seed}");
    let mut state = seed | 1;
    let mut random = move |below: usize| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state % below as u64) as usize
    };
    for _ in 0..300 {
        let mut bytes = DcExecRequest { first_lease_ms: 1, ..start(BOB) }.encode();
        for _ in 0..=random(3) {
            let at = random(bytes.len());
            bytes[at] = random(256) as u8;
        }
        if random(4) == 0 {
            bytes.truncate(random(bytes.len()));
        }
        let (code, out, stderr) = run_with_raw_input(&host, &["start"], &bytes);
        let read = DcExecRequest::decode(&bytes).ok().filter(|read| [ANN, BOB].contains(&read.uid));
        assert_eq!(read.is_some(), out.get(6) == Some(&2), "{bytes:?}: {code:?} {stderr}");
    }
    for entry in fs::read_dir(host.path("/opt/node/jobs")).unwrap() {
        use std::os::unix::fs::MetadataExt;
        assert!([ANN, BOB].contains(&entry.unwrap().metadata().unwrap().uid()));
    }
}

#[test]
fn missing_setuid_bit_is_reported() {
    let Some(host) = host() else { return };
    host.sh("chmod 750 /opt/bin/dc-exec");
    assert_eq!(host.send(&start(ANN)).stage(), Stage::Root);
}

#[test]
fn check_command_reports_installation_errors() {
    let Some(host) = host() else { return };
    let (code, out, stderr) = run_with_raw_input(&host, &["check"], b"");
    assert_eq!((code, &stderr[..]), (Some(0), ""));
    let text = String::from_utf8(out).unwrap();
    assert_eq!(text, "dc-exec: well: for user 4100, no control groups, no_new_privs set\n");
    host.sh("/opt/bin/dc-exec check");
    // A limit higher than the kernel allows anybody.
    host.configure("limit.nofile = unlimited\n");
    let (code, _, stderr) = run_with_raw_input(&host, &["check"], b"");
    assert_eq!(code, Some(125));
    assert_eq!(stderr, "dc-exec: resource limits: RLIMIT_NOFILE: Operation not permitted\n");
    host.configure("cgroup = /opt\n");
    let (code, _, stderr) = run_with_raw_input(&host, &["check"], b"");
    assert_eq!(code, Some(125));
    assert_eq!(stderr, "dc-exec: control group: /opt is not a control group of version 2\n");
    for args in [&[][..], &["start", "check"], &["serve"], &["-x"]] {
        let (code, _, stderr) = run_with_raw_input(&host, args, b"");
        assert!(code == Some(125) && stderr.starts_with("usage: "), "{args:?}");
    }
    assert_eq!(run_with_raw_input(&host, &["--version"], b"").0, Some(0));
}
