//! Prolog, epilog and health check.

use super::gpus::cluster_with_cards;
use super::{add_node, dcrun, read, sbatch, sorted, wait_for_node_state};
use dc_integration::{OneHostCluster, until};
use std::fs;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Installs a script that runs in the cluster's directory; returns its line for dc.toml.
fn hook(cluster: &OneHostCluster, name: &str, script: &str) -> String {
    fs::write(cluster.path("text"), format!("#!/bin/sh\ncd {}\n{script}\n", cluster.path("").display()))
        .unwrap();
    // Copied by another process: a file that a thread of this one has written may be busy at exec.
    assert!(
        Command::new("install").args([cluster.path("text"), cluster.path(name)]).status().unwrap().success()
    );
    format!("{name} = \"{name}\"\n")
}

#[test]
fn prolog_and_epilog_surround_a_job_across_a_restart_of_dcd() {
    let mut cluster = OneHostCluster::without_nodes();
    let note = r#"echo "${0##*/} $DC_JOB_ID $DC_JOB_UID $DC_NODELIST" >>notes"#;
    let lines =
        hook(&cluster, "prolog", note) + &hook(&cluster, "epilog", &format!("{note}; echo dirty; exit 3"));
    add_node(&mut cluster, "n1", &lines);
    assert_eq!(
        dcrun(&cluster, "-n 2 --detach", "echo rank >>notes; until [ -e go ]; do sleep 0.05; done").0,
        0
    );
    until("both ranks", || read(&cluster, "notes").ends_with("rank\nrank\n").then_some(()));
    cluster.kill("dcd");
    cluster.spawn("dcd", &["--name", "n1"]);
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(
        wait_for_node_state(&cluster, "n1", "drained")["reason"],
        "epilog of job 1: exit status 3: dirty"
    );
    let uid = nix::unistd::getuid();
    assert_eq!(read(&cluster, "notes"), format!("prolog 1 {uid} n1\nrank\nrank\nepilog 1 {uid} n1\n"));
    let is_forgotten = || fs::read_dir(cluster.path("node-n1/occupancies")).unwrap().count() == 0;
    until("no occupancy", || is_forgotten().then_some(()));
}

#[test]
fn a_prolog_that_hangs_drains_its_node_and_the_job_runs_elsewhere() {
    let mut cluster = OneHostCluster::without_nodes();
    let lines = hook(&cluster, "prolog", "sleep 1000") + "hook_timeout = \"200ms\"";
    add_node(&mut cluster, "n1", &lines);
    assert_eq!(dcrun(&cluster, "--detach --restarts 0 -o on-%N", "echo ran").0, 0);
    assert_eq!(
        wait_for_node_state(&cluster, "n1", "drained")["reason"],
        "prolog of job 1: killed after 0.2 s (hook_timeout)"
    );
    add_node(&mut cluster, "n2", "");
    until("the job's output", || (read(&cluster, "on-n2") == "ran\n").then_some(()));
    assert_eq!(read(&cluster, "on-n1"), "");
}

#[test]
fn a_signal_during_the_prolog_is_refused() {
    let mut cluster = OneHostCluster::without_nodes();
    let lines = hook(&cluster, "prolog", "echo began >>notes; until [ -e go ]; do sleep 0.05; done");
    add_node(&mut cluster, "n1", &lines);
    assert_eq!(sbatch(&cluster, "", "echo ran >>notes"), Some(0));
    wait_for_notes(&cluster, 1);
    let scancel = cluster.command("dcrun", &["-b", "-s", "TERM", "1"]).arg0("scancel").output().unwrap();
    let errors = String::from_utf8_lossy(&scancel.stderr);
    assert!(!scancel.status.success() && errors.contains("waits for a prolog"), "{errors}");
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(wait_for_notes(&cluster, 2), "began\nran\n");
}

#[test]
fn the_warning_before_a_time_limit_reaches_a_script_that_has_waited_for_its_prolog() {
    for options in ["-a 1 -t 0:10 --signal B:USR1@6", "-t 0:14 --signal B:USR1@10"] {
        let mut cluster = OneHostCluster::without_nodes();
        let lines = hook(&cluster, "prolog", "sleep 5");
        add_node(&mut cluster, "n1", &lines);
        let script = "sleep 0.5; trap 'echo warned >>notes; exit' USR1; sleep 600 & wait";
        assert_eq!(sbatch(&cluster, options, script), Some(0));
        assert_eq!(wait_for_notes(&cluster, 1), "warned\n", "{options}");
    }
}

