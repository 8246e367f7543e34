//! A site as dc-setup makes it, with GPUs; and a site on an old kernel.

use super::site::MultiUserSite;
use dc_host::cgroup::parents;
use dc_integration::{TestCommand, fixture, until, workspace_root};
use std::fs;

/// Installs dc-setup, and a systemctl that only logs its arguments: the test starts the daemons.
pub const PREPARE: &str = r#"set -eu
install "$1" /usr/local/bin
mkdir -p /run/systemd/system
cat >/usr/local/bin/systemctl <<'X'
#!/bin/sh
echo "$*" >>/run/systemctl
[ "$*" != "start dc-jobs.service" ] || dc-setup groups
X
chmod 755 /usr/local/bin/systemctl
"#;

/// Two cards whose device files are harmless ones.
pub const GPUS: &str = r#"set -eu
umask 022
mkdir -p /run/gpus/dev
cd /run/gpus
for card in 0:zero 1:full; do
    n=${card%:*}
    mkdir -p proc/driver/nvidia/gpus/$n
    printf 'GPU UUID: GPU-%s\nDevice Minor: %s\n' $n $n >proc/driver/nvidia/gpus/$n/information
    ln -s /dev/${card#*:} dev/nvidia$n
done
"#;

pub const OPENS: &str =
    "echo $DC_GRES_GPU: $(for n in 0 1; do head -c 0 /run/gpus/dev/nvidia$n 2>&- && echo $n; done)";

#[test]
fn dc_setup_creates_a_site_that_enforces_limits() {
    if parents::prepare_parent_cgroups(&["cpuset", "memory"], None).iter().filter(|home| !home.is_v2).count()
        < 2
    {
        return dc_test_support::skip!("dc-setup without systemd takes control groups of version 1");
    }
    let Some(mut site) = MultiUserSite::installed("dc-setup", 2) else { return };
    for index in 0..2 {
        let script = workspace_root().join("contrib/systemd/dc-setup");
        let _ = site.net.host(index).sh(PREPARE).arg("sh").arg(script).run().assert_status(0);
    }
    let head = site.as_user("root", "dc-setup").args("head --nodes 2").start();
    let asked = || fs::read_to_string(site.host().outside_path("/run/systemctl")).unwrap_or_default();
    until("the scheduler's start", || asked().contains("--now dcsched.service").then_some(()));
    site.start_dcsched();
    let lines = head.finish().assert_status(0).stdout;
    assert_eq!(lines.lines().count(), 2, "{lines}");
    let line = lines.lines().next().unwrap();
    assert!(
        line.starts_with("echo dcjoin1.") && line.ends_with(":7700 -"),
        "the token is an argument: {line}"
    );
    let on_node = |user, line: &str| site.as_user_on(1, user, "sh").arg("-c").arg(line).run();
    let _ = on_node("ann", line).assert_status(125);
    let _ = on_node("root", &line.replace(":7700", ":7799")).assert_status(125);
    assert!(!on_node("root", line).assert_status(0).stderr.contains("starter-suid"));
    let apptainer = "cd /usr/local; install -D /bin/true bin/apptainer; install -D -m 4755 /bin/true libexec/apptainer/bin/starter-suid";
    let said = on_node("root", &format!("{apptainer}; {line}")).assert_status(0).stderr;
    assert!(said.contains("/usr/local/libexec/apptainer/bin/starter-suid: dc-setup allow-setuid"), "{said}");
    let _ = on_node("root", "grep -x RemoveIPC=no /etc/systemd/logind.conf.d/dc.conf").assert_status(0);
    let _ = on_node("root", "grep ^memory_reserve /etc/dc/dc.toml").assert_status(0);
    let _ = on_node("root", "grep 'HUP systemd-logind' /run/systemctl").assert_status(0);
    if site.net.host(1).outside_path("/sys/fs/cgroup/pids/tasks").exists() {
        let _ = on_node("root", "grep '^cgroups_v1 =.*/pids/dc' /etc/dc/exec.conf").assert_status(0);
    }

    let has_gpus = site.net.host(1).outside_path("/sys/fs/cgroup/unified/cgroup.procs").exists();
    if has_gpus {
        let _ = on_node("root", GPUS).assert_status(0);
        let group = "/sys/fs/cgroup/unified/dc";
        let _ =
            on_node("root", &format!("mkdir -m 755 {group} && echo cgroup = {group} >>/etc/dc/exec.conf"))
                .assert_status(0);
    }
    let dcd = || site.as_user_on(1, "dc", "env").args("DC_GPU_ROOT=/run/gpus dcd").start();
    let first = dcd();
    site.wait_for_nodes(1);
    assert_eq!(site.as_user("ann", "dcinfo").args("-h -o enforced").run().stdout, "all\n");
    if !has_gpus {
        return dc_test_support::skip!("GPUs under dc-exec: no control groups of version 2");
    }
    let dcrun =
        |user, options, script: &str| site.as_user(user, "dcrun").args(options).args("sh -c").arg(script);
    let file = |name: &str| site.net.host(1).outside_path(format!("/home/ann/{name}"));
    assert_eq!(dcrun("bob", "-n 1", OPENS).run().assert_status(0).stdout, ":\n");
    assert_eq!(dcrun("bob", "--gpus 2", OPENS).run().assert_status(0).stdout, "0,1: 0 1\n");
    // The job loses the card of its rank that ends, and keeps the other one over a restart of dcd.
    let waits = format!(
        "[ $DC_GRES_GPU = 1 ] || exit 0; until [ \"$({OPENS})\" = '1: 1' ]; do sleep 0.05; done; touch alone
         until [ -e go ]; do sleep 0.05; done; {OPENS}"
    );
    let anns = dcrun("ann", "-n 2 --oversubscribe --mpi=none --gpus 1", &waits).start();
    until("one card", || file("alone").exists().then_some(()));
    first.kill();
    let _second = dcd();
    fs::write(file("go"), "").unwrap();
    assert_eq!(anns.finish().assert_status(0).stdout, "1: 1\n");
}

#[test]
fn dc_setup_links_refreshes_and_uninstalls() {
    let Some(site) = MultiUserSite::installed("the package's scripts", 1) else { return };
    let contrib = workspace_root().join("contrib/systemd");
    let _ = site.host().sh(PREPARE).arg("sh").arg(contrib.join("dc-setup")).run().assert_status(0);
    let checks = site.host().command("unshare").args("--mount sh -c").arg(include_str!("package.sh"));
    let _ = checks.arg("sh").arg(contrib).run().assert_status(0);
}

#[test]
fn jobs_run_as_their_users_on_linux_4_18() {
    if !nix::unistd::geteuid().is_root() {
        return dc_test_support::skip!("dc-exec under a filter of system calls takes root");
    }
    let this = TestCommand::new(fixture("old_linux")).arg("4.18").arg(std::env::current_exe().unwrap());
    let done =
        this.args("--exact two_users::each_job_runs_as_its_user_and_comes_home").run().assert_status(0);
    assert!(done.stdout_text().contains("1 passed"), "{done}");
}
