//! What a rerun or a resume does about output that is gone, or would be overwritten.

use super::{Desk, FILES};

#[test]
fn a_merge_gets_reduced_lines() {
    let desk = Desk::on_one_machine();
    let job = "printf 'k\\t1\\n' | tee a >b; dcrun --map cat --reduce sum --merge concat:all a b >/dev/null";
    assert_eq!(desk.output(&format!("{job}; cat all")), "k 2");
}

#[test]
fn output_since_a_restart_does_not_stand_in_for_a_result() {
    let desk = Desk::on_one_machine();
    for job in ["--checkpoint-files state echo 1", "sh -c 'dcspool restore; echo 1'"] {
        desk.run(&format!("! dcrun --merge concat:all {job} && test ! -e all"), 0);
    }
}

#[test]
fn a_directory_of_output_is_no_input() {
    for before in ["", "mkdir out;", "mkdir out; touch out/1 $(seq -f out/old%g 200);"] {
        let desk = Desk::on_one_machine();
        desk.dir.write("write", "mkdir -p $2; ./model $1 >$2/$1");
        desk.run(
            &format!("{before} touch bad-3; dcrun --keep-going --subtasks runs.csv sh write {{x}} out"),
            1,
        );
        desk.run("touch out/plot; rm out/3; dcrun --resume", 1);
        desk.run("rm bad-3; echo 4 >>runs.csv; dcrun --rerun", 0).assert_stderr(&["keeps 2 rows"]);
        assert_eq!(desk.take_computed(), "1 2 3 3 3 4");
    }
}

#[test]
fn no_file_is_left_with_less_output() {
    let desk = Desk::on_one_machine();
    desk.run("touch bad-3; dcrun -n 1 --spool job --subtasks runs.csv ./model {x} >all", 1);
    for line in ["--resume job >new", "--continue job >new 2>&1", "--rerun >new 2>&1"] {
        desk.run(&format!("rm -f bad-3; dcrun {line}"), 125);
    }
    assert_eq!(desk.output("dcrun --resume job >>all; cat all"), "y=2 y=4 y=6");

    desk.run("touch bad-3; dcrun -n 1 --subtasks runs.csv -o {x}.txt ./model {x}", 1);
    desk.run("rm bad-3 1.txt; dcrun --resume", 125).assert_stderr(&["1.txt has lost"]);
    assert_eq!(desk.output(": >2.txt; dcrun --rerun; cat ?.txt"), "y=2 y=4 y=6");
}

#[test]
fn appending_to_the_file_that_a_refused_resume_has_emptied_is_refused() {
    let desk = Desk::on_one_machine();
    desk.run("touch bad-3; dcrun -n 1 --spool job --subtasks runs.csv ./model {x} >all", 1);
    desk.run("rm bad-3; until [ all -nt job/journal* ]; do : >all; done; dcrun --resume job >>all", 125);
}

#[test]
fn no_file_that_the_arguments_name_is_replaced() {
    let desk = Desk::on_one_machine();
    for options in ["-o in{x}", "--json=in2", "--merge concat:in3"] {
        let line = format!(
            "seq 3 | while read x; do echo $x >in$x; done; dcrun --subtasks runs.csv {options} cat in{{x}}"
        );
        desk.run(&line, 125).assert_stderr(&["named in the program's arguments"]);
        assert_eq!(desk.output("cat in?"), "1 2 3");
    }
}

#[test]
fn output_before_a_checkpoint_is_not_overwritten() {
    let desk = Desk::on_one_machine();
    let model = "dcspool restore && echo 2 || { echo 1; dcspool save --step 1 </dev/null; exit 1; }";
    let line = format!("dcrun --restarts 0 --continue job sh -c '{model}'");
    desk.run(&format!("{line} >all"), 1);
    desk.run(&format!("{line} >all"), 125).assert_stderr(&["the file of >"]);
    assert_eq!(desk.output(&format!("{line} >log; cat log")), "2");
}

#[test]
fn a_continued_job_needs_its_file_of_output_again() {
    let desk = Desk::on_one_machine();
    desk.run("dcrun --continue job -n 1 -o log false", 1);
    desk.run("dcrun --continue job -n 1 false", 125).assert_stderr(&["another -o"]);
}

#[test]
fn last_is_not_an_earlier_job_if_the_log_has_lost_the_latest() {
    let desk = Desk::on_one_machine();
    desk.output(
        "touch bad-2; ! dcrun $SWEEP; log=$(find ${XDG_STATE_HOME:-$HOME} -path '*/dc/jobs'); mv $log log; ln -s /dev/full $log
        dcrun -n 1 true; mv log $log",
    );
    for option in ["--rerun", "--resume"] {
        desk.run(&format!("dcrun {option}"), 125).assert_stderr(&["your last job is unknown"]);
    }
}

#[test]
fn a_forgotten_job_leaves_no_files() {
    let desk = Desk::on_cluster();
    let nodes = desk.cluster.as_ref().unwrap().path("").display().to_string();
    let results = format!("find {nodes} -name '*.result'");
    desk.run("dcrun --detach -i none -n 1 --keep sh -c 'echo | dcspool result; until [ -e go ]; do sleep 0.05; done'", 0);
    desk.run("dcctl forget -j 1", 1).assert_stderr(&["has not ended"]);
    assert_ne!(desk.output(&format!("touch go; dcctl wait 1 >/dev/null; {results}")), "");
    assert_eq!(desk.output("dcctl forget -j 1"), "forgotten: 1");
    dc_integration::until("the removal", || {
        desk.output(&format!("{results} || true")).is_empty().then_some(())
    });
}