#[test]
fn the_warning_before_a_time_limit_reaches_ranks_that_have_waited_for_their_prolog() {
    for mpi in ["none", "native"] {
        let mut cluster = OneHostCluster::without_nodes();
        let lines = hook(&cluster, "prolog", "sleep 5");
        add_node(&mut cluster, "n1", &lines);
        let rank = "sleep 0.5; trap 'echo warned >>notes; exit 0' USR1; sleep 600 & wait";
        let options = format!("-q -n 2 --mpi={mpi} --restarts 0 -t 14s --signal USR1@10");
        assert_eq!(dcrun(&cluster, &options, rank).0, 0, "{mpi}");
        assert_eq!(read(&cluster, "notes"), "warned\nwarned\n", "{mpi}");
    }
}

#[test]
fn a_warning_that_a_prolog_has_delayed_outlasts_a_restart_of_the_scheduler() {
    let mut cluster = OneHostCluster::without_nodes();
    let lines = hook(&cluster, "prolog", "sleep 2");
    add_node(&mut cluster, "n1", &lines);
    let script = "trap 'echo warned >>notes; exit' USR1; echo began >>notes; sleep 600 & wait";
    assert_eq!(sbatch(&cluster, "-t 10 --signal B:USR1@599", script), Some(0));
    wait_for_notes(&cluster, 1);
    // An accepted job has put a later time into the journal.
    assert_eq!(sbatch(&cluster, "-H", "true"), Some(0));
    cluster.kill_dcsched();
    cluster.start_dcsched();
    assert_eq!(wait_for_notes(&cluster, 2), "began\nwarned\n");
}

#[test]
fn a_warning_that_fell_due_in_the_prolog_outlasts_a_restart_of_dcd() {
    let mut cluster = OneHostCluster::without_nodes();
    let lines = hook(&cluster, "prolog", "sleep 2; touch due; until [ -e go ]; do sleep 0.05; done");
    add_node(&mut cluster, "n1", &lines);
    let script = "trap 'echo warned >>notes; exit' USR1; sleep 600 & wait";
    assert_eq!(sbatch(&cluster, "-t 10 --signal B:USR1@599", script), Some(0));
    until("the prolog", || cluster.path("due").exists().then_some(()));
    cluster.kill("dcd");
    cluster.spawn("dcd", &["--name", "n1"]);
    // This job starts its prolog only when the node is back.
    fs::remove_file(cluster.path("due")).unwrap();
    assert_eq!(sbatch(&cluster, "", "true"), Some(0));
    until("the next prolog", || cluster.path("due").exists().then_some(()));
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(wait_for_notes(&cluster, 1), "warned\n");
}

#[test]
fn salloc_starts_its_command_only_after_a_good_prolog() {
    for (status, notes) in [(0, "prolog\ncommand\n"), (1, "prolog\n")] {
        let mut cluster = OneHostCluster::without_nodes();
        let prolog =
            format!("until grep -qs Waiting said; do sleep 0.05; done; echo prolog >>notes; exit {status}");
        let lines = hook(&cluster, "prolog", &prolog);
        add_node(&mut cluster, "n1", &lines);
        wait_for_node_state(&cluster, "n1", "up");
        let mut salloc = cluster.command("dcrun", &["sh", "-c", "echo command >>notes"]);
        salloc.arg0("salloc").stderr(fs::File::create(cluster.path("said")).unwrap());
        assert_eq!(salloc.status().unwrap().code(), Some(status), "{}", read(&cluster, "said"));
        assert_eq!(read(&cluster, "notes"), notes);
    }
}

