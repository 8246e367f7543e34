//! A site as dc-setup makes it, with GPUs; and a site on an old kernel.

use super::site::Site;
use dc_host::cgroup::homes;
use dc_integration::{Ask, fixture, root, until};
use std::fs;

/// Installs dc-setup, and a systemctl that only logs its arguments: the test starts the daemons.
const PREPARE: &str = r#"set -eu
install "$1" /usr/local/bin
mkdir -p /run/systemd/system
cat >/usr/local/bin/systemctl <<'X'
#!/bin/sh
echo "$*" >>/run/systemctl
[ "$*" != "start dc-jobs.service" ] || dc-setup groups
X
chmod 755 /usr/local/bin/systemctl
"#;

/// Two cards whose device files are harmless ones, and a group of version 2 that can deny them.
const GPUS: &str = r#"set -eu
umask 022
mkdir -p /run/gpus/dev /sys/fs/cgroup/unified/dc
cd /run/gpus
for card in 0:zero 1:full; do
    n=${card%:*}
    mkdir -p proc/driver/nvidia/gpus/$n
    printf 'GPU UUID: GPU-%s\nDevice Minor: %s\n' $n $n >proc/driver/nvidia/gpus/$n/information
    ln -s /dev/${card#*:} dev/nvidia$n
done
echo 'cgroup = /sys/fs/cgroup/unified/dc' >>/etc/dc/exec.conf
echo 'resources = "gpu:2"' >>/etc/dc/dc.toml
"#;

const OPENS: &str =
    "echo $DC_GRES_GPU: $(for n in 0 1; do head -c 0 /run/gpus/dev/nvidia$n 2>&- && echo $n; done)";

#[test]
fn one_command_on_each_host_makes_a_site_that_enforces() {
    if homes::prepare(&["cpuset", "memory"], None).iter().filter(|home| !home.is_v2).count() < 2 {
        return dc_test_support::skip!("dc-setup without systemd takes control groups of version 1");
    }
    let Some(mut site) = Site::installed("dc-setup", 2) else { return };
    for index in 0..2 {
        let script = root().join("contrib/systemd/dc-setup");
        let _ = site.net.host(index).sh(PREPARE).arg("sh").arg(script).run().ends_with(0);
    }
    let head = site.as_user("root", "dc-setup").words("head --nodes 2").start();
    let asked = || fs::read_to_string(site.host().outside("/run/systemctl")).unwrap_or_default();
    until("the scheduler's start", || asked().contains("--now dcsched.service").then_some(()));
    site.start_dcsched();
    let lines = head.finish().ends_with(0).out;
    assert_eq!(lines.lines().count(), 2, "{lines}");
    let line = lines.lines().next().unwrap();
    let on_node = |user, line: &str| site.as_user_on(1, user, "sh").arg("-c").arg(line).run();
    let _ = on_node("ann", line).ends_with(125);
    let _ = on_node("root", &line.replace(":7700", ":7799")).ends_with(125);
    (0..2).for_each(|_| drop(on_node("root", line).ends_with(0)));

    let has_gpus = site.net.host(1).outside("/sys/fs/cgroup/unified/cgroup.procs").exists();
    if has_gpus {
        let _ = on_node("root", GPUS).ends_with(0);
    }
    let dcd = || site.as_user_on(1, "dc", "env").words("DC_GPU_ROOT=/run/gpus dcd").start();
    let first = dcd();
    site.is_up(1);
    assert_eq!(site.as_user("ann", "dcinfo").words("-h -o enforced").run().out, "batch\n");
    if !has_gpus {
        return dc_test_support::skip!("GPUs under dc-exec: no control groups of version 2");
    }
    let dcrun =
        |user, options, script: &str| site.as_user(user, "dcrun").words(options).words("sh -c").arg(script);
    let file = |name: &str| site.net.host(1).outside(format!("/home/ann/{name}"));
    assert_eq!(dcrun("bob", "-n 1", OPENS).run().ends_with(0).out, ":\n");
    assert_eq!(dcrun("bob", "--gpus 2", OPENS).run().ends_with(0).out, "0,1: 0 1\n");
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
    assert_eq!(anns.finish().ends_with(0).out, "1: 1\n");
}

#[test]
fn jobs_run_as_their_users_on_linux_4_18() {
    if !nix::unistd::geteuid().is_root() {
        return dc_test_support::skip!("dc-exec under a filter of system calls takes root");
    }
    let this = Ask::new(fixture("old_linux")).arg("4.18").arg(std::env::current_exe().unwrap());
    let done = this.words("--exact two_users::each_job_runs_as_its_user_and_comes_home").run().ends_with(0);
    assert!(done.out().contains("1 passed"), "{done}");
}
