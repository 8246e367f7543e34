//! `dcrun --hostfile` over hosts without a scheduler, and dcrun in a PBS job. The agent stands for ssh, and for
//! PBS's pbs_tmrsh: `dc-host reach` runs a command in another host.

use dc_integration::commands::directory;
use dc_integration::hosts::{HostCommand, HostProcess, VirtualNetwork};
use dc_integration::wait::until;
use dc_integration::{built_path, mpi_fixture, workspace_root};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

const AGENT: &str = env!("CARGO_BIN_EXE_dc-host");

struct HostfileHosts {
    _servers: Vec<HostProcess>,
    net: VirtualNetwork,
}

impl HostfileHosts {
    /// Starts three hosts that run commands for each other.
    fn start(what: &str) -> Option<Self> {
        let net = VirtualNetwork::with_host_count(what, 3)?;
        let servers =
            net.hosts().iter().map(|host| host.command(AGENT).args("serve").start()).collect::<Vec<_>>();
        servers.iter().for_each(|server| drop(server.wait_for_stdout("listening")));
        Some(Self { _servers: servers, net })
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.net.shared_dir().join(name);
        fs::write(&path, text).unwrap();
        path
    }

    /// Builds a dcrun command on the first host, with a host file of this text.
    fn dcrun(&self, hosts: &str) -> HostCommand<'_> {
        let ask =
            self.net.host(0).command(built_path("dcrun")).arg("--hostfile").arg(self.write("hosts", hosts));
        ask.env("DC_AGENT", format!("{AGENT} reach"))
    }

    /// Waits until the hosts have no process and no file of a dcrun.
    fn assert_no_leftovers(&self) {
        for host in self.net.hosts().iter().filter(|host| host.is_on()) {
            host.assert_no_processes(&["dc-host"]);
            assert_eq!(
                host.sh("ls -d $TMPDIR/dc-* $XDG_STATE_HOME/dc/hosts.* 2>/dev/null || true").run().stdout,
                ""
            );
        }
    }
}

/// Returns what follows `word` in each line that starts with it.
fn values_after(word: &str, out: &str) -> BTreeSet<String> {
    out.lines().filter_map(|line| line.strip_prefix(word)).map(str::to_owned).collect()
}

#[test]
fn one_dcrun_uses_the_hosts_of_a_file() {
    let Some(lab) = HostfileHosts::start("a host file") else { return };
    let script = "echo on $(hostname); test $(hostname) != n2 || grep Cpus_allowed_list /proc/self/status";
    let ended =
        lab.dcrun("n1\nn2 slots=1 max_slots=2 # small\nn3:2\n").args("-n 12 -- sh -c").arg(script).run();
    let ended = ended.assert_status(0);
    assert_eq!(values_after("on ", &ended.stdout).len(), 3, "{}", ended.stdout);
    assert_eq!(values_after("Cpus_allowed_list:", &ended.stdout).len(), 1, "{}", ended.stdout);
    assert!(ended.stderr.contains("hosts:2: max_slots is ignored"), "{}", ended.stderr);
    lab.assert_no_leftovers();
    for kernel in ["mpicc.mpich", "mpicc.openmpi"].iter().filter_map(|mpicc| mpi_fixture("mpi_ring", mpicc)) {
        let ended = lab.dcrun("n1:1\nn2:1\nn3:1\n").args("-n 3").arg(&kernel).run().assert_status(0);
        assert!(ended.stdout.contains(" of 3"), "{}", ended.stdout);
    }
    lab.assert_no_leftovers();
}

