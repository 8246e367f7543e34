//! One virtual host: creates it, runs commands in it, pauses it, and powers it off and on.

use super::command::HostCommand;
use super::reports::InitReports;
use super::spec::{HostCgroup, HostSpec};
use super::{cgroups, inspect};
use crate::commands::{directory, profile_directory};
use crate::process::{self, ProcessSnapshot};
use crate::random::TestRng;
use crate::wait::{DEADLINE, until, within};
use nix::sys::signal::Signal;
use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HostOptions {
    /// Size of a tmpfs for the host's private directory, which can then fill up. `None` uses the machine's disk.
    pub disk_bytes: Option<u64>,
    /// CPUs that the whole host may use; empty for those of the test.
    pub cpus: Vec<u32>,
}

/// A host of a [`VirtualNetwork`](super::VirtualNetwork).
pub struct VirtualHost {
    spec: HostSpec,
    address: String,
    /// Pid of a process in the switch's network namespace, where the host's veth link ends.
    switch: Option<i32>,
    next_command_number: AtomicU64,
    power: Mutex<Option<PoweredHost>>,
}

/// The processes and resources that exist only while a host is powered on.
struct PoweredHost {
    holder: Child,
    init: i32,
    reports: InitReports,
    socket: Arc<Mutex<UnixStream>>,
    groups: Vec<HostCgroup>,
    is_frozen: bool,
}

impl VirtualHost {
    /// Creates a host and powers it on, without a network link.
    pub(super) fn new(mut spec: HostSpec, address: &str, switch: Option<i32>) -> Result<Self, String> {
        for dir in [spec.disk_dir(), spec.base.join("own"), spec.base.join("shared"), spec.base.join("said")]
        {
            fs::create_dir_all(&dir).map_err(|e| format!("{}: {e}", dir.display()))?;
        }
        new_boot_id(&mut spec);
        let power = PoweredHost::start(&spec)?;
        let address = address.to_owned();
        Ok(Self {
            spec,
            address,
            switch,
            next_command_number: AtomicU64::new(1),
            power: Mutex::new(Some(power)),
        })
    }

