//! One virtual host: creates it, runs commands in it, pauses it, and powers it off and on.

use super::inside::Order;
use super::kit::{GroupOf, Kit};
use super::reports::Reports;
use super::{groups, look};
use crate::commands::{beside_this_test, directory};
use crate::process::{self, Process};
use crate::random::Random;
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
pub struct Options {
    /// Size of a tmpfs for the host's private directory, which can then fill up. `None` uses the machine's disk.
    pub disk_bytes: Option<u64>,
    /// CPUs that the whole host may use; empty for those of the test.
    pub cpus: Vec<u32>,
}

/// A host of a [`VirtualNetwork`](super::VirtualNetwork).
pub struct Host {
    kit: Kit,
    address: String,
    /// Pid of a process in the switch's network namespace, where the host's veth link ends.
    switch: Option<i32>,
    orders: AtomicU64,
    power: Mutex<Option<Power>>,
}

/// The processes and resources that exist only while a host is powered on.
struct Power {
    holder: Child,
    init: i32,
    reports: Reports,
    socket: Arc<Mutex<UnixStream>>,
    groups: Vec<GroupOf>,
    is_frozen: bool,
}

impl Host {
    /// Creates a host and powers it on, without a network link.
    pub(super) fn new(mut kit: Kit, address: &str, switch: Option<i32>) -> Result<Self, String> {
        for dir in [kit.disk(), kit.base.join("own"), kit.base.join("shared"), kit.base.join("said")] {
            fs::create_dir_all(&dir).map_err(|e| format!("{}: {e}", dir.display()))?;
        }
        new_boot_id(&mut kit);
        let power = Power::on(&kit)?;
        let address = address.to_owned();
        Ok(Self { kit, address, switch, orders: AtomicU64::new(1), power: Mutex::new(Some(power)) })
    }

