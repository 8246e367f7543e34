//! `dcrun --rerun` of each kind of job.

use super::Desk;

#[test]
fn rows_of_an_earlier_program_stay_marked() {
    let desk = Desk::on_one_machine();
    desk.run("touch bad-2; dcrun $SWEEP", 1);
    desk.run("rm bad-2; sed -i 's/\\* 2/* 3/' model; dcrun --rerun", 0).assert_stderr(&["model has changed"]);
    let marked = "x,y,status 1,2,done by an earlier program 2,6,done 3,6,done by an earlier program";
    assert_eq!(desk.output("dcrun --rerun; cat out.csv"), marked);
}

#[test]
fn the_printed_commands_can_be_pasted_elsewhere_and_the_cause_is_last() {
    for desk in [Desk::on_one_machine(), Desk::on_cluster()] {
        let said = desk.run("touch bad-2; dcrun $SWEEP", 1).stderr_text();
        assert!(said.ends_with("failed: subtask 1 (x=2): exit status 1\n"), "{said}");
        assert!(!["rank", "kernel", "cell"].iter().any(|word| said.contains(word)), "{said}");
        let command = |after: &str| said.lines().find_map(|line| line.split_once(after)).unwrap().1;
        let table = desk.output(&format!("(cd /; {}); cat out.csv", command("good rows: ")));
        assert_eq!(table, "x,y,status 1,2,done 2,,exit status 1 3,6,done");
        desk.output(&format!("rm bad-2; cd /; {}", command("after a fix: ")));
        assert_eq!(desk.take_computed(), "1 2 2 3");
        assert!(desk.output("dcrun --report last").contains("done"));
    }
}

#[test]
fn a_killed_sweep_keeps_its_rows_and_their_shared_output() {
    let desk = Desk::on_one_machine();
    desk.dir.write("list", "./model 1\n[ -e go ] || { echo waits >&2; sleep 600; }; ./model 2\n");
    let running = desk.command("exec dcrun -n 1 -o all.txt -e /dev/stderr --commands list").start();
    dc_integration::until("a row", || {
        desk.output("dcrun --report last || :").contains("1 of 2").then_some(())
    });
    desk.run("dcrun --rerun", dc_model::exit::ALREADY_RUNNING.into());
    running.kill();
    assert_eq!(desk.output("touch go; dcrun --rerun; cat all.txt"), "y=2 y=4");
    assert_eq!(desk.take_computed(), "1 2");
}

#[test]
fn a_plain_job_has_its_variables_and_its_input_again() {
    let desk = Desk::on_one_machine();
    desk.run("X=old dcrun sh -c 'echo $X $DC_RERUN; head -n 1; test $X = new' <runs.csv", 1);
    assert_eq!(desk.run("X=new dcrun --rerun", 1).assert_stderr(&["shell's X"]).stdout_text(), "old\nx\n");
    assert_eq!(desk.output("dcrun --rerun --export X=new"), "new x");
    desk.run("dcrun --rerun", 0).assert_stderr(&["has succeeded"]);
    desk.run("dcrun --rerun -o file", 125).assert_stderr(&["--output cannot be changed"]);
    desk.run("echo a | dcrun grep b || dcrun --rerun", 125).assert_stderr(&["from a pipe"]);
    desk.run("DC_RERUN_DAYS=0 dcrun true; dcrun --rerun", 125).assert_stderr(&["is not saved"]);
}

#[test]
fn old_commands_expire_and_younger_ones_do_not() {
    let desk = Desk::on_one_machine();
    desk.output(
        "dcrun $SWEEP; cd $XDG_STATE_HOME/dc/rerun; mkdir 100; DC_RERUN_DAYS=1 dcrun true; test ! -e 100",
    );
    desk.run("dcrun --rerun", 0).assert_stderr(&["keeps 3 rows"]);
}

