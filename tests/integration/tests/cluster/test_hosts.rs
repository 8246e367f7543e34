//! Tests of the harness's virtual hosts, with standard tools only: hosts are isolated, a cut network is silent, a host
//! that is off has no processes, and nothing is left behind.

use dc_integration::hosts::{HostOptions, HostProcess, VirtualNetwork, cpu_affinity, find_cpu_overlap};
use dc_integration::process;
use dc_integration::wait::{until, within};
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

fn dc_host() -> PathBuf {
    env!("CARGO_BIN_EXE_dc-host").into()
}

/// Starts an echo server on the second host and a counting client on the first.
fn start_echo_pair(net: &VirtualNetwork) -> (HostProcess, HostProcess) {
    let listener = net.host(1).command(dc_host()).args("listen 7000").start();
    listener.wait_for_stdout("listening");
    net.host(1).wait_until_listening(7000);
    let talker = net.host(0).command(dc_host()).args("talk n2:7000").start();
    talker.wait_for_stdout("20");
    (listener, talker)
}

fn count(talker: &HostProcess) -> u64 {
    talker.stdout_text().lines().last().and_then(|line| line.parse().ok()).unwrap_or(0)
}

/// Asserts that the count continues.
fn assert_advances(talker: &HostProcess) {
    let now = count(talker);
    until("the connection to go on", || (count(talker) > now + 5).then_some(()));
}

/// Asserts that the count stops without an error, once the data in flight have arrived.
fn assert_stalls(talker: &HostProcess) {
    let mut last = count(talker);
    until("the connection to stand still", || {
        let moved = within(Duration::from_millis(400), || (count(talker) != last).then_some(()));
        last = count(talker);
        moved.is_none().then_some(())
    });
    assert_eq!(talker.status(), None, "{}", talker.diagnostics());
}

#[test]
fn virtual_hosts_are_isolated() {
    let Some(net) = VirtualNetwork::with_host_count("hosts are apart from each other", 2) else { return };
    let (a, b) = (net.host(0), net.host(1));
    for host in [a, b] {
        assert_eq!(host.command("hostname").run().assert_status(0).stdout.trim(), host.name());
        assert!(host.sh("echo $$").run().stdout.trim().parse::<i32>().unwrap() < 100);
        let seen = host.sh("ls -d /proc/[0-9]* | wc -l").run().stdout.trim().parse::<usize>().unwrap();
        assert!(seen < 10, "{seen} processes are seen inside");
    }
    let namespaces = |pid: &str| -> Vec<PathBuf> {
        let of = |name: &str| fs::read_link(format!("/proc/{pid}/ns/{name}")).unwrap();
        ["net", "uts", "mnt", "pid", "ipc", "cgroup"].map(of).to_vec()
    };
    let (of_a, of_b) = (namespaces(&a.init_pid().to_string()), namespaces(&b.init_pid().to_string()));
    for ((a, b), own) in of_a.iter().zip(&of_b).zip(namespaces("self")) {
        assert!(*a != *b && *a != own && *b != own, "{a:?} {b:?} {own:?}");
    }
    // Each host has its own shared memory, disk and /run; `shared` is common to all.
    for path in ["/dev/shm/mark", "/run/mark", "mark"] {
        a.sh(&format!("echo a > {path}")).run().assert_status(0);
        b.sh(&format!("test ! -e {path}")).run().assert_status(0);
        assert!(path.starts_with("mark") || !PathBuf::from(path).exists());
    }
    a.sh(&format!("echo a > {}", a.shared_dir().join("mark").display())).run().assert_status(0);
    assert_eq!(b.command("cat").arg(b.shared_dir().join("mark")).run().assert_status(0).stdout, "a\n");
    let boot_id = |host: &dc_integration::hosts::VirtualHost| {
        host.command("cat").arg("/proc/sys/kernel/random/boot_id").run().assert_status(0).stdout
    };
    assert_eq!(boot_id(a), boot_id(a));
    assert_ne!(boot_id(a), boot_id(b));
    assert_eq!(boot_id(a).trim().len(), 36);
    // System V shared memory is separate too.
    a.command("ipcmk").args("-M 4096").run().assert_status(0);
    assert_eq!(b.command("ipcs").args("-m").run().stdout.matches("0x").count(), 0);
    assert_eq!(a.command("ipcs").args("-m").run().stdout.matches("0x").count(), 1);
}

