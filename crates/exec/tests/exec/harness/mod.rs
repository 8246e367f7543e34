//! A test host for dc-exec: a private mount namespace with accounts, configuration, an installed dc-exec and a stand-in
//! for the starter. The host is invisible outside and ends with the test. Only root can create one.

#![allow(dead_code)] // Each test file uses some of it.

use dc_exec::{DcExecCall, DcExecOutcome, DcExecRequest, DcExecVerb, Stage};
use std::ffi::CString;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub const DC: u32 = 4100;
pub const ANN: u32 = 4201;
pub const BOB: u32 = 4202;
/// A user whose primary group is root's.
pub const ZED: u32 = 4203;

const SETUP_SCRIPT: &str = r#"
umask 022
work=$1 program=$2 probe=$3
cp /etc/ld.so.cache "$work/" 2>/dev/null || :
mount -t tmpfs -o mode=755 none /etc
cp "$work/ld.so.cache" /etc/ 2>/dev/null || :
mkdir /etc/dc
cat >/etc/passwd <<'X'
root:x:0:0:root:/root:/bin/sh
low:x:500:500::/:/bin/sh
dc:x:4100:4100::/:/usr/sbin/nologin
ann:x:4201:4201::/home/ann:/bin/dash
bob:x:4202:4202::/home/bob:/bin/sh
zed:x:4203:0::/:/bin/sh
nobody:x:65534:65534::/:/bin/sh
X
cat >/etc/group <<'X'
root:x:0:
dc:x:4100:
ann:x:4201:
bob:x:4202:
hpc:x:4300:ann,bob
guests:x:4301:bob
extra:x:4302:ann
X
printf 'passwd: files\ngroup: files\n' >/etc/nsswitch.conf
# The build may lie under /opt.
exec 3<"$program" 4<"$probe"
mount -t tmpfs -o mode=755 none /opt
mkdir -p /opt/bin /opt/node/jobs /opt/victim
cat <&3 >/opt/bin/dc-exec
cat <&4 >/opt/bin/dc-starter
exec 3<&- 4<&-
chown 0:4100 /opt/bin/dc-exec /opt/node/jobs
chown 4100:4100 /opt/node
chmod 4750 /opt/bin/dc-exec
chmod 755 /opt/bin/dc-starter
chmod 711 /opt/node
chmod 751 /opt/node/jobs
echo precious >/opt/victim/file
printf 'caller = dc\nstarter = /opt/bin/dc-starter\njobs = /opt/node/jobs\n' >/etc/dc/exec.conf
echo ready
exec sleep 600
"#;

pub struct DcExecTestHost {
    namespace_holder: Child,
    started: std::cell::RefCell<Vec<nix::unistd::Pid>>,
    _work: tempfile::TempDir,
}

impl Drop for DcExecTestHost {
    fn drop(&mut self) {
        for pid in self.started.borrow().iter() {
            let _ = nix::sys::signal::kill(*pid, nix::sys::signal::Signal::SIGKILL);
            let _ = nix::sys::wait::waitpid(*pid, None);
        }
        let _ = self.namespace_holder.kill();
        let _ = self.namespace_holder.wait();
    }
}

/// Creates a test host; without root, reports a skip and returns `None`.
pub fn host() -> Option<DcExecTestHost> {
    if !nix::unistd::geteuid().is_root() {
        dc_test_support::skip!("only root can make a host with accounts of its own and a setuid program");
        return None;
    }
    let work = tempfile::tempdir().unwrap();
    let program = Path::new(env!("CARGO_BIN_EXE_dc-exec"));
    let probe = probe(program.parent().unwrap());
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation", "private", "sh", "-euc", SETUP_SCRIPT, "sh"]);
    command.arg(work.path()).args([program, &probe]).stdout(Stdio::piped()).stdin(Stdio::null());
    let mut namespace_holder = command.spawn().unwrap();
    let mut line = String::new();
    BufReader::new(namespace_holder.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "ready\n", "the host could not be made");
    Some(DcExecTestHost { namespace_holder, started: Default::default(), _work: work })
}

/// The stand-in for the starter. cargo builds it with the tests where all of them are built, else it is built here.
fn probe(directory: &Path) -> PathBuf {
    let probe = directory.join("examples/probe");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/probe.rs");
    let made = |path: &Path| fs::metadata(path).and_then(|file| file.modified()).ok();
    if made(&probe) < made(&source) {
        let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let profile = if directory.ends_with("debug") { "dev" } else { "release" };
        let mut command = Command::new(cargo);
        command.env_remove("CARGO_MANIFEST_DIR"); // This test's; build scripts depend on it.
        command.args([
            "build",
            "--locked",
            "--quiet",
            "-p",
            "dc-exec",
            "--example",
            "probe",
            "--profile",
            profile,
        ]);
        command.arg("--target-dir").arg(directory.parent().unwrap()).current_dir(env!("CARGO_MANIFEST_DIR"));
        assert!(command.status().unwrap().success(), "{command:?}");
    }
    probe
}

/// The outcome of a request.
#[derive(Debug)]
pub struct DcExecResponse {
    pub outcome: DcExecOutcome,
    /// The pid of dc-exec, which is not reaped if it became the starter.
    pub pid: nix::unistd::Pid,
}

impl DcExecResponse {
    pub fn stage(&self) -> Stage {
        match &self.outcome {
            DcExecOutcome::Refused { stage, .. } => *stage,
            other => panic!("it was not refused: {other:?}"),
        }
    }

    pub fn text(&self) -> &str {
        match &self.outcome {
            DcExecOutcome::Refused { text, .. } => text,
            other => panic!("it was not refused: {other:?}"),
        }
    }
}

