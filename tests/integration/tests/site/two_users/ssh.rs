//! ssh to nodes with a real sshd, whose PAM file dc-setup has changed.

use super::enforce::{has_version_2, make_groups_on};
use super::set_up::{GPUS, OPENS, PREPARE};
use super::site::MultiUserSite;
use super::two_nodes::{join_two_nodes, start_dcd};
use dc_integration::hosts::{HostCommand, HostOutput, HostProcess};
use dc_integration::installation::man_page_blocks;
use dc_integration::{until, workspace_root};
use nix::sys::signal::Signal;
use std::fs;

/// A PAM file that admits everybody early, and moves the login to another control group as pam_systemd does.
const PAM_FILE: &str = "#%PAM-1.0
auth required pam_permit.so
account sufficient pam_permit.so
session optional pam_exec.so type=open_session /run/like-systemd
";

/// Gives a host its sshd, and the user `low` the group of operators. Arguments: the PAM file, dc-setup-ssh, and the
/// shared directory.
const SSHD: &str = r#"set -eu
printf %s "$1" >/etc/pam.d/sshd
install -m 644 "$2" /usr/local/libexec/dc
[ -e "$3/key" ] || ssh-keygen -qN '' -t ed25519 -f "$3/key"
install -m 600 "$3/key" /etc/ssh/key
install -m 644 "$3/key.pub" /etc/ssh/key.pub
for name in root low ann bob; do install -D -m 600 -o $name "$3/key" /home/$name/.key; done
echo sudo:x:27:low >>/etc/group
echo sshd:x:100:65534::/run/sshd:/usr/sbin/nologin >>/etc/passwd
mkdir /run/sshd
cat >/etc/ssh/sshd_config <<'X'
UsePAM yes
HostKey /etc/ssh/key
AuthorizedKeysFile /etc/ssh/key.pub
Subsystem sftp internal-sftp
X
cat >/etc/ssh/ssh_config <<'X'
IdentityFile ~/.key
BatchMode yes
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
KexAlgorithms curve25519-sha256
X
cat >/run/like-systemd <<'X'
#!/bin/sh
for top in /sys/fs/cgroup /sys/fs/cgroup/unified /sys/fs/cgroup/memory; do
    [ ! -e $top/cgroup.procs ] || { mkdir -p $top/session && echo $PPID >$top/session/cgroup.procs; }
done
X
chmod 755 /run/like-systemd
"#;

const CPUS: &str = "taskset -c 0-1023 grep Cpus_allowed_list /proc/self/status";
/// The device /dev/zero stands for a GPU.
const TAKE_50M: &str = "dd if=/dev/urandom of=/dev/null bs=50M count=1 iflag=fullblock status=none";
/// Leaves a process that only its control group can find, and stays.
const STAY: &str =
    "env -i setsid sleep 600 >/dev/null 2>&1 </dev/null & echo in $SLURM_JOB_ID; exec sleep 600";
const WAIT: &str = "echo job $SLURM_JOB_ID runs; exec sleep 600";

/// A site whose second node, n2, has an sshd and limits for jobs.
struct SshSite {
    site: MultiUserSite,
    dcds: Vec<HostProcess>,
    _sshd: HostProcess,
    group_dirs: String,
    has_gpus: bool,
}