#[test]
fn unhealthy_node_gets_no_work_and_is_rechecked() {
    let mut cluster = OneHostCluster::without_nodes();
    let lines =
        hook(&cluster, "health", "echo >>checks; seq 30000; ! cat sick") + "health_interval = \"100ms\"";
    fs::write(cluster.path("sick"), "disk full\n").unwrap();
    assert_eq!(dcrun(&cluster, "--detach", "echo ran >ran").0, 0);
    add_node(&mut cluster, "n1", &lines);
    add_node(&mut cluster, "n2", "health = \"missing\"");
    assert_eq!(
        wait_for_node_state(&cluster, "n1", "drained")["reason"],
        "health check: exit status 1: disk full"
    );
    assert!(
        wait_for_node_state(&cluster, "n2", "drained")["reason"]
            .to_string()
            .contains("missing: No such file")
    );
    fs::remove_file(cluster.path("sick")).unwrap();
    let checks = read(&cluster, "checks").len();
    until("good checks", || (read(&cluster, "checks").len() > checks + 1).then_some(()));
    assert_eq!(read(&cluster, "ran"), "");
    assert_eq!(cluster.run_captured("dcctl", &["resume", "n1"]).0, 0);
    until("the job", || (read(&cluster, "ran") == "ran\n").then_some(()));
    fs::write(cluster.path("sick"), "").unwrap();
    wait_for_node_state(&cluster, "n1", "drained");
}

fn squeue_states(cluster: &OneHostCluster) -> String {
    let output = cluster.command("dcrun", &["-h", "-S", "i", "-o", "%i:%t"]).arg0("squeue").output().unwrap();
    String::from_utf8(output.stdout).unwrap().replace('\n', " ")
}

fn wait_for_notes(cluster: &OneHostCluster, count: usize) -> String {
    until("the notes", || Some(read(cluster, "notes")).filter(|notes| notes.lines().count() >= count))
}

#[test]
fn cores_memory_and_gpus_stay_taken_during_the_epilog_across_restarts() {
    let mut cluster = cluster_with_cards();
    let epilog = r#"[ $SLURM_JOB_ID = 1 ] || exit 0
        echo "begins $SLURM_JOB_GPUS" >>notes; until [ -e go ]; do sleep 0.05; done; echo ends >>notes"#;
    let lines = hook(&cluster, "epilog", epilog) + "memory = '100M'";
    add_node(&mut cluster, "n1", &lines);
    wait_for_node_state(&cluster, "n1", "up");
    assert_eq!(sbatch(&cluster, "--gpus 2 --mem 80M", "true"), Some(0));
    wait_for_notes(&cluster, 1);
    assert_eq!(sbatch(&cluster, "-W --mem 10M", "echo beside >>notes"), Some(0));
    for options in ["--mem 10M -c 2", "--mem 10M --gpus 1", "--mem 50M"] {
        assert_eq!(sbatch(&cluster, options, "echo next >>notes"), Some(0));
    }
    let assert_pending = |cluster: &OneHostCluster| {
        until("pending jobs", || (squeue_states(cluster) == "1:CG 3:PD 4:PD 5:PD ").then_some(()));
    };
    assert_pending(&cluster);
    cluster.kill("dcd");
    cluster.spawn("dcd", &["--name", "n1"]);
    until("the registration", || read(&cluster, "dcd--namen1.log").contains("registered").then_some(()));
    assert_pending(&cluster);
    cluster.kill_dcsched();
    cluster.start_dcsched();
    assert_pending(&cluster);
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(wait_for_notes(&cluster, 6), "begins 0,1\nbeside\nends\nnext\nnext\nnext\n");
}

#[test]
fn no_job_follows_a_failed_epilog_until_the_node_is_resumed() {
    let mut cluster = OneHostCluster::without_nodes();
    let lines = hook(&cluster, "epilog", "[ $SLURM_JOB_ID != 1 ]") + "health_resume = true";
    for _ in 0..2 {
        assert_eq!(sbatch(&cluster, "--exclusive", "echo $SLURM_JOB_ID >>notes"), Some(0));
    }
    add_node(&mut cluster, "n1", &lines);
    assert_eq!(wait_for_node_state(&cluster, "n1", "drained")["reason"], "epilog of job 1: exit status 1");
    until("a pending job", || (squeue_states(&cluster) == "2:PD ").then_some(()));
    assert_eq!(read(&cluster, "notes"), "1\n");
    assert_eq!(cluster.run_captured("dcctl", &["resume", "n1"]).0, 0);
    assert_eq!(wait_for_notes(&cluster, 2), "1\n2\n");
}