#[test]
fn network_cut_is_silent_and_heals() {
    let Some(mut net) = VirtualNetwork::with_host_count("a connection over a net that is cut", 3) else {
        return;
    };
    let (_listener, talker) = start_echo_pair(&net);
    let other = net.host(2).command(dc_host()).args("talk n2:7000").start();
    other.wait_for_stdout("20");
    type Cut = fn(&mut VirtualNetwork);
    let cuts: [(&str, Cut); 4] = [
        ("both ways", |net| net.isolate(0)),
        ("from the host", |net| net.drop_outgoing(0)),
        ("to the host", |net| net.drop_incoming(0)),
        ("from one to another", |net| net.cut_between(1, 0)),
    ];
    for (what, cut) in cuts {
        assert_advances(&talker);
        cut(&mut net);
        assert_stalls(&talker);
        assert_advances(&other);
        net.heal(0);
        assert_advances(&talker);
        eprintln!("{what}: stood still and went on");
    }
}

#[test]
fn one_way_cut_leaves_other_direction_open() {
    let Some(mut net) = VirtualNetwork::with_host_count("datagrams over a net that is cut one way", 2) else {
        return;
    };
    // The sender gets no answer in either case; whether the datagram arrived tells the directions apart.
    let heard = |net: &VirtualNetwork, name: &str| {
        let path = net.shared_dir().join(name);
        let listen = format!(
            "import socket; s=socket.socket(socket.AF_INET, socket.SOCK_DGRAM); s.bind(('', 7001)); \
             open({:?}, 'w').write('ready'); print(s.recv(9), flush=True)",
            path.display()
        );
        let listener = net.host(1).command("/usr/bin/python3").arg("-c").arg(listen).start();
        until("the listener", || fs::read_to_string(&path).ok().filter(|text| text == "ready"));
        let send =
            "import socket; s=socket.socket(socket.AF_INET, socket.SOCK_DGRAM); s.sendto(b'x', ('n2', 7001))";
        net.host(0).command("/usr/bin/python3").arg("-c").arg(send).run().assert_status(0);
        let heard = listener.wait_timeout(Duration::from_millis(700)).is_some();
        if !heard {
            listener.kill();
        }
        heard
    };
    if !PathBuf::from("/usr/bin/python3").exists() {
        dc_test_support::skip!("needs python3");
        return;
    }
    assert!(heard(&net, "whole"));
    net.drop_outgoing(0);
    assert!(!heard(&net, "from"));
    net.heal(0);
    net.drop_incoming(0);
    assert!(heard(&net, "to"));
    net.heal(0);
    net.cut_between(0, 1);
    assert!(!heard(&net, "between"));
    net.heal(1);
    assert!(heard(&net, "healed"));
}

#[test]
fn link_delay_slows_each_reply() {
    let Some(net) = VirtualNetwork::with_host_count("a delayed wire", 2) else { return };
    net.delay_between(&[&[0], &[1]], 30);
    let start = std::time::Instant::now();
    let (_listener, talker) = start_echo_pair(&net);
    assert_advances(&talker);
    let answers = count(&talker) as u32;
    assert!(start.elapsed() > answers * Duration::from_millis(2 * 30));
}

#[test]
fn packets_are_dropped_inside_of_a_host() {
    let Some(mut net) = VirtualNetwork::with_host_count("drops inside of a host", 2) else { return };
    let (_listener, talker) = start_echo_pair(&net);
    assert_advances(&talker);
    net.drop_inside(0, "ipproto tcp");
    // One answer may be on its way.
    let counted = count(&talker) + 1;
    assert_eq!(within(Duration::from_millis(400), || (count(&talker) > counted).then_some(())), None);
    net.heal(0);
    assert_advances(&talker);
}

#[test]
fn a_paused_host_does_nothing() {
    let Some(net) = VirtualNetwork::with_host_count("a host that is paused", 2) else { return };
    let (_listener, talker) = start_echo_pair(&net);
    // One of the processes has left its session and its parent.
    let script = "setsid sh -c 'while :; do echo x; sleep 0.01; done' > ticks & exit 0";
    net.host(0).sh(script).run().assert_status(0);
    let ticks = || {
        fs::metadata(net.host(0).outside_path(net.host(0).private_dir().join("ticks")))
            .map_or(0, |meta| meta.len())
    };
    type Pause = fn(&dc_integration::hosts::VirtualHost);
    let ways: [Pause; 2] =
        [dc_integration::hosts::VirtualHost::pause, dc_integration::hosts::VirtualHost::pause_by_signals];
    for pause in ways {
        assert_advances(&talker);
        let before = ticks();
        until("a tick", || (ticks() > before).then_some(()));
        pause(net.host(0));
        let (counted, ticked) = (count(&talker), ticks());
        let moved = within(Duration::from_millis(400), || {
            (count(&talker) != counted || ticks() != ticked).then_some(())
        });
        assert_eq!(moved, None);
        net.host(0).resume();
        assert_advances(&talker);
        until("a tick", || (ticks() > ticked).then_some(()));
    }
    // A paused host can be switched off too.
    net.host(0).pause();
    net.host(0).power_off();
    net.host(1).pause_by_signals();
    net.host(1).power_off();
}

