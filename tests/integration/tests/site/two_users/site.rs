//! A cluster as root installs it, with the files of `contrib/systemd`, on hosts in namespaces with their own
//! accounts. The daemons run as user `dc` without privileges, as their units say; only `dc-exec` runs as
//! root.

use dc_integration::cluster::{field, rows};
use dc_integration::hosts::{HostCommand, HostProcess, VirtualHost, VirtualNetwork};
use dc_integration::{built_path, until, workspace_root};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Installs everything except dc.toml, as root in a host. Arguments: the built commands' directory, the
/// host's own disk, `contrib/systemd`, and this test's program, which is also run as one of the users.
/// Programs are mounted instead of copied, unless their owner or mode matters.
const INSTALL: &str = r#"
set -eu
umask 022
built=$1 own=$2 contrib=$3 test=$4
mkdir -p "$own/local/bin" "$own/local/libexec/dc" "$own/lib" "$own/home"
cp -a /etc "$own/etc"
mount --bind "$own/etc" /etc
for name in dcrun dcbatch dcacct dccron dcinfo dclog dcqueue dccancel dcctl dcspool dcsched dcd; do
    touch "$own/local/bin/$name"
    mount --bind "$built/$name" "$own/local/bin/$name"
done
mkdir "$own/local/libexec/dc/slurm"
ln -s ../../../bin/dcrun "$own/local/libexec/dc/slurm/srun"
touch "$own/local/bin/this-test"
mount --bind "$test" "$own/local/bin/this-test"
install -m 755 "$built/dc-starter" "$built/dc-exec" "$own/local/libexec/dc"
mount --rbind "$own/local" /usr/local
mount --bind "$own/lib" /var/lib
mount --bind "$own/home" /home
cat >/etc/passwd <<'X'
root:x:0:0:root:/home/root:/bin/sh
low:x:500:500::/home/low:/bin/sh
dc:x:4100:4100:dc batch system:/var/lib/dc:/usr/sbin/nologin
ann:x:4201:4201::/home/ann:/bin/sh
bob:x:4202:4202::/home/bob:/bin/sh
nobody:x:65534:65534::/:/usr/sbin/nologin
X
cat >/etc/group <<'X'
root:x:0:
low:x:500:
dc:x:4100:
ann:x:4201:
bob:x:4202:
hpc:x:4300:ann,bob
extra:x:4301:ann
X
printf 'passwd: files\ngroup: files\nhosts: files\n' >/etc/nsswitch.conf
for name in root low ann bob; do install -d -m 700 -o $name -g $name /home/$name; done

# As contrib/systemd/README.md has it, without systemd.
install -D -m 644 "$contrib/exec.conf" /etc/dc/exec.conf
# Root of a container may not be allowed to raise limits.
(ulimit -l unlimited) 2>/dev/null || sed -i '/^limit.memlock/d' /etc/dc/exec.conf
grep '^d ' "$contrib/tmpfiles.conf" | while read -r _ path mode user group _; do
    install -d -m "$mode" -o "$user" -g "$group" "$path"
done
chown root:dc /usr/local/libexec/dc/dc-exec
chmod 4750 /usr/local/libexec/dc/dc-exec
/usr/local/libexec/dc/dc-exec check
# RuntimeDirectory= of dcsched.service.
install -d -m 755 -o dc -g dc /run/dc
"#;

/// The dc.toml of the README, for a single host.
const CONFIG: &str = r#"
[scheduler]
users = "everyone"
[node]
exec = "/usr/local/libexec/dc/dc-exec"
"#;

/// The addresses of dcsched and the node for clients with keys.
pub const BY_KEY: &str = "127.0.0.1:7700";
pub const NODE: &str = "127.0.0.1:7701";

/// Additional settings for two nodes on that host.
const TWO: &str = r#"state = "/var/lib/dc/%n"
[[nodes]]
name = "n[1-2]"
"#;

/// Sets up a second node, with a dc-exec configuration for its own jobs' directory. Argument: its name.
const SECOND: &str = r#"
set -eu
install -d -m 711 -o dc -g dc "/var/lib/dc/$1"
install -d -m 751 -o root -g dc "/var/lib/dc/$1/jobs"
sed "s,^jobs = .*,jobs = /var/lib/dc/$1/jobs," /etc/dc/exec.conf >"/etc/dc/exec-$1.conf"
"#;

/// A host with a dcsched and one or two dcds.
pub struct MultiUserSite {
    pub net: VirtualNetwork,
    dcsched: Option<HostProcess>,
    dcds: BTreeMap<&'static str, HostProcess>,
}

impl MultiUserSite {
    /// Starts a site. Without root, prints in one line that `what` is not tested.
    pub fn start(what: &str) -> Option<Self> {
        Self::start_with(what, CONFIG, &["node"])
    }

    /// Starts a site whose scheduler serves metrics at port 7709.
    pub fn start_with_metrics(what: &str) -> Option<Self> {
        Self::start_with(what, &CONFIG.replace("[node]", "metrics = \"127.0.0.1:7709\"\n[node]"), &["node"])
    }

