//! Tests of the launcher alone, without the starter.

use super::*;
use crate::process::syscalls::{ProcessTermination, WaitTarget, peek_exited_child, reap};
use nix::errno::Errno;
use std::fs::File;
use std::os::fd::AsFd;

struct LaunchFixture {
    argv: Vec<CString>,
    cpus: CpuSet,
    mask: SigSet,
    null: File,
}

impl LaunchFixture {
    fn new(argv: &[&CStr]) -> Self {
        let argv = argv.iter().map(|arg| (*arg).to_owned()).collect();
        Self { argv, cpus: CpuSet::new(), mask: SigSet::empty(), null: File::create("/dev/null").unwrap() }
    }

    fn plan<'a>(&'a self, program: &'a CStr) -> ProcessLaunchPlan<'a> {
        ProcessLaunchPlan {
            program,
            argv: [&self.argv, &[]],
            env: [&[], &[]],
            pid_variable: None,
            cwd: None,
            cpus: &self.cpus,
            numa: None,
            stdin: None,
            stdout: self.null.as_fd(),
            stderr: self.null.as_fd(),
            signal_mask: &self.mask,
            files_max: None,
            pmi: None,
            cgroup_join_files: &[],
        }
    }
}

fn wait_for_exit(pid: Pid) -> ProcessTermination {
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(20);
    while peek_exited_child(WaitTarget::Pid(pid)).unwrap().is_none() {
        assert!(std::time::Instant::now() < deadline, "the rank does not end");
        std::thread::yield_now();
    }
    reap(WaitTarget::Pid(pid)).unwrap().unwrap().1
}

#[test]
fn script_without_shebang_runs_in_shell() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let script = dir.path().join("kernel");
    std::fs::write(&script, "test \"$1\" = one && test \"$#\" = 2 && exit 23\n").unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    let program = CString::new(script.to_str().unwrap()).unwrap();
    let fixture = LaunchFixture::new(&[c"kernel", c"one", c"two words"]);
    let launched = ProcessLauncher::new().unwrap().launch(&fixture.plan(&program)).unwrap();
    assert_eq!(wait_for_exit(launched.pid), ProcessTermination::Exited(23));
}

#[test]
fn launch_error_names_failed_stage() {
    let mut launcher = ProcessLauncher::new().unwrap();
    let mut fixture = LaunchFixture::new(&[c"true"]);
    let refused = |stage, errno: Errno| Err(ProcessLaunchError { stage, errno: errno as i32 });
    let plan = |fixture: &LaunchFixture, launcher: &mut ProcessLauncher| {
        launcher.launch(&fixture.plan(c"/bin/true"))
    };
    assert_eq!(launcher.launch(&fixture.plan(c"/nowhere/true")), refused(LaunchStage::Exec, Errno::ENOENT));
    assert_eq!(
        launcher.launch(&ProcessLaunchPlan { cwd: Some(c"/nowhere"), ..fixture.plan(c"/bin/true") }),
        refused(LaunchStage::Directory, Errno::ENOENT)
    );
    assert_eq!(
        launcher.launch(&ProcessLaunchPlan {
            numa: Some(crate::launch::MemoryPolicy::Prefer(1 << 20)),
            ..fixture.plan(c"/bin/true")
        }),
        refused(LaunchStage::Memory, Errno::EINVAL)
    );
    fixture.cpus = CpuSet::from_iter([60_000]);
    assert_eq!(plan(&fixture, &mut launcher), refused(LaunchStage::Affinity, Errno::EINVAL));
    fixture.cpus = CpuSet::new();
    let launched = plan(&fixture, &mut launcher).unwrap();
    assert_eq!(launched.bound_cpus, None);
    assert_eq!(
        wait_for_exit(launched.pid),
        ProcessTermination::Exited(0),
        "the launcher serves on after refusals"
    );
}

/// A node number without memory: the kernel refuses to prefer it.
#[test]
fn memoryless_numa_node_keeps_default_policy() {
    let memory = std::fs::read_to_string("/sys/devices/system/node/has_memory").unwrap_or_default();
    let with = CpuSet::parse(memory.trim()).unwrap_or_else(|| CpuSet::from_iter([0]));
    let without = (0..64).find(|node| !with.contains(*node)).unwrap();
    let fixture = LaunchFixture::new(&[c"true"]);
    let plan = ProcessLaunchPlan {
        numa: Some(crate::launch::MemoryPolicy::Prefer(without)),
        ..fixture.plan(c"/bin/true")
    };
    let launched = ProcessLauncher::new().unwrap().launch(&plan).unwrap();
    assert_eq!(launched.mempolicy_errno, None);
    assert_eq!(wait_for_exit(launched.pid), ProcessTermination::Exited(0));
}

#[test]
fn actual_cpu_binding_is_read_back() {
    let allowed = crate::process::syscalls::cpu_affinity(Pid::from_raw(0)).unwrap();
    let mut fixture = LaunchFixture::new(&[c"true"]);
    fixture.cpus = CpuSet::from_iter(allowed.first());
    let mut launcher = ProcessLauncher::new().unwrap();
    let launched = launcher.launch(&fixture.plan(c"/bin/true")).unwrap();
    assert_eq!(launched.bound_cpus, Some(fixture.cpus.clone()));
    assert_eq!(wait_for_exit(launched.pid), ProcessTermination::Exited(0));
    // The kernel drops a missing CPU without an error: that is why the mask is read back.
    fixture.cpus.insert(60_000);
    let launched = launcher.launch(&fixture.plan(c"/bin/true")).unwrap();
    assert_eq!(launched.bound_cpus, Some(CpuSet::from_iter(allowed.first())));
    assert_eq!(wait_for_exit(launched.pid), ProcessTermination::Exited(0));
}