#[test]
fn power_cycle_kills_all_processes_and_changes_boot_id() {
    let Some(mut net) = VirtualNetwork::with_host_count("a host that is switched off", 2) else { return };
    let (_listener, talker) = start_echo_pair(&net);
    let script =
        "trap '' TERM HUP; setsid sh -c 'trap \"\" TERM HUP; echo up > up; while :; do sleep 1; done' & wait";
    let stubborn = net.host(1).sh(script).start();
    let up = net.host(1).outside_path(net.host(1).private_dir().join("up"));
    until("the one that left its session", || fs::read_to_string(&up).ok().filter(|text| text == "up\n"));
    let boot_id =
        |net: &VirtualNetwork| net.host(1).command("cat").arg("/proc/sys/kernel/random/boot_id").run().stdout;
    let before = boot_id(&net);
    let all = net.host(1).processes();
    assert!(all.len() >= 4, "{all:?}");
    net.host(1).power_off();
    assert!(!all.iter().any(process::ProcessSnapshot::is_alive));
    assert_eq!(stubborn.finish().code, 137);
    // The peer is not notified.
    assert_stalls(&talker);
    assert!(net.host(0).command("cat").arg("/etc/hosts").run().stdout.contains("10.77.0.2\tn2"));
    net.power_on(1);
    assert_ne!(boot_id(&net), before);
    assert!(net.host(1).processes().is_empty());
    assert_eq!(net.host(1).command("cat").arg("up").run().assert_status(0).stdout, "up\n", "the disk stays");
    // The restarted host does not know the old connection, and resets it.
    assert_eq!(talker.finish().code, 3);
    let (_listener, _talker) = start_echo_pair(&net);
}

#[test]
fn small_disk_fills_only_on_its_own_host() {
    let options =
        [HostOptions { disk_bytes: Some(1 << 20), ..HostOptions::default() }, HostOptions::default()];
    let Some(net) = VirtualNetwork::with_hosts("a host whose disk is full", &options) else { return };
    let fill = "head -c 4000000 /dev/zero > big";
    let ended = net.host(0).sh(fill).run();
    assert!(ended.code != 0 && ended.stderr.contains("No space left"), "{ended:?}");
    net.host(0).sh("rm big; head -c 500000 /dev/zero > small").run().assert_status(0);
    net.host(1).sh(fill).run().assert_status(0);
}

#[test]
fn init_runs_commands_and_reports_their_exit() {
    let Some(net) = VirtualNetwork::with_host_count("commands in a host", 1) else { return };
    let host = net.host(0);
    assert_eq!(host.sh("echo out; echo err >&2; exit 7").run().code, 7);
    assert_eq!(host.sh("kill -9 $$").run().code, 137);
    assert!(host.command("/nonexistent/program").try_start().is_err());
    let cat = host.command("cat").stdin("/proc/sys/kernel/hostname").run().assert_status(0);
    assert_eq!(cat.stdout, "n1\n");
    let sleeper = host.sh("echo here; exec sleep 1000").env("NAME", "value").dir("/").start();
    sleeper.wait_for_stdout("here");
    let pid = sleeper.pid().unwrap();
    until("the exec", || (process::ProcessSnapshot::from_pid(pid)?.name == "sleep").then_some(()));
    until("its environment", || {
        let environ = fs::read(format!("/proc/{pid}/environ")).unwrap();
        environ.split(|byte| *byte == 0).any(|variable| variable == b"NAME=value").then_some(())
    });
    assert_eq!(host.processes_named("sleep").len(), 1);
    sleeper.signal(Signal::SIGTERM);
    assert_eq!(sleeper.finish().code, 143);
    // Init adopts and reaps orphans: no zombies are left.
    host.sh("for i in 1 2 3 4 5; do (sh -c 'exit 3' & exit 0) & done; exit 0").run().assert_status(0);
    until("no zombies", || {
        let init = host.init_pid();
        process::all().iter().all(|process| process.parent != init).then_some(())
    });
    host.assert_no_processes(&[]);
}

#[test]
fn virtual_hosts_get_disjoint_cpus() {
    let allowed = dc_integration::rank_environment::allowed_cpus();
    let [first, second, ..] = allowed[..] else {
        dc_test_support::skip!("two hosts on CPUs of their own: there is one CPU");
        return;
    };
    let one = |cpu: u32| HostOptions { cpus: vec![cpu], ..HostOptions::default() };
    let Some(net) = VirtualNetwork::with_hosts("two hosts on CPUs of their own", &[one(first), one(second)])
    else {
        return;
    };
    let ask = |host: &dc_integration::hosts::VirtualHost| host.sh("sleep 1000 & echo up; wait").start();
    let both = [ask(net.host(0)), ask(net.host(1))];
    both.iter().for_each(|inside| drop(inside.wait_for_stdout("up")));
    for (host, cpu) in net.hosts().iter().zip([first, second]) {
        let found = host.processes();
        assert!(!found.is_empty());
        for process in found {
            assert_eq!(cpu_affinity(process.pid), Some(BTreeSet::from([cpu])));
        }
    }
    let of = |host: usize| net.host(host).wait_for_process("sleep").pid;
    assert_eq!(find_cpu_overlap(&[of(0), of(1)]), None);
    assert!(find_cpu_overlap(&[of(0), of(0)]).is_some());
}

