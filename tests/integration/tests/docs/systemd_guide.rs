//! A cluster of four hosts and two users, set up by typing exactly what `contrib/systemd/README.md` says: a
//! scheduler's host, two nodes and a login host. Where the page uses `systemctl`, the unit's ExecStart is run
//! as its user.

use dc_integration::cluster::{field, rows};
use dc_integration::hosts::{Ended, Host, Inside, Net, Order};
use dc_integration::installed::blocks;
use dc_integration::{built, root, until};
use nix::sys::signal::Signal;
use std::fs;

/// The initial state of a host: separate directories for installed files, two users, and the names of all
/// hosts. `make install` installs the commands already built, and `systemctl` logs what it should start.
/// There are no control groups. Arguments: the built commands' directory, the host's own disk.
const BEFORE: &str = r#"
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

const SET_UP: &str = "A head and its nodes";

/// Additional settings for a container, as the page says.
const IN_A_CONTAINER: &str =
    "(ulimit -l unlimited) 2>/dev/null || sed -i '/^limit.memlock/d' /etc/dc/exec.conf";

/// The code blocks of a chapter of the page, in order.
fn page(chapter: &str) -> Vec<String> {
    let text = fs::read_to_string(root().join("contrib/systemd/README.md")).unwrap();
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
fn as_user<'a>(host: &'a Host, user: &str) -> Order<'a> {
    let home = format!("/home/{user}");
    let line = format!(
        "-i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME={home} USER={user} LANG=C.UTF-8 setpriv \
         --reuid {user} --regid {user} --init-groups -- sh -c"
    );
    let dir = if user == "root" { root() } else { home.into() };
    host.ask("env").dir(dir).words(&line)
}

#[track_caller]
fn types(host: &Host, text: &str) -> Ended {
    as_user(host, "root").arg(format!("set -e\n{text}")).run().ends_with(0)
}

/// Starts the services requested through `systemctl` since the last call, as their units describe.
fn started(host: &Host) -> Vec<Inside> {
    let list = host.outside("/run/started");
    let names = until("a service to start", || fs::read_to_string(&list).ok());
    fs::remove_file(&list).unwrap();
    names.lines().map(|name| service(host, name)).collect()
}

