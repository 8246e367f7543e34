//! How hosts and users join a cluster: valid tokens, refused tokens with the reason, and users' keys, which
//! are made automatically.

use dc_integration::cluster::{field, rows};
use dc_integration::hosts::{HostCommand, HostOutput, HostProcess, VirtualHost, VirtualNetwork};
use dc_integration::{built_path, until};
use std::fs;

const CONFIG: &str = "[scheduler]\nlisten = \"*:7700\"\naddress = \"n1:7700\"\n";

/// A scheduler on n1, and hosts that will join.
struct JoinTestSite {
    net: VirtualNetwork,
    dcsched: HostProcess,
    dcds: Vec<HostProcess>,
}

impl JoinTestSite {
    fn start(what: &str, hosts: usize) -> Option<Self> {
        let net = VirtualNetwork::with_host_count(what, hosts)?;
        fs::write(net.shared_dir().join("dc.toml"), CONFIG).unwrap();
        let _ = run(net.host(0), "dcsched", "init").assert_status(0);
        let dcsched = dc_command(net.host(0), "dcsched").args("run").start();
        let _ = dcsched.wait_for_stderr(":7700");
        Some(Self { net, dcsched, dcds: Vec::new() })
    }

    fn head(&self) -> &VirtualHost {
        self.net.host(0)
    }

    fn token(&self, options: &str) -> String {
        run(self.head(), "dcsched", &format!("token {options}")).assert_status(0).stdout.trim().to_owned()
    }

    /// Joins a host as a node, and starts its dcd.
    fn add_node(&mut self, index: usize) {
        let token = self.token("");
        let _ = run(self.net.host(index), "dcd", &format!("join {token}")).assert_status(0);
        self.dcds.push(dc_command(self.net.host(index), "dcd").start());
        let name = self.net.host(index).name();
        until("the node", || {
            let all = run(self.head(), "dcinfo", "--json").assert_status(0);
            let is_up = |row: &serde_json::Value| field(row, "name") == name && field(row, "state") == "up";
            rows(&all.stdout, "nodes").iter().any(is_up).then_some(())
        });
    }

    /// Lines of the peers file that begin with a role.
    fn peers(&self, role: &str) -> Vec<String> {
        let peers =
            fs::read_to_string(self.head().outside_path(scheduler_state_dir(self.head()).join("peers")))
                .unwrap();
        peers.lines().filter(|line| line.starts_with(role)).map(str::to_owned).collect()
    }

    fn daemon_logs(&self) -> String {
        self.dcds.iter().chain([&self.dcsched]).map(|daemon| format!("{}\n", daemon.diagnostics())).collect()
    }
}

fn scheduler_state_dir(host: &VirtualHost) -> std::path::PathBuf {
    host.private_dir().join("state/dc/scheduler")
}

fn dc_command<'a>(host: &'a VirtualHost, program: &str) -> HostCommand<'a> {
    host.command(built_path(program)).env("DC_CONFIG", host.shared_dir().join("dc.toml"))
}

fn run(host: &VirtualHost, program: &str, words: &str) -> HostOutput {
    dc_command(host, program).args(words).run()
}

#[test]
fn join_token_works_at_once_and_refusal_gives_reason() {
    let Some(site) = JoinTestSite::start("joining by tokens", 3) else { return };
    let (head, joiner, other) = (site.head(), site.net.host(1), site.net.host(2));
    let edit = |from: &str, to: &str| {
        let path = head.outside_path(scheduler_state_dir(head).join("tokens"));
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.contains(from), "{text}");
        fs::write(&path, text.replace(from, to)).unwrap();
    };
    let refused = |token: &str, why: &str| {
        let ended = run(joiner, "dcd", &format!("join {token}")).assert_status(125);
        assert!(ended.stderr.contains(why) && ended.stderr.lines().count() == 1, "{why}: {}", ended.stderr);
    };
    let used = site.token("");
    let _ = run(other, "dcd", &format!("join {used}")).assert_status(0);
    refused(&used, "this join token has been used");

    let expired = site.token("--for 2d");
    let line = fs::read_to_string(head.outside_path(scheduler_state_dir(head).join("tokens"))).unwrap();
    let line = line.lines().last().unwrap().to_owned();
    let day = line.rsplit(' ').next().unwrap();
    edit(day, "2020-01-01T00:00:00Z");
    refused(&expired, "this join token has expired");
    edit(&format!("{}\n", line.replace(day, "2020-01-01T00:00:00Z")), "");
    refused(&expired, "does not know this join token");

    let _ = run(head, "dcsched", "init another").assert_status(0);
    let foreign = run(head, "dcsched", "token --state another").assert_status(0).stdout;
    refused(foreign.trim(), "the token is another cluster's");
    assert_eq!(site.peers("node").len(), 1, "{}", site.daemon_logs());
}

/// The first command that needs a key makes it; it is recorded once, even if several start together.
#[test]
fn user_on_scheduler_host_gets_a_key_automatically() {
    let Some(mut site) = JoinTestSite::start("a user's key on the scheduler's host", 2) else { return };
    site.add_node(1);
    let echo = || dc_command(site.head(), "dcrun").args("-n 1 echo hello");
    // If no key can be stored, that is reported before anything is submitted.
    let socket = scheduler_state_dir(site.head()).join("socket");
    let ended = echo().env("XDG_STATE_HOME", "/proc/none").env("DC_SCHED", socket).run().assert_status(125);
    assert!(
        ended.stderr.contains("this user has no key, which nodes on other hosts require"),
        "{}",
        ended.stderr
    );
    assert_eq!((ended.stderr.lines().count(), site.peers("client").len()), (1, 0), "{}", ended.stderr);

    let both = [echo().start(), echo().start()];
    for dcrun in both {
        let ended = dcrun.finish().assert_status(0);
        assert_eq!((ended.stdout.as_str(), ended.stderr.as_str()), ("hello\n", ""), "{}", site.daemon_logs());
    }
    let recorded = site.peers("client");
    assert!(recorded.len() == 1 && recorded[0].ends_with(" owner=root"), "{recorded:?}");

    // A removed key is not added again automatically.
    let key = recorded[0].split(' ').nth(2).unwrap();
    let _ = run(site.head(), "dcsched", &format!("untrust {key}")).assert_status(0);
    let ended = echo().run().assert_status(125);
    assert!(ended.stderr.contains("was removed from this cluster"), "{}", ended.stderr);
    let _ = site.head().sh("rm -r state/dc/client").run().assert_status(0);
    assert_eq!(echo().run().assert_status(0).stdout, "hello\n");
    assert_eq!(site.peers("client").len(), 1);
}

/// Like a service without a home directory: dcrun needs no files of its own here.
#[test]
fn a_command_without_a_home_runs_a_job() {
    let Some(net) = VirtualNetwork::with_host_count("dcrun without HOME", 1) else { return };
    let host = net.host(0);
    fs::write(net.shared_dir().join("dc.toml"), "[scheduler]\n").unwrap();
    let dcsched = dc_command(host, "dcsched").args("run").start();
    let _ = dcsched.wait_for_stderr("listens at");
    let _dcd = dc_command(host, "dcd").start();
    let line = format!(
        "-i {} --sched {} -n 1 /bin/echo hello",
        built_path("dcrun").display(),
        scheduler_state_dir(host).join("socket").display()
    );
    let ended = host.command("env").dir("/").args(&line).run().assert_status(0);
    assert_eq!((ended.stdout.as_str(), ended.stderr.as_str()), ("hello\n", ""), "{}", dcsched.diagnostics());
}