#[test]
fn a_row_whose_file_was_removed_runs_again() {
    for desk in [Desk::on_one_machine(), Desk::on_cluster()] {
        for command in ["cp {file} {file}.out", "sh -c 'cat {file} >{file}.out'"] {
            desk.output(&format!("{FILES}; dcrun --subtasks files.csv {command}; dcrun --rerun; rm a.out"));
            desk.run("dcrun --rerun", 0).assert_stderr(&["keeps 2 rows", "a.out is gone"]);
            assert_eq!(desk.output("rm b.out; dcrun --rerun; cat ?.out; rm ?.out"), "1 2 bad", "{command}");
        }
        // An input that has served its purpose is no lost output.
        desk.output("dcrun --subtasks files.csv wc {file}; rm a");
        desk.run("dcrun --rerun", 0).assert_stderr(&["keeps 3 rows"]);
    }
}

#[test]
fn an_emptied_file_and_a_directory_that_has_lost_one_are_made_again() {
    let desk = Desk::on_one_machine();
    desk.output(&format!("{FILES}; mkdir out; dcrun --subtasks files.csv cp {{file}} out; rm out/a"));
    assert_eq!(desk.output("dcrun --rerun; ls out"), "a b c");
    desk.output("dcrun --subtasks files.csv cp {file} {file}.out; : >b.out");
    desk.run("dcrun --rerun", 0).assert_stderr(&["keeps 2 rows"]);
    assert_eq!(desk.output("cat b.out"), "2");
}

#[test]
fn a_detached_sweep_makes_the_files_again_that_its_directory_has_lost() {
    let desk = Desk::on_cluster();
    desk.output(&format!("{FILES}; mkdir out; dcrun --detach -i none --subtasks files.csv cp {{file}} out/{{file}}; dcctl wait 1"));
    let await_file_clock = "touch ended; until [ later -nt ended ]; do touch later; done";
    desk.run(&format!("{await_file_clock}; rm out/*; dcrun --rerun; dcctl wait 2; test -e out/a"), 0);
}

#[test]
fn a_detached_row_and_a_task_run_again_if_others_still_have_their_file() {
    for submit in [
        "dcrun --detach -i none --subtasks runs.csv cp model out{x}",
        "dcbatch -a 1-3 --wrap 'echo >out$SLURM_ARRAY_TASK_ID'",
    ] {
        let desk = Desk::on_cluster();
        desk.output(&format!("{submit}; dcctl wait 1"));
        desk.run("rm out2; dcrun --rerun 1; dcctl wait 2; test -e out2", 0).assert_stderr(&["keeps 2 "]);
    }
}

#[test]
fn rows_whose_only_output_is_a_shared_file_run_again_without_it() {
    let desk = Desk::on_one_machine();
    desk.output("dcrun -n 1 --subtasks runs.csv sh -c 'echo {x} >>all'");
    for edit in [": >all", "rm all"] {
        assert_eq!(desk.output(&format!("{edit}; dcrun --rerun; cat all")), "1 2 3");
    }
}

#[test]
fn a_log_of_all_rows_may_be_emptied_or_removed() {
    let desk = Desk::on_one_machine();
    desk.output("dcrun --subtasks runs.csv sh -c 'echo {x} >>log; echo >out{x}'");
    for edit in [": >log", "rm log"] {
        desk.run(&format!("{edit}; dcrun --rerun"), 0).assert_stderr(&["keeps 3 rows"]);
    }
}

#[test]
fn a_resume_makes_removed_files_again() {
    let desk = Desk::on_one_machine();
    desk.run(
        &format!("{FILES}; dcrun -n 1 --subtasks files.csv sh -c 'grep -v bad {{file}} >{{file}}.out'"),
        1,
    );
    assert_eq!(desk.output("rm ?.out; echo 3 >c; dcrun --resume; cat ?.out"), "1 2 3");
}

#[test]
fn a_shared_output_file_keeps_no_row_that_the_table_has_lost() {
    let desk = Desk::on_one_machine();
    desk.output("dcrun -n 1 --subtasks runs.csv -o all echo {x}; sed -i s/2/5/ runs.csv");
    assert_eq!(desk.output("dcrun --rerun; cat all"), "1 5 3");
}

#[test]
fn a_job_without_rows_is_not_done_once_its_output_is_gone() {
    let desk = Desk::on_one_machine();
    for job in ["-o out echo 1", "--result stdout --merge concat:out echo 1"] {
        desk.output(&format!("dcrun -n 1 {job}; dcrun --rerun; rm out"));
        desk.run("dcrun --rerun", 125).assert_stderr(&["out is gone", "--all"]);
    }
    desk.run("dcrun -n 1 echo 1 >out; dcrun --rerun >>out; dcrun --rerun >out", 125)
        .assert_stderr(&["file of >"]);
}

#[test]
fn printed_output_is_no_result_if_a_killed_process_could_have_added_to_it() {
    let desk = Desk::on_one_machine();
    let line = "dcrun -n 1 --merge concat:all sh -c";
    desk.run(&format!("! {line} 'sleep 600 & echo early'"), 0).assert_stderr(&["may be truncated"]);
    assert_eq!(desk.output(&format!("{line} 'sleep 600 & echo own | dcspool result'; cat all")), "own");
}
