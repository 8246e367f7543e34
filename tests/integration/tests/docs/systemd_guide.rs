//! A cluster of four hosts and two users, set up by typing exactly what `contrib/systemd/README.md` says: a
//! scheduler's host, two nodes and a login host. Where the page uses `systemctl`, the unit's ExecStart is run
//! as its user.

use dc_integration::cluster::{field, rows};
use dc_integration::hosts::{HostCommand, HostOutput, HostProcess, VirtualHost, VirtualNetwork};
use dc_integration::installation::man_page_blocks;
use dc_integration::{built_path, until, workspace_root};
use nix::sys::signal::Signal;
use std::fs;

/// The initial state of a host: separate directories for installed files, two users, and the names of all
/// hosts. `make install` installs the commands already built, and `systemctl` logs what it should start.
/// There are no control groups. Arguments: the built commands' directory, the host's own disk.
const HOST_SETUP_SCRIPT: &str = r#"
set -eu
umask 022
built=$1 own=$2
mkdir -p "$own/local/sbin" "$own/lib" "$own/home" "$own/sysusers.d" "$own/tmpfiles.d"
cp -a /etc "$own/etc"
mount --bind "$own/etc" /etc
mount --bind "$own/lib" /var/lib
mount --bind "$own/home" /home
mount --bind "$own/local" /usr/local
mount --bind "$own/sysusers.d" /usr/lib/sysusers.d
mount --bind "$own/tmpfiles.d" /usr/lib/tmpfiles.d
printf 'root:x:0:0:root:/home/root:/bin/sh\nann:x:4201:4201::/home/ann:/bin/sh\nbob:x:4202:4202::/home/bob:/bin/sh\n' >/etc/passwd
printf 'nobody:x:65534:65534::/:/usr/sbin/nologin\n' >>/etc/passwd
printf 'root:x:0:\nann:x:4201:\nbob:x:4202:\nnogroup:x:65534:\n' >/etc/group
rm -f /etc/shadow /etc/gshadow /etc/passwd- /etc/group- /etc/shadow- /etc/gshadow-
printf 'passwd: files\ngroup: files\nhosts: files\n' >/etc/nsswitch.conf
printf '10.77.0.1\thead\n' >>/etc/hosts
for name in root ann bob; do install -d -m 700 -o $name -g $name /home/$name; done
cat >/usr/local/sbin/make <<X
#!/bin/sh
set -e
install -d /usr/local/bin /usr/local/libexec/dc
for name in dcrun dcinfo dcqueue dccancel dcctl dcspool dcsched dcd; do
    touch /usr/local/bin/\$name
    mount --bind "$built/\$name" /usr/local/bin/\$name
done
install -m 755 "$built/dc-starter" "$built/dc-exec" /usr/local/libexec/dc
install -m 755 contrib/systemd/dc-setup /usr/local/bin
X
mount -t tmpfs none /sys/fs/cgroup
mkdir -p /run/systemd/system
cat >/usr/local/sbin/systemctl <<'X'
#!/bin/sh
case "$*" in
    "enable --now "* | "enable --quiet --now "* | "restart "*)
        printf '%s\n' "$@" | sed -n '/\.timer$/d; s/\.service$//; /^dc/p' >/run/starting
        mv /run/starting /run/started
