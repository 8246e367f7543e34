//! Jobs that finish while their user is away.

use super::Desk;
use dc_integration::{ClusterSpec, TestCluster};

const TABLE: &str = "x,y,status 1,2,done 2,4,done 3,6,done";

#[test]
fn a_merge_outlasts_a_restart_of_the_scheduler() {
    let mut desk = Desk::on_cluster();
    desk.output(
        "dcrun --detach --merge 'exec:touch began; until [ -e go ]; do sleep 0.05; done; cat' $SWEEP
        dcbatch -d afterok:1 --wrap 'cp out.csv copy'; until [ -e began ]; do sleep 0.05; done",
    );
    let cluster = desk.cluster.as_mut().unwrap();
    cluster.kill_dcsched();
    cluster.start_dcsched();
    assert_eq!(desk.output("touch go; dcctl wait 2; cat copy dc-1.merge"), format!("{TABLE} y=2 y=4 y=6"));
}

#[test]
fn a_merge_that_begins_in_an_outage_waits_for_the_scheduler() {
    let mut desk = Desk::on_cluster();
    // The merge calls the dcrun that has submitted the job, so a script in its place can delay it.
    let late = "#!/bin/sh\ntouch began; until [ -e go ]; do sleep 0.05; done; exec dcrun \"$@\"";
    desk.dir.write("late", late);
    desk.output(
        "cp \"$(command -v dcrun)\" .; dcbatch -H --wrap 'chmod +x late; mv late dcrun'
        ./dcrun --detach -d afterok:1 $SWEEP; dcctl release 1; until [ -e began ]; do sleep 0.05; done",
    );
    desk.cluster.as_mut().unwrap().kill_dcsched();
    // The outage lasts until an ordinary attach, which began later, has given up.
    desk.run("touch go; sleep 1; dcrun --attach 2", 125);
    desk.cluster.as_mut().unwrap().start_dcsched();
    assert_eq!(desk.output("dcctl wait 2; cat out.csv"), TABLE);
}

#[test]
fn a_merge_that_fails_ends_the_job_and_loses_no_result() {
    let desk = Desk::on_cluster();
    desk.run(
        "mkdir to; dcbatch -H --wrap 'rmdir to'; dcrun --detach -d afterok:1 --merge concat:to/all $SWEEP
        dcctl release 1; dcctl wait 2",
        125,
    );
    assert!(desk.output("dcctl explain 2").contains("its merge has failed"));
    assert!(desk.output("cat dc-2.merge").contains("to is missing"));
    assert_eq!(desk.output("mkdir to; dcrun --resume 2; cat out.csv"), TABLE);
    assert_eq!(desk.take_computed(), "1 2 3");
}

#[test]
fn partial_results_are_merged_before_a_failed_job_ends() {
    let desk = Desk::on_cluster();
    let script =
        "touch bad-3; dcrun --detach --partial $SWEEP; dcbatch -W -d afterany:1 --wrap 'cp out.csv copy'";
    desk.output(script);
    assert_eq!(desk.output("cat copy"), "x,y,status 1,2,done 2,4,done 3,,exit status 1");
    // A job that is stopped with rows left must give its cores to the merge.
    desk.output("seq 4 200 >>runs.csv");
    for (options, rest, status) in
        [("", "exit 3", 3), ("--exclusive", "exit 3", 3), ("-t 5s", "sleep 600", 124)]
    {
        let job = desk.output(&format!(
            "rm out.csv; dcrun --detach --partial {options} --subtasks runs.csv --merge table:out.csv \
            sh -c '[ {{x}} -lt 9 ] || {rest}; echo y=7'"
        ));
        desk.run(&format!("dcctl wait {job}"), status);
        assert!(desk.output("cat out.csv").contains(",7,done"));
        assert!(!desk.output(&format!("dcrun --report {job} 2>&1")).contains("merge has failed"));
    }
}

#[test]
fn a_personal_queue_keeps_its_jobs_over_a_stop_and_leaves_dcrun_local() {
    let desk = Desk::with_personal_queue();
    assert_eq!(desk.output("dcrun true; cd /; dcqueue -a -h -o id"), "");
    desk.output("dcbatch --wrap 'touch began; [ -e go ] || sleep 600; dcrun ./model 1'; until [ -e began ]; do sleep 0.05; done");
    desk.run("dcctl personal stop", 125).assert_stderr(&["job 1 runs"]);
    desk.run("dcctl personal stop --force; dcqueue", 125).assert_stderr(&["dcctl personal start"]);
    desk.run("dcrun --rerun 1", 125).assert_stderr(&["dcctl personal start"]);
    desk.output("touch go; dcctl personal start; dcctl personal start; dcctl wait 1");
    assert_eq!(desk.take_computed(), "1");
}