    /// The host name, which all hosts of the network can resolve.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.kit.name
    }

    /// The host's IP address on the virtual network.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The host's private directory: the same path on each host, but different contents.
    #[must_use]
    pub fn own(&self) -> PathBuf {
        self.kit.base.join("own")
    }

    /// A directory that all hosts and the test share.
    #[must_use]
    pub fn shared(&self) -> PathBuf {
        self.kit.base.join("shared")
    }

    /// Translates a path on this host into one that the test can open. Valid while the host is on.
    #[must_use]
    pub fn outside(&self, path: impl AsRef<Path>) -> PathBuf {
        look::through(self.init(), path.as_ref())
    }

    /// Pid of the host's init, outside the namespace.
    #[must_use]
    pub fn init(&self) -> i32 {
        self.power.lock().unwrap().as_ref().expect("a host that is on").init
    }

    #[must_use]
    pub fn is_on(&self) -> bool {
        self.power.lock().unwrap().is_some()
    }

    /// Builds a command that runs as root in the host's private directory, with the host's home and state and the built
    /// commands.
    pub fn ask(&self, program: impl AsRef<Path>) -> Order<'_> {
        let own = self.own();
        let strange = ["DC_", "SLURM", "PMI", "OMPI_", "OMP_", "XDG_", "RUST_", "CARGO", "NEXTEST", "TMPDIR"];
        let mut env: Vec<(String, String)> = std::env::vars()
            .filter(|(name, _)| !strange.iter().any(|begin| name.starts_with(begin)))
            .collect();
        env.retain(|(name, _)| !["PATH", "HOME", "HOSTNAME"].contains(&name.as_str()));
        let path = std::env::var("PATH").unwrap_or_default();
        let mut set = |name: &str, value: String| env.push((name.to_owned(), value));
        set("PATH", format!("{}/bin:{}:{path}", own.display(), directory().display()));
        for (name, dir) in [("HOME", "home"), ("XDG_STATE_HOME", "state"), ("TMPDIR", "tmp")] {
            set(name, own.join(dir).display().to_string());
        }
        set("NOTES", self.shared().join("notes").display().to_string());
        Order::new(self, program.as_ref().to_str().expect("text"), env, own)
    }

    pub fn sh(&self, script: &str) -> Order<'_> {
        self.ask("sh").arg("-c").arg(script)
    }

    /// Returns all of the host's processes except init, as seen from outside.
    #[must_use]
    pub fn processes(&self) -> Vec<Process> {
        let power = self.power.lock().unwrap();
        let Some(power) = power.as_ref() else { return Vec::new() };
        let all = look::tree(power.init).into_iter();
        all.filter(|process| process.pid != power.init && process.state != 'Z').collect()
    }

    /// Returns the host's processes with this name.
    #[must_use]
    pub fn called(&self, name: &str) -> Vec<Process> {
        self.processes().into_iter().filter(|process| process.name == name).collect()
    }

    /// Waits for a process with this name.
    #[must_use]
    pub fn one_called(&self, name: &str) -> Process {
        until(&format!("{name} in {}", self.name()), || self.called(name).into_iter().next())
    }

    /// Kills all of the host's processes with this name, waits until they are gone, and returns their number.
    pub fn kill_called(&self, name: &str) -> usize {
        let found = self.called(name);
        found.iter().for_each(|process| {
            process::signal(process.pid, Signal::SIGKILL);
        });
        let all_gone = || (!found.iter().any(Process::lives)).then_some(());
        until(&format!("the end of {name} in {}", self.name()), all_gone);
        found.len()
    }

    /// Waits until only init and the programs in `but` run on the host.
    #[track_caller]
    pub fn nothing_runs(&self, but: &[&str]) {
        let left = self.remaining(but);
        assert!(left.is_empty(), "still running in {}: {left:?}", self.name());
    }

    /// Returns the processes other than `but` that still run on the host at the deadline.
    #[must_use]
    pub fn remaining(&self, but: &[&str]) -> Vec<Process> {
        let left = || -> Vec<Process> {
            self.processes().into_iter().filter(|p| !but.contains(&p.name.as_str())).collect()
        };
        let none = within(DEADLINE, || left().is_empty().then(Vec::new));
        none.unwrap_or_else(left)
    }

    /// Waits until something listens at this TCP port.
    pub fn listens(&self, port: u16) {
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
        let init = self.init();
        let table = |kind: &str| fs::read_to_string(format!("/proc/{init}/net/{kind}")).unwrap_or_default();
        [table("tcp"), table("tcp6")].concat().lines().any(is_listened)
    }

    /// Pauses all of the host's processes, including init: with the cgroup freezer if possible, else with SIGSTOP.
    pub fn pause(&self) {
        let mut power = self.power.lock().unwrap();
        let power = power.as_mut().expect("a host that is on");
        power.is_frozen = power.freeze("1");
        if !power.is_frozen {
            look::stop_all(power.init);
        }
    }

    /// Pauses all of the host's processes with SIGSTOP.
    pub fn pause_by_signals(&self) {
        look::stop_all(self.init());
    }

    /// Resumes a paused host.
    pub fn resume(&self) {
        let mut power = self.power.lock().unwrap();
        let power = power.as_mut().expect("a host that is on");
        if std::mem::take(&mut power.is_frozen) {
            assert!(power.freeze("0"), "the freezer is gone");
        } else {
            look::continue_all(power.init);
        }
    }

    /// Simulates a power cut: removes the network link first, so that no peer is notified, then kills all processes.
    /// The disk survives, unless it is a tmpfs.
    pub fn power_off(&self) {
        let Some(mut power) = self.power.lock().unwrap().take() else { return };
        let tree = look::tree(power.init);
        // Otherwise the kernel would close the killed processes' connections, and notify the peers.
        if let Some(switch) = self.switch {
            super::net::ip(switch, &[&format!("link del {}", self.name())]);
        }
        power.off();
        let left: Vec<_> = tree.into_iter().filter(Process::lives).collect();
        assert!(left.is_empty(), "{} is off, but there are {left:?}", self.name());
    }

    /// Powers the host on again, with no processes, a new boot id and no network link.
    pub(super) fn power_on(&mut self) -> Result<(), String> {
        assert!(!self.is_on(), "{} is on", self.name());
        new_boot_id(&mut self.kit);
        self.power = Mutex::new(Some(Power::on(&self.kit)?));
        Ok(())
    }

    /// Returns what a command needs to run on the host: init's reports, socket and pid.
    pub(super) fn link(&self) -> (Reports, Arc<Mutex<UnixStream>>, i32) {
        let power = self.power.lock().unwrap();
        let power = power.as_ref().expect("a host that is on");
        (power.reports.clone(), power.socket.clone(), power.init)
    }

    /// Allocates the next command's number, and the path of its output files without an extension.
    pub(super) fn next(&self) -> (u64, PathBuf) {
        let number = self.orders.fetch_add(1, Ordering::Relaxed);
        (number, self.kit.base.join("said").join(format!("{}-{number}", self.name())))
    }
}

