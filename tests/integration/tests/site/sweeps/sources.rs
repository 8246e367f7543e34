//! What a rerun or a resume keeps after a program, an input or an output has changed.

use super::Desk;

/// Prints the file of its row, and fails if that is bad.
const FILES: &str = "echo 1 >a; echo 2 >b; echo bad >c; printf '%s\\n' file a b c >files.csv
    printf '#!/bin/sh\\necho ${1#*=} >>ran; grep -v bad ${1#*=}' >show; chmod +x show";
const MERGED: &str = "-n 1 --keep-going --subtasks files.csv --result stdout --merge concat:all";

#[test]
fn a_rerun_computes_the_rows_whose_input_has_changed() {
    for desk in [Desk::on_one_machine(), Desk::on_cluster()] {
        for command in
            ["./show {file}", "./show --in={file}", "sh -c './show {file}'", "-i {file} grep -v bad"]
        {
            desk.run(&format!("{FILES}; dcrun {MERGED} {command}"), 1);
            let said = desk.run("echo 7 >a; echo 2 >b; echo 3 >c; dcrun --rerun", 0);
            said.assert_stderr(&["keeps 1 row,", "a has changed"]);
            assert_eq!(desk.output("cat all"), "7 2 3", "{command}");
            assert_eq!(desk.output("echo 8 >b; dcrun --rerun; cat all"), "7 8 3", "{command}");
        }
    }
}

#[test]
fn the_input_of_a_late_row_is_known_by_its_date() {
    let desk = Desk::on_one_machine();
    desk.output(
        "for n in $(seq 140); do echo $n >in$n; done; (echo n; seq 140) >long.csv; echo 0 >other
        dcrun --subtasks long.csv cp in{n} out{n}; cp -p other in139",
    );
    desk.run("dcrun --rerun", 0).assert_stderr(&["keeps 139 rows"]);
    assert_eq!(desk.output("cat out139"), "0");
}

#[test]
fn an_array_runs_the_tasks_whose_line_names_a_changed_file() {
    let desk = Desk::on_cluster();
    desk.run(
        &format!("{FILES}; sed 1d files.csv >lines; dcbatch -W -a @lines --wrap './show $DC_ARRAY_LINE'"),
        1,
    );
    desk.run("rm ran; echo 7 >a; echo 3 >c; dcrun --resume 1", 125).assert_stderr(&["a has changed"]);
    desk.output("dcrun --rerun 1");
    assert_eq!(desk.take_computed(), "a c");
}

#[test]
fn a_resume_computes_the_rows_whose_input_has_changed() {
    for desk in [Desk::on_one_machine(), Desk::on_cluster()] {
        let line = format!("dcrun --continue job {MERGED} ./show {{file}}");
        desk.run(&format!("{FILES}; {line}"), 1);
        desk.run(&format!("rm ran; echo 7 >a; {line}"), 1).assert_stderr(&["a has changed"]);
        assert_eq!(desk.output(&format!("echo 1 >a; echo 3 >c; {line}; cat all")), "1 2 3");
        assert_eq!(desk.take_computed(), "a a c c");
    }
}

#[test]
fn a_resume_is_refused_if_the_input_of_all_has_changed() {
    for desk in [Desk::on_one_machine(), Desk::on_cluster()] {
        desk.run(
            "echo 1 >setup; touch bad-2; dcrun --keep-going --subtasks runs.csv env IN=setup ./model {x}",
            1,
        );
        desk.run("echo 1 >setup; dcrun --resume", 1);
        desk.run("echo 2 >setup; rm bad-2; dcrun --resume", 125)
            .assert_stderr(&["setup has changed", "--force"]);
        desk.output("dcrun --resume --force");
        assert_eq!(desk.take_computed(), "1 2 2 2 3");
    }
}

#[test]
fn a_corrected_input_of_a_failed_row_and_the_jobs_own_files_hinder_no_resume() {
    for desk in [Desk::on_one_machine(), Desk::on_cluster()] {
        desk.dir.write("notes", "#!/bin/sh\necho $1 | tee -a new >$1.out; ./show $1\n");
        desk.run(
            &format!(
                "{FILES}; chmod +x notes; touch a.out b.out c.out; dcrun {MERGED} ./notes {{file}} new {{file}}.out"
            ),
            1,
        );
        desk.run("dcrun --resume", 1);
        assert_eq!(desk.output("echo 3 >c; dcrun --resume; dcrun --rerun; cat all"), "1 2 3");
        assert_eq!(desk.take_computed(), "a b c c c");
    }
}