#[test]
fn hooks_run_once_for_each_node_of_a_script_and_each_task() {
    let mut cluster = OneHostCluster::without_nodes();
    let note = "echo $SLURMD_NODENAME $SLURM_SCRIPT_CONTEXT $SLURM_JOB_NODELIST $SLURM_ARRAY_TASK_ID \
                $SLURM_JOB_EXIT_CODE2 >>notes";
    let lines = hook(&cluster, "prolog", note) + &hook(&cluster, "epilog", note);
    for name in ["n1", "n2"] {
        add_node(&mut cluster, name, &lines);
        wait_for_node_state(&cluster, name, "up");
    }
    let steps = "for _ in 1 2; do srun -N 1 -n 1 -w n1 echo step >>notes; done; exit 3";
    assert_eq!(sbatch(&cluster, "-W -N 2", steps), Some(3));
    let notes = wait_for_notes(&cluster, 6);
    let lines: Vec<_> = notes.lines().collect();
    assert_eq!(
        lines.chunks(2).map(|pair| sorted(&pair.join("\n")).join(", ")).collect::<Vec<_>>(),
        [
            "n1 prolog_slurmd n[1-2], n2 prolog_slurmd n[1-2]",
            "step, step",
            "n1 epilog_slurmd n[1-2] 3:0, n2 epilog_slurmd n[1-2] 3:0"
        ]
    );
    fs::remove_file(cluster.path("notes")).unwrap();
    assert_eq!(sbatch(&cluster, "-W -w n2 -c 2 -a 4,7", "echo task >>notes"), Some(0));
    let of_task = |index| format!("n2 prolog_slurmd n2 {index}\ntask\nn2 epilog_slurmd n2 {index} 0:0\n");
    assert_eq!(wait_for_notes(&cluster, 6), of_task(4) + &of_task(7));
}

#[test]
fn directories_and_patterns_run_each_program_until_one_fails() {
    let mut cluster = OneHostCluster::without_nodes();
    fs::create_dir(cluster.path("d")).unwrap();
    for name in ["d/1", "d/2", "d/3", "d/.hidden"] {
        hook(&cluster, name, "echo ${0##*/} >>notes; [ $SLURM_SCRIPT_CONTEXT${0##*/} != epilog_slurmd2 ]");
    }
    add_node(&mut cluster, "n1", "prolog = 'd'\nepilog = 'd/*'");
    assert_eq!(dcrun(&cluster, "", "echo job >>notes").0, 0);
    assert_eq!(wait_for_node_state(&cluster, "n1", "drained")["reason"], "epilog of job 1: 2: exit status 1");
    assert_eq!(read(&cluster, "notes"), "1\n2\n3\njob\n3\n2\n");
}

#[test]
fn health_resume_ends_only_the_drain_of_a_check() {
    let mut cluster = OneHostCluster::without_nodes();
    let lines = hook(&cluster, "health", "echo >>checks; ! cat sick")
        + "health_interval = '100ms'\nhealth_resume = true";
    add_node(&mut cluster, "n1", &lines);
    let set_sick = |is_sick| {
        if is_sick { fs::write(cluster.path("sick"), "") } else { fs::remove_file(cluster.path("sick")) }
            .unwrap();
        let checks = read(&cluster, "checks").len();
        until("two checks", || (read(&cluster, "checks").len() > checks + 2).then_some(()));
    };
    set_sick(true);
    wait_for_node_state(&cluster, "n1", "drained");
    set_sick(false);
    wait_for_node_state(&cluster, "n1", "up");
    set_sick(true);
    assert_eq!(cluster.run_captured("dcctl", &["drain", "n1", "--reason", "health check: mine"]).0, 0);
    [false, true, false].into_iter().for_each(set_sick);
    assert_eq!(wait_for_node_state(&cluster, "n1", "drained")["reason"], "by request: health check: mine");
}

#[test]
fn requeued_script_waits_for_its_epilog_across_a_restart() {
    let mut cluster = OneHostCluster::without_nodes();
    let lines = hook(&cluster, "prolog", "echo prolog $SLURM_JOB_NAME $SLURM_JOB_RESTART_COUNT >>notes")
        + &hook(
            &cluster,
            "epilog",
            "echo begins >>notes; until [ -e go ]; do sleep 0.05; done; echo ends >>notes",
        );
    add_node(&mut cluster, "n1", &lines);
    assert_eq!(sbatch(&cluster, "-J one", "echo runs >>notes; exec sleep 1000"), Some(0));
    wait_for_notes(&cluster, 2);
    add_node(&mut cluster, "n2", &lines);
    wait_for_node_state(&cluster, "n2", "up");
    assert_eq!(cluster.run_captured("dcctl", &["requeue", "1"]).0, 0);
    wait_for_notes(&cluster, 3);
    let waits = |cluster: &OneHostCluster| {
        let explain = || cluster.run_captured("dcctl", &["explain", "1"]).1;
        until("the wait", || explain().contains("the epilog of its last run on n1").then_some(()));
    };
    waits(&cluster);
    assert_eq!(cluster.run_captured("dcctl", &["drain", "n2"]).0, 0);
    cluster.kill_dcsched();
    cluster.start_dcsched();
    waits(&cluster);
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(wait_for_notes(&cluster, 6), "prolog one 0\nruns\nbegins\nends\nprolog one 1\nruns\n");
    assert_eq!(cluster.run_captured("dccancel", &["1"]).0, 0);
    wait_for_notes(&cluster, 8);
}