#[test]
fn advice_after_hostfile_job_failure_works() {
    let Some(lab) = HostfileHosts::start("a failed job with a host file") else { return };
    let dcrun = |options: &str| lab.dcrun("n2:1\n").dir(lab.net.shared_dir()).args(options);
    let job = "-n 2 --result stdout --merge concat:all sh -c";
    let script = "[ $DC_SUBTASK = 0 -o -e mended ] && echo $DC_SUBTASK $DC_ATTEMPT $(hostname)";
    let said = dcrun(&format!("--spool job {job}")).arg(script).run().assert_status(1).stderr;
    for part in ["--spool job gets only the results that are merged", "start it with --continue DIR"] {
        assert!(said.contains(part) && !said.contains("--resume"), "{said}");
    }
    let said = dcrun(&format!("--continue job {job}")).arg(script).run().assert_status(1).stderr;
    assert!(said.contains("also with --resume") && !said.contains("cannot be resumed"), "{said}");
    lab.write("mended", "");
    dcrun("--resume job").run().assert_status(0);
    assert_eq!(fs::read_to_string(lab.net.shared_dir().join("all")).unwrap(), "0 1 n2\n1 2 n2\n");
    lab.assert_no_leftovers();
}

const DASK_CLIENT: &str = r#"
import socket
from distributed import Client
client = Client()
client.wait_for_workers(3)
print("sum", client.submit(sum, client.map(lambda x: x * x, range(10))).result())
for host in client.run(socket.gethostname).values():
    print("on", host)
"#;

#[test]
fn a_dask_cluster_runs_on_the_hosts_of_a_job() {
    let has_dask = Command::new("/usr/bin/python3").args(["-c", "import distributed, cryptography"]).output();
    if !has_dask.is_ok_and(|output| output.status.success()) {
        dc_test_support::skip!("Dask is not installed (python3-distributed, python3-cryptography)");
        return;
    }
    let Some(lab) = HostfileHosts::start("a Dask cluster") else { return };
    let client = lab.write("client.py", DASK_CLIENT);
    let ask =
        lab.dcrun("n1:1\nn2:1\nn3:1\n").args("-N 3").arg(workspace_root().join("contrib/dask/dask-cluster"));
    let path = format!("{}:/usr/bin:/bin", directory().display());
    let ended = ask.arg(client).dir(lab.net.shared_dir()).env("PATH", path).run().assert_status(0);
    assert!(ended.stdout.contains("sum 285\n"), "{}", ended.stdout);
    assert_eq!(values_after("on ", &ended.stdout).len(), 3, "{}", ended.stdout);
    lab.assert_no_leftovers();
    let hidden = lab.net.host(0).sh("ls -A").dir(lab.net.shared_dir()).run().stdout;
    assert!(!hidden.contains(".dask-"), "{hidden}");
}

const RAY_CLIENT: &str = r#"
import socket, sys, time, ray
ray.init()
while sum(node["Alive"] for node in ray.nodes()) < 3:
    time.sleep(0.2)
@ray.remote(num_cpus=1)
class Counter:
    def host(self):
        return socket.gethostname()
print("sum", sum(ray.get([ray.remote(lambda x: x * x).remote(x) for x in range(10)])))
actors = [Counter.remote() for _ in range(3)]
for host in ray.get([actor.host.remote() for actor in actors]):
    print("on", host)
sys.exit(7)
"#;

#[test]
#[ignore = "needs Ray from PyPI: make trust"]
fn a_ray_cluster_runs_on_the_hosts_of_a_job() {
    let Ok(tools) = std::env::var("DC_WORKFLOW_TOOLS") else {
        dc_test_support::skip!("Ray is not installed (tools/workflow-tools)");
        return;
    };
    let Some(lab) = HostfileHosts::start("a Ray cluster") else { return };
    let client = lab.write("client.py", RAY_CLIENT);
    let ask =
        lab.dcrun("n1:1\nn2:1\nn3:1\n").args("-N 3").arg(workspace_root().join("contrib/ray/ray-cluster"));
    let path = format!("{tools}/bin:{}:/usr/bin:/bin", directory().display());
    let run = ask.arg(client).dir(lab.net.shared_dir()).env("PATH", path).start();
    let ended = run.finish_within(std::time::Duration::from_secs(300)).assert_status(7);
    assert!(ended.stdout.contains("sum 285\n"), "{}", ended.stdout);
    assert_eq!(values_after("on ", &ended.stdout).len(), 3, "{}", ended.stdout);
    lab.assert_no_leftovers();
    let hidden = lab.net.host(0).sh("ls -A").dir(lab.net.shared_dir()).run().stdout;
    assert!(!hidden.contains(".ray-"), "{hidden}");
    println!("trust: Ray's tasks and actors: 3 hosts");
}