#[test]
fn an_array_takes_todays_script_and_its_followers_come_along() {
    let desk = Desk::on_cluster();
    desk.dir
        .write("task.sh", "#!/bin/sh\n#SBATCH -a 1-3 -t 5 --mem-per-cpu=90M\n./model $SLURM_ARRAY_TASK_ID\n");
    desk.output(
        "ln -s $(command -v dcrun) sbatch; touch bad-2; ./sbatch -H task.sh
        dcbatch -d afterok:1 --wrap './model 20'
        printf '#!/bin/sh\\n./model 30' | dcbatch -d afterok:1_2
        dcrun --detach -d afterok:2:3 ./model 40
        dcbatch -d afterok:1 --wrap './model 50'; dccancel 5
        dcbatch -d afterany:1 --wrap './model 60'
        dcbatch -d aftercorr:1 -a 1-3 --wrap './model 7$DC_ARRAY_TASK_ID'
        dcbatch -d afterok:1 --kill-on-invalid-dep=no --wrap './model 80'
        dcctl release 1; dcctl wait 1 2 3 4 6 7 || :",
    );
    assert_eq!(desk.take_computed(), "1 2 3 60 71 73");
    desk.run("dcrun --rerun 2", 125).assert_stderr(&["dcrun --rerun 1 runs both"]);
    desk.output("rm bad-2; sed -i s/1-3/1-4/ task.sh; echo 'echo $SLURM_ARRAY_TASK_COUNT $SLURM_MEM_PER_NODE' >>task.sh");
    desk.run("dcrun --rerun 1", 1).assert_stderr(&["task.sh has changed", "--all", "--force"]);
    let said = desk
        .run("dcrun --rerun 1 --force --mem 100M", 0)
        .assert_stderr(&["keeps 2 tasks, and runs 2", "task.sh has changed"]);
    desk.output("dcctl wait $(dcqueue -h -o id) 9");
    assert_eq!(desk.take_computed(), "2 4 20 30 40 72 80", "{said}");
    assert_eq!(desk.output("cat slurm-9_2.out"), "y=4 4 100");
    desk.run("dcrun --rerun 1", 0).assert_stderr(&["last rerun as job 9", "none has failed or is new"]);
}

#[test]
fn an_array_that_its_scheduler_has_forgotten_is_found_in_the_accounts() {
    let desk = Desk::on_cluster();
    desk.run("seq 3 >lines; touch bad-2; dcbatch -W -a @lines --wrap './model $DC_ARRAY_LINE'", 1);
    desk.cluster.as_ref().unwrap().configure("lease = \"60s\"\nended_jobs_max = 1");
    desk.output("dcctl reload; while dcqueue -a -h -o id | grep -qw 1; do dcbatch -W --wrap true; done");
    desk.output("rm bad-2; seq 4 >lines; dcrun --rerun 1");
    assert_eq!(desk.take_computed(), "1 2 2 3 4");
}

#[test]
fn a_resume_with_an_old_table_needs_force() {
    let desk = Desk::on_one_machine();
    desk.run("touch bad-2; dcrun $SWEEP", 1);
    desk.run("rm bad-2; echo 4 >>runs.csv; dcrun --resume", 125).assert_stderr(&["runs.csv has changed"]);
    desk.output("dcrun --resume --force; dcrun --rerun");
    assert_eq!(desk.take_computed(), "1 2 2 3 4");
}

#[test]
fn a_chain_follows_whole_when_only_its_head_was_rerun_before() {
    let desk = Desk::on_cluster();
    desk.run(
        "touch bad-1 bad-2; dcbatch -H --wrap 'until [ ! -e wait ]; do sleep 0.05; done; ./model 1'
        dcbatch -H --wrap './model 2'; dcbatch -d afterok:1 --wrap './model 3'
        dcbatch -d afterok:2:3 --wrap './model 4'; dcctl release 1 2; dcctl wait 1 2 3 4 || exit 1",
        1,
    );
    desk.run("touch wait; dcrun --rerun 1 -t 7; rm wait; dcctl wait 5 6 || :", 0)
        .assert_stderr(&["job 4 does not follow"]);
    desk.output("rm bad-*; dcrun --rerun 2; dcctl wait 7; rm ran");
    desk.run("dcrun --rerun 1; dcctl wait 10", 0).assert_stderr(&["-t 7 from an earlier rerun"]);
    assert_eq!(desk.take_computed(), "1 3 4");
}

#[test]
fn followers_keep_nothing_if_their_input_is_computed_again() {
    let desk = Desk::on_cluster();
    desk.output(
        "touch bad-2; dcbatch -H -a 1-2 --wrap './model $DC_ARRAY_TASK_ID'
        dcbatch -d aftercorr:1 -a 1-2 --wrap './model 7$DC_ARRAY_TASK_ID'; dcctl release 1; dcctl wait 1 2 || :
        rm ran bad-2; dcrun --rerun 1 --all; dcctl wait 4",
    );
    assert_eq!(desk.take_computed(), "1 2 71 72");
}