#[test]
fn dependents_wait_for_the_epilog() {
    for (first, dependent, restarts) in [
        ("", "-d afterok:1", false),
        ("", "-d afterany:1", true),
        ("-a 1", "-d afterok:1", false),
        ("-a 1", "-d afterok:1_1", true),
        ("-a 1", "-a 1 -d aftercorr:1", false),
        ("-a 1", "-a 1 -d aftercorr:1", true),
    ] {
        let mut cluster = OneHostCluster::without_nodes();
        let epilog = "echo begins >>notes; until [ -e go ]; do sleep 0.05; done; echo ends >>notes";
        let lines = hook(&cluster, "epilog", epilog);
        add_node(&mut cluster, "n1", &lines);
        add_node(&mut cluster, "n2", "");
        for name in ["n1", "n2"] {
            wait_for_node_state(&cluster, name, "up");
        }
        assert_eq!(sbatch(&cluster, &format!("-H -w n1 {first}"), "true"), Some(0));
        let submit = |script| sbatch(&cluster, &format!("-w n2 {dependent}"), script);
        assert_eq!(submit("echo early >>notes"), Some(0));
        assert_eq!(cluster.run_captured("dcctl", &["release", "1"]).0, 0);
        wait_for_notes(&cluster, 1);
        assert_eq!(submit("echo late >>notes"), Some(0));
        if restarts {
            cluster.kill_dcsched();
            cluster.start_dcsched();
        }
        // This job needs all of n2, and comes after the dependents unless they wait.
        assert_eq!(sbatch(&cluster, "-W -w n2 --exclusive", "echo beside >>notes"), Some(0));
        fs::write(cluster.path("go"), "").unwrap();
        let notes = wait_for_notes(&cluster, 5);
        assert!(notes.starts_with("begins\nbeside\nends\n"), "{dependent}: {notes}");
    }
}

#[test]
fn a_rerun_waits_for_the_last_epilog_across_a_restart_of_dcsched() {
    for array in ["", "-a 1"] {
        let mut cluster = OneHostCluster::without_nodes();
        let epilog =
            "[ -e left ] && exit; touch left; until [ -e go ]; do sleep 0.05; done; echo epilog >>notes";
        let lines = hook(&cluster, "epilog", epilog);
        add_node(&mut cluster, "n1", &lines);
        let script = "echo run >>notes; [ -e left ] || sleep 600";
        assert_eq!(sbatch(&cluster, &format!("--requeue {array}"), script), Some(0));
        wait_for_notes(&cluster, 1);
        assert_eq!(cluster.run_captured("dcctl", &["drain", "n1"]).0, 0);
        assert_eq!(cluster.run_captured("dcctl", &["requeue", "1"]).0, 0);
        until("the epilog", || cluster.path("left").exists().then_some(()));
        // A job is accepted only when all earlier decisions are on disk.
        assert_eq!(sbatch(&cluster, "-H", "true"), Some(0));
        cluster.kill("dcd");
        cluster.kill_dcsched();
        cluster.start_dcsched();
        add_node(&mut cluster, "n2", &lines);
        assert_eq!(sbatch(&cluster, "-W -w n2", "echo beside >>notes"), Some(0));
        cluster.spawn("dcd", &["--name", "n1"]);
        fs::write(cluster.path("go"), "").unwrap();
        assert_eq!(wait_for_notes(&cluster, 4), "run\nbeside\nepilog\nrun\n", "{array}");
    }
}

