//! Outages, bad nodes and operators' rights where jobs run as their users, through dc-exec.

use super::site::MultiUserSite;
use dc_integration::{process, until};
use nix::sys::signal::Signal;
use std::fs;

fn submit(site: &MultiUserSite, user: &str, options: &str, script: &str) -> String {
    let order = site.as_user(user, "dcbatch").args(options).args("--parsable --wrap").arg(script);
    order.run().assert_status(0).stdout.trim().to_owned()
}

fn wait_for_job_end(site: &MultiUserSite, job: &str) -> String {
    until("the job's end", || {
        let out = site
            .as_user("root", "dcacct")
            .args("-anPX -s completed,failed -o state,restarts -j")
            .arg(job)
            .run()
            .stdout;
        (!out.is_empty()).then(|| out.trim().to_owned())
    })
}

#[test]
fn a_script_and_its_first_step_outlive_an_outage() {
    let what = "an outage under another user's script";
    let Some(mut site) = MultiUserSite::start_four_hosts(what, "lease = \"4s\"") else { return };
    let job = submit(
        &site,
        "ann",
        "-N 3 -t 1h",
        "touch began; until [ -e go ]; do sleep 0.05; done; dcrun -q -N 3 -n 3 true",
    );
    let homes = [1, 2, 3].map(|index| site.net.host(index).outside_path("/home/ann"));
    let at = until("the script", || homes.iter().position(|home| home.join("began").exists()));
    for (user, setting, status) in [
        ("ann", "time=2h", 1),
        ("ann", "time=0", 1),
        ("ann", "priority=1", 1),
        ("ann", "time=30", 0),
        ("root", "time=2h", 0),
    ] {
        let _ =
            site.as_user(user, "dcctl").args(&format!("update {job} {setting}")).run().assert_status(status);
    }
    site.kill_dcsched();
    fs::write(homes[at].join("go"), "").unwrap();
    until("the pause", || {
        site.net.host(at + 1).processes_named("sh").iter().any(|it| it.state == 'T').then_some(())
    });
    site.start_dcsched();
    let output = || fs::read_to_string(homes[at].join(format!("dc-{job}.out")));
    assert_eq!(wait_for_job_end(&site, &job), "completed|0", "{:?}\n{}", output(), site.daemon_logs());
}

#[test]
fn dcd_reads_the_saved_end_of_another_users_script() {
    let Some(mut site) = MultiUserSite::start("another user's saved end") else { return };
    let job = submit(&site, "ann", "", "touch began; until [ -e go ]; do sleep 0.05; done");
    let home = site.host().outside_path("/home/ann");
    until("the script", || home.join("began").exists().then_some(()));
    site.kill_dcd("node");
    fs::write(home.join("go"), "").unwrap();
    until("the saved end", || {
        site.host().outside_path(site.job_dirs("node")[0].join("ends")).exists().then_some(())
    });
    assert!(process::signal(site.host().processes_named("dc-starter")[0].pid, Signal::SIGKILL));
    site.start_dcd("node");
    assert_eq!(wait_for_job_end(&site, &job), "completed|0");
    site.assert_clean_shutdown();
}

#[test]
fn a_node_without_homes_is_drained_and_a_deleted_users_job_fails() {
    let Some(site) = MultiUserSite::start_four_hosts("a bad node and a deleted user", "") else { return };
    let _ = site.net.host(1).sh("mv /home/ann /home/bob /home/root").run().assert_status(0);
    let drained = || {
        site.as_user("root", "dcinfo")
            .args("-h -t drained,draining -o name,reason")
            .run()
            .assert_status(0)
            .stdout
    };
    for user in ["ann", "bob"] {
        assert_eq!(drained(), "");
        let job = submit(&site, user, "--exclusive -a 1-6", "true");
        assert!(
            until("all tasks", || Some(wait_for_job_end(&site, &job)).filter(|all| all.lines().count() == 7))
                .lines()
                .all(|it| it == "completed|0")
        );
    }
    assert!(drained().contains("several users") && drained().lines().count() == 1, "{}", drained());

    (1..4)
        .for_each(|index| _ = site.net.host(index).sh("sed -i /^bob:/d /etc/passwd").run().assert_status(0));
    let failed = site.as_user("bob", "dcbatch").args("-W --exclusive --wrap true").run().assert_status(125);
    assert!(failed.stderr.contains("cannot run"), "{failed:?}");
    assert_eq!(wait_for_job_end(&site, &submit(&site, "ann", "-N 2 --exclusive", "true")), "completed|0");
}
