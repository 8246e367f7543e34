//! Ranks killed by the kernel's OOM killer: reported as out of memory, not as a signal.

use dc_integration::{EventFile, MemoryCgroup, TestCommand, TestDir, fixture};

const LIMIT_BYTES: u64 = 96 << 20;

fn group(name: &str) -> Option<MemoryCgroup> {
    match MemoryCgroup::new(name, LIMIT_BYTES) {
        Ok(group) => Some(group),
        Err(why) => {
            dc_test_support::skip!("{why}");
            None
        }
    }
}

/// Runs dcrun, with all its children, in this group.
fn dcrun_in_cgroup(test_dir: &TestDir, group: &MemoryCgroup, words: &str) -> TestCommand {
    let script = format!("echo $$ >{} && exec dcrun \"$@\"", group.procs_file().display());
    test_dir.command("sh").arg("-c").arg(script).arg("sh").args(words)
}

#[test]
fn oom_killed_rank_is_reported_and_retried() {
    let Some(group) = group("rank") else { return };
    let test_dir = TestDir::new();
    let done = dcrun_in_cgroup(&test_dir, &group, "-n 1 --restarts 1 --json=events --spool job --")
        .arg(fixture("hog"))
        .run();
    let done = done
        .assert_status(253)
        .assert_stderr(&["out of memory; starts again", "out of memory; not started again"]);
    assert!(!done.stderr_text().contains("signal 9"), "{done}");
    assert_eq!(test_dir.logged("start").len(), 2);
    let events = EventFile::new(test_dir.path("events")).all();
    let of_kind = |kind: &str| -> Vec<_> { events.iter().filter(|event| event["event"] == kind).collect() };
    let failed = of_kind("failed");
    assert!(
        failed.iter().all(|event| event["out_of_memory"] == true && event["status"] == 253),
        "{failed:?}"
    );
    assert!(of_kind("ended").iter().all(|event| event["signal"].is_null()));
    for (words, wanted) in [("dump job", "out of memory"), ("dump --json job", "out_of_memory")] {
        let dumped = test_dir.dcspool(words).run().assert_status(0);
        assert!(dumped.stdout_text().contains(wanted), "{dumped}");
    }
    test_dir.assert_no_processes();
}

/// The starter moves a job's processes into a control group after a second, the rank's children in their order.
#[test]
fn a_process_stays_in_the_control_group_that_it_has_entered() {
    const CANNOT_MAKE_GROUP: &str = "no control group of version 2 can be made here";
    let test_dir = TestDir::new();
    let rank = r#"sleep 600 & entered=$!
        echo $entered >$GROUP/cgroup.procs
        sleep 600 &
        while [ "$(grep ^0:: /proc/$!/cgroup)" = "$INHERITED" ]; do sleep 0.05; done
        grep -cx $entered $GROUP/cgroup.procs; kill $entered $!; wait"#;
    let script = format!(
        r#"top=$(findmnt -nfo TARGET -t cgroup2) && GROUP=$(mktemp -d $top/dc-test-XXXXXX) || exec echo {CANNOT_MAKE_GROUP}
        GROUP=$GROUP INHERITED=$(grep ^0:: /proc/self/cgroup) dcrun -n 1 sh -c '{rank}'; rmdir $GROUP"#
    );
    let done = test_dir.command("sh").arg("-c").arg(script).run().assert_status(0);
    if done.stdout_text().contains(CANNOT_MAKE_GROUP) {
        return dc_test_support::skip!("{CANNOT_MAKE_GROUP}");
    }
    assert_eq!(done.stdout_text(), "1\n", "{done}");
}

/// The rank is a shell: its command is killed, and the shell exits with 137.
#[test]
fn oom_kill_of_script_child_counts_as_oom() {
    let Some(group) = group("script") else { return };
    let test_dir = TestDir::new();
    let ask = dcrun_in_cgroup(&test_dir, &group, "-n 1 --restarts 0").shell_kernel("\"$HOG\"; exit $?");
    ask.env("HOG", fixture("hog")).run().assert_status(253).assert_stderr(&["out of memory"]);
    let ask = dcrun_in_cgroup(&test_dir, &group, "-n 1 --restart-on none").arg(fixture("hog"));
    ask.run().assert_status(253).assert_stderr(&["out of memory; not started again (--restart-on none)"]);
}

#[test]
fn externally_killed_rank_is_not_reported_as_oom() {
    let test_dir = TestDir::new();
    let done = test_dir.dcrun("-n 1 --restarts 0").shell_kernel("kill -9 $$").run().assert_status(137);
    // A remark that the node's killer has run may be due to another test.
    assert!(!done.stderr_text().contains("out of memory"), "{done}");
    // Another process on the node runs out of memory meanwhile, in a group that is not the ranks'.
    let Some(group) = group("other") else { return };
    let test_dir = TestDir::new();
    let script = format!(r#"sh -c 'echo $$ >{} && exec "$HOG"'; kill -9 $$"#, group.procs_file().display());
    let done = test_dir.dcrun("-n 1 --restarts 0").shell_kernel(&script).env("HOG", fixture("hog")).run();
    let done = done.assert_status(137);
    assert_eq!((test_dir.logged("start").len(), test_dir.logged("ate").len()), (1, 0), "{done}");
    done.assert_stderr(&[
        "killed by signal 9 (SIGKILL) (the Linux out-of-memory killer ran on this node meanwhile)",
    ]);
}

#[test]
fn a_kill_at_the_ranks_limit_fails_it_although_its_shell_succeeds() {
    let Some(_permission) = group("pipeline") else { return };
    let pipeline = "head -c 60M /dev/zero | tail -c 60M | wc -c";
    for script in [pipeline.to_owned(), format!("{pipeline} &")] {
        let test_dir = TestDir::new();
        let run = |options: &str| {
            let command = test_dir.dcrun(&format!("-n 1 --mem 20M --restarts 0 {options}"));
            command.env("DC_ENFORCE", "memory").shell_kernel(&script).run()
        };
        run("").assert_status(253).assert_stderr(&["out of memory"]);
        let retried = run("--retry-mem 8").assert_status(0);
        assert_eq!(retried.stdout_text().lines().last(), Some("62914560"));
    }
}

#[test]
fn what_follows_a_kill_at_the_limit_is_neither_saved_nor_answered() {
    let Some(_permission) = group("saved") else { return };
    let pipeline = "head -c 60M /dev/zero | tail -c 60M | wc -c";
    let test_dir = TestDir::new();
    let script = format!(
        "dcspool restore >count; [ -s count ] || {pipeline} | tee count | dcspool save --step 1; cat count"
    );
    let saving =
        test_dir.dcrun("-n 1 --mem 20M --retry-mem 8").env("DC_ENFORCE", "memory").shell_kernel(&script);
    assert_eq!(saving.run().assert_status(0).stdout_text().lines().last(), Some("62914560"));

    test_dir.write("items", "1\n");
    let worker = format!("while read item; do {pipeline}; done");
    let items =
        test_dir.dcrun("-n 1 --mem 20M --items items").env("DC_ENFORCE", "memory").shell_kernel(&worker);
    assert_eq!(items.run().assert_status(137).assert_stderr(&["out of memory"]).stdout_text(), "");
}