#[test]
fn unreachable_host_is_named() {
    let Some(lab) = HostfileHosts::start("a host file with a host that is away") else { return };
    lab.net.host(2).kill_named("dc-host");
    let ended = lab.dcrun("n1\nn2\nn3\n").args("-n 2 echo ran").run().assert_status(125);
    assert!(ended.stderr.contains("n3: no node: connect to host n3: Connection refused"), "{}", ended.stderr);
    assert!(
        ended.stderr.contains("only 2 of 3 hosts") && ended.stdout.is_empty(),
        "{}{}",
        ended.stderr,
        ended.stdout
    );
    lab.assert_no_leftovers();
    let ended = lab.dcrun("n1\nn2\nn3\n").args("-N 2 -n 2 echo ran").run().assert_status(0);
    assert!(
        ended.stderr.contains("n3: no node") && ended.stdout == "ran\nran\n",
        "{}{}",
        ended.stderr,
        ended.stdout
    );
    lab.assert_no_leftovers();
}

#[test]
fn a_lost_host_and_a_killed_dcrun_leave_nothing() {
    let Some(lab) = HostfileHosts::start("a host file, a lost host and a killed dcrun") else { return };
    let shared = lab.net.shared_dir();
    let script =
        format!("echo $(hostname) >> {0}/began; until test -e {0}/go; do sleep 0.1; done", shared.display());
    let began = || fs::read_to_string(shared.join("began")).unwrap_or_default().lines().count();
    let job = || lab.dcrun("n1:1\nn2:1\nn3:1\n").args("-n 3 -- sh -c").arg(&script).start();
    let killed = job();
    until("all ranks", || (began() == 3).then_some(()));
    killed.kill();
    lab.assert_no_leftovers();
    let running = job();
    until("all ranks again", || (began() == 6).then_some(()));
    lab.net.host(2).power_off();
    fs::write(shared.join("go"), "").unwrap();
    let ended = running.finish().assert_status(0);
    assert!(ended.stderr.contains("n3"), "{}", ended.stderr);
    lab.assert_no_leftovers();
}

#[test]
fn dcrun_does_not_wait_for_dead_private_scheduler() {
    let Some(lab) = HostfileHosts::start("a host file and a killed scheduler") else { return };
    let running = lab.dcrun("n2:1\n").args("-n 1 -- sh -c").arg("echo began; exec sleep 1000").start();
    drop(running.wait_for_stdout("began"));
    lab.net.host(0).kill_named("dcsched");
    let ended = running.finish().assert_status(125);
    assert!(
        ended.stderr.contains("scheduler has ended") && !ended.stderr.contains("--attach"),
        "{}",
        ended.stderr
    );
    lab.assert_no_leftovers();
}