#[test]
fn a_job_that_was_rerun_does_not_replace_the_newer_table() {
    let desk = Desk::on_cluster();
    desk.run("touch bad-2; dcrun $SWEEP", 1);
    desk.run("rm bad-2; sed -i s/3/4/ runs.csv; dcrun --rerun 1", 0)
        .assert_stderr(&["drops the results of 1 row"]);
    desk.run("dcrun --report 1 --partial", 125).assert_stderr(&["has no table with missing rows"]);
    desk.run("dcrun --resume 1", 125).assert_stderr(&["was rerun as job"]);
    desk.run("dcrun --attach 1 --partial", 1).assert_stderr(&["nothing is merged"]);
    assert_eq!(desk.output("cat out.csv"), "x,y,status 1,2,done 2,4,done 4,8,done");
}

#[test]
fn a_changed_module_or_script_of_a_row_is_noticed() {
    let desk = Desk::on_one_machine();
    for (command, file) in [("python3 -m fit", "fit.py"), ("sh step{x}", "step2")] {
        desk.output(&format!(
            "touch fit.py step1 step2 step3; dcrun --subtasks runs.csv {command}; echo >>{file}"
        ));
        desk.run("dcrun --rerun", 125).assert_stderr(&[&format!("{file} has changed")]);
    }
}

#[test]
fn a_rerun_that_has_done_nothing_has_lost_nothing() {
    let desk = Desk::on_one_machine();
    let said = desk.run("touch bad-2; dcrun $SWEEP || dcrun --rerun || dcrun --rerun", 1);
    assert!(!said.to_string().contains("no longer kept"), "{said}");
    let messages = String::from_utf8_lossy(&said.stderr);
    let (_, advice) = messages.rsplit_once("good rows: ").unwrap();
    let script = format!("{} || :; grep -c done out.csv", advice.lines().next().unwrap());
    assert!(desk.output(&script).ends_with('2'));
}

#[test]
fn a_local_rerun_meets_a_dependency() {
    let desk = Desk::on_cluster();
    desk.output(
        "touch bad-2; dcbatch -H --wrap true; dcrun --detach -d afterok:1 $SWEEP
        dcbatch -d afterok:2 --wrap './model 9'; dcctl release 1; dcctl wait 3 || rm bad-2 ran
        dcrun --rerun 2 --local 2>said; grep 'type dcrun --rerun 3' said; dcrun --rerun 3; dcctl wait 4",
    );
    assert_eq!(desk.take_computed(), "2 9");
}

#[test]
fn a_follower_keeps_its_hold() {
    let desk = Desk::on_cluster();
    desk.output(
        "touch bad-1; dcbatch -H --wrap './model 1'; dcbatch -H -d afterok:1 --wrap './model 2'
        dcctl release 1; dcctl wait 1 2 || rm bad-1 ran; dcrun --rerun 1; dcctl wait 3",
    );
    assert!(desk.output("dcctl explain 4").contains("held"));
    assert_eq!(desk.take_computed(), "1");
}

#[test]
fn of_simultaneous_reruns_one_computes() {
    for desk in [Desk::on_one_machine(), Desk::on_cluster()] {
        desk.output(
            "touch bad-2; dcrun $SWEEP || rm bad-2 ran; for n in 1 2 3 4; do dcrun --rerun & done; wait",
        );
        assert_eq!(desk.take_computed(), "2");
    }
}

#[test]
fn a_name_stands_for_the_latest_rerun() {
    for desk in [Desk::on_one_machine(), Desk::on_cluster()] {
        desk.output("touch bad-2; dcrun -J fit $SWEEP || dcrun --rerun fit || rm bad-2; dcrun --rerun fit; dcctl wait fit");
        desk.run("dcrun -J fit true; dcrun --rerun fit", 125)
            .assert_stderr(&["2 of your jobs are called fit"]);
    }
}

#[test]
fn a_follower_that_has_used_the_earlier_results_is_named() {
    let script = "dcrun $SWEEP; dcbatch -W -d afterok:1 --wrap true; echo 4 >>runs.csv; dcrun --rerun 1";
    Desk::on_cluster().run(script, 0).assert_stderr(&["dcrun --rerun 2 --all"]);
}