esac
X
chmod 755 /usr/local/sbin/*
"#;

const SETUP_SECTION: &str = "A head and its nodes";

/// Additional settings for a container, as the page says.
const IN_A_CONTAINER: &str =
    "(ulimit -l unlimited) 2>/dev/null || sed -i '/^limit.memlock/d' /etc/dc/exec.conf";

/// The code blocks of a chapter of the page, in order.
fn readme_blocks(chapter: &str) -> Vec<String> {
    let text = fs::read_to_string(workspace_root().join("contrib/systemd/README.md")).unwrap();
    let head = format!("## {chapter}\n");
    let (_, rest) = text.split_once(&head).unwrap_or_else(|| panic!("no chapter {chapter}"));
    let rest = rest.split("\n## ").next().unwrap();
    let mut blocks = vec![String::new()];
    for line in rest.lines() {
        match (line.strip_prefix("    "), blocks.last_mut().unwrap()) {
            (Some(line), block) => *block += &format!("{line}\n"),
            (None, block) if !block.is_empty() => blocks.push(String::new()),
            _ => {}
        }
    }
    blocks.retain(|block| !block.is_empty());
    blocks
}

/// A command in a fresh login of a user; root is in the project's directory, as the page says.
fn as_user<'a>(host: &'a VirtualHost, user: &str) -> HostCommand<'a> {
    let home = format!("/home/{user}");
    let line = format!(
        "-i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME={home} USER={user} LANG=C.UTF-8 setpriv \
         --reuid {user} --regid {user} --init-groups -- sh -c"
    );
    let dir = if user == "root" { workspace_root() } else { home.into() };
    host.command("env").dir(dir).args(&line)
}

#[track_caller]
fn run_as_root(host: &VirtualHost, text: &str) -> HostOutput {
    as_user(host, "root").arg(format!("set -e\n{text}")).run().assert_status(0)
}

/// Starts the services requested through `systemctl` since the last call, as their units describe.
fn start_requested_services(host: &VirtualHost) -> Vec<HostProcess> {
    let list = host.outside_path("/run/started");
    let names = until("a service to start", || fs::read_to_string(&list).ok());
    fs::remove_file(&list).unwrap();
    names.lines().map(|name| start_service(host, name)).collect()
}

fn start_service(host: &VirtualHost, name: &str) -> HostProcess {
    let unit = fs::read_to_string(host.outside_path(format!("/etc/systemd/system/{name}.service"))).unwrap();
    let value = |key: &str| unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    let (user, group) = (value("User").unwrap(), value("Group").unwrap());
    let mut script = String::new();
    if let Some(dir) = value("RuntimeDirectory") {
        let mode = value("RuntimeDirectoryMode").unwrap();
        script += &format!("install -d -m {mode} -o {user} -g {group} /run/{dir}; ");
    }
    let rights = if value("NoNewPrivileges") == Some("yes") { "--no-new-privs" } else { "" };
    let (umask, exec) = (value("UMask").unwrap(), value("ExecStart").unwrap());
    script += &format!(
        "umask {umask}; cd /; HOME=/var/lib/dc USER={user} exec setpriv {rights} --reuid {user} --regid {group} --init-groups \
         -- {exec}"
    );
    as_user(host, "root").arg(script).start()
}

/// The command that the last line of standard error tells the user to run.
fn suggested_command(ended: &HostOutput, begin: &str) -> String {
    let line = ended.stderr.lines().last().unwrap();
    let at = line.find(begin).unwrap_or_else(|| panic!("no `{begin}` in {line}"));
    line[at..].to_owned()
}

/// The hosts, and their running services.
struct ReadmeCluster {
    net: VirtualNetwork,
    daemons: Vec<HostProcess>,
}

impl ReadmeCluster {
    /// Sets up the cluster as the page describes, with this dc.toml or the page's own. Without root, reports `what` as
    /// skipped.
    fn set_up(what: &str, config: Option<&str>) -> Option<Self> {
        let net = VirtualNetwork::with_host_count(what, 4)?;
        let [head, nodes @ .., login] = net.hosts() else { unreachable!() };
        let mut daemons = Vec::new();

        let [set_up, own_config] = &readme_blocks(SETUP_SECTION)[..] else { panic!("two blocks") };
        let install = &readme_blocks("Without a package")[0];
        let commands = built_path("dc-exec");
        for host in net.hosts() {
            let order = host
                .sh(HOST_SETUP_SCRIPT)
                .arg("before")
                .arg(commands.parent().unwrap())
                .arg(host.private_dir());
            let _ = order.run().assert_status(0);
            let _ = run_as_root(host, install);
            fs::write(host.outside_path("/etc/dc/dc.toml"), config.unwrap_or(own_config)).unwrap();
        }

        let setting_up = as_user(head, "root").arg(set_up).start();
        daemons.extend(start_requested_services(head));
        let lines = setting_up.finish().assert_status(0).stdout;
        for (node, line) in nodes.iter().zip(lines.lines()) {
            let _ = run_as_root(node, IN_A_CONTAINER);
            let _ = run_as_root(node, line);
            daemons.extend(start_requested_services(node));
        }

        let [keygen, start] = &readme_blocks("Each login host")[..] else { panic!("two blocks") };
        let trust = suggested_command(&run_as_root(login, keygen), "dcsched trust submit");
        let join = suggested_command(&run_as_root(head, &trust), "dcd join --submit");
        let _ = run_as_root(login, &join);
        let _ = run_as_root(login, start);
        daemons.extend(start_requested_services(login));
        let _ = daemons.last().unwrap().wait_for_stderr("vouches for the users of this host");

        let site = Self { net, daemons };
        until("two nodes", || {
            let all = as_user(site.head(), "ann").arg("dcinfo --json").run();
            let up = |node: &serde_json::Value| field(node, "state") == "up";
            assert!(site.daemons.iter().all(|daemon| daemon.status().is_none()), "{}", site.daemon_logs());
            (all.code == 0 && rows(&all.stdout, "nodes").iter().filter(|node| up(node)).count() == 2)
                .then_some(())
        });
        Some(site)
    }

    fn head(&self) -> &VirtualHost {
        self.net.host(0)
    }

    fn login(&self) -> &VirtualHost {
        self.net.host(3)
    }

    fn daemon_logs(&self) -> String {
        self.daemons.iter().map(|daemon| format!("{}\n", daemon.diagnostics())).collect()
    }

    /// Asserts that a user's two ranks print the user's name, and that there is no other output.
    #[track_caller]
    fn assert_user_can_run(&self, host: &VirtualHost, user: &str) {
        let ended = as_user(host, user).arg("dcrun -n 2 id -un").run();
        let expected = (0, format!("{user}\n{user}\n"), String::new());
        assert_eq!(
            (ended.code, ended.stdout, ended.stderr),
            expected,
            "on {}\n{}",
            host.name(),
            self.daemon_logs()
        );
    }

    fn shut_down(self) {
        for daemon in self.daemons.into_iter().rev() {
            daemon.signal(Signal::SIGTERM);
            let _ = daemon.finish().assert_status(0);
        }
    }
}

#[test]
fn systemd_readme_sets_up_four_hosts_and_two_users() {
    let Some(site) = ReadmeCluster::set_up("a cluster by the page of contrib/systemd", None) else { return };
    for host in [site.head(), site.login()] {
        for user in ["ann", "bob"] {
            // The first command makes the key silently; the second finds it.
            (0..2).for_each(|_| site.assert_user_can_run(host, user));
        }
    }
    // One key for each home directory, each valid only for its user.
    let peers = run_as_root(site.head(), "dcsched peers --json").stdout;
    let clients: Vec<&str> = peers.lines().filter(|line| line.contains("\"client\"")).collect();
    assert_eq!(clients.len(), 4, "{peers}");
    for user in ["ann", "bob"] {
        let own = format!("\"owner\":\"{user}\"");
        assert_eq!(clients.iter().filter(|line| line.contains(&own)).count(), 2, "{peers}");
    }
    // A submit host may not act for root or the cluster's operators.
    let root = as_user(site.login(), "root").arg("dcqueue").run().assert_status(125);
    assert!(root.stderr.contains("user root"), "{}", root.stderr);
    site.shut_down();
}

/// The example of dc.toml(5) instead of the shorter file.
#[test]
fn multi_user_config_from_man_page_starts() {
    let manual = fs::read_to_string(workspace_root().join("man/dc.toml.5")).unwrap();
    let at = manual.find("[cluster]\nname").unwrap();
    // A node with less memory than configured is drained.
    let config = &manual[at..].split("\n.Ed").next().unwrap().replace("180G", "1G");
    let Some(site) = ReadmeCluster::set_up("the example of dc.toml(5)", Some(config)) else { return };
    site.assert_user_can_run(site.login(), "ann");
    site.shut_down();
}

/// A page's examples for root or a user: each command, and the output shown below it.
fn examples(readme_blocks: &str) -> Vec<(String, String)> {
    let commands =
        man_page_blocks(readme_blocks, Some("EXAMPLES")).into_iter().flat_map(|block| block.commands());
    let split = |text: String| {
        let (command, shown) = text.split_once('\n').unwrap_or((&text, ""));
        (command.to_owned(), shown.to_owned())
    };
    commands.map(split).collect()
}

/// The words of a line without numbers, which differ between clusters.
fn words(line: &str) -> Vec<String> {
    let is_number = |word: &&str| word.bytes().any(|byte| byte.is_ascii_digit());
    line.split_whitespace().filter(|word| !is_number(word)).map(str::to_owned).collect()
}

/// dcqueue(1), dcinfo(1), dccancel(1) and dcctl(8), typed on the scheduler's host: with nodes n2 and n3, of
/// which n3 is lost, job 12 of ann running, and other jobs ended.
#[test]
fn cluster_command_man_page_examples_run() {
    let config =
        readme_blocks(SETUP_SECTION)[1].replace("[scheduler]", "[scheduler]\nlease = \"3s\"\njobs_max = 100");
    let Some(mut site) = ReadmeCluster::set_up("the examples of the cluster's pages", Some(&config)) else {
        return;
    };
    let lost = site.daemons.remove(2);
    let ann = |line: &str| as_user(site.head(), "ann").arg(line).run().assert_status(0);
    let _ = ann("for job in 1 2 3 4 5 6 7 8 9 10 11; do dcrun -q true || exit; done");
    let _ = ann("dcrun --detach -- sh -c 'trap : USR1; while :; do sleep 1; done'");
    let _ = ann("dcrun -q true");
    until("job 12 runs", || {
        let suggested_command = ann("dcqueue --json -s 12 -t computing").stdout;
        (rows(&suggested_command, "subtasks").len() == 1).then_some(())
    });
    lost.signal(Signal::SIGTERM);
    let _ = lost.finish();
    until("n3 is lost", || (ann("dcinfo -h -t lost -o name").stdout == "n3\n").then_some(()));
    let file = site.head().outside_path("/etc/dc/dc.toml");
    fs::write(file, config.replace("jobs_max = 100", "jobs_max = 99").replace("*:7700", "*:7710")).unwrap();
    let mut typed = 0;
    for (page, user) in
        [("dcqueue.1", "ann"), ("dcinfo.1", "ann"), ("dcctl.8", "root"), ("dccancel.1", "ann")]
    {
        if page == "dccancel.1" {
            let _ = ann("dcrun --detach true"); // Waits: dcctl(8) has drained the node.
        }
        for (command, shown) in examples(page) {
            let here = command.replace("n[1-2]", "n2").replace("n[7-9]", "n3").replace("12.7", "12.0");
            let (here, shown) = match here.as_str() {
                // The running job is no MPI job.
                "dcctl stacks 13" => ("dcctl stacks 12".into(), "job 12 (sh): 1 rank on n2".into()),
                "dcctl explain 12" => (here, "job 12 has 1 core on 1 node".into()),
                _ => (here, shown),
            };
            let ended = as_user(site.head(), user).arg(&here).run();
            let code = i32::from(shown.contains("dccancel: "));
            assert!(ended.code == code, "{here}: {} {}", ended.code, ended.stderr);
            let suggested_command = ended.stdout + &ended.stderr;
            let is_shown = || suggested_command.lines().next().map(words) == shown.lines().next().map(words);
            assert!(shown.is_empty() || is_shown(), "{here}: {suggested_command}");
            typed += 1;
        }
    }
    assert!(typed >= 14, "{typed} commands");
    examples_of_the_daemons(&site);
    site.shut_down();
}

/// Runs the examples of dcsched(8) and dc-exec(8) on the login host, which has no scheduler, and those of dcd(8) on n3,
/// whose dcd has ended.
fn examples_of_the_daemons(site: &ReadmeCluster) {
    let key = suggested_command(&run_as_root(site.login(), "dcd keygen"), "dc:");
    // A restore is refused while the scheduler of dc.toml answers.
    let _ = run_as_root(site.login(), "sed -i s/head:7700/login:7700/ /etc/dc/dc.toml");
    for (command, _) in examples("dcsched.8") {
        let _ = run_as_root(site.login(), &command.replace("dc:4oym-iquy-7qob-...", &key));
    }
    let [conf, rights] = &man_page_blocks("dc-exec.8", None)[..] else { panic!("two blocks") };
    fs::write(site.login().outside_path("/etc/dc/exec.conf"), &conf.text).unwrap();
    let _ = run_as_root(site.login(), &rights.text.replace("# ", ""));

    let token = run_as_root(site.head(), "dcsched token").stdout;
    let node = site.net.host(2);
    let _ = run_as_root(node, &format!("echo '{}' >/home/root/token", token.trim()));
    let [join, describe, _] = &man_page_blocks("dcd.8", Some("EXAMPLES"))[..] else { panic!("three blocks") };
    for command in join.commands().iter().chain(&describe.commands()) {
        if command == "dcd run" {
            let dcd = as_user(node, "root").arg("exec dcd run").start();
            let _ = dcd.wait_for_stderr("registered");
            dcd.signal(Signal::SIGTERM);
            let _ = dcd.finish().assert_status(0);
        } else {
            let _ = run_as_root(node, &command.replace("< token", "</home/root/token"));
        }
    }
}

/// The first example of dc.toml(5): a user who is not root, on two hosts that share a home. A third node is the last
/// example of dcd(8).
#[test]
fn single_user_config_from_man_page_starts() {
    let Some(net) = VirtualNetwork::with_host_count("the cluster of one user of dc.toml(5)", 2) else {
        return;
    };
    let home = net.shared_dir().join("home");
    fs::create_dir_all(home.join(".config/dc")).unwrap();
    fs::write(home.join(".config/dc/dc.toml"), &man_page_blocks("dc.toml.5", Some("DESCRIPTION"))[0].text)
        .unwrap();
    let ask = |host: usize, line: &str| {
        let line = format!("export HOME={}; cd; {line}", home.display());
        as_user(net.host(host), "ann").arg(line)
    };
    for host in net.hosts() {
        let order = host
            .sh(HOST_SETUP_SCRIPT)
            .arg("before")
            .arg(built_path("dcd").parent().unwrap())
            .arg(host.private_dir());
        let _ = order.run().assert_status(0);
        let _ = run_as_root(host, "printf '10.77.0.1\tlogin1\n' >>/etc/hosts; make");
        let _ = run_as_root(host, &format!("chown -R ann {}", home.display()));
    }
    let dcsched = ask(0, "exec dcsched").start();
    let _ = dcsched.wait_for_stderr(":7700");
    for host in [0, 1] {
        let token = ask(0, "dcsched token").run().assert_status(0).stdout;
        let _ = ask(host, &format!("dcd join {}", token.trim())).run().assert_status(0);
    }
    let nodes = [0, 1].map(|host| ask(host, "exec dcd").start());
    until("two nodes", || {
        let up = ask(1, "dcinfo -h -t up -o name").run().stdout;
        assert!(
            nodes.iter().all(|node| node.status().is_none()),
            "{}{}",
            nodes[0].diagnostics(),
            nodes[1].diagnostics()
        );
        (up.lines().count() == 2).then_some(())
    });
    for host in [0, 1] {
        assert_eq!(ask(host, "dcrun -N 2 id -un").run().assert_status(0).stdout, "ann\nann\n");
    }
    let text = &man_page_blocks("dcd.8", Some("EXAMPLES"))[2].text;
    let (_, config) = text.split_once("$ cat dc.toml\n").unwrap();
    let (config, command) = config.split_once("$ ").unwrap();
    let socket = dcsched.wait_for_stderr("listens at /").rsplit(' ').next().unwrap().to_owned();
    fs::write(home.join("dc.toml"), config.replace("/run/user/1000/dc/sched.sock", &socket)).unwrap();
    let local = ask(0, &format!("exec {}", command.replace("n1", "n3"))).start();
    let _ = local.wait_for_stderr("registered");
    for daemon in nodes.into_iter().chain([local, dcsched]) {
        daemon.signal(Signal::SIGTERM);
        let _ = daemon.finish().assert_status(0);
    }
}
