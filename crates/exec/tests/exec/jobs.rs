//! Tests of dcd's requests for a running job: files, connections, signals and removal; also while a hostile user swaps
//! names that are being checked.

use crate::harness::{ANN, BOB, DcExecTestHost, host, request, start};
use dc_exec::{DcExecOutcome, DcExecRequest, DcExecVerb, Stage};
use nix::libc::{SIGCONT, SIGKILL, SIGSTOP, SIGTERM};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use std::fs::{self, File};
use std::io::Read;
use std::os::fd::{AsFd, FromRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::Child;
use std::time::{Duration, Instant};

fn open_request(name: &str) -> DcExecRequest {
    DcExecRequest { name: name.into(), ..request(DcExecVerb::Open, ANN, 1) }
}

/// A host with a job of ann's.
fn host_with_job() -> Option<(DcExecTestHost, crate::harness::DcExecResponse)> {
    let host = host()?;
    let (response, _) = host.start(&start(ANN));
    Some((host, response))
}

/// Runs a script as ann in the directory of ann's job.
fn as_ann(host: &DcExecTestHost, script: &str) {
    let dir = format!("/opt/node/jobs/{}", start(ANN).job_uuid_text());
    host.sh(&format!("cd {dir}; setpriv --reuid {ANN} --regid {ANN} --clear-groups -- sh -euc '{script}'"));
}

#[test]
fn open_returns_descriptor_of_job_file() {
    let Some((host, _)) = host_with_job() else { return };
    as_ann(&host, "umask 077; mkdir -p result; echo 42 >result/a.result");
    let DcExecOutcome::Done(Some(file)) = host.send(&open_request("result/a.result")).outcome else {
        panic!()
    };
    let mut text = String::new();
    File::from(file).read_to_string(&mut text).unwrap();
    assert_eq!(text, "42\n");
}

#[test]
fn open_rejects_links_special_and_foreign_files() {
    let Some((host, _)) = host_with_job() else { return };
    as_ann(
        &host,
        "mkdir d; ln -s /opt/victim/file link; ln -s /opt/victim dlink; mkfifo fifo; echo x >one; ln one two; \
         ln -s d/../one inner; chmod 000 d",
    );
    host.sh(&format!("echo x >/opt/node/jobs/{}/roots", start(ANN).job_uuid_text()));
    host.sh(&format!("chmod 644 /opt/node/jobs/{}/roots", start(ANN).job_uuid_text()));
    for name in
        ["link", "dlink/file", "fifo", "one", "two", "inner", "d", "d/x", "starter.sock", "nothing", "roots"]
    {
        assert_eq!(host.send(&open_request(name)).stage(), Stage::Open, "{name}");
    }
    let another = DcExecRequest { name: "seen".into(), ..request(DcExecVerb::Open, BOB, 1) };
    assert_eq!(host.send(&another).stage(), Stage::Directory);
    let none = DcExecRequest { name: "seen".into(), ..request(DcExecVerb::Open, ANN, 9) };
    assert_eq!(host.send(&none).stage(), Stage::Directory);
}

#[test]
fn connect_returns_socket_to_starter() {
    let Some((host, response)) = host_with_job() else { return };
    let outcome = host.send(&request(DcExecVerb::Connect, ANN, 1)).outcome;
    let DcExecOutcome::Done(Some(fd)) = outcome else { panic!("{outcome:?}") };
    let mut stream = UnixStream::from(fd);
    let mut hello = [0; 5];
    stream.read_exact(&mut hello).unwrap();
    assert_eq!(&hello, b"hello");
    let peer = getsockopt(&stream, PeerCredentials).unwrap();
    assert_eq!((peer.uid(), peer.pid()), (ANN, response.pid.as_raw()));
}

#[test]
fn connect_rejects_anything_but_starter_socket() {
    let Some((host, _)) = host_with_job() else { return };
    // Another user's socket, by a link; a file; a socket on which nothing listens.
    let python = "import socket,os\ns=socket.socket(socket.AF_UNIX); s.bind(\"/opt/victim/s\"); s.listen()\nos.fork() or os.execvp(\"sleep\",[\"sleep\",\"1\"])";
    host.sh(&format!("python3 -c '{python}' >/dev/null 2>&1; chmod 777 /opt/victim/s"));
    for script in [
        "rm starter.sock; ln -s /opt/victim/s starter.sock",
        "rm starter.sock; echo >starter.sock",
        "rm starter.sock",
    ] {
        as_ann(&host, script);
        assert_eq!(host.send(&request(DcExecVerb::Connect, ANN, 1)).stage(), Stage::Connect, "{script}");
    }
}

fn pidfd(pid: i32) -> OwnedFd {
    #[allow(unsafe_code)]
    // SAFETY: the kernel makes a new descriptor, which nothing else owns.
    unsafe {
        let fd = nix::libc::syscall(nix::libc::SYS_pidfd_open, pid, 0);
        assert!(fd >= 0);
        OwnedFd::from_raw_fd(fd as i32)
    }
}

fn state(pid: i32) -> char {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    stat.rsplit_once(") ").unwrap().1.chars().next().unwrap()
}

#[test]
fn kill_signals_process_as_job_user() {
    let Some((host, response)) = host_with_job() else { return };
    let pid = response.pid.as_raw();
    let fd = pidfd(pid);
    let kill = |uid: u32, signal: i32| {
        let asked = DcExecRequest { signal, ..request(DcExecVerb::Kill, uid, 1) };
        host.send_through(
            &crate::harness::as_user(crate::harness::DC, crate::harness::DC),
            &asked,
            &[],
            Some(fd.as_fd()),
        )
    };
    let refused = kill(BOB, SIGKILL);
    assert_eq!(refused.stage(), Stage::Kill);
    assert!(refused.text().contains("not permitted"), "{refused:?}");
    for (signal, expected) in [(SIGSTOP, 'T'), (SIGCONT, 'S'), (SIGTERM, 'Z')] {
        let response = kill(ANN, signal);
        assert!(matches!(response.outcome, DcExecOutcome::Done(None)), "{response:?}");
        crate::harness::wait_until("the signal to be seen", || (state(pid) == expected).then_some(()));
    }
    // The process has ended: killing it again succeeds.
    let again = kill(ANN, SIGKILL);
    assert!(matches!(again.outcome, DcExecOutcome::Done(None)), "{again:?}");
}

#[test]
fn kill_requires_pidfd_of_users_process() {
    let Some((host, _)) = host_with_job() else { return };
    let asked = DcExecRequest { signal: SIGKILL, ..request(DcExecVerb::Kill, ANN, 1) };
    let nothing = host.send(&asked);
    assert!(nothing.text().contains("no pidfd"), "{nothing:?}");
    let file = File::open("/dev/null").unwrap();
    let through = crate::harness::as_user(crate::harness::DC, crate::harness::DC);
    let other = host.send_through(&through, &asked, &[], Some(file.as_fd()));
    assert_eq!(other.stage(), Stage::Kill);
    // Root's own process: the kernel refuses the user.
    let roots = pidfd(std::process::id() as i32);
    assert_eq!(host.send_through(&through, &asked, &[], Some(roots.as_fd())).stage(), Stage::Kill);
}

#[test]
fn remove_deletes_whole_job_directory() {
    let Some((host, _)) = host_with_job() else { return };
    as_ann(
        &host,
        "mkdir -p a/b/c; echo >a/b/f; ln -s /opt/victim v; ln -s . self; mkdir shut; touch shut/f; chmod 000 shut; \
         mkfifo p; python3 -c \"import os\nfor i in range(3000): os.mkdir(chr(100)); os.chdir(chr(100))\"",
    );
    as_ann(&host, "i=0; while [ $i -lt 300 ]; do : >a/$i; i=$((i+1)); done");
    for _ in 0..2 {
        let response = host.send(&request(DcExecVerb::Remove, ANN, 1));
        assert!(matches!(response.outcome, DcExecOutcome::Done(None)), "{response:?}");
        assert!(!host.job_dir(&start(ANN)).exists());
        assert_eq!(fs::read_to_string(host.path("/opt/victim/file")).unwrap(), "precious\n");
    }
}

#[test]
fn remove_rejects_foreign_directory_and_symlink() {
    let Some((host, _)) = host_with_job() else { return };
    assert_eq!(host.send(&request(DcExecVerb::Remove, BOB, 1)).stage(), Stage::Directory);
    assert!(host.job_dir(&start(ANN)).join("seen").exists());
    // Files that the user cannot remove stay, and are reported.
    host.sh(&format!(
        "mkdir -p /opt/node/jobs/{0}/r/x; touch /opt/node/jobs/{0}/r/x/y",
        start(ANN).job_uuid_text()
    ));
    assert_eq!(host.send(&request(DcExecVerb::Remove, ANN, 1)).stage(), Stage::Remove);
    let job = request(DcExecVerb::Remove, ANN, 2).job_uuid_text();
    host.sh(&format!("ln -s /opt/victim /opt/node/jobs/{job}"));
    assert_eq!(host.send(&request(DcExecVerb::Remove, ANN, 2)).stage(), Stage::Directory);
    assert!(host.path("/opt/victim/file").exists());
}

/// A script that keeps swapping a directory with a link to the victim until it is stopped; then prints how often.
const SWAPPER_SCRIPT: &str = r#"
import os, signal
n = 0
def end(*_):
    print(n, flush=True)
    os._exit(0)
signal.signal(signal.SIGTERM, end)
def maybe(call, *args):
    try: call(*args)
    except OSError: pass
def fill():
    os.mkdir("SWAPPED", 0o700)
    with open("SWAPPED/file", "w") as f: f.write("swapped\n")
while True:
    try:
        os.chdir("DIRECTORY")
        os.symlink("/opt/victim", "l")
        os.rename("SWAPPED", "d")
        os.rename("l", "SWAPPED")
        os.rename("SWAPPED", "l")
        os.rename("d", "SWAPPED")
        os.unlink("l")
        n += 2
    except OSError:
        maybe(os.unlink, "l")
        maybe(os.rename, "d", "SWAPPED")
        maybe(fill)
"#;

struct SymlinkSwapper(Child);

impl SymlinkSwapper {
    fn start(host: &DcExecTestHost, directory: &str, swapped: &str, user: Option<u32>) -> Self {
        let script = SWAPPER_SCRIPT.replace("DIRECTORY", directory).replace("SWAPPED", swapped);
        let script = format!("exec python3 -c '{script}'");
        Self(host.spawn_sh(&script, user))
    }
}

impl SymlinkSwapper {
    /// Stops the swapper; returns how often it swapped.
    fn stop(mut self) -> u64 {
        let pid = nix::unistd::Pid::from_raw(self.0.id() as i32);
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).unwrap();
        let mut stderr = String::new();
        self.0.stdout.take().unwrap().read_to_string(&mut stderr).unwrap();
        stderr.trim().parse().unwrap()
    }
}

