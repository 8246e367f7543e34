//! What a script that runs again keeps of its steps.

use super::{Desk, FILES};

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
fn a_misspelt_sbatch_line_is_refused() {
    let desk = Desk::on_cluster();
    for (mark, status) in [("#SBACTH", 125), ("#sbatch", 125), ("#SBATH", 125), ("##SBATCH", 0)] {
        desk.dir.write("job", format!("#!/bin/sh\n{mark} --array=1-2\ntrue\n"));
        desk.run("dcbatch -W job", status);
        desk.run("bash -c 'exec -a sbatch dcrun -W job'", if status == 0 { 0 } else { 255 });
    }
}

#[test]
fn the_page_of_a_step_does_not_fail_its_script() {
    Desk::on_cluster().output("dcbatch -W --wrap 'dcrun --web true'");
}

#[test]
fn a_queue_that_drains_takes_the_merge_of_its_job() {
    let desk = Desk::on_cluster();
    desk.output(
        "dcrun --detach -i none -n 1 --merge concat:all sh -c 'until [ -e go ]; do sleep 0.05; done; echo a'",
    );
    desk.output("dcctl stop --state drain $(bash -c 'exec -a sinfo dcrun -h -o %R')");
    assert_eq!(desk.output("touch go; dcctl wait 1 >&2; cat all"), "a");
}