#[test]
fn a_restarted_dcd_does_not_repeat_the_reboot_program_and_a_new_order_does() {
    let mut cluster = OneHostCluster::without_nodes();
    let program =
        "echo called >>notes; until [ -e go ]; do sleep 0.05; done; echo \"call $(wc -l <notes)\"; exit 1";
    let lines = hook(&cluster, "reboot", program);
    add_node(&mut cluster, "n1", &lines);
    wait_for_node_state(&cluster, "n1", "up");
    assert_eq!(cluster.run_captured("dcctl", &["reboot", "n1"]).0, 0);
    wait_for_notes(&cluster, 1);
    cluster.kill("dcd");
    cluster.spawn("dcd", &["--name", "n1"]);
    fs::write(cluster.path("go"), "").unwrap();
    let reason = wait_for_node_state(&cluster, "n1", "drained")["reason"].to_string();
    assert!(reason.contains("exit status 1: call 1"), "{reason}");
    assert_eq!(cluster.run_captured("dcctl", &["reboot", "n1"]).0, 0);
    wait_for_notes(&cluster, 2);
}

#[test]
fn a_script_that_loses_a_listed_node_in_its_prolog_waits_for_that_node() {
    for options in ["", "-a 1"] {
        let mut cluster = OneHostCluster::without_nodes();
        cluster.kill_dcsched();
        cluster.configure("lease = \"5s\"");
        cluster.start_dcsched();
        let lines = hook(&cluster, "prolog", "echo prolog >>notes; until [ -e go ]; do sleep 0.05; done");
        for name in ["n2", "n1", "n3"] {
            add_node(&mut cluster, name, &lines);
            wait_for_node_state(&cluster, name, "up");
        }
        let options = format!("-N 2 -w n1,n2 {options}");
        assert_eq!(sbatch(&cluster, &options, "echo $SLURM_JOB_NODELIST >nodes"), Some(0));
        wait_for_notes(&cluster, 2);
        cluster.kill("dcd");
        wait_for_node_state(&cluster, "n2", "lost");
        fs::write(cluster.path("go"), "").unwrap();
        cluster.spawn("dcd", &["--name", "n2"]);
        let nodes = until("the script", || Some(read(&cluster, "nodes")).filter(|text| text.ends_with('\n')));
        assert_eq!(nodes, "n[1-2]\n", "{options}");
    }
}

#[test]
fn srun_fails_after_a_failed_prolog() {
    let mut cluster = OneHostCluster::without_nodes();
    let lines = hook(&cluster, "prolog", "echo $SLURM_JOB_WORK_DIR >>notes; [ $SLURMD_NODENAME != n2 ]");
    for name in ["n1", "n2"] {
        add_node(&mut cluster, name, &lines);
    }
    for options in ["-N2", "-wn2"] {
        ["n1", "n2"].into_iter().for_each(|name| drop(wait_for_node_state(&cluster, name, "up")));
        let output = cluster.command("dcrun", &[options, "true"]).arg0("srun").output().unwrap();
        assert!(!output.status.success(), "{output:?}");
        until("no job", || squeue_states(&cluster).is_empty().then_some(()));
        wait_for_node_state(&cluster, "n2", "drained");
        assert_eq!(cluster.run_captured("dcctl", &["resume", "n2"]).0, 0);
    }
    let dir = fs::canonicalize(cluster.path("")).unwrap();
    assert_eq!(read(&cluster, "notes"), format!("{}\n", dir.display()).repeat(3));
}

/// A quick prolog fails at about the time at which srun submits its step, so the order varies.
#[test]
fn no_step_starts_after_a_failed_prolog() {
    let mut cluster = OneHostCluster::without_nodes();
    let lines = hook(&cluster, "prolog", "exit 1");
    add_node(&mut cluster, "n1", &lines);
    for _ in 0..20 {
        wait_for_node_state(&cluster, "n1", "up");
        let output = cluster.command("dcrun", &["echo", "ran"]).arg0("srun").output().unwrap();
        assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
        until("no job", || squeue_states(&cluster).is_empty().then_some(()));
        wait_for_node_state(&cluster, "n1", "drained");
        assert_eq!(cluster.run_captured("dcctl", &["resume", "n1"]).0, 0);
    }
}

#[test]
fn job_that_is_suspended_in_its_prolog_starts_when_it_continues() {
    let mut cluster = OneHostCluster::without_nodes();
    let lines = hook(&cluster, "prolog", "echo prolog >>notes; until [ -e go ]; do sleep 0.05; done");
    add_node(&mut cluster, "n1", &lines);
    assert_eq!(sbatch(&cluster, "", "echo first >>notes"), Some(0));
    wait_for_notes(&cluster, 1);
    assert_eq!(cluster.run_captured("dcctl", &["suspend", "1"]).0, 0);
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(sbatch(&cluster, "-W", "echo second >>notes"), Some(0));
    assert_eq!(cluster.run_captured("dcctl", &["continue", "1"]).0, 0);
    assert_eq!(wait_for_notes(&cluster, 4), "prolog\nprolog\nsecond\nfirst\n");
}