impl Power {
    fn on(kit: &Kit) -> Result<Self, String> {
        let (ours, theirs) = UnixStream::pair().map_err(|e| e.to_string())?;
        let program = beside_this_test().join("dc-host");
        let mut command = Command::new(&program);
        // The holder gets its own process group, so that keys typed at the test's terminal do not signal it.
        command.args(["hold", &kit.to_text()]).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::from(OwnedFd::from(theirs)));
        let holder = command.spawn().map_err(|e| format!("{}: {e}", program.display()))?;
        // The command keeps a copy of the holder's end until it is dropped.
        drop(command);
        let socket = Arc::new(Mutex::new(ours.try_clone().map_err(|e| e.to_string())?));
        let reports = Reports::collect(ours);
        let mut power = Self { holder, init: 0, reports, socket, groups: Vec::new(), is_frozen: false };
        let ready = power.reports.until(|state| match &state.ready {
            Some(ready) => Some(ready.clone()),
            None => state.is_off.then(|| Err("its init has ended".to_owned())),
        });
        let ready = ready.unwrap_or_else(|| Err("it does not get ready".to_owned()));
        if let Err(why) = ready {
            power.off();
            return Err(format!("{}: {why}", kit.name));
        }
        power.reports.look(|state| {
            power.init = state.init.unwrap();
            let group = |(dir, controllers): &(String, String)| GroupOf {
                dir: dir.into(),
                controllers: controllers.clone(),
                ..GroupOf::default()
            };
            power.groups = state.groups.iter().map(group).collect();
        });
        Ok(power)
    }

    /// Freezes or thaws with the cgroup freezer; false if there is none or it failed.
    fn freeze(&self, value: &str) -> bool {
        let Some(group) = groups::freezer(&self.groups) else { return false };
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
    fn off(&mut self) {
        drop(self.holder.stdin.take());
        let ended = within(DEADLINE, || self.holder.try_wait().ok().flatten());
        if ended.is_none() {
            self.holder.kill().ok();
            self.holder.wait().ok();
        }
        // After this wait, every process of the host is known to have ended.
        self.reports.until(|state| state.is_off.then_some(()));
    }
}

impl Drop for Power {
    fn drop(&mut self) {
        self.off();
    }
}

fn new_boot_id(kit: &mut Kit) {
    static MADE: AtomicU64 = AtomicU64::new(0);
    let made = MADE.fetch_add(1, Ordering::Relaxed);
    let mut random = Random::of(u64::from(std::process::id()) << 32 | made);
    let (a, b) = (random.next_u64(), random.next_u64());
    kit.boot_id = format!(
        "{:08x}-{:04x}-4{:03x}-8{:03x}-{:012x}",
        a >> 32,
        a >> 16 & 0xffff,
        a & 0xfff,
        b >> 52,
        b & 0xffff_ffff_ffff
    );
}