/// Tasks of pbs_tmrsh have no standard input, and write into the job's files.
#[test]
fn dcrun_in_a_pbs_job_uses_its_hosts() {
    let Some(lab) = HostfileHosts::start("dcrun in a PBS job") else { return };
    let shared = lab.net.shared_dir();
    let agent = lab.write(
        "pbs_tmrsh",
        &format!("#!/bin/sh\nexec {AGENT} reach \"$@\" </dev/null 2>>$PBS_O_WORKDIR/job.e\n"),
    );
    fs::set_permissions(agent, fs::Permissions::from_mode(0o755)).unwrap();
    let nodes = lab.write("nodes", "n1\nn1\nn2\nn2\nn3\nn3\n");
    let path = format!("{}:{}:/usr/bin:/bin", shared.display(), directory().display());
    let run = |words: &str, name: &str, value: &str| {
        let ask = lab
            .net
            .host(0)
            .command(built_path("dcrun"))
            .args(words)
            .args("-n 6 -- sh -c")
            .arg("echo on $(hostname)");
        let ask = ask.env("PBS_NODEFILE", &nodes).env("PBS_O_WORKDIR", &shared).env("PATH", &path);
        let ask = ask.env("XDG_STATE_HOME", shared.join("home"));
        let ended = ask.env(name, value).run().assert_status(0);
        lab.assert_no_leftovers();
        (values_after("on ", &ended.stdout).len(), ended.stderr)
    };
    assert_eq!(run("", "PBS_TASKNUM", "1"), (3, String::new()));
    assert_eq!(run("--local", "PBS_TASKNUM", "1").0, 1);
    // This dcrun is one of several that pbsdsh has started.
    assert_eq!(run("", "PBS_TASKNUM", "2").0, 1);
    // One rank per host with two threads each: PBS's thread count is not the user's choice.
    let ask =
        lab.net.host(0).command(built_path("dcrun")).args("-n 2 printenv OMP_NUM_THREADS").env("PATH", &path);
    let ask = ask.env("PBS_NODEFILE", lab.write("nodes", "n2\nn3\n")).env("PBS_O_WORKDIR", &shared);
    let ask =
        ask.env("NCPUS", "2").env("OMP_NUM_THREADS", "2").env("XDG_STATE_HOME", "/dev/null").dir(&shared);
    let ended = ask.run().assert_status(0);
    assert!(
        ended.stdout == "1\n1\n" && ended.stderr.contains("-c 2 gives it 2"),
        "{}{}",
        ended.stdout,
        ended.stderr
    );
    lab.assert_no_leftovers();
    let left = fs::read_dir(shared.join("home/dc")).unwrap().flatten().map(|entry| entry.file_name());
    assert!(!left.into_iter().any(|name| name.to_string_lossy().starts_with("hosts.")));
}

/// Sets up n2 and n3 with a real sshd and a user ada, whose shell prints to both streams. Only ssh passes their
/// firewalls.
fn start_firewalled_sshds(net: &VirtualNetwork) -> Vec<HostProcess> {
    let shared = net.shared_dir();
    let at = shared.display();
    let keys =
        "for key in host user; do ssh-keygen -qN '' -t ed25519 -f $key.key; done; chmod 644 user.key.pub";
    let commands = format!("mkdir -m 755 bin; cp {0}/dcd {0}/dc-starter bin", directory().display());
    net.host(0)
        .sh(&format!("chmod 755 . ..; {keys}; {commands}; mkdir -m 777 ada work"))
        .dir(&shared)
        .run()
        .assert_status(0);
    for (name, text) in [
        ("chatty", "echo Welcome; printf 'no end of line'; echo Modules are loaded >&2\n".to_owned()),
        (
            "passwd",
            format!("{}ada:*:4321:4321::{at}/ada:/bin/bash\n", fs::read_to_string("/etc/passwd").unwrap()),
        ),
        (
            "sshd.conf",
            format!(
                "HostKey {at}/host.key\nAuthorizedKeysFile {at}/user.key.pub\nStrictModes no\nPidFile none\n\
                 SetEnv BASH_ENV={at}/chatty PATH={at}/bin:/usr/bin:/bin TMPDIR={at}/ada\n"
            ),
        ),
        (
            "ssh.conf",
            format!(
                "Host big\nHostName n2\nHost small\nHostName n3\nHost *\nIdentityFile {at}/user.key\n\
                 StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nKexAlgorithms curve25519-sha256\n"
            ),
        ),
    ] {
        fs::write(shared.join(name), text).unwrap();
    }
    let script = "set -e; mount --bind passwd /etc/passwd; mkdir /run/sshd; ip rule add pref 9 prohibit; \
                  for end in sport dport; do ip rule add pref 8 ipproto tcp $end 22 lookup main; done; \
                  exec /usr/sbin/sshd -D -f sshd.conf";
    let servers = net.hosts()[1..].iter().map(|host| host.sh(script).dir(&shared).start()).collect();
    net.hosts()[1..].iter().for_each(|host| host.wait_until_listening(22));
    servers
}