/// What a killed test run could leave behind: processes, links, mounts, control groups, directories.
#[derive(PartialEq, Eq, Debug)]
struct HostLeftovers {
    links: usize,
    mounts: BTreeSet<String>,
    names: usize,
}

fn left() -> HostLeftovers {
    let lines = |path: &str| fs::read_to_string(path).unwrap();
    let of_hosts = |line: &&str| line.contains("dc-net-") || line.contains("dc-host-");
    HostLeftovers {
        links: lines("/proc/net/dev").lines().count(),
        mounts: lines("/proc/self/mounts").lines().filter(of_hosts).map(str::to_owned).collect(),
        names: fs::read_dir("/run/netns").map_or(0, |entries| entries.count()),
    }
}

/// A helper, not a test: the next test runs and kills it. Creates two hosts and a process that left its session, then
/// waits.
#[test]
fn stays_until_it_is_killed() {
    if std::env::var_os("DC_HOSTS_STAY").is_none() {
        return;
    }
    let Some(net) = VirtualNetwork::with_host_count("", 2) else { return };
    let (_listener, _talker) = start_echo_pair(&net);
    net.host(0).sh("setsid sleep 1000 & exit 0").run().assert_status(0);
    net.host(1).pause();
    let pids: Vec<String> = net.hosts().iter().map(|host| host.init_pid().to_string()).collect();
    println!("pids {} {}", pids.join(" "), net.path().display());
    match std::env::var("DC_HOSTS_STAY").unwrap().as_str() {
        "panic" => panic!("as it was told"),
        _ => loop {
            std::thread::park();
        },
    }
}

#[test]
fn killed_or_panicked_test_leaves_no_hosts() {
    if let Some(why) = dc_integration::hosts::missing_prerequisite() {
        dc_test_support::skip!("what a killed test leaves: {why}");
        return;
    }
    let before = left();
    for way in ["killed", "panic"] {
        let mut stays = Command::new(std::env::current_exe().unwrap());
        stays.args(["--exact", "test_hosts::stays_until_it_is_killed", "--nocapture"]);
        stays.env("DC_HOSTS_STAY", way).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut stays = stays.spawn().unwrap();
        let said = dc_integration::stream::CapturedStream::collect(stays.stdout.take().unwrap());
        let errors = dc_integration::stream::CapturedStream::collect(stays.stderr.take().unwrap());
        let line = said.wait_for_line("pids ").unwrap_or_else(|| panic!("{} {}", said.text(), errors.text()));
        let words: Vec<_> = line.split_whitespace().skip_while(|word| *word != "pids").skip(1).collect();
        let inits: Vec<i32> = words[..2].iter().map(|word| word.parse().unwrap()).collect();
        let base = PathBuf::from(words[2]);
        // The whole process tree: the holders, which are its children, and everything below them.
        let mut family = process::all();
        let pid = stays.id() as i32;
        let mut ours = BTreeSet::from([pid]);
        for _ in 0..8 {
            ours.extend(
                family.iter().filter(|p| ours.contains(&p.parent)).map(|p| p.pid).collect::<Vec<_>>(),
            );
        }
        family.retain(|process| process.pid != pid && ours.contains(&process.pid));
        if way == "killed" {
            assert!(inits.iter().all(|init| ours.contains(init)), "{inits:?} {ours:?}");
            assert!(family.len() >= 8, "{family:?}");
            stays.kill().unwrap();
        }
        stays.wait().unwrap();
        until("the end of all processes", || {
            (!family.iter().any(process::ProcessSnapshot::is_alive)).then_some(())
        });
        until("the end of the directory", || (!base.exists()).then_some(()));
        assert_eq!(left(), before);
    }
    let groups = |top: &str| {
        let entries = fs::read_dir(top).into_iter().flatten().flatten();
        entries
            .filter(|entry| entry.file_name().to_string_lossy().starts_with("dc-host-"))
            .filter(|entry| {
                let name = entry.file_name().to_string_lossy().into_owned();
                let pid = name.split('-').nth(2).and_then(|pid| pid.parse().ok());
                !pid.is_some_and(process::is_alive)
            })
            .count()
    };
    for top in ["/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/freezer", "/sys/fs/cgroup/pids"] {
        let groups = || (groups(top) == 0).then_some(());
        until("the end of the control groups", groups);
    }
}
