//! Makes every step fail from outside, by strace(1): nothing is started, and the step is reported.

use crate::harness::{ANN, DC, DcExecResponse, DcExecTestHost, host, start};
use dc_exec::{DcExecOutcome, DcExecRequest, Stage};
use std::fs;

/// Runs strace as root, so that a setuid program started by the user gets its rights.
fn strace(host: &DcExecTestHost, args: &[&str], request: &DcExecRequest) -> DcExecResponse {
    let fixed = ["/usr/bin/strace", "-qq", "-u", "dc", "-f"];
    let through: Vec<String> = fixed.iter().chain(args).map(|word| (*word).to_owned()).collect();
    host.send_through(&through, request, &[], None)
}

fn has_strace() -> bool {
    let there = fs::exists("/usr/bin/strace").unwrap();
    if !there {
        dc_test_support::skip!("strace(1) is not there");
    }
    there
}

/// The system calls to fail, how and at which occurrence, and the step that must be reported.
const FAULTS: &[(&str, &str, Stage)] = &[
    // Real failures.
    ("setresuid", "error=EPERM:when=1", Stage::Root),
    ("setresgid", "error=EPERM:when=1", Stage::Root),
    ("chdir", "error=EACCES:when=1", Stage::Root),
    ("openat2", "error=EACCES:when=1", Stage::Directory),
    ("mkdirat", "error=ENOSPC:when=1", Stage::Directory),
    ("fchmod", "error=EPERM:when=1", Stage::Directory),
    ("fchown", "error=EPERM:when=1", Stage::Directory),
    ("fsync", "error=EIO:when=1", Stage::Directory),
    ("setsid", "error=EPERM:when=1", Stage::ProcessSetup),
    ("keyctl", "error=EDQUOT:when=1", Stage::ProcessSetup),
    ("prlimit64", "error=EPERM:when=1+", Stage::Limits),
    ("setgroups", "error=EPERM:when=1", Stage::Groups),
    ("setresgid", "error=EPERM:when=2", Stage::Gid),
    ("setresuid", "error=EAGAIN:when=2", Stage::Uid),
    ("getresuid", "error=EFAULT:when=1", Stage::Verify),
    ("getresgid", "error=EFAULT:when=1", Stage::Verify),
    ("getgroups", "error=EFAULT:when=1", Stage::Verify),
    ("capset", "error=EPERM:when=1", Stage::Capabilities),
    ("capget", "error=EFAULT:when=1", Stage::Capabilities),
    ("prctl", "error=EINVAL:when=1", Stage::Capabilities),
    ("prctl", "error=EINVAL:when=2", Stage::NoNewPrivs),
    ("prctl", "error=EINVAL:when=3", Stage::NoNewPrivs),
    ("prctl", "error=EINVAL:when=4", Stage::Descriptors),
    ("dup2,dup3", "error=EBADF:when=1", Stage::Descriptors),
    ("close_range", "error=EPERM:when=1", Stage::Descriptors),
    ("close_range", "error=EPERM:when=2", Stage::Descriptors),
    // Without the call, and without a list of descriptors.
    ("close_range,getdents64", "error=ENOSYS", Stage::Descriptors),
    ("execveat", "error=ENOMEM:when=1", Stage::Exec),
    // Calls that report success but do nothing: only the later verification notices.
    ("setgroups", "retval=0:when=1", Stage::Verify),
    ("setresgid", "retval=0:when=2", Stage::Verify),
    ("setresuid", "retval=0:when=2", Stage::Verify),
    ("setuid", "retval=0:when=1", Stage::Verify),
    ("prctl", "retval=0:when=2", Stage::NoNewPrivs),
    ("fchown", "retval=0:when=1", Stage::Directory),
];

#[test]
fn failed_step_is_reported_and_nothing_starts() {
    if !has_strace() {
        return;
    }
    let mut seen = Vec::new();
    for (calls, fault, stage) in FAULTS {
        let Some(host) = host() else { return };
        host.configure("limit.core = 0\n");
        let inject = format!("inject={calls}:{fault}");
        let response = strace(&host, &["-o", "/dev/null", "-e", &inject], &start(ANN));
        let DcExecOutcome::Refused { stage: outcome, .. } = &response.outcome else {
            panic!("{inject}: {response:?}")
        };
        assert_eq!(outcome, stage, "{inject}: {response:?}");
        host.assert_nothing_started(&start(ANN));
        seen.push(*stage);
    }
    println!("trust: dc-exec, steps made to fail: {} of a start", FAULTS.len());
    let of_start = Stage::ALL.iter().take_while(|stage| **stage != Stage::Kill);
    // Steps about the caller and the request's permission are tested in another file.
    let elsewhere =
        [Stage::Config, Stage::Caller, Stage::Request, Stage::Account, Stage::Starter, Stage::Cgroup];
    for stage in of_start.filter(|stage| !elsewhere.contains(stage)) {
        assert!(seen.contains(stage), "{stage:?} was never made to fail");
    }
}