    /// The host name, which all hosts of the network can resolve.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.spec.name
    }

    /// The host's IP address on the virtual network.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The host's private directory: the same path on each host, but different contents.
    #[must_use]
    pub fn private_dir(&self) -> PathBuf {
        self.spec.base.join("own")
    }

    /// A directory that all hosts and the test share.
    #[must_use]
    pub fn shared_dir(&self) -> PathBuf {
        self.spec.base.join("shared")
    }

    /// Translates a path on this host into one that the test can open. Valid while the host is on.
    #[must_use]
    pub fn outside_path(&self, path: impl AsRef<Path>) -> PathBuf {
        inspect::outside_path(self.init_pid(), path.as_ref())
    }

    /// Pid of the host's init, outside the namespace.
    #[must_use]
    pub fn init_pid(&self) -> i32 {
        self.power.lock().unwrap().as_ref().expect("a host that is on").init
    }

    #[must_use]
    pub fn is_on(&self) -> bool {
        self.power.lock().unwrap().is_some()
    }

    /// Builds a command that runs as root in the host's private directory, with the host's home and state and the built
    /// commands.
    pub fn command(&self, program: impl AsRef<Path>) -> HostCommand<'_> {
        let own = self.private_dir();
        let removed_prefixes =
            ["DC_", "SLURM", "PMI", "OMPI_", "OMP_", "XDG_", "RUST_", "CARGO", "NEXTEST", "TMPDIR"];
        let mut env: Vec<(String, String)> = std::env::vars()
            .filter(|(name, _)| !removed_prefixes.iter().any(|prefix| name.starts_with(prefix)))
            .collect();
        env.retain(|(name, _)| !["PATH", "HOME", "HOSTNAME"].contains(&name.as_str()));
        let path = std::env::var("PATH").unwrap_or_default();
        let mut set = |name: &str, value: String| env.push((name.to_owned(), value));
        set("PATH", format!("{}/bin:{}:{path}", own.display(), directory().display()));
        for (name, dir) in [("HOME", "home"), ("XDG_STATE_HOME", "state"), ("TMPDIR", "tmp")] {
            set(name, own.join(dir).display().to_string());
        }
        set("NOTES", self.shared_dir().join("notes").display().to_string());
        HostCommand::new(self, program.as_ref().to_str().expect("text"), env, own)
    }

    pub fn sh(&self, script: &str) -> HostCommand<'_> {
        self.command("sh").arg("-c").arg(script)
    }

    /// Returns all of the host's processes except init, as seen from outside.
    #[must_use]
    pub fn processes(&self) -> Vec<ProcessSnapshot> {
        let power = self.power.lock().unwrap();
        let Some(power) = power.as_ref() else { return Vec::new() };
        let all = inspect::process_tree(power.init).into_iter();
        all.filter(|process| process.pid != power.init && process.state != 'Z').collect()
    }

    /// Returns the host's processes with this name.
    #[must_use]
    pub fn processes_named(&self, name: &str) -> Vec<ProcessSnapshot> {
        self.processes().into_iter().filter(|process| process.name == name).collect()
    }

    /// Waits for a process with this name.
    #[must_use]
    pub fn wait_for_process(&self, name: &str) -> ProcessSnapshot {
        until(&format!("{name} in {}", self.name()), || self.processes_named(name).into_iter().next())
    }

    /// Kills all of the host's processes with this name, waits until they are gone, and returns their number.
    pub fn kill_named(&self, name: &str) -> usize {
        let found = self.processes_named(name);
        found.iter().for_each(|process| {
            process::signal(process.pid, Signal::SIGKILL);
        });
        let all_gone = || (!found.iter().any(ProcessSnapshot::is_alive)).then_some(());
        until(&format!("the end of {name} in {}", self.name()), all_gone);
        found.len()
    }

    /// Waits until only init and the programs in `but` run on the host.
    #[track_caller]
    pub fn assert_no_processes(&self, but: &[&str]) {
        let left = self.leftover_processes(but);
        assert!(left.is_empty(), "still running in {}: {left:?}", self.name());
    }

    /// Returns the processes other than `but` that still run on the host at the deadline.
    #[must_use]
    pub fn leftover_processes(&self, but: &[&str]) -> Vec<ProcessSnapshot> {
        let left = || -> Vec<ProcessSnapshot> {
            self.processes().into_iter().filter(|p| !but.contains(&p.name.as_str())).collect()
        };
        let none = within(DEADLINE, || left().is_empty().then(Vec::new));
        none.unwrap_or_else(left)
    }

    /// Waits until something listens at this TCP port.
    pub fn wait_until_listening(&self, port: u16) {
        until(&format!("port {port} of {}", self.name()), || self.is_listening(port).then_some(()));
    }

    /// Whether something listens at this TCP port.
    #[must_use]
    pub fn is_listening(&self, port: u16) -> bool {
        let is_listened = |line: &str| {
            let fields: Vec<_> = line.split_whitespace().collect();
            let at = fields.get(1).and_then(|local| local.rsplit_once(':'));
            let at = at.and_then(|(_, port)| u16::from_str_radix(port, 16).ok());
            at == Some(port) && fields.get(3) == Some(&"0A")
        };
        let init = self.init_pid();
        let table = |kind: &str| fs::read_to_string(format!("/proc/{init}/net/{kind}")).unwrap_or_default();
        [table("tcp"), table("tcp6")].concat().lines().any(is_listened)
    }

    /// Pauses all of the host's processes, including init: with the cgroup freezer if possible, else with SIGSTOP.
    pub fn pause(&self) {
        let mut power = self.power.lock().unwrap();
        let power = power.as_mut().expect("a host that is on");
        power.is_frozen = power.freeze("1");
        if !power.is_frozen {
            inspect::stop_all(power.init);
        }
    }

    /// Pauses all of the host's processes with SIGSTOP.
    pub fn pause_by_signals(&self) {
        inspect::stop_all(self.init_pid());
    }

    /// Resumes a paused host.
    pub fn resume(&self) {
        let mut power = self.power.lock().unwrap();
        let power = power.as_mut().expect("a host that is on");
        if std::mem::take(&mut power.is_frozen) {
            assert!(power.freeze("0"), "the freezer is gone");
        } else {
            inspect::continue_all(power.init);
        }
    }

    /// Simulates a power cut: removes the network link first, so that no peer is notified, then kills all processes.
    /// The disk survives, unless it is a tmpfs.
    pub fn power_off(&self) {
        let Some(mut power) = self.power.lock().unwrap().take() else { return };
        let tree = inspect::process_tree(power.init);
        // Otherwise the kernel would close the killed processes' connections, and notify the peers.
        if let Some(switch) = self.switch {
            super::net::ip(switch, &[&format!("link del {}", self.name())]);
        }
        power.shut_down();
        let left: Vec<_> = tree.into_iter().filter(ProcessSnapshot::is_alive).collect();
        assert!(left.is_empty(), "{} is off, but there are {left:?}", self.name());
    }

    /// Powers the host on again, with no processes, a new boot id and no network link.
    pub(super) fn power_on(&mut self) -> Result<(), String> {
        assert!(!self.is_on(), "{} is on", self.name());
        new_boot_id(&mut self.spec);
        self.power = Mutex::new(Some(PoweredHost::start(&self.spec)?));
        Ok(())
    }

    /// Returns what a command needs to run on the host: init's reports, socket and pid.
    pub(super) fn init_connection(&self) -> (InitReports, Arc<Mutex<UnixStream>>, i32) {
        let power = self.power.lock().unwrap();
        let power = power.as_ref().expect("a host that is on");
        (power.reports.clone(), power.socket.clone(), power.init)
    }

    /// Allocates the next command's number, and the path of its output files without an extension.
    pub(super) fn allocate_command(&self) -> (u64, PathBuf) {
        let number = self.next_command_number.fetch_add(1, Ordering::Relaxed);
        (number, self.spec.base.join("said").join(format!("{}-{number}", self.name())))
    }
}