#[test]
fn an_edit_of_the_input_of_all_while_the_job_runs_is_refused() {
    for desk in [Desk::on_one_machine(), Desk::on_cluster()] {
        desk.dir.write("edit", "cat $2; [ $1 != b ] || echo 7 >setup; grep -qv bad $1");
        desk.run(&format!("{FILES}; echo 1 >setup; dcrun {MERGED} sh edit {{file}} setup"), 1);
        for option in ["--resume", "--rerun"] {
            desk.run(&format!("echo 3 >c; dcrun {option}"), 125)
                .assert_stderr(&["setup has changed while the job ran", "--force"]);
        }
        assert_eq!(desk.output("dcrun --rerun --all; cat all"), "7 7 7");
    }
}

#[test]
fn an_edit_of_a_finished_rows_input_while_the_job_runs_is_refused() {
    let desk = Desk::on_one_machine();
    desk.dir.write("edit", "[ $1 != c ] || echo 7 >a; ./show $1");
    desk.run(&format!("{FILES}; dcrun {MERGED} sh edit {{file}}"), 1);
    for option in ["--resume", "--rerun"] {
        desk.run(&format!("dcrun {option}"), 125).assert_stderr(&["a has changed while the job ran"]);
    }
}

#[test]
fn a_continued_job_takes_no_other_file_of_standard_input() {
    let desk = Desk::on_one_machine();
    desk.run(&format!("{FILES}; dcrun --continue job -i c grep -v bad"), 1);
    desk.run("dcrun --continue job -i a grep -v bad", 125).assert_stderr(&["another -i"]);
}

#[test]
fn a_continued_job_may_name_its_files_by_columns() {
    let desk = Desk::on_one_machine();
    let line = "dcrun --continue job --keep-going --subtasks files.csv -i {file} -o {file}.out -e {file}.err grep -v bad";
    desk.run(&format!("{FILES}; {line}"), 1);
    assert_eq!(desk.output(&format!("echo 3 >c; {line}; grep -hv attempt ?.out")), "1 2 3");
}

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
fn a_finished_step_runs_again_if_its_directory_or_pattern_has_changed() {
    let desk = Desk::on_cluster();
    let script = "#!/bin/sh
        mkdir -p in; echo ${SLURM_RESTART_COUNT:-0} >in/a
        dcrun --skip-if-done -o by-directory grep -rh . in
        dcrun --skip-if-done -o by-pattern sh -c 'cat in/*'
        [ -e again ] || { touch again; dcctl requeue $DC_JOB_ID; sleep 600; }";
    desk.dir.write("job", script);
    assert_eq!(desk.output("dcbatch -W --requeue job >/dev/null; cat by-*"), "1 1");
}

#[test]
fn the_files_of_a_directory_or_pattern_are_inputs() {
    let edits = [("echo 7 >in/b/x.txt", "7 2"), ("echo 7 >in/b/z.txt", "1 2 7"), ("rm in/b/x.txt", "2")];
    for code in ["cd in/{d}; cat *", "cat in/{d}/*.txt", "cat $(find in/{d} -type f | sort)"] {
        for (edit, expected) in edits {
            let desk = Desk::on_one_machine();
            desk.output(&format!(
                "mkdir -p in/a in/b; echo 0 >in/a/x.txt; echo 1 >in/b/x.txt; echo 2 >in/b/y.txt
                printf 'd\na\nb\n' >dirs.csv; dcrun --subtasks dirs.csv --merge concat:all sh -c '{code}'"
            ));
            desk.run(&format!("{edit}; dcrun --rerun"), 0).assert_stderr(&["keeps 1 row,"]);
            assert_eq!(desk.output("cat all"), format!("0 {expected}"), "{code}; {edit}");
        }
    }
}

#[test]
fn hidden_files_and_those_behind_links_are_inputs() {
    let desk = Desk::on_one_machine();
    desk.output(
        "mkdir in other; echo 1 >in/.setup; echo 2 >other/x; ln -s ../other in/link; ln -s . in/circle
        dcrun --subtasks runs.csv --merge concat:all sh -c 'cd in; cat .setup link/x'",
    );
    desk.run("touch in/.x.swp; dcrun --rerun", 0).assert_stderr(&["keeps 3 rows"]);
    let rerun = "dcrun --rerun >/dev/null; sort -u all";
    assert_eq!(desk.output(&format!("echo 7 >in/.setup; {rerun}")), "2 7");
    assert_eq!(desk.output(&format!("echo 8 >other/x; {rerun}")), "7 8");
}