impl Drop for SymlinkSwapper {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn assert_victim_untouched(host: &DcExecTestHost) {
    use std::os::unix::fs::MetadataExt;
    let (dir, file) = (host.path("/opt/victim"), host.path("/opt/victim/file"));
    assert_eq!(fs::read_to_string(&file).unwrap(), "precious\n");
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    let (dir, file) = (fs::metadata(dir).unwrap(), fs::metadata(file).unwrap());
    assert_eq!([dir.uid(), dir.mode() & 0o777, file.uid(), file.mode() & 0o777], [0, 0o755, 0, 0o644]);
}

/// Repeats `round` for a few seconds, or `DC_ROUNDS` times.
fn run_rounds(mut round: impl FnMut()) -> u64 {
    let expected = std::env::var("DC_ROUNDS").ok().and_then(|text| text.parse().ok());
    let (begin, mut count) = (Instant::now(), 0);
    while expected.map_or(count < 20 || begin.elapsed() < Duration::from_secs(3), |expected| count < expected)
    {
        round();
        count += 1;
    }
    count
}

#[test]
fn symlink_race_cannot_redirect_open_or_remove() {
    let Some((host, _)) = host_with_job() else { return };
    let job = format!("/opt/node/jobs/{}", start(ANN).job_uuid_text());
    as_ann(&host, "mkdir result; echo swapped >result/file");
    let swapper = SymlinkSwapper::start(&host, &job, "result", Some(ANN));
    let (mut opened, mut removed) = (0, 0);
    let count = run_rounds(|| {
        if let DcExecOutcome::Done(Some(file)) = host.send(&open_request("result/file")).outcome {
            let mut text = String::new();
            File::from(file).read_to_string(&mut text).unwrap();
            assert!(["swapped\n", ""].contains(&&text[..]), "{text}");
            opened += 1;
        }
        if matches!(host.send(&request(DcExecVerb::Remove, ANN, 1)).outcome, DcExecOutcome::Done(_)) {
            removed += 1;
            let again = host.send(&DcExecRequest { first_lease_ms: 1, ..start(ANN) });
            assert!(matches!(again.outcome, DcExecOutcome::Started), "{again:?}");
        }
        assert_victim_untouched(&host);
    });
    let swaps = swapper.stop();
    println!(
        "trust: dc-exec, swaps by a user: {swaps}, in {count} rounds, {opened} opened, {removed} removed"
    );
    assert!(swaps > 1000 && opened > 0 && removed > 0, "{swaps} swaps, {opened} opened, {removed} removed");
}

/// Safe even if somebody could swap the job's directory itself, which only root can.
#[test]
fn swapping_job_directory_cannot_redirect_requests() {
    let Some((host, _)) = host_with_job() else { return };
    let job = start(ANN).job_uuid_text();
    let swapper = SymlinkSwapper::start(&host, "/opt/node/jobs", &job, None);
    let mut outcome = [0u32; 2];
    let count = run_rounds(|| {
        for verb in [DcExecVerb::Start, DcExecVerb::Open, DcExecVerb::Remove] {
            let name = if verb == DcExecVerb::Open { "file" } else { "" };
            let first_lease_ms = u32::from(verb == DcExecVerb::Start);
            let asked = DcExecRequest { name: name.into(), first_lease_ms, ..request(verb, ANN, 1) };
            let refused = matches!(host.send(&asked).outcome, DcExecOutcome::Refused { .. });
            outcome[usize::from(refused)] += 1;
        }
        assert_victim_untouched(&host);
    });
    let swaps = swapper.stop();
    println!(
        "trust: dc-exec, swaps by root: {swaps}, in {count} rounds, {} done, {} refused",
        outcome[0], outcome[1]
    );
    assert!(outcome[1] > 0, "nothing was ever refused: was anything swapped?");
}