impl PoweredHost {
    fn start(spec: &HostSpec) -> Result<Self, String> {
        let (ours, theirs) = UnixStream::pair().map_err(|e| e.to_string())?;
        let program = profile_directory().join("dc-host");
        let mut command = Command::new(&program);
        // The holder gets its own process group, so that keys typed at the test's terminal do not signal it.
        command.args(["hold", &spec.to_json()]).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::from(OwnedFd::from(theirs)));
        let holder = command.spawn().map_err(|e| format!("{}: {e}", program.display()))?;
        // The command keeps a copy of the holder's end until it is dropped.
        drop(command);
        let socket = Arc::new(Mutex::new(ours.try_clone().map_err(|e| e.to_string())?));
        let reports = InitReports::collect(ours);
        let mut power = Self { holder, init: 0, reports, socket, groups: Vec::new(), is_frozen: false };
        let ready = power.reports.wait_until(|state| match &state.ready {
            Some(ready) => Some(ready.clone()),
            None => state.is_off.then(|| Err("its init has ended".to_owned())),
        });
        let ready = ready.unwrap_or_else(|| Err("it does not get ready".to_owned()));
        if let Err(why) = ready {
            power.shut_down();
            return Err(format!("{}: {why}", spec.name));
        }
        power.reports.with_state(|state| {
            power.init = state.init.unwrap();
            let group = |(dir, controllers): &(String, String)| HostCgroup {
                dir: dir.into(),
                controllers: controllers.clone(),
                ..HostCgroup::default()
            };
            power.groups = state.groups.iter().map(group).collect();
        });
        Ok(power)
    }

    /// Freezes or thaws with the cgroup freezer; false if there is none or it failed.
    fn freeze(&self, value: &str) -> bool {
        let Some(group) = cgroups::freezer(&self.groups) else { return false };
        if fs::write(group.dir.join("cgroup.freeze"), value).is_err() {
            return false;
        }
        let wanted = format!("frozen {value}");
        until("all of a host to freeze", || {
            let events = fs::read_to_string(group.dir.join("cgroup.events")).ok()?;
            events.lines().any(|line| line == wanted).then_some(())
        });
        true
    }

    /// Closes the holder's standard input. The holder then kills init, and with it the whole namespace, and exits.
    fn shut_down(&mut self) {
        drop(self.holder.stdin.take());
        let ended = within(DEADLINE, || self.holder.try_wait().ok().flatten());
        if ended.is_none() {
            self.holder.kill().ok();
            self.holder.wait().ok();
        }
        // After this wait, every process of the host is known to have ended.
        self.reports.wait_until(|state| state.is_off.then_some(()));
    }
}

impl Drop for PoweredHost {
    fn drop(&mut self) {
        self.shut_down();
    }
}

fn new_boot_id(spec: &mut HostSpec) {
    static MADE: AtomicU64 = AtomicU64::new(0);
    let made = MADE.fetch_add(1, Ordering::Relaxed);
    let mut random = TestRng::from_seed(u64::from(std::process::id()) << 32 | made);
    let (a, b) = (random.next_u64(), random.next_u64());
    spec.boot_id = format!(
        "{:08x}-{:04x}-4{:03x}-8{:03x}-{:012x}",
        a >> 32,
        a >> 16 & 0xffff,
        a & 0xfff,
        b >> 52,
        b & 0xffff_ffff_ffff
    );
}
