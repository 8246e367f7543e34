//! Named hosts that run systemd and sshd, with dc's Debian package in root's home.

use dc_integration::commands::directory;
use dc_integration::hosts::{HostOutput, HostProcess, VirtualNetwork};
use dc_integration::{DEADLINE, TestCommand, until, workspace_root};
use std::fs;
use std::path::Path;
use std::time::Duration;

/// The time limit of a command.
const COMMAND_TIMEOUT: Duration = DEADLINE.saturating_mul(4);

/// Runs a line in a fresh login on the booted system. Arguments: the process that started systemd, the user, the line.
const LOGIN: &str = r#"read -r init _ </proc/$1/task/$1/children
exec nsenter --target "$init" --all --root --wd sh -c 'home=$(getent passwd "$0" | cut -d : -f 6) && cd "$home" &&
    exec env -i PATH=/usr/sbin:/usr/bin HOME="$home" USER="$0" setpriv --reuid "$0" --regid "$0" --init-groups sh -c "$1"' "$2" "$3""#;

pub struct SystemdHosts {
    pub net: VirtualNetwork,
    names: &'static [&'static str],
    systems: Vec<Option<HostProcess>>,
}

impl SystemdHosts {
    /// Boots the named hosts. Reports a skip and returns `None` if that is impossible.
    pub fn start(what: &str, names: &'static [&'static str]) -> Option<Self> {
        let needed = [
            "/usr/lib/systemd/systemd",
            "/usr/sbin/sshd",
            "/usr/bin/etcd",
            "/usr/bin/etcdctl",
            "/usr/bin/dpkg",
        ];
        if let Some(missing) = needed.iter().find(|program| !Path::new(program).exists()) {
            dc_test_support::skip!("{what}: needs {missing}");
            return None;
        }
        let net = VirtualNetwork::with_host_count(what, names.len())?;
        // Otherwise systemd would manage the machine's own control group.
        let groups = fs::read_to_string(format!("/proc/{}/cgroup", net.host(0).init_pid())).unwrap();
        if !groups.lines().any(|line| line.starts_with("0::") && line.contains("/dc-host-")) {
            dc_test_support::skip!("{what}: needs control groups of version 2");
            return None;
        }
        let shared = net.shared_dir();
        let lines = names.iter().zip(net.hosts()).map(|(name, host)| format!("{} {name}\n", host.address()));
        fs::write(shared.join("hosts"), format!("127.0.0.1 localhost\n{}", lines.collect::<String>()))
            .unwrap();
        let make = r#"ssh-keygen -q -t ed25519 -N '' -f ssh-key && "$0" "$PWD" && mv dcrun_*.deb dcrun.deb"#;
        let make =
            TestCommand::new("sh").dir(&shared).arg("-c").arg(make).arg(workspace_root().join("tools/deb"));
        let make = make.env("RELEASE", directory()).env("DPKG_DEB_COMPRESSOR_TYPE", "none");
        make.start().finish_within(COMMAND_TIMEOUT).assert_status(0);
        let mut booted = Self { net, names, systems: names.iter().map(|_| None).collect() };
        names.iter().for_each(|name| booted.boot(name));
        Some(booted)
    }

    pub fn index(&self, name: &str) -> usize {
        self.names.iter().position(|it| *it == name).unwrap_or_else(|| panic!("no host {name}"))
    }

    /// Switches a host on, and waits for its services.
    pub fn boot(&mut self, name: &str) {
        let index = self.index(name);
        if !self.net.host(index).is_on() {
            self.net.power_on(index);
        }
        let host = self.net.host(index);
        let boot = host.command(workspace_root().join("tests/integration/tests/failover/manual_page/boot"));
        self.systems[index] =
            Some(boot.arg(name).arg(host.private_dir().join("system")).arg(host.shared_dir()).start());
        until(&format!("the boot of {name}"), || {
            let system = self.systems[index].as_ref().unwrap();
            assert!(system.status().is_none(), "{}", system.diagnostics());
            // Until then a command would run in the machine's root.
            host.processes_named("sshd").first().map(drop)
        });
    }

    pub fn power_off(&mut self, name: &str) {
        let index = self.index(name);
        self.net.host(index).power_off();
        self.systems[index] = None;
    }

    /// Cuts a host's power and wipes its disk, so that it boots as a bare host.
    pub fn destroy(&mut self, name: &str) {
        self.power_off(name);
        let host = self.net.host(self.index(name));
        fs::remove_dir_all(self.net.path().join("hosts").join(host.name()).join("system")).unwrap();
    }

    pub fn start_as(&self, user: &str, name: &str, line: &str) -> HostProcess {
        let index = self.index(name);
        let system = self.systems[index].as_ref().unwrap_or_else(|| panic!("{name} is off"));
        let login = self.net.host(index).sh(LOGIN).arg(name).arg(system.pid_inside().to_string());
        login.arg(user).arg(line).start()
    }

    pub fn run_as(&self, user: &str, name: &str, line: &str) -> HostOutput {
        self.start_as(user, name, line).finish_within(COMMAND_TIMEOUT)
    }

    /// Runs a command as root, asserts success, and returns its output.
    #[track_caller]
    pub fn run(&self, name: &str, line: &str) -> String {
        self.run_as("root", name, line).assert_status(0).stdout
    }
}

impl Drop for SystemdHosts {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let logs = "for unit in dcsched dc-etcd dcsched-vouch dcd; do journalctl -q -o short-precise -n 25 -u $unit; done";
        for (name, _) in self.names.iter().zip(&self.systems).filter(|(_, system)| system.is_some()) {
            let log = self.start_as("root", name, logs);
            let _ = log.wait_timeout(DEADLINE);
            eprintln!("--- {name}\n{}", log.stdout_text());
        }
    }
}
