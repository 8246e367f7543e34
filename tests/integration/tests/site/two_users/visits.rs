//! `dcctl stacks` and `dcrun --overlap` work as the job's user, and not for other users.

use super::{LONG_RUNNING_SCRIPT, MultiUserSite};

#[test]
fn exec_sessions_are_limited_to_the_job_owner() {
    if !std::path::Path::new("/usr/bin/eu-stack").exists() {
        return dc_test_support::skip!("eu-stack is not installed");
    }
    let Some(site) = MultiUserSite::start("visits of two users") else { return };
    let run = |user, program, words: &str| site.as_user(user, program).args(words).run();
    for options in ["", "--local --spool job"] {
        let job = site.dcrun("ann", &format!("-n 1 {options}"), LONG_RUNNING_SCRIPT);
        job.wait_for_stdout("begins");
        let rank = site.rank_pid("ann");
        let environment =
            std::fs::read_to_string(site.host().outside_path(format!("/proc/{rank}/environ"))).unwrap();
        let uuid = environment.split('\0').find_map(|it| it.strip_prefix("DC_JOB_UUID=")).unwrap();
        let (stacks, overlap) = (format!("stacks {uuid}"), format!("--overlap {uuid} id -u"));
        assert_eq!(run("ann", "dcrun", &overlap).assert_status(0).stdout, "4201\n");
        for user in ["ann", "root"] {
            let out = run(user, "dcctl", &stacks).stdout;
            assert!(out.contains(&format!("pid {rank}")) && out.contains("__libc_start_main"), "{out}");
        }
        let refusals =
            [("bob", "dcctl", &stacks, 1), ("bob", "dcrun", &overlap, 125), ("root", "dcrun", &overlap, 125)];
        for (user, program, words, status) in refusals {
            let ended = run(user, program, words).assert_status(status);
            assert!(
                ended.stdout.is_empty() && ended.stderr.contains("belongs to another user"),
                "{}",
                ended.stderr
            );
        }
        site.release_jobs("ann");
        let _ = job.finish().assert_status(0);
        let _ = run("ann", "rm", "go pid").assert_status(0);
    }
    site.assert_clean_shutdown();
}

#[test]
fn a_node_merges_a_detached_job_that_an_operator_watches() {
    let Some(site) = MultiUserSite::start("an operator who watches") else { return };
    let options = "-q --detach -n 1 --result stdout --merge concat:merged";
    let submitted = site.dcrun("ann", options, "until [ -e go ]; do sleep 0.05; done; echo result").finish();
    let id = submitted.assert_status(0).stdout.trim().to_owned();
    let watcher = site.as_user("root", "dcrun").args(&format!("--attach {id}")).start();
    watcher.wait_for_stderr("watching");
    let _ = site.as_user("ann", "touch").args("go").run().assert_status(0);
    let _ = watcher.finish().assert_status(0);
    assert_eq!(site.as_user("ann", "cat").args("merged").run().stdout, "result\n");
}

#[test]
fn squeue_shows_a_jobs_command_only_to_its_owner() {
    let link = "ln -sf dcrun /usr/local/bin/squeue; ln -sf dcrun /usr/local/bin/salloc";
    let Some(site) = MultiUserSite::start("commands of other users") else { return };
    site.host().sh(link).run().assert_status(0);
    site.as_user("ann", "salloc").args("true secret").run().assert_status(0);
    for (user, wanted) in [("ann", "true secret\n"), ("bob", "(null)\n")] {
        assert_eq!(site.as_user(user, "squeue").args("-h -t all -o %o").run().stdout, wanted);
    }
}
