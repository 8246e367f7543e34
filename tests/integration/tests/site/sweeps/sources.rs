//! What a rerun or a resume keeps after a program or an input has changed.

use super::{Desk, FILES, MERGED};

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
fn an_input_of_all_rows_is_one_also_after_a_placeholder() {
    let desk = Desk::on_one_machine();
    desk.output("echo 1 >setup; dcrun --subtasks runs.csv --merge concat:all sh -c 'true {x}; cat setup'");
    assert_eq!(desk.output("echo 7 >setup; dcrun --rerun >/dev/null; cat all"), "7 7 7");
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
fn the_files_that_a_wrapper_or_the_script_of_an_array_names_are_inputs() {
    let desk = Desk::on_cluster();
    desk.dir.write("wrapper", "#!/bin/sh\ncat factor >out$1$SLURM_ARRAY_TASK_ID\n");
    for submit in ["dcrun --subtasks runs.csv ./wrapper {x}", "dcbatch -W -a 1-3 wrapper"] {
        desk.output(&format!("chmod +x wrapper; echo 1 >factor; {submit}"));
        let outputs = desk.output("echo 2 >factor; dcrun --rerun >&2; cat out1 out2 out3");
        assert_eq!(outputs, "2 2 2", "{submit}");
    }
}

#[test]
fn a_commit_to_an_open_database_is_a_change() {
    let desk = Desk::on_one_machine();
    desk.output("echo >data.db; dcrun --subtasks runs.csv ./model {x} data.db");
    desk.run("echo commit >data.db-wal; dcrun --rerun", 0).assert_stderr(&["data.db has changed"]);
}

#[test]
fn a_continued_job_keeps_no_row_of_another_value_of_its_variable() {
    let desk = Desk::on_one_machine();
    let line = "dcrun -n 1 --continue job --subtasks runs.csv --merge concat:all sh -c './model {x} && echo $FACTOR'";
    desk.run(&format!("touch bad-3; FACTOR=2 {line}"), 1);
    desk.run(&format!("rm bad-3; FACTOR=100 {line}"), 125).assert_stderr(&["another value of $FACTOR"]);
    desk.output(&format!("FACTOR=2 {line}"));
}

#[test]
fn a_list_of_numbers_is_not_taken_for_a_decimal() {
    let desk = Desk::on_one_machine();
    desk.dir.write("layers.csv", "x;layers\n1;64,32\n2;128,64,32\n");
    desk.run("dcrun --subtasks layers.csv echo {layers}", 125).assert_stderr(&["128,64,32 is ambiguous"]);
}