#[test]
fn a_partial_merge_of_a_rerun_mentions_the_kept_rows() {
    let script = "touch bad-2; dcrun $SWEEP || dcrun --rerun --partial";
    Desk::on_one_machine().run(script, 1).assert_stderr(&["the kept rows and 0 of 1 results can be merged"]);
}

#[test]
fn a_column_that_overrules_an_option_is_named() {
    let script =
        "printf 'x,mem\\n2,50M\\n' >runs.csv; touch bad-2; dcrun $SWEEP || dcrun --rerun --partial --mem 90M";
    Desk::on_one_machine().run(script, 1).assert_stderr(&["the column mem", "nothing is merged"]);
}

#[test]
fn a_typo_in_the_header_costs_no_result() {
    let desk = Desk::on_one_machine();
    desk.run("dcrun --subtasks runs.csv expr {x} + 1", 0);
    desk.run("sed -i 1s/x/xx/ runs.csv; dcrun --rerun", 125);
    desk.run("sed -i 1s/xx/x/ runs.csv; dcrun --rerun", 0).assert_stderr(&["keeps 3 rows"]);
}

#[test]
fn a_cancelled_rerun_of_all_rows_costs_no_current_result() {
    for desk in [Desk::on_one_machine(), Desk::on_cluster()] {
        let cancel_all = || {
            desk.output(
                "touch slow; dcrun --rerun --all & until [ -e begun ]; do sleep 0.05; done
                kill $!; wait $! || rm slow begun",
            )
        };
        desk.output("sed -i '1a [ ! -e slow ] || { : >begun; exec sleep 600; }' model");
        desk.run("touch bad-2; dcrun $SWEEP", 1);
        cancel_all();
        cancel_all();
        desk.run("rm bad-2; dcrun --rerun", 0).assert_stderr(&["still count", "keeps 2 rows"]);
        assert_eq!(desk.take_computed(), "1 2 2 3");
        desk.output("sed -i 's/\\* 2/* 3/' model");
        cancel_all();
        assert_eq!(desk.output("dcrun --rerun >&2; cat out.csv"), "x,y,status 1,3,done 2,6,done 3,9,done");
    }
}

#[test]
fn a_sweep_that_has_read_a_pipe_needs_it_again() {
    let desk = Desk::on_one_machine();
    desk.run("seq 5 | dcrun --subtasks runs.csv -i all wc -l", 0);
    desk.run("echo 4 >>runs.csv; dcrun --rerun </dev/null", 125).assert_stderr(&["from a pipe"]);
}

#[test]
fn rows_and_lines_that_have_moved_run_under_their_new_numbers() {
    let desk = Desk::on_cluster();
    desk.run("seq 3 >lines; dcbatch -W -a @lines --wrap 'echo $DC_ARRAY_LINE >out$DC_ARRAY_TASK_ID'", 0);
    desk.run("sed -i 1d lines; dcrun --rerun", 0).assert_stderr(&["2 moved"]);
    assert_eq!(desk.output("cat out1 out2"), "2 3");
    desk.run("dcrun --subtasks runs.csv --result stdout --merge concat:seeds printenv DC_SUBTASK", 0);
    desk.run("sed -i '2a 9' runs.csv; dcrun --rerun", 0).assert_stderr(&["keeps 1 row,"]);
    assert_eq!(desk.output("cat seeds"), "0 1 2 3");
}

#[test]
fn no_row_starts_from_the_restart_files_of_another() {
    let sweep = "dcrun --subtasks list.csv --checkpoint-files 'state.%2T*' sh -c './save $DC_SUBTASK {x}'";
    let array = "dcbatch -W -a @list --checkpoint-files 'state.%2a*' --wrap './save $DC_ARRAY_TASK_ID $DC_ARRAY_LINE'";
    for command in [sweep, array] {
        let desk = Desk::on_cluster();
        desk.dir.write("save", "#!/bin/sh\n[ -e state.0$1 ] || echo $2 >state.0$1\n");
        desk.dir.write("rows", "seq $@ >list; (echo x; cat list) >list.csv");
        desk.output(&format!(
            "chmod +x save; sh rows 2; {command}; sh rows 3; dcrun --rerun; dcctl wait last"
        ));
        for rerun in ["sh rows 0 3; dcrun --rerun", "dcrun --rerun --all"] {
            desk.run(rerun, 125).assert_stderr(&["(3) would start from the restart files", "state.0"]);
        }
        assert_eq!(desk.output("rm state.*; dcrun --rerun >/dev/null; cat state.*"), "0 1 2 3", "{command}");
        desk.run("dcrun --rerun --all", 125).assert_stderr(&["(4) would start from the restart files"]);
    }
}