#[test]
fn names_with_variables_are_inputs() {
    let desk = Desk::on_one_machine();
    for name in ["$DATA/$DC_SUBTASK", "${DATA}/x$DC_PARAM_X"] {
        desk.output(&format!(
            "mkdir -p in; for n in 0 1 2; do echo $n | tee in/$n >in/x$((n + 1)); done
            DATA=in dcrun --subtasks runs.csv --merge concat:all sh -c 'cat {name}'"
        ));
        desk.run("echo 7 | tee in/1 >in/x2; dcrun --rerun", 0).assert_stderr(&["keeps 2 rows"]);
        assert_eq!(desk.output("cat all"), "0 7 2", "{name}");
    }
    let desk = Desk::on_cluster();
    desk.output("echo 1 | tee in5 >in6; dcbatch -W -a 5-6 --wrap 'cat in$SLURM_ARRAY_TASK_ID >>ran'");
    desk.output("rm ran; echo 7 >in6; dcrun --rerun 1");
    assert_eq!(desk.take_computed(), "7");
}

#[test]
fn a_changed_table_is_noticed_in_a_job_without_saved_rows() {
    let desk = Desk::on_one_machine();
    desk.output("printf 'x\\n1\\n' >one.csv; dcrun --mpi=native -n 1 --subtasks one.csv true");
    desk.run("echo 2 >>one.csv; dcrun --rerun", 125)
        .assert_stderr(&["has succeeded, but", "one.csv has changed"]);
}

#[test]
fn a_changed_reducer_is_noticed() {
    let desk = Desk::on_one_machine();
    desk.output("echo 1 >a; echo cat >reduce; dcrun --map cat --reduce 'sh reduce' a");
    desk.run("echo 'sed s/^/x/' >reduce; dcrun --rerun", 125).assert_stderr(&["reduce has changed"]);
}