#[test]
fn tasks_leave_a_second_node_whose_prolog_fails() {
    let mut cluster = OneHostCluster::without_nodes();
    let lines = hook(&cluster, "prolog", "[ $SLURMD_NODENAME != n2 ] || { echo >>failures; exit 1; }");
    for name in ["n1", "n2", "n3"] {
        add_node(&mut cluster, name, &lines);
        wait_for_node_state(&cluster, name, "up");
    }
    assert_eq!(sbatch(&cluster, "-a 1-2%1 -N 2", "echo $SLURM_JOB_NODELIST >>notes"), Some(0));
    assert_eq!(wait_for_notes(&cluster, 2), "n[1,3]\nn[1,3]\n");
    assert_eq!(read(&cluster, "failures"), "\n");
}

#[test]
fn a_dcrun_that_is_cancelled_in_its_prolog_starts_nothing() {
    for options in ["-n 2", "-n 2 --mpi=native"] {
        let mut cluster = OneHostCluster::without_nodes();
        let lines = hook(&cluster, "prolog", "echo prolog >>notes; until [ -e go ]; do sleep 0.05; done")
            + &hook(&cluster, "epilog", "echo epilog >>notes");
        add_node(&mut cluster, "n1", &lines);
        wait_for_node_state(&cluster, "n1", "up");
        fs::write(cluster.path("out.0"), "precious").unwrap();
        assert_eq!(dcrun(&cluster, &format!("--detach -o out.%t {options}"), "echo rank >>notes").0, 0);
        wait_for_notes(&cluster, 1);
        assert_eq!(cluster.run_captured("dccancel", &["1"]).0, 0);
        fs::write(cluster.path("go"), "").unwrap();
        assert_eq!(wait_for_notes(&cluster, 2), "prolog\nepilog\n");
        assert_eq!(cluster.run_captured("dcctl", &["wait", "1"]).0, 143);
        assert_eq!(read(&cluster, "out.0"), "precious", "{options}");
    }
}

#[test]
fn the_epilog_of_a_task_that_is_cancelled_in_its_prolog_sees_no_success() {
    let mut cluster = OneHostCluster::without_nodes();
    let lines = hook(&cluster, "prolog", "echo prolog >>notes; until [ -e go ]; do sleep 0.05; done")
        + &hook(&cluster, "epilog", "echo $SLURM_JOB_EXIT_CODE2 >>notes");
    add_node(&mut cluster, "n1", &lines);
    assert_eq!(sbatch(&cluster, "-a 1", "true"), Some(0));
    wait_for_notes(&cluster, 1);
    assert_eq!(cluster.run_captured("dccancel", &["1"]).0, 0);
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(wait_for_notes(&cluster, 2), "prolog\n0:15\n");
}

#[test]
fn a_job_that_is_preempted_in_its_prolog_needs_no_grace() {
    let queues =
        "[[queues]]\nname = 'main'\npreempt_grace = '1h'\n[[queues]]\nname = 'urgent'\npreempts = ['main']\n";
    for options in ["-c 2", "-c 2 -a 1", "-n 2 -a 1"] {
        let mut cluster = OneHostCluster::without_nodes();
        cluster.kill_dcsched();
        let prolog = hook(&cluster, "prolog", "echo prolog >>notes; until [ -e go ]; do sleep 0.05; done");
        fs::write(cluster.path("dc.toml"), read(&cluster, "dc.toml") + &prolog + queues).unwrap();
        cluster.start_dcsched();
        cluster.spawn("dcd", &["--name", "n1"]);
        assert_eq!(sbatch(&cluster, options, "echo victim >>runs"), Some(0));
        wait_for_notes(&cluster, 1);
        assert_eq!(sbatch(&cluster, "-p urgent -c 2", "echo urgent >>runs"), Some(0));
        let is_preempted =
            || cluster.run_captured("dcacct", &["-nPX", "-j1", "-o", "preemptions"]).1.contains('1');
        until("the preemption", || is_preempted().then_some(()));
        fs::write(cluster.path("go"), "").unwrap();
        assert_eq!(cluster.run_captured("dcctl", &["wait", "1"]).0, 0);
        assert_eq!(read(&cluster, "runs"), "urgent\nvictim\n", "{options}");
    }
}