impl SshSite {
    fn start(what: &str) -> Option<Self> {
        if !std::path::Path::new("/usr/sbin/sshd").exists() {
            dc_test_support::skip!("sshd is not installed (openssh-server)");
            return None;
        }
        let is_v2 = has_version_2()?;
        let site = join_two_nodes(what)?;
        let contrib = workspace_root().join("contrib/systemd");
        for host in site.net.hosts() {
            let command = host.sh(SSHD).arg("sh").arg(PAM_FILE).arg(contrib.join("dc-setup-ssh"));
            let _ = command.arg(site.net.shared_dir()).run().assert_status(0);
        }
        let node = site.net.host(1);
        let _ = node.sh(PREPARE).arg("sh").arg(contrib.join("dc-setup")).run().assert_status(0);
        let (key, dirs) = make_groups_on(node, is_v2);
        let (mut script, mut group_dirs) =
            (format!("{GPUS}echo '{key} = {dirs}' >>/etc/dc/exec.conf"), dirs.to_owned());
        let has_both = node.outside_path("/sys/fs/cgroup/unified/cgroup.procs").exists();
        if has_both {
            script += "; mkdir /sys/fs/cgroup/unified/dc; echo cgroup = /sys/fs/cgroup/unified/dc >>/etc/dc/exec.conf";
            group_dirs += " /sys/fs/cgroup/unified/dc";
        }
        let _ = node.sh(&script).run().assert_status(0);
        let set_up = site.as_user_on(1, "root", "dc-setup").arg("ssh").start();
        let asked = || fs::read_to_string(node.outside_path("/run/systemctl")).unwrap_or_default();
        until("the restart of dcd", || asked().contains("restart dcd.service").then_some(()));
        assert_eq!(fs::read_to_string(node.outside_path("/etc/pam.d/sshd")).unwrap(), PAM_FILE);
        let dcds = vec![start_dcd(&site, 0), start_dcd(&site, 1)];
        let _ = set_up.finish().assert_status(0);
        let sshd = node.command("/usr/sbin/sshd").args("-D -e").start();
        node.wait_until_listening(22);
        site.wait_for_nodes(2);
        Some(Self { site, dcds, _sshd: sshd, group_dirs, has_gpus: is_v2 || has_both })
    }

    fn ssh(&self, user: &str, script: &str) -> HostCommand<'_> {
        self.site.as_user(user, "ssh").arg("n2").arg(script)
    }

    #[track_caller]
    fn assert_refused(login: HostOutput, why: &str) {
        let login = login.assert_status(255);
        assert!(
            login.stdout.is_empty() && login.stderr.contains(&format!("dc: access denied: {why}")),
            "{}",
            login.stderr
        );
    }

    /// Starts a command that waits in a job, and returns it with the job's number.
    fn hold(&self, user: &str, line: &str) -> (HostProcess, String) {
        let job = self.site.as_user(user, "env").args(line).args("sh -c").arg(WAIT).start();
        let id = job.wait_for_stdout("runs").split(' ').nth(1).unwrap().to_owned();
        (job, id)
    }

    #[track_caller]
    fn assert_nothing_is_left(&self) {
        let node = self.site.net.host(1);
        node.assert_no_processes(&["dcd", "sshd"]);
        let find = format!(
            "find {} -mindepth 1 -type d; find /var/lib/dc/node/logins /run/dc-ssh -type f",
            self.group_dirs
        );
        until("the groups' removal", || node.sh(&find).run().stdout.is_empty().then_some(()));
    }
}

#[test]
fn users_log_in_to_their_job_and_operators_always() {
    let Some(mut ssh) = SshSite::start("ssh into jobs") else { return };
    SshSite::assert_refused(ssh.ssh("ann", "id").run(), "you have no job on this node");

    let token = ssh.site.as_user("root", "dcsched").args("token --role client --owner ann").run().stdout;
    let _ =
        ssh.site.as_user_on(1, "ann", "dcd").args("join --client").arg(token.trim()).run().assert_status(0);

    // No step has run on n2.
    let job = ssh.hold("ann", "salloc -N 2 --mem 40M");
    let out = |ssh: &SshSite, user: &str, script: &str| ssh.ssh(user, script).run().assert_status(0).stdout;
    let inside = out(&ssh, "ann", &format!("echo $SLURM_JOB_ID $DC_JOB_ID; {CPUS}; srun -N 1 -w n2 {CPUS}"));
    let lines: Vec<_> = inside.lines().collect();
    assert_eq!(lines, [&format!("{0} {0}", job.1), lines[2], lines[2]]);
    assert_eq!(out(&ssh, "ann", &format!("{TAKE_50M}; echo $?")), "137\n");
    SshSite::assert_refused(ssh.ssh("bob", "id").run(), "you have no job on this node");
    let _ = ssh.site.as_user("ann", "scp").args(".key n2:copy").run().assert_status(0);
    assert!(ssh.site.net.host(1).outside_path("/home/ann/copy").exists());
    let login = ssh.ssh("ann", STAY).start();
    login.wait_for_stdout("in");

    ssh.dcds.pop().unwrap().kill();
    let during_restart = ssh.ssh("ann", "echo $SLURM_JOB_ID").start();
    ssh.dcds.push(start_dcd(&ssh.site, 1));
    assert_eq!(during_restart.finish().assert_status(0).stdout.trim(), job.1);
    ssh.site.kill_dcsched();
    assert_eq!(out(&ssh, "ann", "echo $SLURM_JOB_ID").trim(), job.1);
    ssh.site.start_dcsched();
    ssh.site.wait_for_nodes(2);
    assert_eq!(out(&ssh, "ann", "pgrep -c -u ann -x sleep"), "2\n");

    let _ = ssh.site.as_user("ann", "dccancel").arg(&job.1).run().assert_status(0);
    let _ = login.finish().assert_status(255);
    ssh.assert_nothing_is_left();
    check_operators_and_removal(&ssh);
}