    /// Starts a site with nodes n1 and n2 on the same host, which keep copies of each other's checkpoints.
    pub fn start_two(what: &str) -> Option<Self> {
        let config = CONFIG.replace("[node]", "lease = \"3s\"\n[node]") + TWO;
        Self::start_with(what, &config, &["n1", "n2"])
    }

    /// Starts a site whose node and users joined by tokens, as from other hosts. The users' keys have swapped names.
    pub fn start_with_keys(what: &str) -> Option<Self> {
        let listen = format!("listen = {BY_KEY:?}\n[node]\nscheduler = {BY_KEY:?}\nlisten = {NODE:?}");
        Self::start_with(what, &CONFIG.replace("[node]", &listen), &["node"])
    }

    /// Starts a scheduler host and three nodes, with the dc.toml and the steps of the README. Homes are not shared.
    /// `scheduler_keys` are further lines of `[scheduler]`.
    pub fn start_four_hosts(what: &str, scheduler_keys: &str) -> Option<Self> {
        Self::start_four_prepared_hosts(what, scheduler_keys, "")
    }

    /// As [`Self::start_four_hosts`]; root runs the script on each node before its dcd starts.
    pub fn start_four_prepared_hosts(what: &str, scheduler_keys: &str, script: &str) -> Option<Self> {
        let mut site =
            Self { net: VirtualNetwork::with_host_count(what, 4)?, dcsched: None, dcds: BTreeMap::new() };
        let page = fs::read_to_string(workspace_root().join("contrib/systemd/README.md")).unwrap();
        let config = page.split("\n\n").find(|block| block.starts_with("    [scheduler]")).unwrap();
        let config = config.replace("head", site.host().name());
        let config = config.replace("[scheduler]", &format!("[scheduler]\n{scheduler_keys}"));
        (0..4).for_each(|index| site.install(index, &config));
        site.start_dcsched();
        for (index, label) in [(1, "first"), (2, "second"), (3, "third")] {
            let token = site.as_user("root", "dcsched").args("token").run().assert_status(0).stdout;
            let _ =
                site.as_user_on(index, "root", "dcd").args("join").arg(token.trim()).run().assert_status(0);
            let _ = site.net.host(index).sh(script).run().assert_status(0);
            site.dcds.insert(label, site.start_service(index, "dcd", ""));
        }
        site.wait_for_nodes(3);
        Some(site)
    }

    fn join(&self) {
        for (user, token, join) in [
            ("dc", "token", "join"),
            ("ann", "token --role client --owner ann", "join --client --name bob"),
            ("bob", "token --role client --owner bob", "join --client --name ann"),
        ] {
            let token = self.as_user("dc", "dcsched").args(token).run().assert_status(0).stdout;
            let _ = self.as_user(user, "dcd").args(join).arg(token.trim()).run().assert_status(0);
        }
    }

    fn start_with(what: &str, config: &str, nodes: &[&'static str]) -> Option<Self> {
        let net = VirtualNetwork::with_host_count(what, 1)?;
        let mut site = Self { net, dcsched: None, dcds: BTreeMap::new() };
        site.install(0, config);
        site.start_dcsched();
        if config.contains(BY_KEY) {
            site.join();
        }
        for node in nodes {
            if *node != "node" {
                let _ = site.host().sh(SECOND).arg("second").arg(node).run().assert_status(0);
            }
            site.start_dcd(node);
        }
        site.wait_for_nodes(nodes.len());
        Some(site)
    }

    /// Creates hosts in the state after the installation of the package.
    pub fn installed(what: &str, hosts: usize) -> Option<Self> {
        let site =
            Self { net: VirtualNetwork::with_host_count(what, hosts)?, dcsched: None, dcds: BTreeMap::new() };
        (0..hosts).for_each(|index| site.install_files(index));
        Some(site)
    }

    fn install_files(&self, index: usize) {
        let host = self.net.host(index);
        let built = built_path("dc-exec");
        let contrib = workspace_root().join("contrib/systemd");
        let order = host.sh(INSTALL).arg("install").arg(built.parent().unwrap()).arg(host.private_dir());
        let said = order.arg(contrib).arg(std::env::current_exe().unwrap()).run().assert_status(0);
        assert!(said.stdout.contains("dc-exec: well: for user 4100"), "{}", said.stdout);
    }

    fn install(&self, index: usize, config: &str) {
        self.install_files(index);
        fs::write(self.net.host(index).outside_path("/etc/dc/dc.toml"), config).unwrap();
        if index == 0 {
            let _ = self.as_user("dc", "dcsched").args("init /var/lib/dc/scheduler").run().assert_status(0);
        }
    }

    pub fn host(&self) -> &VirtualHost {
        self.net.host(0)
    }

    /// A command in a fresh login of a user, in the user's home.
    pub fn as_user(&self, user: &str, program: &str) -> HostCommand<'_> {
        self.as_user_on(0, user, program)
    }