/// Spawns a child that ends when the returned pipe is closed.
#[allow(clippy::zombie_processes)] // Reaped by its number.
fn predecessor() -> (Pid, std::io::PipeWriter) {
    let (reader, writer) = std::io::pipe().unwrap();
    let child = std::process::Command::new("cat").stdin(reader).spawn().unwrap();
    (Pid::from_raw(child.id() as i32), writer)
}

/// Waits until a held launch has left the launcher's memory.
fn wait_for_held_state(launcher: &ProcessLauncher, pid: Pid) -> HeldLaunchState {
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(20);
    loop {
        match launcher.held_state(pid).unwrap() {
            HeldLaunchState::BeforeExec => assert!(std::time::Instant::now() < deadline, "it stays"),
            state => return state,
        }
        std::thread::yield_now();
    }
}

#[test]
fn held_process_executes_after_predecessor_ends() {
    let allowed = crate::process::syscalls::cpu_affinity(Pid::from_raw(0)).unwrap();
    let mut launcher = ProcessLauncher::new().unwrap();
    let (ahead, writer) = predecessor();
    let mut fixture = LaunchFixture::new(&[c"sh", c"-c", c"exit $STATUS"]);
    fixture.cpus = CpuSet::from_iter(allowed.first());
    let strings = vec![c"STATUS=23".to_owned()];
    let plan = ProcessLaunchPlan { env: [&[], &strings], ..fixture.plan(c"/bin/sh") };
    let pid = launcher.launch_held(&plan, ahead).unwrap();
    launcher.keep_strings(pid, strings);
    assert_eq!(launcher.held_state(pid), Some(HeldLaunchState::BeforeExec));
    assert_eq!(peek_exited_child(WaitTarget::Pid(pid)).unwrap(), None, "it waits");
    drop(writer);
    let HeldLaunchState::Executed(launched, since) = wait_for_held_state(&launcher, pid) else {
        panic!("it has not gone on")
    };
    assert_eq!((launched.pid, launched.bound_cpus), (pid, Some(fixture.cpus.clone())));
    assert!(since.elapsed() < std::time::Duration::from_secs(20) && since <= std::time::Instant::now());
    assert_eq!(wait_for_exit(pid), ProcessTermination::Exited(23));
    assert!(!launcher.try_revoke(pid));
    launcher.release_context(pid);
    assert_eq!(launcher.held_state(pid), None);
    assert_eq!(wait_for_exit(ahead), ProcessTermination::Exited(0));
}

#[test]
fn revoked_process_never_executes() {
    let dir = tempfile::tempdir().unwrap();
    let ran = CString::new(dir.path().join("ran").to_str().unwrap()).unwrap();
    let mut launcher = ProcessLauncher::new().unwrap();
    let (ahead, writer) = predecessor();
    let fixture = LaunchFixture::new(&[c"touch", &ran]);
    let pid = launcher.launch_held(&fixture.plan(c"/bin/touch"), ahead).unwrap();
    assert!(launcher.try_revoke(pid));
    assert_eq!(
        launcher.held_state(pid),
        Some(HeldLaunchState::BeforeExec),
        "until somebody kills it, or the other has ended"
    );
    drop(writer);
    assert_eq!(wait_for_exit(pid), ProcessTermination::Exited(127));
    assert_eq!(launcher.held_state(pid), Some(HeldLaunchState::EndedWhileHeld));
    assert!(!dir.path().join("ran").exists());
    assert_eq!(wait_for_exit(ahead), ProcessTermination::Exited(0));
}

#[test]
fn failed_held_launch_reports_stage() {
    let mut launcher = ProcessLauncher::new().unwrap();
    let (ahead, writer) = predecessor();
    let mut fixture = LaunchFixture::new(&[c"true"]);
    let late = launcher.launch_held(&fixture.plan(c"/nowhere/true"), ahead).unwrap();
    fixture.cpus = CpuSet::from_iter([60_000]);
    let early = launcher.launch_held(&fixture.plan(c"/bin/true"), ahead).unwrap();
    let refused =
        |stage, errno: Errno| HeldLaunchState::Failed(ProcessLaunchError { stage, errno: errno as i32 });
    assert_eq!(wait_for_exit(early), ProcessTermination::Exited(127));
    assert_eq!(wait_for_held_state(&launcher, early), refused(LaunchStage::Affinity, Errno::EINVAL));
    drop(writer);
    assert_eq!(wait_for_exit(late), ProcessTermination::Exited(127));
    assert_eq!(wait_for_held_state(&launcher, late), refused(LaunchStage::Exec, Errno::ENOENT));
    assert_eq!(wait_for_exit(ahead), ProcessTermination::Exited(0));
    // The pid of a reaped process must not be waited for.
    assert!(launcher.launch_held(&fixture.plan(c"/bin/true"), ahead).is_err());
}

#[test]
fn dropping_launcher_kills_held_children() {
    let mut launcher = ProcessLauncher::new().unwrap();
    let (ahead, writer) = predecessor();
    let fixture = LaunchFixture::new(&[c"true"]);
    let pid = launcher.launch_held(&fixture.plan(c"/bin/true"), ahead).unwrap();
    drop(launcher);
    assert_eq!(peek_exited_child(WaitTarget::Pid(pid)), Err(Errno::ECHILD), "it is gone");
    drop(writer);
    assert_eq!(wait_for_exit(ahead), ProcessTermination::Exited(0));
}
