//! A node keeps one job from the memory and the processes of the others.

use super::enforce::{has_version_2, make_groups_on};
use super::site::MultiUserSite;
use dc_integration::until;

/// A shell function that takes memory, makes a file, and waits for the file `go`.
const HOLD: &str = "set -o pipefail; hold() {
    dd if=/dev/zero bs=$1 count=1 status=none | { head -c 1; touch $2; until [ -e go ]; do sleep 0.2; done; cat; } >/dev/null
}";

/// Runs the script `$1` as bob, in a control group like that of his ssh logins, below one of the directories in `$0`.
const IN_LOGIN_GROUP: &str = r#"for parent in $0; do [ ! -e $parent/memory.stat ] || break; done
    group=$parent/dc-00000000-0000-0000-0000-000000000001.$(id -u bob).login
    mkdir $group
    sh -c 'echo $$ >$0/cgroup.procs; exec setpriv --reuid bob --regid $(id -g bob) --clear-groups sh -c "$1"' $group "$1"
    echo $?; rmdir $group"#;

#[test]
fn the_job_above_its_booking_is_killed_and_not_the_largest() {
    let Some(is_v2) = has_version_2() else { return };
    let Some(mut site) = MultiUserSite::start("a node that runs out of memory") else { return };
    let (key, dirs) = make_groups_on(site.host(), is_v2);
    let offered_mib = |site: &MultiUserSite| {
        let shown = site.as_user("ann", "bash").arg("-c").arg("(exec -a sinfo dcrun -h -o %m)").run();
        shown.assert_status(0).stdout.trim().parse::<u64>().unwrap()
    };
    let reserve = format!("memory_reserve = \"{}M\"", offered_mib(&site) - 240);
    site.reconfigure(&format!("{key} = {dirs}"), &reserve);
    until("the smaller node", || (offered_mib(&site) == 240).then_some(()));
    until("the limit", || {
        let report = site.as_user("root", "dcd").arg("doctor").run().stdout;
        (report.contains("limited to 300") && report.contains("good  memory")).then_some(())
    });
    let booked = site
        .as_user("ann", "dcrun")
        .args("-n 1 --mem 220M bash -c")
        .arg(format!("{HOLD}; hold 200M has"))
        .start();
    until("ann's memory", || site.host().outside_path("/home/ann/has").exists().then_some(()));
    let script = "until [ $(cat /proc/$$/oom_score_adj) = 1000 ]; do sleep 0.05; done
        exec dd if=/dev/zero of=/dev/null bs=400M count=1";
    site.run_job("bob", "-n 1 --restarts 0", script).assert_status(253);
    let login = site.host().sh(IN_LOGIN_GROUP).arg(dirs).arg(script).run();
    assert_eq!(login.stdout, "137\n", "{}", login.stderr);
    site.release_jobs("ann");
    booked.finish().assert_status(0);
}

#[test]
fn a_job_has_a_limit_on_processes() {
    let Some(is_v2) = has_version_2() else { return };
    let Some(mut site) = MultiUserSite::start("a job that forks without end") else { return };
    let (key, dirs) = make_groups_on(site.host(), is_v2);
    let (prepare, dir) = match is_v2 {
        true => {
            ("cd /sys/fs/cgroup; echo +pids | tee cgroup.subtree_control dc/cgroup.subtree_control", dirs)
        }
        false => ("mkdir -p /sys/fs/cgroup/pids/dc", "/sys/fs/cgroup/pids/dc"),
    };
    site.host().sh(prepare).run().assert_status(0);
    site.reconfigure(&format!("{key} = {dir}\nprocesses = 40"), "");
    let forks = |count| {
        site.run_job("ann", "-n 1", &format!("for i in $(seq {count}); do sleep 600 >&- 2>&- & done; kill 0"))
    };
    assert!(!forks(10).stderr.contains("fork") && forks(50).stderr.contains("fork"));

    // The first task holds all the processes that it can get, while the second one forks.
    let script = "if [ $SLURM_ARRAY_TASK_ID = 1 ]; then
            sh -c 'for i in $(seq 50); do sleep 600 & done' && exit 1
            echo >full; read line <finished
        else
            read line <full; sh -c 'true | true | true | true'; status=$?
            echo >finished; exit $status
        fi";
    site.as_user("ann", "mkfifo").args("full finished").run().assert_status(0);
    site.as_user("ann", "dcbatch").args("-W -a 1-2 --wrap").arg(script).run().assert_status(0);
}
