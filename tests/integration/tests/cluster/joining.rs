//! How hosts and users join a cluster: valid tokens, refused tokens with the reason, and users' keys, which
//! are made automatically.

use dc_integration::cluster::{field, rows};
use dc_integration::hosts::{Ended, Host, Inside, Net, Order};
use dc_integration::{built, until};
use std::fs;

const CONFIG: &str = "[scheduler]\nlisten = \"*:7700\"\naddress = \"n1:7700\"\n";

/// A scheduler on n1, and hosts that will join.
struct Site {
    net: Net,
    dcsched: Inside,
    dcds: Vec<Inside>,
}

impl Site {
    fn start(what: &str, hosts: usize) -> Option<Self> {
        let net = Net::of_hosts(what, hosts)?;
        fs::write(net.shared().join("dc.toml"), CONFIG).unwrap();
        let _ = run(net.host(0), "dcsched", "init").ends_with(0);
        let dcsched = order(net.host(0), "dcsched").words("run").start();
        let _ = dcsched.says(":7700");
        Some(Self { net, dcsched, dcds: Vec::new() })
    }

    fn head(&self) -> &Host {
        self.net.host(0)
    }

    fn token(&self, options: &str) -> String {
        run(self.head(), "dcsched", &format!("token {options}")).ends_with(0).out.trim().to_owned()
    }

    /// Joins a host as a node, and starts its dcd.
    fn add_node(&mut self, index: usize) {
        let token = self.token("");
        let _ = run(self.net.host(index), "dcd", &format!("join {token}")).ends_with(0);
        self.dcds.push(order(self.net.host(index), "dcd").start());
        let name = self.net.host(index).name();
        until("the node", || {
            let all = run(self.head(), "dcinfo", "--json").ends_with(0);
            let is_up = |row: &serde_json::Value| field(row, "name") == name && field(row, "state") == "up";
            rows(&all.out, "nodes").iter().any(is_up).then_some(())
        });
    }

    /// Lines of the peers file that begin with a role.
    fn peers(&self, role: &str) -> Vec<String> {
        let peers = fs::read_to_string(self.head().outside(state(self.head()).join("peers"))).unwrap();
        peers.lines().filter(|line| line.starts_with(role)).map(str::to_owned).collect()
    }

    fn said(&self) -> String {
        self.dcds.iter().chain([&self.dcsched]).map(|daemon| format!("{}\n", daemon.said())).collect()
    }
}

fn state(host: &Host) -> std::path::PathBuf {
    host.own().join("state/dc/scheduler")
}

fn order<'a>(host: &'a Host, program: &str) -> Order<'a> {
    host.ask(built(program)).env("DC_CONFIG", host.shared().join("dc.toml"))
}

fn run(host: &Host, program: &str, words: &str) -> Ended {
    order(host, program).words(words).run()
}

#[test]
fn a_token_is_good_at_once_and_a_refusal_says_why() {
    let Some(site) = Site::start("joining by tokens", 3) else { return };
    let (head, joiner, other) = (site.head(), site.net.host(1), site.net.host(2));
    let edit = |from: &str, to: &str| {
        let path = head.outside(state(head).join("tokens"));
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.contains(from), "{text}");
        fs::write(&path, text.replace(from, to)).unwrap();
    };
    let refused = |token: &str, why: &str| {
        let ended = run(joiner, "dcd", &format!("join {token}")).ends_with(125);
        assert!(ended.err.contains(why) && ended.err.lines().count() == 1, "{why}: {}", ended.err);
    };
    let used = site.token("");
    let _ = run(other, "dcd", &format!("join {used}")).ends_with(0);
    refused(&used, "this join token has been used");

    let expired = site.token("--for 2d");
    let line = fs::read_to_string(head.outside(state(head).join("tokens"))).unwrap();
    let line = line.lines().last().unwrap().to_owned();
    let day = line.rsplit(' ').next().unwrap();
    edit(day, "2020-01-01T00:00:00Z");
    refused(&expired, "this join token has expired");
    edit(&format!("{}\n", line.replace(day, "2020-01-01T00:00:00Z")), "");
    refused(&expired, "does not know this join token");

    let _ = run(head, "dcsched", "init another").ends_with(0);
    let foreign = run(head, "dcsched", "token --state another").ends_with(0).out;
    refused(foreign.trim(), "the token is another cluster's");
    assert_eq!(site.peers("node").len(), 1, "{}", site.said());
}

/// The first command that needs a key makes it; it is recorded once, even if several start together.
#[test]
fn a_user_of_the_schedulers_host_needs_no_key() {
    let Some(mut site) = Site::start("a user's key on the scheduler's host", 2) else { return };
    site.add_node(1);
    let echo = || order(site.head(), "dcrun").words("-n 1 echo hello");
    // If no key can be stored, that is reported before anything is submitted.
    let socket = state(site.head()).join("socket");
    let ended = echo().env("XDG_STATE_HOME", "/proc/none").env("DC_SCHED", socket).run().ends_with(125);
    assert!(ended.err.contains("this user has no key, which nodes on other hosts require"), "{}", ended.err);
    assert_eq!((ended.err.lines().count(), site.peers("client").len()), (1, 0), "{}", ended.err);

    let both = [echo().start(), echo().start()];
    for dcrun in both {
        let ended = dcrun.finish().ends_with(0);
        assert_eq!((ended.out.as_str(), ended.err.as_str()), ("hello\n", ""), "{}", site.said());
    }
    let recorded = site.peers("client");
    assert!(recorded.len() == 1 && recorded[0].ends_with(" owner=root"), "{recorded:?}");

    // A removed key is not added again automatically.
    let key = recorded[0].split(' ').nth(2).unwrap();
    let _ = run(site.head(), "dcsched", &format!("untrust {key}")).ends_with(0);
    let ended = echo().run().ends_with(125);
    assert!(ended.err.contains("was removed from this cluster"), "{}", ended.err);
    let _ = site.head().sh("rm -r state/dc/client").run().ends_with(0);
    assert_eq!(echo().run().ends_with(0).out, "hello\n");
    assert_eq!(site.peers("client").len(), 1);
}

/// Like a service without a home directory: dcrun needs no files of its own here.
#[test]
fn a_command_without_a_home_runs_a_job() {
    let Some(net) = Net::of_hosts("dcrun without HOME", 1) else { return };
    let host = net.host(0);
    fs::write(net.shared().join("dc.toml"), "[scheduler]\n").unwrap();
    let dcsched = order(host, "dcsched").words("run").start();
    let _ = dcsched.says("listens at");
    let _dcd = order(host, "dcd").start();
    let line = format!(
        "-i {} --sched {} -n 1 /bin/echo hello",
        built("dcrun").display(),
        state(host).join("socket").display()
    );
    let ended = host.ask("env").dir("/").words(&line).run().ends_with(0);
    assert_eq!((ended.out.as_str(), ended.err.as_str()), ("hello\n", ""), "{}", dcsched.said());
}