#[test]
#[ignore = "tools/trust"]
fn login_goes_to_the_newest_job_of_any_kind() {
    let Some(ssh) = SshSite::start("ssh into arrays and jobs of dcrun") else { return };
    if ssh.site.as_user("ann", "dcinfo").args("-h -o cores").run().stdout.contains("/1\n") {
        return dc_test_support::skip!("two jobs on a node: there is one core");
    }
    let of_script = r#"[ "$(ssh n2 'echo $SLURM_JOB_ID; sleep 600 >&- 2>&- &')" = $SLURM_JOB_ID ]"#;
    let _ =
        ssh.site.as_user("bob", "dcbatch").args("-W -a 3 -N 2 --wrap").arg(of_script).run().assert_status(0);

    let file = |name: &str| ssh.site.net.host(1).outside_path(format!("/home/ann/{name}"));
    let script = "echo $SLURM_JOB_ID $DC_GRES_GPU >own; mv own task; until [ -e end ]; do sleep 0.05; done";
    let array =
        ssh.site.as_user("ann", "dcbatch").args("-W -a 7 -w n2 -G 1 --mem 80M --wrap").arg(format!(
            "dd if=/dev/urandom bs=50M count=1 iflag=fullblock status=none | {{ head -c 1; {script}; }} >/dev/null"
        ));
    let array = array.start();
    let task = until("the task", || fs::read_to_string(file("task")).ok());
    let (id, gpu) = task.trim().split_once(' ').unwrap();
    let of_task = ssh.ssh("ann", &format!("{OPENS}; {STAY}")).start();
    let said = of_task.wait_for_stdout("in");
    assert!(of_task.stdout_text().ends_with(&format!("in {id}\n")), "{said}");
    assert!(!ssh.has_gpus || of_task.stdout_text().starts_with(&format!(": {gpu}\n")), "{said}");

    let script = format!("echo $DC_JOB_ID $({CPUS}) runs; until [ -e end2 ]; do sleep 0.05; done");
    let ranks = ssh.site.as_user("ann", "dcrun").args("-n 1 -w n2 sh -c").arg(&script).start();
    ranks.wait_for_stdout("runs");
    let logins = [(); 3].map(|()| ssh.ssh("ann", &script).start());
    for login in &logins {
        login.wait_for_stdout("runs");
        assert_eq!(login.stdout_text(), ranks.stdout_text());
    }
    fs::write(file("end2"), "").unwrap();
    let _ = ranks.finish().assert_status(0);
    assert_eq!(of_task.status(), None);

    // The task holds 50M of its 80M, so the kernel kills one of the two.
    let kills = format!(
        "cat $(find {} -name memory.events -o -name memory.oom_control) | grep -c 'oom_kill [1-9]'",
        ssh.group_dirs
    );
    let _ = ssh.ssh("ann", TAKE_50M).run();
    assert_ne!(ssh.site.net.host(1).sh(&kills).run().stdout, "0\n");
    fs::write(file("end"), "").unwrap();
    let _ = array.finish();
    let _ = of_task.finish().assert_status(255);
    ssh.assert_nothing_is_left();
}