#[test]
fn a_personal_queue_is_found_by_every_path_however_long_and_keeps_no_descriptor() {
    let mut desk = Desk::on_one_machine();
    desk.has_queue = true;
    // The state is in a directory whose real path has more than 400 bytes, and has two links.
    desk.output(
        r#"state=${XDG_STATE_HOME:?}; long=$PWD/$(printf %0200d/%0200d 0 0)
        mkdir -p "$long/dc" "$state" other; rm -rf "$state/dc"; ln -s "$long/dc" "$state/dc"; ln -s "$long/dc" other/dc
        (flock 9; XDG_STATE_HOME=$PWD/other dcctl personal start) 9>held
        rm other/dc; flock -n held true
        cat "$long"/dc/*/*.pid >first; dcctl personal start; XDG_STATE_HOME=$long dcctl personal start
        cat "$long"/dc/*/*.pid | cmp - first"#,
    );
    assert_eq!(desk.output("dcrun -q -p personal -n 1 echo attached"), "attached");
    desk.output("dcbatch -W --wrap 'dcrun ./model 1'");
    assert_eq!(desk.take_computed(), "1");
    assert!(desk.output("dcctl personal stop --force").starts_with("your queue is stopped"));
}

#[test]
fn only_a_node_that_sees_the_target_merges() {
    let Some(mut cluster) = TestCluster::start("merges on nodes", ClusterSpec::new(3, 1)) else { return };
    // Each host has its own directory of this name.
    let target = cluster.host(2).private_dir().join("out.csv");
    let line = format!("--detach -w n1 --merge table:{} echo y=1", target.display());
    let _ = cluster.command(2, "dcrun").args(&line).run().assert_status(0);
    let _ = cluster.command(2, "dcctl").args("wait 1").run().assert_status(0);
    assert_eq!([0, 1, 2].map(|host| cluster.host(host).outside_path(&target).exists()), [false, false, true]);
    let _ = cluster.command(2, "dcctl").args("wait 2").run().assert_status(0);
    cluster.kill_dcd(2);
    let submitted = cluster.command(2, "dcrun").args(&line).run().assert_status(0);
    assert!(submitted.stderr.contains("no node sees"), "{submitted:?}");
    let _ = cluster.command(2, "dcrun").args("--attach 3").run().assert_status(0);
}

#[test]
fn the_queue_says_at_the_first_result_that_a_merge_will_fail() {
    let script = "dcrun --detach --subtasks runs.csv --merge sum:all.npy sh -c '[ {x} != 3 ] || sleep 600' >id
        until dcqueue -o reason | grep -q 'merge will fail'; do sleep 0.05; done; dcqueue -h -o state; dccancel 1 >&2";
    assert_eq!(Desk::on_cluster().output(script), "running");
}

#[test]
fn a_partial_merge_shows_as_merging_and_has_its_own_status() {
    let desk = Desk::on_cluster();
    let script =
        "touch bad-2; dcrun --detach --partial --merge 'exec:dcqueue -h -o state -j 1 >state; exit 7' $SWEEP
        dcctl wait 1 || dcctl wait merge-1";
    desk.run(script, 7).assert_stderr(&["goes into dc-1.merge"]);
    assert_eq!(desk.output("cat state"), "merging");
}

#[test]
fn a_rerun_outlives_the_script_or_notice_that_asks_for_it() {
    for desk in [Desk::with_personal_queue(), Desk::on_cluster()] {
        let script = "touch bad-2; dcrun --detach $SWEEP
            dcbatch -W -d afternotok:1 --wrap 'rm bad-2; dcrun --rerun 1'; dcctl wait 3; mv out.csv first.csv
            touch bad-2; dcrun --detach --notify 'rm bad-2 && dcrun --rerun $DC_NOTIFY_JOB >id; touch asked' $SWEEP
            until [ -e asked ]; do sleep 0.05; done; dcctl wait $(cat id)";
        desk.output(script);
        assert_eq!(desk.output("cat first.csv out.csv"), format!("{TABLE} {TABLE}"));
    }
}

#[test]
fn a_merge_runs_in_its_jobs_reservation_and_beyond_a_limit_on_submissions() {
    let desk = Desk::on_cluster();
    let tables = "[limits]\nper_user = { submitted = 1 }\n[[qos]]\nname = 'course'\n\
        [[reservations]]\nname = 'r'\nnodes = 'n[1-2]'\nfrom = 2020-01-01\nuntil = 2120-01-01\nusers = 'all'";
    desk.output(&format!("echo \"{tables}\" >>$DC_CONFIG; dcctl reload"));
    desk.output("dcrun --detach --reservation r --qos course $SWEEP; dcctl wait 1; dcctl wait 2");
    assert_eq!(desk.output("cat out.csv; dcacct -nP -j 2 -o qos"), format!("{TABLE} course"));
}