impl DcExecTestHost {
    /// Translates a path inside the test host into one for this process.
    pub fn path(&self, path: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root{path}", self.namespace_holder.id()))
    }

    pub fn job_dir(&self, request: &DcExecRequest) -> PathBuf {
        self.path("/opt/node/jobs").join(request.job_uuid_text())
    }

    /// The command prefix that runs a program inside the test host.
    pub fn enter_prefix(&self) -> Vec<String> {
        let namespace = format!("--mount=/proc/{}/ns/mnt", self.namespace_holder.id());
        ["/usr/bin/nsenter".to_owned(), namespace, "--".into()].to_vec()
    }

    /// Runs a script as root.
    pub fn sh(&self, script: &str) {
        let args = self.enter_prefix();
        let output = Command::new(&args[0]).args(&args[1..]).args(["sh", "-euc", script]).output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// A process that runs a script as root.
    pub fn spawn_sh(&self, script: &str, user: Option<u32>) -> Child {
        let args = self.enter_prefix();
        let mut command = Command::new(&args[0]);
        command.args(&args[1..]);
        if let Some(user) = user {
            command.args(as_user(user, user));
        }
        command.args(["sh", "-uc", script]).stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap()
    }

    /// Adds lines to the configuration.
    pub fn configure(&self, lines: &str) {
        let path = self.path("/etc/dc/exec.conf");
        let text = fs::read_to_string(&path).unwrap() + lines;
        fs::write(path, text).unwrap();
    }

    pub fn send(&self, request: &DcExecRequest) -> DcExecResponse {
        self.send_as(request, DC)
    }

    /// Sends a request as another user, who is allowed to execute the file.
    pub fn send_as(&self, request: &DcExecRequest, user: u32) -> DcExecResponse {
        self.send_through(&as_user(user, DC), request, &[], None)
    }

    /// Sends a request through the command prefix `through`, with variables and a pidfd.
    pub fn send_through(
        &self,
        through: &[String],
        request: &DcExecRequest,
        variables: &[String],
        pidfd: Option<BorrowedFd<'_>>,
    ) -> DcExecResponse {
        let program = ["/opt/bin/dc-exec".to_owned(), request.verb.as_str().to_owned()];
        let args = [&self.enter_prefix()[..], through, &program].concat();
        let args: Vec<_> = args.into_iter().map(|word| CString::new(word).unwrap()).collect();
        let mut variables: Vec<_> =
            variables.iter().map(|word| CString::new(word.as_str()).unwrap()).collect();
        variables.push(c"PATH=/usr/sbin:/usr/bin:/sbin:/bin".to_owned());
        let stderr = File::options().write(true).open("/dev/null").unwrap();
        let asked = DcExecCall::spawn(&args, &variables, request, stderr.as_fd(), pidfd).unwrap();
        let pid = asked.pid;
        let outcome = asked.wait().unwrap();
        if matches!(outcome, DcExecOutcome::Started) {
            self.started.borrow_mut().push(pid);
        } else {
            nix::sys::wait::waitpid(pid, None).unwrap();
        }
        DcExecResponse { outcome, pid }
    }

    /// Starts a job, and waits until its stand-in starter has written its report.
    pub fn start(&self, request: &DcExecRequest) -> (DcExecResponse, ProbeReport) {
        let response = self.send(request);
        assert!(matches!(response.outcome, DcExecOutcome::Started), "{response:?}");
        (response, self.probe_report(request))
    }

    pub fn probe_report(&self, request: &DcExecRequest) -> ProbeReport {
        let path = self.job_dir(request).join("seen");
        let text = wait_until("the starter to tell", || fs::read_to_string(&path).ok());
        ProbeReport(text.lines().map(str::to_owned).collect())
    }

    /// Checks that no starter ever ran.
    pub fn assert_nothing_started(&self, request: &DcExecRequest) {
        assert!(!self.job_dir(request).join("seen").exists());
    }
}

pub struct ProbeReport(pub Vec<String>);

impl ProbeReport {
    /// The rest of each line that starts with `prefix`.
    pub fn values(&self, prefix: &str) -> Vec<&str> {
        let lines = self.0.iter();
        lines.filter_map(|line| line.strip_prefix(prefix)).map(str::trim).collect()
    }

    pub fn single_value(&self, prefix: &str) -> &str {
        let all = self.values(prefix);
        assert_eq!(all.len(), 1, "{prefix}: {all:?}");
        all[0]
    }
}

/// The command prefix that switches to a user without supplementary groups.
pub fn as_user(user: u32, group: u32) -> Vec<String> {
    let args = format!("/usr/bin/setpriv --reuid {user} --regid {group} --clear-groups --");
    args.split(' ').map(str::to_owned).collect()
}

/// A start request for a user, whose starter ends by itself after a while.
pub fn start(uid: u32) -> DcExecRequest {
    DcExecRequest { first_lease_ms: 20_000, ..request(DcExecVerb::Start, uid, 1) }
}

pub fn request(verb: DcExecVerb, uid: u32, job: u8) -> DcExecRequest {
    DcExecRequest::new(verb, uid, [job; 16])
}

pub fn wait_until<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        if let Some(found) = ask() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// The version 2 hierarchy, where it is mounted.
pub fn cgroup2() -> Option<String> {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
    let mount = mounts
        .lines()
        .map(|line| line.split(' ').collect::<Vec<_>>())
        .find(|args| args[2] == "cgroup2" && args[3].starts_with("rw"));
    if mount.is_none() {
        dc_test_support::skip!("no control groups of version 2 that can be written");
    }
    mount.map(|args| args[1].to_owned())
}