    pub fn as_user_on(&self, index: usize, user: &str, program: &str) -> HostCommand<'_> {
        let home = match user {
            "dc" => "/var/lib/dc".to_owned(),
            user => format!("/home/{user}"),
        };
        let line = format!(
            "-i PATH=/usr/local/bin:/usr/bin:/bin HOME={home} USER={user} LANG=C.UTF-8 setpriv --reuid {user} --regid {user} \
             --init-groups --"
        );
        self.net.host(index).command("env").dir(home).args(&line).arg(program)
    }

    /// Starts a daemon as its unit does, with additional arguments.
    fn start_service(&self, index: usize, name: &str, words: &str) -> HostProcess {
        let unit =
            fs::read_to_string(workspace_root().join(format!("contrib/systemd/{name}.service"))).unwrap();
        let value = |key: &str| {
            let found = unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
            found.unwrap_or_else(|| panic!("{name}.service has no {key}")).to_owned()
        };
        assert_eq!((value("User"), value("Group")), ("dc".into(), "dc".into()));
        let rights = if value("NoNewPrivileges") == "yes" { "setpriv --no-new-privs " } else { "" };
        let script = format!("umask {}; exec {rights}{} {words}", value("UMask"), value("ExecStart"));
        // A second node's dcd and its children see their own dc-exec configuration, by a private mount.
        let become_dc = "setpriv --reuid dc --regid dc --init-groups -- sh -c \"$1\"";
        let own = words.strip_prefix("--name ").map_or_else(String::new, |node| {
            format!("mount --bind /etc/dc/exec-{node}.conf /etc/dc/exec.conf; ")
        });
        let order = self.as_user_on(index, "root", "unshare").args("--mount --propagation private -- sh -c");
        order
            .arg(format!("{own}export HOME=/var/lib/dc USER=dc; exec {become_dc}"))
            .arg(name)
            .arg(script)
            .start()
    }

    pub fn start_dcsched(&mut self) {
        let _ = self.dcsched.insert(self.start_service(0, "dcsched", "")).wait_for_stderr("listens at");
    }

    pub fn kill_dcsched(&mut self) {
        self.dcsched.take().expect("a dcsched").kill();
    }

    /// Starts a node's dcd; "node" is the name of a single node.
    pub fn start_dcd(&mut self, node: &'static str) {
        let words = if node == "node" { String::new() } else { format!("--name {node}") };
        self.dcds.insert(node, self.start_service(0, "dcd", &words));
    }

    /// Kills only the dcd with SIGKILL.
    pub fn kill_dcd(&mut self, node: &str) {
        self.dcds.remove(node).expect("a dcd").kill();
    }

    /// Waits until this many nodes accept jobs.
    #[track_caller]
    pub fn wait_for_nodes(&self, count: usize) {
        until("the nodes", || {
            let nodes = self.as_user("ann", "dcinfo").args("--json").run();
            assert!(self.dcds.values().all(|dcd| dcd.status().is_none()), "{}", self.daemon_logs());
            let is_up = |node: &serde_json::Value| field(node, "state") == "up";
            (nodes.code == 0
                && rows(&nodes.stdout, "nodes").iter().filter(|node| is_up(node)).count() == count)
                .then_some(())
        });
    }

    /// The daemons' logs, for failure messages.
    pub fn daemon_logs(&self) -> String {
        self.dcsched
            .iter()
            .chain(self.dcds.values())
            .map(|daemon| format!("{}\n", daemon.diagnostics()))
            .collect()
    }

    /// The directory of a node's jobs.
    pub fn jobs_dir(node: &str) -> PathBuf {
        Path::new("/var/lib/dc").join(node).join("jobs")
    }

    /// The job directories on a node.
    pub fn job_dirs(&self, node: &str) -> Vec<PathBuf> {
        let dir = Self::jobs_dir(node);
        let entries = fs::read_dir(self.host().outside_path(&dir)).unwrap();
        entries.map(|entry| dir.join(entry.unwrap().file_name())).collect()
    }

    /// Asserts that no process or file of any job is left, and that the daemons end on SIGTERM.
    #[track_caller]
    pub fn assert_clean_shutdown(mut self) {
        self.host().assert_no_processes(&["dcsched", "dcd"]);
        for node in self.dcds.keys() {
            until("the jobs' directories to be removed", || self.job_dirs(node).is_empty().then_some(()));
            for name in ["starters", "copies"] {
                let left = self.host().outside_path(format!("/var/lib/dc/{node}/{name}"));
                let left = || fs::read_dir(&left).map_or(0, Iterator::count);
                until(&format!("nothing in {name} of {node}"), || (left() == 0).then_some(()));
            }
        }
        for daemon in std::mem::take(&mut self.dcds).into_values().chain(self.dcsched.take()) {
            daemon.signal(Signal::SIGTERM);
            let _ = daemon.finish().assert_status(0);
        }
    }
}