#[test]
fn a_resume_without_a_job_finds_the_latest_detached_one_that_has_failed() {
    let desk = Desk::on_cluster();
    desk.run("touch bad-2 bad-7; dcrun --local --subtasks runs.csv --keep-going ./model 7", 1);
    desk.run("dcrun --detach $SWEEP; dcrun --detach true; dcctl wait 2; dcctl wait 1", 1);
    desk.take_computed();
    desk.output("rm bad-2 bad-7; dcrun --resume");
    assert_eq!(desk.take_computed(), "2");
}

#[test]
fn a_resume_without_a_job_obeys_local_and_detach_and_mentions_a_later_job() {
    let desk = Desk::on_cluster();
    desk.run("touch bad-2 bad-7; dcrun --local --keep ./model 7", 1);
    desk.run("dcrun --detach $SWEEP; dcrun --detach sleep 600; dcctl wait 1", 1);
    desk.take_computed();
    desk.output("rm bad-2 bad-7; dcrun --resume --local");
    assert_eq!(desk.take_computed(), "7");
    desk.run("dcrun --resume --detach; dccancel 2; dcctl wait 3", 0).assert_stderr(&["a later job"]);
    assert_eq!(desk.take_computed(), "2");
}

#[test]
fn a_merge_on_a_node_leaves_no_copies_if_it_fails_or_is_killed() {
    let desk = Desk::on_cluster();
    let copies = "grep -rl y=[4] $XDG_STATE_HOME || :";
    let merge = format!("'exec:({copies}) >seen; echo $DC_MERGE_DIR >new; mv new place; eval $END'");
    for (job, end) in [(1, "exit 3"), (3, "kill -9 $PPID")] {
        desk.output(&format!(
            "rm -f place; END='{end}' dcrun --detach --merge {merge} $SWEEP
            until [ -e place ]; do sleep 0.05; done; dcctl wait {job} || :
            while [ -e $(cat place) ]; do sleep 0.05; done"
        ));
        assert_eq!(desk.output(&format!("cat seen; {copies}")), "");
    }
}

#[test]
fn a_personal_queue_without_its_dcd_does_not_claim_to_have_killed_its_jobs() {
    let desk = Desk::with_personal_queue();
    desk.output("dcbatch --wrap 'touch began; sleep 600'; until [ -e began ]; do sleep 0.05; done");
    desk.output("pid=$(cat $XDG_STATE_HOME/dc/*/dcd.pid); kill -9 $pid; while grep -qs dcd /proc/$pid/cmdline; do sleep 0.05; done");
    desk.run("dcctl personal stop --force", 125).assert_stderr(&["job 1", "dcctl personal start"]);
    desk.output("dcctl personal start; dccancel 1; ! dcctl wait 1");
}

#[test]
fn a_personal_queue_is_found_after_its_host_has_got_another_name() {
    let desk = Desk::with_personal_queue();
    if desk.command("unshare -cu --keep-caps true").run().code() != 0 {
        return dc_test_support::skip!("no user namespaces here");
    }
    let stop = "unshare -cu --keep-caps sh -ec 'hostname renamed; dcctl personal stop'";
    assert!(desk.output(stop).starts_with("your queue is stopped"));
}

#[test]
fn a_job_that_has_succeeded_at_its_scheduler_is_not_merged_again_in_name_only() {
    let desk = Desk::on_cluster();
    desk.output("dcrun --detach -i none -n 1 --merge concat:first echo a; dcctl wait 1; dcrun --resume 1");
    desk.run("dcrun --resume 1 --merge concat:second", 125).assert_stderr(&["cannot be merged again"]);
}

#[test]
fn the_text_of_a_script_is_not_among_the_arguments_of_its_shell() {
    let desk = Desk::on_cluster();
    desk.output("dcbatch -W -o out --wrap 'KEY=secret; cat /proc/$$/cmdline; env'");
    let seen = desk.run("cat out", 0).stdout_text();
    assert!(seen.starts_with("sh\0") && seen.contains("DC_JOB_ID") && !seen.contains("KEY=secret"), "{seen}");
}

#[test]
fn a_merged_table_gives_its_parameters_back_as_they_were() {
    let desk = Desk::on_one_machine();
    desk.output(
        "printf '%s\\n' flag -O2 -1 >flags.csv; dcrun --subtasks flags.csv --merge table:out.csv true {flag}",
    );
    assert_eq!(desk.output("grep -c \\' out.csv; dcrun -n 1 --subtasks out.csv echo {flag}"), "1 -O2 -1");
    desk.dir.write("own.csv", "flag\n'-O2\n");
    assert_eq!(desk.output("dcrun --subtasks own.csv echo {flag}"), "'-O2");
}