#[test]
fn a_continued_job_takes_no_option_that_its_result_would_lack() {
    let desk = Desk::on_one_machine();
    desk.dir.write("grid.pbm", "P1\n2 2\n1110\n");
    desk.dir.write("model", "head -c $DC_CELLS /dev/zero | dcspool result --dtype u1");
    let job = "dcrun --continue job --keep -n 1 --domain grid.pbm --merge grid:all.npy";
    let first = "--split 1x2 --halo 1 --fill 7 -o out";
    for _ in 0..2 {
        desk.output(&format!("{job} {first} sh model"));
    }
    for (old, new) in [
        ("--split 1x2", "--split 2x1"),
        ("--halo 1", "--halo 2"),
        ("--fill 7", "--fill 8"),
        ("-o out", "-o new"),
    ] {
        let option = old.split(' ').next().unwrap();
        desk.run(&format!("{job} {} sh model", first.replace(old, new)), 125)
            .assert_stderr(&[&format!("another {option}")]);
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
fn a_changed_mapper_is_noticed() {
    let desk = Desk::on_one_machine();
    desk.run(&format!("{FILES}; echo 'grep -v bad' >map; dcrun --keep-going --map 'sh map' a c"), 1);
    desk.run("echo 'sed s/^/x/' >map; dcrun --resume", 125).assert_stderr(&["map has changed"]);
}

#[test]
fn an_edit_of_standard_input_while_the_job_runs_is_noticed() {
    let desk = Desk::on_one_machine();
    desk.dir.write("edit", "cat; [ $DC_SUBTASK != 2 ] || echo 7 >a");
    let script = format!("{FILES}; dcrun {MERGED} -i {{file}} sh edit; dcrun --rerun; cat all");
    assert_eq!(desk.output(&script), "7 2 bad");
}

#[test]
fn rows_of_two_programs_are_merged_only_by_force() {
    let desk = Desk::on_one_machine();
    desk.run(
        "touch bad-2; dcrun --keep-going --subtasks runs.csv --result stdout --merge concat:all ./model {x}",
        1,
    );
    desk.run("rm bad-2; sed -i 's/\\* 2/* 3/' model; dcrun --rerun", 125)
        .assert_stderr(&["--all", "--force"]);
    assert_eq!(desk.output("dcrun --rerun --force; cat all"), "y=2 y=6 y=6");
    desk.run("dcrun ./model 1; echo >>model; dcrun --rerun", 125).assert_stderr(&["model has changed"]);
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
fn programs_on_the_path_and_files_in_the_home_directory_are_sources() {
    let desk = Desk::on_one_machine();
    let sweep =
        "export PATH=$PWD/bin:$PATH; dcrun --subtasks runs.csv --merge concat:all sh -c 'own; cat ~/setting'";
    let tool = |text: &str| format!("mkdir -p bin ~; echo 'echo {text}' >bin/own; chmod +x bin/own");
    desk.output(&format!("{}; echo 1 >~/setting; {sweep} >/dev/null", tool("old")));
    let rerun = "dcrun --rerun >/dev/null; sort -u all";
    assert_eq!(desk.output(&format!("echo 2 >~/setting; {rerun}")), "2 old");
    assert_eq!(desk.output(&format!("{}; {rerun}", tool("new"))), "2 new");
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
fn a_row_gets_its_pipe_again_and_counts_only_for_the_same() {
    let desk = Desk::on_one_machine();
    // The shell has written a here-document before dcrun starts.
    let given = |text: &str, options: &str| format!("dcrun {options} <<end\n{text}\nend\ncat all");
    let sweep =
        "--keep-going --subtasks runs.csv --result stdout --merge concat:all sh -c 'cat; ./model {x}'";
    desk.run(&format!("touch bad-1; {}", given("old", sweep)), 1);
    for option in ["--resume", "--rerun"] {
        desk.run(&format!("rm -f bad-1; dcrun {option}"), 125).assert_stderr(&["from a pipe"]);
    }
    assert_eq!(desk.output(&given("old", "--resume")), "old y=2 y=4 y=6");
    desk.run(&given("old", "--rerun"), 0).assert_stderr(&["keeps 3 rows"]);
    assert_eq!(desk.output(&given("new", "--rerun")), "new y=2 y=4 y=6");
}

#[test]
fn new_values_in_the_same_cells_are_computed() {
    let desk = Desk::on_one_machine();
    for value in ["5", "7"] {
        desk.dir
            .write("rain.asc", format!("ncols 1\nnrows 1\nxllcorner 0\nyllcorner 0\ncellsize 1\n{value}\n"));
        let job = "--continue job --keep --domain rain.asc --result stdout --merge concat:all";
        assert_eq!(desk.output(&format!("dcrun -n 1 {job} tail -n 1 rain.asc; cat all")), value);
    }
}

#[test]
fn a_resume_on_other_ranks_does_not_cut_tiles_anew() {
    let desk = Desk::on_one_machine();
    desk.dir.write("grid.pbm", "P1\n2 2\n1111\n");
    desk.run("dcrun --spool job --mpi=native --oversubscribe -n 2 --split 1x2 --domain grid.pbm false", 1);
    for ranks in [1, 3] {
        desk.run(&format!("dcrun --resume job -n {ranks}"), 125).assert_stderr(&["--split"]);
    }
}

#[test]
fn names_in_braces_and_files_that_appear_later_are_inputs() {
    for (code, edit, expected) in [
        ("cat in/{x}-{a,b}.txt", "echo 7 >in/2-b.txt", "1 7"),
        ("cat in/{x}-{1..2}.txt", "echo 7 >in/2-1.txt", "1 7"),
        ("cat in/extra{x} || echo 1", "echo 7 >in/extra2", "1 7"),
        ("cat in/{x}/*.txt; touch in/{x}/log", "echo 7 >in/2/new.txt", "1 7"),
    ] {
        let desk = Desk::on_one_machine();
        desk.output(&format!(
            "for x in 1 2 3; do mkdir -p in/$x; echo 1 | tee in/$x-a.txt in/$x-b.txt in/$x-1.txt in/$x-2.txt >in/$x/a.txt; done
            sleep 0.02; dcrun --subtasks runs.csv --merge concat:all bash -c '{code}'"
        ));
        desk.run(&format!("{edit}; dcrun --rerun"), 0).assert_stderr(&["keeps 2 rows"]);
        assert_eq!(desk.output("sort -u all"), expected, "{code}");
    }
}

#[test]
fn a_line_runs_again_with_the_line_that_feeds_it() {
    let desk = Desk::on_one_machine();
    desk.dir.write("lines", "cat first >second\ncat second >third\ncat third >fourth\ncat runs.csv >other\n");
    desk.output("echo 1 >first; dcrun -n 1 --commands lines");
    desk.run("echo 7 >first; dcrun --rerun", 0).assert_stderr(&["keeps 1 "]);
    assert_eq!(desk.output("cat fourth"), "7");
}

#[test]
fn names_with_a_subtasks_variables_are_neither_overwritten_nor_skipped() {
    let desk = Desk::on_cluster();
    desk.run("echo 1 >in.0; dcrun -n 1 -o in.%T sh -c 'cat in.$DC_SUBTASK'", 125)
        .assert_stderr(&["replaced"]);
    let script = "#!/bin/sh
        echo ${SLURM_RESTART_COUNT:-0} >in.0
        dcrun --skip-if-done -o seen sh -c 'cat in.$DC_SUBTASK'
        [ -e again ] || { touch again; dcctl requeue $DC_JOB_ID; sleep 600; }";
    desk.dir.write("job", script);
    assert_eq!(desk.output("dcbatch -W --requeue job >/dev/null; cat seen"), "1");
}

#[test]
fn a_continued_job_needs_its_file_of_output_again() {
    let desk = Desk::on_one_machine();
    desk.run("dcrun --continue job -n 1 -o log false", 1);
    desk.run("dcrun --continue job -n 1 false", 125).assert_stderr(&["another -o"]);
}

#[test]
fn the_files_that_a_recipe_finds_are_inputs() {
    let desk = Desk::on_one_machine();
    desk.dir.write("lmp", "#!/bin/sh\necho >a.restart; sleep 0.1; exit 1\n");
    desk.dir.write("in.melt", "read_data atoms\ninclude forces\nrestart 10 a.restart b.restart\nrun 100\n");
    desk.dir.write("forces", "pair_style eam\npair_coeff * * Cu.eam\n");
    let job = "--recipe lammps -n 1 ./lmp -in in.melt";
    desk.output("chmod +x lmp; echo 1 | tee atoms >Cu.eam");
    desk.run(&format!("dcrun -o atoms {job}"), 125).assert_stderr(&["the job's input"]);
    for file in ["forces", "Cu.eam"] {
        desk.run(&format!("rm -f ?.restart; dcrun --spool job-{file} {job}"), 1);
        desk.run(&format!("echo >>{file}; dcrun --resume job-{file}"), 125)
            .assert_stderr(&[&format!("{file} has changed")]);
    }
}

#[test]
fn last_is_not_an_earlier_job_if_the_log_has_lost_the_latest() {
    let desk = Desk::on_one_machine();
    desk.output(
        "dcrun $SWEEP; log=$(find ${XDG_STATE_HOME:-$HOME} -path '*/dc/jobs'); mv $log log; ln -s /dev/full $log
        dcrun -n 1 true; mv log $log",
    );
    desk.run("dcrun --rerun", 125).assert_stderr(&["your last job is unknown"]);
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
fn a_script_with_a_save_is_not_resumed_on_another_argument_file() {
    let desk = Desk::on_cluster();
    desk.dir.write("job", "#!/bin/sh\ncat $1 >state; until [ -e go ]; do sleep 0.05; done\n");
    desk.output(
        "echo 1 >setup; dcbatch --checkpoint-files state job setup
        until find $(dirname $DC_CONFIG) -name '*.ckpt' | grep -q .; do sleep 0.05; done
        dccancel 1; dcctl wait 1 || true",
    );
    desk.run("touch go; sleep 0.02; echo 22 >setup; dcrun --resume 1", 125)
        .assert_stderr(&["setup has changed"]);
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
fn a_detached_sweep_makes_a_file_again_that_its_directory_has_lost() {
    let desk = Desk::on_cluster();
    desk.output(&format!("{FILES}; mkdir out; dcrun --detach -i none --subtasks files.csv cp {{file}} out/{{file}}; dcctl wait 1"));
    desk.run("sleep 0.1; rm out/a; dcrun --rerun; dcctl wait 2; test -e out/a", 0)
        .assert_stderr(&["keeps 2 rows"]);
}

#[test]
fn a_finished_sweep_runs_again_if_a_file_of_its_rows_has_changed() {
    let desk = Desk::on_cluster();
    let script = "#!/bin/sh
        dcrun --skip-if-done --subtasks files.csv --merge concat:all cat {file}
        dcrun --skip-if-done --subtasks runs.csv cp b {x}.copy
        dcrun --skip-if-done --subtasks long.csv test -e in{n}
        dcrun --skip-if-done --subtasks runs.csv ./model {x}
        echo head >list; dcrun --skip-if-done sh -c 'cat b >>list'
        [ -e again ] || { touch again; echo 7 >a; rm 2.copy; echo >in140; dcctl requeue $DC_JOB_ID; sleep 600; }";
    desk.dir.write("job", script);
    desk.output(&format!(
        "{FILES}; (echo n; seq 140) >long.csv; touch $(seq -f in%g 140); dcbatch -W --requeue -o log job"
    ));
    assert_eq!(desk.output("cat all 2.copy list; grep -c 'a file of its rows' log"), "7 2 bad 2 head 2 1");
    assert_eq!(desk.take_computed(), "1 2 3");
}

#[test]
fn a_log_of_all_rows_may_be_emptied_or_removed() {
    let desk = Desk::on_one_machine();
    desk.output("dcrun --subtasks runs.csv sh -c 'echo {x} >>log'");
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
fn a_requeued_script_that_clears_its_parts_gets_all_of_them() {
    for (option, days) in [
        ("--merge table:all.csv", 30),
        ("--merge table:all.csv", 0),
        ("--merge table:all.csv --continue job", 30),
    ] {
        let desk = Desk::on_cluster();
        desk.dir.write(
            "part",
            "[ $1 != 3 ] || [ -e again ] || { touch again; dcctl requeue 1; sleep 600; }; echo $1 >$2",
        );
        let step =
            format!("DC_RERUN_DAYS={days} dcrun -n 1 --subtasks runs.csv {option} sh part {{x}} parts/{{x}}");
        desk.dir.write("job.sh", format!("#!/bin/sh\nrm -rf parts; mkdir parts; {step}"));
        let parts = desk.output("dcbatch -W --requeue --open-mode=append job.sh >/dev/null; cat parts/*");
        assert_eq!(parts, "1 2 3", "{step}");
    }
}

#[test]
fn a_finished_step_runs_again_if_the_script_has_undone_it() {
    let desk = Desk::on_cluster();
    let script = "#!/bin/sh
        echo 1 >data; dcrun --skip-if-done sed -i s/1/2/ data
        rm -f copy; dcrun --skip-if-done cp data copy
        dcrun --skip-if-done --subtasks runs.csv --merge concat:all echo {x}; echo end >>all
        dcrun --skip-if-done ./model 7
        [ -e again ] || { touch again; dcctl requeue $DC_JOB_ID; sleep 600; }";
    desk.dir.write("job", script);
    assert_eq!(desk.output("dcbatch -W --requeue job >/dev/null; cat data copy all ran"), "2 2 1 2 3 end 7");
}

#[test]
fn an_input_of_all_rows_is_one_also_after_a_placeholder() {
    let desk = Desk::on_one_machine();
    desk.output("echo 1 >setup; dcrun --subtasks runs.csv --merge concat:all sh -c 'true {x}; cat setup'");
    assert_eq!(desk.output("echo 7 >setup; dcrun --rerun >/dev/null; cat all"), "7 7 7");
}

#[test]
fn a_shared_output_file_keeps_no_row_that_the_table_has_lost() {
    let desk = Desk::on_one_machine();
    desk.output("dcrun -n 1 --subtasks runs.csv -o all echo {x}; sed -i s/2/5/ runs.csv");
    assert_eq!(desk.output("dcrun --rerun; cat all"), "1 5 3");
}

#[test]
fn an_outdated_job_does_not_begin_anew_on_its_old_restart_file() {
    let desk = Desk::on_one_machine();
    desk.dir.write("go-on", "cat state; [ -e go ]");
    desk.run("echo 1 | tee state >in; dcrun --restarts 0 --checkpoint-files state sh go-on in", 1);
    for options in ["", "--all"] {
        desk.run(&format!("echo 2 >in; dcrun --rerun {options}"), 125).assert_stderr(&["such as state"]);
    }
    assert_eq!(desk.output("echo 1 >in; touch go; dcrun --rerun"), "1");
}

#[test]
fn a_jobs_own_writes_hinder_no_rerun_from_its_restart_file() {
    for desk in [Desk::on_one_machine(), Desk::on_cluster()] {
        desk.dir.write("go-on", "echo >>$1; [ $(wc -l <$1) = 3 ]");
        desk.run("echo >state; dcrun --restarts 0 --checkpoint-files state sh go-on log", 1);
        desk.run("dcrun --rerun", 1);
        desk.run("dcrun --rerun", 0);
    }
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
fn a_misspelt_sbatch_line_is_refused() {
    let desk = Desk::on_cluster();
    for (mark, status) in [("#SBACTH", 125), ("#sbatch", 125), ("##SBATCH", 0)] {
        desk.dir.write("job", format!("#!/bin/sh\n{mark} --array=1-2\ntrue\n"));
        desk.run("dcbatch -W job", status);
    }
}