#[test]
fn a_job_that_was_rerun_does_not_replace_the_newer_files() {
    let desk = Desk::on_one_machine();
    desk.run("touch bad-2; dcrun --keep-going --subtasks runs.csv -o y.%T ./model {x}", 1);
    desk.output("rm bad-2; sed -i s/2/4/ runs.csv; dcrun --rerun");
    desk.run("dcrun --resume", 125).assert_stderr(&["was rerun as job"]);
    assert_eq!(desk.output("cat y.1"), "y=8");
}

#[test]
fn reruns_keep_each_result_once() {
    let desk = Desk::on_one_machine();
    desk.output(
        "dcrun --result stdout --subtasks runs.csv --merge concat:all sh -c 'echo {x} >>ran; head -c 1000000 /dev/zero'
        for row in 4 5; do echo $row >>runs.csv; dcrun --rerun; done; dcrun --rerun",
    );
    let megabytes = "cat $XDG_STATE_HOME/dc/rerun/*/* | wc -c | sed 's/......$//'; wc -c <all";
    assert_eq!((&*desk.take_computed(), &*desk.output(megabytes)), ("1 2 3 4 5", "5 5000000"));
    assert_eq!(desk.output(&format!("dcrun --rerun --all; {megabytes}")), "5 5000000");
    // This is what the bound does to the oldest sweep.
    desk.run("rm ran $XDG_STATE_HOME/dc/rerun/*/*.rows; dcrun --rerun", 0).assert_stderr(&["no longer kept"]);
    assert_eq!(desk.take_computed(), "1 2 3 4 5");
}

#[test]
fn a_rerun_that_was_rerun_is_not_resumed_without_its_kept_results() {
    let desk = Desk::on_cluster();
    desk.run("touch bad-2; dcrun $SWEEP || { echo 4 >>runs.csv; dcrun --rerun; } || dcrun --rerun", 1);
    desk.run("rm bad-2; dcrun --resume 2 --force", 125).assert_stderr(&["have gone to its rerun"]);
    assert_eq!(desk.output("dcrun --rerun 2; grep -c done out.csv"), "y=4 4");
}

#[test]
fn a_sweep_is_rerun_after_the_job_log_was_shortened() {
    let desk = Desk::on_one_machine();
    let others = r#"(cd /; yes '{"uuid":"other"}' | head -n 40000 >>$XDG_STATE_HOME/dc/jobs; dcrun true)"#;
    desk.run("touch bad-2; dcrun $SWEEP", 1);
    assert_eq!(desk.output(&format!("{others}; dcrun --list | grep -c ^failed")), "1");
    desk.output("rm bad-2; dcrun --rerun; rm -r $XDG_STATE_HOME/dc/model-*");
    assert_eq!(desk.output(&format!("{others}; dcrun --list | grep -c model || :")), "0");
    desk.output("echo 4 >>runs.csv; dcrun --rerun");
    assert_eq!(desk.take_computed(), "1 2 2 3 4");
}

#[test]
fn a_number_that_the_scheduler_has_lost_is_rerun_only_there() {
    let mut desk = Desk::on_cluster();
    desk.output("dcsched backup backup.tar; dcrun $SWEEP; echo 4 >>runs.csv");
    desk.cluster.as_mut().unwrap().kill_dcsched();
    let state = desk.cluster.as_ref().unwrap().path("scheduler");
    desk.output(&format!("mv {} lost; dcsched restore backup.tar", state.display()));
    desk.cluster.as_mut().unwrap().start_dcsched();
    let other = dc_integration::OneHostCluster::start();
    desk.run(&format!("DC_CONFIG={} dcrun --rerun 1", other.path("dc.toml").display()), 125)
        .assert_stderr(&["unknown to the scheduler"]);
    desk.output("dcrun --rerun 1");
    assert_eq!(desk.take_computed(), "1 2 3 4");
}