fn service(host: &Host, name: &str) -> Inside {
    let unit = fs::read_to_string(host.outside(format!("/etc/systemd/system/{name}.service"))).unwrap();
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
fn told(ended: &Ended, begin: &str) -> String {
    let line = ended.err.lines().last().unwrap();
    let at = line.find(begin).unwrap_or_else(|| panic!("no `{begin}` in {line}"));
    line[at..].to_owned()
}

/// The hosts, and their running services.
struct Site {
    net: Net,
    daemons: Vec<Inside>,
}

impl Site {
    /// Sets up the cluster as the page describes, with this dc.toml or the page's own. Without root, reports `what` as
    /// skipped.
    fn by_the_page(what: &str, config: Option<&str>) -> Option<Self> {
        let net = Net::of_hosts(what, 4)?;
        let [head, nodes @ .., login] = net.hosts() else { unreachable!() };
        let mut daemons = Vec::new();

        let [set_up, own_config] = &page(SET_UP)[..] else { panic!("two blocks") };
        let install = &page("Without a package")[0];
        let commands = built("dc-exec");
        for host in net.hosts() {
            let order = host.sh(BEFORE).arg("before").arg(commands.parent().unwrap()).arg(host.own());
            let _ = order.run().ends_with(0);
            let _ = types(host, install);
            fs::write(host.outside("/etc/dc/dc.toml"), config.unwrap_or(own_config)).unwrap();
        }

        let setting_up = as_user(head, "root").arg(set_up).start();
        daemons.extend(started(head));
        let lines = setting_up.finish().ends_with(0).out;
        for (node, line) in nodes.iter().zip(lines.lines()) {
            let _ = types(node, IN_A_CONTAINER);
            let _ = types(node, line);
            daemons.extend(started(node));
        }

        let [keygen, start] = &page("Each login host")[..] else { panic!("two blocks") };
        let trust = told(&types(login, keygen), "dcsched trust submit");
        let join = told(&types(head, &trust), "dcd join --submit");
        let _ = types(login, &join);
        let _ = types(login, start);
        daemons.extend(started(login));
        let _ = daemons.last().unwrap().says("vouches for the users of this host");

        let site = Self { net, daemons };
        until("two nodes", || {
            let all = as_user(site.head(), "ann").arg("dcinfo --json").run();
            let up = |node: &serde_json::Value| field(node, "state") == "up";
            assert!(site.daemons.iter().all(|daemon| daemon.status().is_none()), "{}", site.said());
            (all.code == 0 && rows(&all.out, "nodes").iter().filter(|node| up(node)).count() == 2)
                .then_some(())
        });
        Some(site)
    }

    fn head(&self) -> &Host {
        self.net.host(0)
    }

    fn login(&self) -> &Host {
        self.net.host(3)
    }

    fn said(&self) -> String {
        self.daemons.iter().map(|daemon| format!("{}\n", daemon.said())).collect()
    }

    /// Asserts that a user's two ranks print the user's name, and that there is no other output.
    #[track_caller]
    fn runs(&self, host: &Host, user: &str) {
        let ended = as_user(host, user).arg("dcrun -n 2 id -un").run();
        let expected = (0, format!("{user}\n{user}\n"), String::new());
        assert_eq!((ended.code, ended.out, ended.err), expected, "on {}\n{}", host.name(), self.said());
    }

    fn ends(self) {
        for daemon in self.daemons.into_iter().rev() {
            daemon.signal(Signal::SIGTERM);
            let _ = daemon.finish().ends_with(0);
        }
    }
}

#[test]
fn four_hosts_and_two_users_by_the_page() {
    let Some(site) = Site::by_the_page("a cluster by the page of contrib/systemd", None) else { return };
    for host in [site.head(), site.login()] {
        for user in ["ann", "bob"] {
            // The first command makes the key silently; the second finds it.
            (0..2).for_each(|_| site.runs(host, user));
        }
    }
    // One key for each home directory, each valid only for its user.
    let peers = types(site.head(), "dcsched peers --json").out;
    let clients: Vec<&str> = peers.lines().filter(|line| line.contains("\"client\"")).collect();
    assert_eq!(clients.len(), 4, "{peers}");
    for user in ["ann", "bob"] {
        let own = format!("\"owner\":\"{user}\"");
        assert_eq!(clients.iter().filter(|line| line.contains(&own)).count(), 2, "{peers}");
    }
    // A submit host may not act for root or the cluster's operators.
    let root = as_user(site.login(), "root").arg("dcqueue").run().ends_with(125);
    assert!(root.err.contains("user root"), "{}", root.err);
    site.ends();
}

/// The example of dc.toml(5) instead of the shorter file.
#[test]
fn the_cluster_of_many_of_the_manual_starts() {
    let manual = fs::read_to_string(root().join("man/dc.toml.5")).unwrap();
    let at = manual.find("[cluster]\nname").unwrap();
    let config = manual[at..].split("\n.Ed").next().unwrap();
    let Some(site) = Site::by_the_page("the example of dc.toml(5)", Some(config)) else { return };
    site.runs(site.login(), "ann");
    site.ends();
}

/// A page's examples for root or a user: each command, and the output shown below it.
fn examples(page: &str) -> Vec<(String, String)> {
    let commands = blocks(page, Some("EXAMPLES")).into_iter().flat_map(|block| block.commands());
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
fn the_examples_of_the_clusters_commands() {
    let config = page(SET_UP)[1].replace("[scheduler]", "[scheduler]\nlease = \"3s\"\njobs_max = 100");
    let Some(mut site) = Site::by_the_page("the examples of the cluster's pages", Some(&config)) else {
        return;
    };
    let lost = site.daemons.remove(2);
    let ann = |line: &str| as_user(site.head(), "ann").arg(line).run().ends_with(0);
    let _ = ann("for job in 1 2 3 4 5 6 7 8 9 10 11; do dcrun -q true || exit; done");
    let _ = ann("dcrun --detach -- sh -c 'trap : USR1; while :; do sleep 1; done'");
    let _ = ann("dcrun -q true");
    until("job 12 runs", || {
        let told = ann("dcqueue --json -s 12 -t computing").out;
        (rows(&told, "subtasks").len() == 1).then_some(())
    });
    lost.signal(Signal::SIGTERM);
    let _ = lost.finish();
    until("n3 is lost", || (ann("dcinfo -h -t lost -o name").out == "n3\n").then_some(()));
    let file = site.head().outside("/etc/dc/dc.toml");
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
                _ => (here, shown),
            };
            let ended = as_user(site.head(), user).arg(&here).run();
            let code = i32::from(shown.contains("dccancel: "));
            assert!(ended.code == code, "{here}: {} {}", ended.code, ended.err);
            let told = ended.out + &ended.err;
            let is_shown = || told.lines().next().map(words) == shown.lines().next().map(words);
            assert!(shown.is_empty() || is_shown(), "{here}: {told}");
            typed += 1;
        }
    }
    assert!(typed >= 14, "{typed} commands");
    examples_of_the_daemons(&site);
    site.ends();
}