#[test]
fn hosts_reachable_only_by_ssh_run_ranks() {
    if !PathBuf::from("/usr/sbin/sshd").exists() {
        dc_test_support::skip!("sshd is not installed (openssh-server)");
        return;
    }
    let Some(net) = VirtualNetwork::with_host_count("hosts behind firewalls", 3) else { return };
    let (_servers, shared) = (start_firewalled_sshds(&net), net.shared_dir());
    fs::write(shared.join("hosts"), "ada@big:1\nada@small slots=1\n").unwrap();
    let dcrun = |words: &str| {
        let ask =
            net.host(0).command(built_path("dcrun")).arg("--hostfile").arg(shared.join("hosts")).args(words);
        let ask = ask.env("DC_AGENT", format!("ssh -F {}/ssh.conf", shared.display()));
        ask.env("BASH_ENV", shared.join("chatty")).dir(shared.join("work"))
    };
    let bytes: Vec<u8> = (0..3_000_000u32).map(|at| (at % 251) as u8).collect();
    let input = net.host(0).private_dir().join("input");
    fs::write(net.host(0).outside_path(&input), &bytes).unwrap();
    let ask = dcrun("-N 2 --result stdout --merge concat:all --bcast").arg(input).args("-- sh -c");
    let ended = ask
        .arg("echo on $(hostname) $(id -u) ${HOME##*/} >&2; cat $DC_BCAST_DIR/input")
        .run()
        .assert_status(0);
    assert_eq!(
        Vec::from_iter(values_after("on ", &ended.stderr)),
        ["n2 4321 ada", "n3 4321 ada"],
        "{}",
        ended.stderr
    );
    assert!(!ended.stderr.contains("not on") && !ended.stderr.contains("Modules"), "{}", ended.stderr);
    assert!(fs::read(shared.join("work/all")).unwrap() == bytes.repeat(2));

    // Unworkable setups are refused before a rank runs.
    let closed = shared.join("closed");
    fs::create_dir(&closed)
        .and_then(|()| fs::set_permissions(&closed, fs::Permissions::from_mode(0o700)))
        .unwrap();
    let ended = dcrun("-n 2 echo ran").dir(&closed).run().assert_status(125);
    assert!(
        ended.stderr.contains("ada@big: no node:") && ended.stderr.contains("closed: Permission denied"),
        "{}",
        ended.stderr
    );
    if let Some(kernel) = mpi_fixture("mpi_ring", "mpicc.mpich") {
        fs::copy(kernel, shared.join("work/ring")).unwrap();
        let ended = dcrun("-n 2 ./ring").run().assert_status(125);
        assert!(ended.stderr.contains("big cannot connect to small"), "{}", ended.stderr);
    }
    net.hosts().iter().for_each(|host| host.assert_no_processes(&["sshd"]));
    assert_eq!(fs::read_dir(shared.join("ada")).unwrap().count(), 0);
}

#[test]
fn the_released_script_starts_hosts_and_ends_with_its_input() {
    let Some(lab) = HostfileHosts::start("dc-hosts") else { return };
    let script = format!(
        "coproc {} '{AGENT} reach' 2 n2 1 0 n3 1 1; read -r socket <&$COPROC; pid=$COPROC_PID; \
         dcinfo --sched $socket -h -o name,cores | xargs; exec {{COPROC[1]}}>&-; wait $pid; test ! -e ${{socket%/*}}",
        workspace_root().join("contrib/hosts/dc-hosts").display()
    );
    assert_eq!(
        lab.net.host(0).command("/bin/bash").arg("-c").arg(script).run().assert_status(0).stdout,
        "n2 0/1 n3 0/1\n"
    );
    lab.assert_no_leftovers();
}