/// A cluster whose job 1 waits in its prolog until the file `go` exists.
fn with_job_in_prolog(options: &str) -> OneHostCluster {
    let mut cluster = OneHostCluster::without_nodes();
    let lines = hook(&cluster, "prolog", "echo prolog >>notes; until [ -e go ]; do sleep 0.05; done");
    add_node(&mut cluster, "n1", &lines);
    assert_eq!(sbatch(&cluster, &format!("-o out {options}"), "echo first >>runs"), Some(0));
    wait_for_notes(&cluster, 1);
    cluster
}

#[test]
fn a_restart_of_dcd_repeats_no_prolog() {
    for options in ["-n 1", "-a 1", "-a 1 -n 2"] {
        let mut cluster = with_job_in_prolog(options);
        cluster.kill("dcd");
        cluster.spawn("dcd", &["--name", "n1"]);
        fs::write(cluster.path("go"), "").unwrap();
        assert_eq!(cluster.run_captured("dcctl", &["wait", "1"]).0, 0);
        assert_eq!(read(&cluster, "notes") + &read(&cluster, "runs"), "prolog\nfirst\n", "{options}");
    }
}

/// The new dcd finds the directory of the first task's starter, which has ended.
#[test]
fn a_restart_of_dcd_in_the_prolog_of_a_later_task_fails_no_task() {
    let mut cluster = OneHostCluster::without_nodes();
    let prolog = "echo prolog >>notes; until [ $SLURM_ARRAY_TASK_ID = 1 -o -e go ]; do sleep 0.05; done";
    let lines = hook(&cluster, "prolog", prolog);
    add_node(&mut cluster, "n1", &lines);
    assert_eq!(sbatch(&cluster, "-a 1-2 --exclusive --no-requeue", "echo task >>notes"), Some(0));
    wait_for_notes(&cluster, 3);
    cluster.kill("dcd");
    cluster.spawn("dcd", &["--name", "n1"]);
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(cluster.run_captured("dcctl", &["wait", "1"]).0, 0);
    assert_eq!(read(&cluster, "notes"), "prolog\ntask\nprolog\ntask\n");
}

#[test]
fn a_task_that_is_suspended_in_its_prolog_stays_so_across_a_restart() {
    let mut cluster = with_job_in_prolog("-a 1");
    assert_eq!(cluster.run_captured("dcctl", &["suspend", "1_1"]).0, 0);
    cluster.kill_dcsched();
    cluster.start_dcsched();
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(sbatch(&cluster, "-W", "echo second >>runs"), Some(0));
    assert_eq!(sbatch(&cluster, "-W", "echo third >>runs"), Some(0));
    assert_eq!(cluster.run_captured("dcctl", &["continue", "1_1"]).0, 0);
    assert_eq!(cluster.run_captured("dcctl", &["wait", "1"]).0, 0);
    assert_eq!(read(&cluster, "runs"), "second\nthird\nfirst\n");
}

#[test]
fn what_is_suspended_in_its_prolog_and_then_cancelled_starts_nothing() {
    for (options, job) in [("", "1"), ("-a 1", "1_1")] {
        let cluster = with_job_in_prolog(options);
        assert_eq!(cluster.run_captured("dcctl", &["suspend", job]).0, 0);
        fs::write(cluster.path("go"), "").unwrap();
        assert_eq!(sbatch(&cluster, "-W", "true"), Some(0));
        assert_eq!(cluster.run_captured("dccancel", &[job]).0, 0);
        assert_ne!(cluster.run_captured("dcctl", &["wait", "1"]).0, 0);
        assert!(!cluster.path("out").exists(), "{job}");
    }
}

#[test]
fn a_node_that_is_set_down_in_a_prolog_ends_what_must_not_be_requeued() {
    for options in ["--no-requeue", "--no-requeue -a 1"] {
        let cluster = with_job_in_prolog(options);
        assert_eq!(cluster.run_captured("dcctl", &["down", "n1", "--reason", "repair"]).0, 0);
        fs::write(cluster.path("go"), "").unwrap();
        assert_ne!(cluster.run_captured("dcctl", &["wait", "1"]).0, 0, "{options}");
    }
}