#[test]
fn login_goes_to_the_job_of_its_origin() {
    let Some(ssh) = SshSite::start("ssh from a job's node") else { return };
    if ssh.site.as_user("ann", "dcinfo").args("-h -o cores").run().stdout.contains("/1\n") {
        return dc_test_support::skip!("two jobs on a node: there is one core");
    }
    let (_older, id) = ssh.hold("ann", "salloc -N 2 --mem 40M");
    let _newer = ssh.hold("ann", "salloc -w n2 --mem 40M");
    assert_eq!(ssh.ssh("ann", "echo $SLURM_JOB_ID").run().assert_status(0).stdout.trim(), id);
}

#[test]
fn login_goes_to_the_calling_job_among_jobs_with_the_same_nodes() {
    let Some(ssh) = SshSite::start("ssh from jobs that share their nodes") else { return };
    if ssh.site.as_user("ann", "dcinfo").args("-h -o cores").run().stdout.contains("/1\n") {
        return dc_test_support::skip!("two jobs on a node: there is one core");
    }
    let call = r#"until [ -e go ]; do sleep 0.05; done; [ "$(ssh -n n2 'echo $SLURM_JOB_ID')" = ${SLURM_JOB_ID-$DC_JOB_ID} ]"#;
    let options = "-N 2 -n 2 --mem 200M";
    for line in [
        format!("salloc {options} sh -c"),
        format!("dcbatch -W -a 3 {options} --wrap"),
        format!("dcrun {options} sh -c"),
    ] {
        let older = ssh.site.as_user("ann", "env").args(&line).arg(format!("touch runs; {call}")).start();
        let files =
            |name| [0, 1].map(|host| ssh.site.net.host(host).outside_path(format!("/home/ann/{name}")));
        until("the older job", || files("runs").into_iter().find(|file| file.exists()));
        let (_newer, id) = ssh.hold("ann", "salloc -N 2 --mem 40M");
        for file in files("go") {
            fs::write(file, "").unwrap();
        }
        let _ = older.finish().assert_status(0);
        let _ = ssh.site.as_user("ann", "dccancel").arg(id).run().assert_status(0);
        for file in [files("go"), files("runs")].concat() {
            let _ = fs::remove_file(file);
        }
    }
}

/// Operators log in without dcd and without dc-exec, and dc-setup removes exactly its lines.
fn check_operators_and_removal(ssh: &SshSite) {
    let node = ssh.site.net.host(1);
    let example = man_page_blocks("dc-ssh.7", Some("DESCRIPTION")).remove(0).text;
    let set_up = |words| ssh.site.as_user_on(1, "root", "dc-setup").args(words).run();
    let pam_file = || fs::read_to_string(node.outside_path("/etc/pam.d/sshd")).unwrap();
    let installed = pam_file();
    let _ = set_up("ssh --operators nosuch").assert_status(125);
    let _ = set_up(example.strip_prefix("n1# dc-setup ").unwrap()).assert_status(0);
    assert_eq!(pam_file(), installed);
    let of_dcd = ssh.site.as_user_on(1, "dc", "/usr/local/libexec/dc/dc-exec").arg("ssh-adopt").run();
    assert!(of_dcd.assert_status(125).stdout.contains("only root"));

    let _job = ssh.hold("ann", "salloc -w n2");
    ssh.dcds[1].signal(Signal::SIGSTOP);
    SshSite::assert_refused(ssh.ssh("ann", "id").run(), "dcd does not answer");
    ssh.dcds[1].kill();
    fs::remove_file(node.outside_path("/usr/local/libexec/dc/dc-exec")).unwrap();
    for user in ["root", "low"] {
        assert_eq!(ssh.ssh(user, "echo $USER$SLURM_JOB_ID").run().assert_status(0).stdout.trim(), user);
    }
    let _ = ssh.ssh("ann", "true").run().assert_status(255);

    let _ = set_up("ssh --off").assert_status(0);
    assert_eq!(pam_file(), PAM_FILE);
    assert!(!fs::read_to_string(node.outside_path("/etc/dc/exec.conf")).unwrap().contains("ssh_socket"));
    let _ = ssh.ssh("bob", "true").run().assert_status(0);
}