#[test]
fn job_lifecycle_works_with_linux_4_18_syscalls() {
    use dc_exec::DcExecVerb;
    use nix::libc::{SIGKILL, SIGSTOP};
    use std::os::fd::AsFd;
    let (true, Some(host), Some(top)) = (has_strace(), host(), crate::harness::cgroup2()) else { return };
    let parent = format!("{top}/dc-exec-old-{}", std::process::id());
    fs::create_dir(&parent).unwrap();
    host.configure(&format!("cgroup = {parent}\n"));
    let (response, _) = host.start(&start(ANN));
    let state = || fs::read_to_string(format!("/proc/{}/stat", response.pid)).unwrap();
    let kill = |uid, signal| DcExecRequest { signal, ..crate::harness::request(DcExecVerb::Kill, uid, 1) };

    let old =
        "/usr/bin/strace -qq -u dc -o /dev/null -e inject=openat2,close_range,pidfd_send_signal:error=ENOSYS";
    let old: Vec<String> = old.split(' ').map(str::to_owned).collect();
    let process = fs::File::open(format!("/proc/{}", response.pid)).unwrap();
    let stop = |uid| host.send_through(&old, &kill(uid, SIGSTOP), &[], Some(process.as_fd()));
    assert!(stop(crate::harness::BOB).text().contains("not permitted"));
    assert!(matches!(stop(ANN).outcome, DcExecOutcome::Done(None)));
    crate::harness::wait_until("the stop", || state().contains(") T").then_some(()));

    // The first openat2 opens the job's group, the second cgroup.kill.
    let without = ["-o", "/dev/null", "-e", "inject=openat2:error=ENOENT:when=2"];
    let killed = strace(&host, &without, &kill(ANN, SIGKILL));
    assert!(matches!(killed.outcome, DcExecOutcome::Done(None)) && state().contains(") Z"), "{killed:?}");
    let removed = host.send_through(&old, &crate::harness::request(DcExecVerb::Remove, ANN, 1), &[], None);
    assert!(matches!(removed.outcome, DcExecOutcome::Done(None)), "{removed:?}");
    fs::remove_dir(&parent).unwrap();
}

#[test]
fn start_succeeds_after_kill_at_any_syscall() {
    if !has_strace() {
        return;
    }
    let Some(host) = host() else { return };
    let calls = "mkdirat openat2 fchmod fchown fsync setsid keyctl setgroups setresgid setresuid capset prctl dup2 dup3 \
         close_range write execveat";
    let mut job = 0u8;
    for call in calls.split(' ').filter(|call| !call.is_empty()) {
        for at in 1.. {
            job += 1;
            let request = DcExecRequest { job: [job; 16], first_lease_ms: 1, ..start(ANN) };
            let inject = format!("inject={call}:signal=KILL:when={at}");
            let response = strace(&host, &["-o", "/dev/null", "-e", &inject], &request);
            if matches!(response.outcome, DcExecOutcome::Started) {
                // The call was not made this often; or it was the exec, which the signal follows.
                break;
            }
            assert!(matches!(response.outcome, DcExecOutcome::NoReply), "{inject}: {response:?}");
            host.assert_nothing_started(&request);
            let again = host.send(&request);
            assert!(matches!(again.outcome, DcExecOutcome::Started), "{inject}, then {again:?}");
        }
    }
    println!("trust: dc-exec, killed at a call of a start: {job} times");
    assert!(job > 30, "only {job} calls");
}

#[test]
fn privileges_are_dropped_in_fixed_order() {
    if !has_strace() {
        return;
    }
    let Some(host) = host() else { return };
    host.configure("limit.core = 0\n");
    let calls = "trace=setsid,prlimit64,setgroups,setresgid,setresuid,getresuid,getresgid,getgroups,setuid,capset,prctl,\
         close_range,execveat";
    let request = DcExecRequest { first_lease_ms: 1, ..start(ANN) };
    let response = strace(&host, &["-o", "/opt/trace", "-e", calls], &request);
    assert!(matches!(response.outcome, DcExecOutcome::Started), "{response:?}");
    host.probe_report(&request);
    let text = crate::harness::wait_until("the trace", || {
        fs::read_to_string(host.path("/opt/trace")).ok().filter(|text| text.contains("execveat("))
    });
    let lines: Vec<_> =
        text.lines().filter_map(|line| line.split_once(' ')).map(|(_, call)| call.trim()).collect();
    let user = format!("{ANN}, {ANN}, {ANN}");
    let expected = [
        "setresuid(0, 0, 0)",
        "setresgid(0, 0, 0)",
        "setsid()",
        "prlimit64(0, RLIMIT_CORE",
        "setgroups(3, [4201, ",
        &format!("setresgid({user})"),
        &format!("setresuid({user})"),
        "getresuid(",
        "getresgid(",
        "getgroups(",
        "setuid(0)",
        "prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_CLEAR_ALL",
        "capset(",
        "prctl(PR_SET_NO_NEW_PRIVS, 1",
        "prctl(PR_GET_NO_NEW_PRIVS",
        "prctl(PR_SET_DUMPABLE, SUID_DUMP_DISABLE)",
        "close_range(3, 4294967295, CLOSE_RANGE_CLOEXEC)",
        "execveat(",
    ];
    let mut rest = &lines[..];
    for call in expected {
        let at = rest.iter().position(|line| line.starts_with(call));
        let at = at.unwrap_or_else(|| panic!("no {call} after what comes before it:\n{text}"));
        rest = &rest[at + 1..];
    }
    let root: Vec<_> = lines.iter().filter(|line| line.starts_with("setuid(0)")).collect();
    assert!(root.len() == 1 && root[0].contains("= -1 EPERM"), "{root:?}");
    assert_eq!(lines.iter().filter(|line| line.starts_with("setgroups(")).count(), 1, "{DC}: {text}");
}