/// Runs the examples of dcsched(8) and dc-exec(8) on the login host, which has no scheduler, and those of dcd(8) on n3,
/// whose dcd has ended.
fn examples_of_the_daemons(site: &Site) {
    let key = told(&types(site.login(), "dcd keygen"), "dc:");
    // A restore is refused while the scheduler of dc.toml answers.
    let _ = types(site.login(), "sed -i s/head:7700/login:7700/ /etc/dc/dc.toml");
    for (command, _) in examples("dcsched.8") {
        let _ = types(site.login(), &command.replace("dc:4oym-iquy-7qob-...", &key));
    }
    let [conf, rights] = &blocks("dc-exec.8", Some("EXAMPLES"))[..] else { panic!("two blocks") };
    fs::write(site.login().outside("/etc/dc/exec.conf"), &conf.text).unwrap();
    let _ = types(site.login(), &rights.text.replace("# ", ""));

    let token = types(site.head(), "dcsched token").out;
    let node = site.net.host(2);
    let _ = types(node, &format!("echo '{}' >/home/root/token", token.trim()));
    let [join, describe, _] = &blocks("dcd.8", Some("EXAMPLES"))[..] else { panic!("three blocks") };
    for command in join.commands().iter().chain(&describe.commands()) {
        if command == "dcd run" {
            let dcd = as_user(node, "root").arg("exec dcd run").start();
            let _ = dcd.says("registered");
            dcd.signal(Signal::SIGTERM);
            let _ = dcd.finish().ends_with(0);
        } else {
            let _ = types(node, &command.replace("< token", "</home/root/token"));
        }
    }
}

/// The first example of dc.toml(5): a user who is not root, on two hosts that share a home. A third node is the last
/// example of dcd(8).
#[test]
fn the_cluster_of_one_user_of_the_manual_starts() {
    let Some(net) = Net::of_hosts("the cluster of one user of dc.toml(5)", 2) else { return };
    let home = net.shared().join("home");
    fs::create_dir_all(home.join(".config/dc")).unwrap();
    fs::write(home.join(".config/dc/dc.toml"), &blocks("dc.toml.5", Some("EXAMPLES"))[0].text).unwrap();
    let ask = |host: usize, line: &str| {
        let line = format!("export HOME={}; cd; {line}", home.display());
        as_user(net.host(host), "ann").arg(line)
    };
    for host in net.hosts() {
        let order = host.sh(BEFORE).arg("before").arg(built("dcd").parent().unwrap()).arg(host.own());
        let _ = order.run().ends_with(0);
        let _ = types(host, "printf '10.77.0.1\tlogin1\n' >>/etc/hosts; make");
        let _ = types(host, &format!("chown -R ann {}", home.display()));
    }
    let dcsched = ask(0, "exec dcsched").start();
    let _ = dcsched.says(":7700");
    for host in [0, 1] {
        let token = ask(0, "dcsched token").run().ends_with(0).out;
        let _ = ask(host, &format!("dcd join {}", token.trim())).run().ends_with(0);
    }
    let nodes = [0, 1].map(|host| ask(host, "exec dcd").start());
    until("two nodes", || {
        let up = ask(1, "dcinfo -h -t up -o name").run().out;
        assert!(nodes.iter().all(|node| node.status().is_none()), "{}{}", nodes[0].said(), nodes[1].said());
        (up.lines().count() == 2).then_some(())
    });
    for host in [0, 1] {
        assert_eq!(ask(host, "dcrun -N 2 id -un").run().ends_with(0).out, "ann\nann\n");
    }
    let text = &blocks("dcd.8", Some("EXAMPLES"))[2].text;
    let (_, config) = text.split_once("$ cat dc.toml\n").unwrap();
    let (config, command) = config.split_once("$ ").unwrap();
    let socket = dcsched.says("listens at /").rsplit(' ').next().unwrap().to_owned();
    fs::write(home.join("dc.toml"), config.replace("/run/user/1000/dc/sched.sock", &socket)).unwrap();
    let local = ask(0, &format!("exec {}", command.replace("n1", "n3"))).start();
    let _ = local.says("registered");
    for daemon in nodes.into_iter().chain([local, dcsched]) {
        daemon.signal(Signal::SIGTERM);
        let _ = daemon.finish().ends_with(0);
    }
}
