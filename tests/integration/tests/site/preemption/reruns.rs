//! Scripts that run again: when dc may cause that, and what the next run skips and goes on from.

use super::one_host::OneHostPreemptionSite;
use dc_integration::built_path;
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// Logs the state that it finds in its directory, saves the next, and runs until the file `go` exists.
const SOLVER: &str = r#"top=$(dirname "$0")
state=$(cat state 2>/dev/null || echo 0)
echo $((state + 1)) >state
echo "$state" >>"$top/from$DC_ARRAY_TASK_ID"
until [ -e "$top/go" ]; do sleep 0.05; done"#;
/// Ends the first run of a script or task by a requeue.
const REQUEUE_ONCE: &str = r#"[ -e "again$DC_ARRAY_TASK_ID" ] || {
    touch "again$DC_ARRAY_TASK_ID"
    scontrol requeue "${DC_ARRAY_JOB_ID:-$DC_JOB_ID}${DC_ARRAY_TASK_ID:+_$DC_ARRAY_TASK_ID}"
    sleep 600
}"#;

fn start(nodes: usize) -> OneHostPreemptionSite {
    let site = OneHostPreemptionSite::start(nodes, 2, "");
    for name in ["sbatch", "scontrol"] {
        std::os::unix::fs::symlink(built_path("dcrun"), site.0.path("bin").join(name)).unwrap();
    }
    write_script(&site, "solver", SOLVER);
    site
}

fn write_script(site: &OneHostPreemptionSite, name: &str, text: &str) {
    fs::write(site.0.path(name), format!("#!/bin/bash\n{text}\n")).unwrap();
    fs::set_permissions(site.0.path(name), fs::Permissions::from_mode(0o755)).unwrap();
}

fn sbatch(site: &OneHostPreemptionSite, options: &str, text: &str) -> String {
    write_script(site, "job", text);
    let sbatch = site.0.path("bin/sbatch");
    site.run_line(&format!("{} --parsable -o out --open-mode=append {options} job", sbatch.display()))
}

#[track_caller]
fn wait_for_lines(site: &OneHostPreemptionSite, file: &str, count: usize) -> String {
    site.wait_for(&format!("{count} lines in {file}"), || site.lines(file).len() >= count);
    site.lines(file).join(" ")
}

fn restart_scheduler(site: &mut OneHostPreemptionSite) {
    site.0.kill_dcsched();
    site.0.start_dcsched();
}

fn output(site: &OneHostPreemptionSite) -> String {
    site.lines("out").join("\n")
}

#[test]
fn drain_moves_only_scripts_whose_owners_allow_it() {
    let mut site = start(2);
    site.run_line("dcctl drain n2");
    let step = r#"top=$PWD; cd "$TMPDIR"; dcrun --checkpoint-files state "$top/solver""#;
    let moves = sbatch(&site, "", &format!("#SBATCH --requeue\n{step}"));
    let stays =
        sbatch(&site, "", "mkdir own; cp solver own; cd own; dcrun --checkpoint-files state ./solver");
    wait_for_lines(&site, "from", 1);
    wait_for_lines(&site, "own/from", 1);
    restart_scheduler(&mut site);
    site.run_line("dcctl resume n2");
    let why = format!("job {stays} stays: its script would run again from the first line");
    site.wait_for("the reason", || site.run_line("dcctl drain --move n1").contains(&why));

    // The step finds its file in the new TMPDIR.
    assert_eq!(wait_for_lines(&site, "from", 2), "0 1", "{}", output(&site));
    site.touch("go");
    site.touch("own/go");
    assert_eq!(site.accounting(&moves, "state,nodelist"), "completed|n2");
    assert_eq!(site.accounting(&stays, "state,nodelist"), "completed|n1");
    assert_eq!(site.lines("own/from"), ["0"]);
}

#[test]
fn a_step_in_tmpdir_takes_its_results_along_unless_mktemp_has_named_its_directory() {
    let site = start(2);
    site.run_line("dcctl drain n2");
    let program = r#"step=$(cat last 2>/dev/null); [ ! -e STOP ] || exit 0
        for step in $((step + 1)) $((step + 2)); do
            echo $step >>../frames; echo $step >save-$step; ln -sfn "$PWD/save-$step" last
        done
        echo >>"$1"; until [ -e "$top/go" ] || [ -e STOP ]; do sleep 0.05; done; touch save-$step"#;
    write_script(&site, "program", program);
    let step = r#"dcrun -n 1 --checkpoint-files 'save-*' --save-by 'touch STOP' "$top/program""#;
    let moves = format!(
        r#"export top=$PWD DC_GRACE=3; cd "$TMPDIR"; echo header >frames; mkdir run; cd run
        {step} "$top/moved"; cat ../frames save-* >"$top/result""#
    );
    let moves = sbatch(&site, "--requeue", &moves);
    let stays =
        sbatch(&site, "--requeue", &format!(r#"export top=$PWD; cd "$(mktemp -d)"; {step} "$top/stayed""#));
    wait_for_lines(&site, "moved", 1);
    wait_for_lines(&site, "stayed", 1);
    site.run_line("dcctl resume n2");
    let said = site.run_line("dcctl drain --move n1");
    assert!(said.contains(&format!("job {stays} stays: its steps would begin anew")), "{said}");
    wait_for_lines(&site, "moved", 2);
    site.touch("go");
    assert_eq!(site.accounting(&moves, "state,nodelist"), "completed|n2");
    assert_eq!(site.lines("result").join(" "), "header 1 2 3 4 1 2 3 4", "{}", output(&site));
}

#[test]
fn a_step_in_tmpdir_keeps_what_it_flushes_at_its_stop() {
    let site = start(1);
    let program = r#"[ ! -e state ] || exit 0
        trap 'echo flushed >>frames; exit 0' TERM; echo 1 >state
        until find "$DC_SPOOL/ckpt" -name '*1.ckpt' ! -name '.*' 2>/dev/null | grep -q .; do sleep 0.05; done
        echo >>"$top/stored"; while :; do sleep 0.05; done"#;
    write_script(&site, "program", program);
    let script = r#"export top=$PWD; cd "$TMPDIR"; dcrun -n 1 --checkpoint-files state "$top/program"; cp frames "$top""#;
    let job = sbatch(&site, "", script);
    wait_for_lines(&site, "stored", 1);
    site.run_line(&format!("dcctl requeue {job}"));
    assert_eq!(site.accounting(&job, "state"), "completed", "{}", output(&site));
    assert_eq!(site.lines("frames"), ["flushed"]);
}

#[test]
fn a_step_in_tmpdir_keeps_the_redirected_output_of_each_run() {
    let site = start(1);
    let program = r#"run=$(($(cat state 2>/dev/null) + 1)); echo "run $run"; [ $run -lt 3 ] || exit 0
        trap 'echo $run >state; yes "stop $run" | head -n 100000; exit 0' TERM; echo >>"$top/began"; while :; do sleep 0.05; done"#;
    write_script(&site, "program", program);
    let step = r#"dcrun -n 1 --checkpoint-files state "$top/program" >out"#;
    let job = sbatch(
        &site,
        "",
        &format!(r#"export top=$PWD; cd "$TMPDIR"; {step}; sort out* | uniq -c | xargs >"$top/all""#),
    );
    for runs in [1, 2] {
        wait_for_lines(&site, "began", runs);
        site.run_line(&format!("dcctl requeue {job}"));
    }
    assert_eq!(site.accounting(&job, "state"), "completed", "{}", output(&site));
    let counts = "1 run 1 1 run 2 1 run 3 100000 stop 1 100000 stop 2";
    assert_eq!(site.lines("all"), [counts], "{}", output(&site));
}

#[test]
fn local_step_in_tmpdir_goes_on_unless_finished_subtasks_worked_there() {
    let site = start(1);
    let step = r#"top=$PWD; cd "$TMPDIR"; dcrun --local --checkpoint-files "$TMPDIR/state" --save-by 'touch state' "$top/solver""#;
    let job = sbatch(&site, "", step);
    wait_for_lines(&site, "from", 1);
    site.run_line(&format!("dcctl requeue {job}"));
    assert_eq!(wait_for_lines(&site, "from", 2), "0 1", "{}", output(&site));
    site.touch("go");
    assert_eq!(site.accounting(&job, "state"), "completed");

    write_script(
        &site,
        "lines",
        "touch made; echo >>$top/made\necho >>$top/waits; until [ -e $top/end ]; do sleep 0.05; done",
    );
    let job = sbatch(
        &site,
        "",
        r#"export top=$PWD; cd "$TMPDIR"; dcrun -n 1 --commands "$top/lines"; test -e made"#,
    );
    wait_for_lines(&site, "waits", 1);
    site.run_line(&format!("dcctl requeue {job}"));
    wait_for_lines(&site, "waits", 2);
    site.touch("end");
    assert_eq!(site.accounting(&job, "state"), "completed", "{}", output(&site));
}

#[test]
fn the_log_keeps_what_a_skipped_step_has_printed() {
    let site = start(1);
    let script =
        "dcrun --skip-if-done -n 1 echo prepared; echo >>middle; until [ -e go ]; do sleep 0.05; done";
    let job = sbatch(&site, "", script);
    wait_for_lines(&site, "middle", 1);
    site.run_line(&format!("dcctl requeue {job}"));
    wait_for_lines(&site, "middle", 2);
    site.touch("go");
    assert_eq!(site.accounting(&job, "state"), "completed");
    assert_eq!(output(&site).matches("prepared").count(), 1, "{}", output(&site));
}

#[test]
fn finished_steps_are_skipped_in_later_runs_of_the_same_job() {
    let mut site = start(1);
    write_script(&site, "note", r#"echo "$1$PART" >>"$top/ran"; exit "${2:-0}""#);
    let script = r#"export top=$PWD RUN=$SLURM_RESTART_COUNT
        dcrun --skip-if-done ./note once
        dcrun --skip-if-done --local ./note local
        dcrun --skip-if-done ./note fails 3
        dcrun --skip-if-done --continue kept ./note kept
        (cd "$TMPDIR"; dcrun --skip-if-done "$top/note" temporary)
        echo "$RUN" >input; dcrun --skip-if-done ./note input <input
        dcrun --skip-if-done ./note twice
        PART=1 dcrun --skip-if-done ./note part
        echo >>middle; until [ -e go ]; do sleep 0.05; done
        dcrun --skip-if-done ./note twice
        PART=2 dcrun --skip-if-done ./note part"#;
    let first = "once local fails kept temporary input twice part1";
    let job = sbatch(&site, "", script);
    wait_for_lines(&site, "middle", 1);
    restart_scheduler(&mut site);
    site.run_line(&format!("dcctl requeue {job}"));
    wait_for_lines(&site, "middle", 2);
    site.touch("go");
    assert_eq!(site.accounting(&job, "state"), "completed");
    assert_eq!(site.lines("ran").join(" "), format!("{first} fails temporary input twice part2"));
    assert_eq!(output(&site).matches("this step is skipped").count(), 5, "{}", output(&site));

    fs::remove_file(site.0.path("ran")).unwrap();
    let other = sbatch(&site, "", script);
    assert_eq!(site.accounting(&other, "state"), "completed");
    assert_eq!(site.lines("ran").join(" "), format!("{first} twice part2"));

    for _ in 0..2 {
        assert_eq!(site.run_line("dcrun --skip-if-done -n 1 echo outside"), "outside");
    }
    let (status, _, error) = site.0.run_captured("dcrun", &["--skip-if-done", "--detach", "true"]);
    assert!(status == 125 && error.contains("does not work with --detach"), "{error}");
}

#[test]
fn a_step_with_another_named_variable_or_piped_input_is_not_skipped() {
    let site = start(1);
    let steps = r#"RUN=${SLURM_RESTART_COUNT:-0}
        T=$RUN dcrun --skip-if-done -n 1 sh -c 'echo variable$T >>ran'
        echo pipe$RUN | dcrun --skip-if-done -n 1 sh -c 'cat >>ran'
        dcrun --skip-if-done -n 1 -o out.$RUN sh -c 'echo output >>ran'
        echo same | dcrun -q --skip-if-done -n 1 tee -a ran >copy
        printf '#!/bin/sh\necho edited%s >>ran\n' $RUN >program; chmod +x program; dcrun --skip-if-done -n 1 ./program
        for N in 1 2 $((RUN + 2)); do [ -e made$N ] || N=$N dcrun --skip-if-done -n 1 ./make; done"#;
    write_script(&site, "make", "touch made$N; echo made$N >>ran");
    let job = sbatch(&site, "", &format!("{steps}\n{REQUEUE_ONCE}"));
    assert_eq!(site.accounting(&job, "state"), "completed");
    assert_eq!(
        site.lines("ran").join(" "),
        "variable0 pipe0 output same edited0 made1 made2 variable1 pipe1 output same edited1 made3"
    );
    assert!(output(&site).contains("runs again: its program has changed"), "{}", output(&site));
    assert!(site.lines("copy") == ["same"], "{}", output(&site));
}

#[test]
fn a_step_is_not_skipped_if_its_input_has_changed_or_its_output_is_gone() {
    let site = start(1);
    let steps = r#"echo ${SLURM_RESTART_COUNT:-0} >new; echo same >old; rm -f gone.*
        dcrun --skip-if-done -n 1 sh -c 'cat $0 >>ran' new
        dcrun --skip-if-done -n 1 sh -c 'cat $0 >>ran; date +%N >$1' old made; echo later >>made
        dcrun --skip-if-done -n 1 -o gone.%T echo file
        echo head >appended; dcrun --skip-if-done -n 1 echo line >>appended
        dcrun --skip-if-done -n 1 --merge concat:gone.all echo merged
        dcrun --skip-if-done -n 1 echo pipe | cat >piped"#;
    let job = sbatch(&site, "", &format!("{steps}\n{REQUEUE_ONCE}"));
    assert_eq!(site.accounting(&job, "state"), "completed");
    let files = ["ran", "gone.0", "piped", "appended", "gone.all"].map(|name| site.lines(name).join(" "));
    assert_eq!(files, ["0 same 1", "file", "pipe", "head line", "merged"], "{}", output(&site));
}

#[test]
fn array_tasks_and_resumed_scripts_skip_their_own_steps() {
    let site = start(1);
    let step = "dcrun --skip-if-done -n 1 sh -c 'echo >>prepared'";
    let array = sbatch(&site, "-a 1-2%1", &format!("{step}\n{REQUEUE_ONCE}"));
    assert_eq!(site.accounting(&array, "state"), ["completed"; 3].join("\n"));
    assert_eq!(site.lines("prepared").len(), 2, "{}", output(&site));

    let job =
        sbatch(&site, "-n 2", &format!("{step}\ntest -e repaired && srun true && echo $SLURM_NTASKS >tasks"));
    assert_eq!(site.accounting(&job, "state"), "failed");
    site.touch("repaired");
    let resumed = site.run_line(&format!("dcrun --resume {job}"));
    assert_eq!(site.accounting(&resumed, "state"), "completed", "{}", output(&site));
    assert_eq!(site.lines("prepared").len(), 3, "{}", output(&site));
    assert_eq!(site.lines("tasks"), ["2"]);
}

#[test]
fn interrupted_step_after_a_skipped_one_goes_on() {
    let site = start(1);
    let script = r#"top=$PWD; dcrun --skip-if-done true
        cd "$TMPDIR"; dcrun --skip-if-done --checkpoint-files state --save-by 'touch state' "$top/solver""#;
    let job = sbatch(&site, "", script);
    wait_for_lines(&site, "from", 1);
    site.run_line(&format!("dcctl requeue {job}"));
    assert_eq!(wait_for_lines(&site, "from", 2), "0 1", "{}", output(&site));
    site.touch("go");
    assert_eq!(site.accounting(&job, "state"), "completed");
}

#[test]
fn a_step_that_outlasts_its_dcrun_succeeds_in_the_next_run() {
    let site = start(1);
    let program = "[ ! -e saved ] || exec echo finished; trap '' TERM; echo 1 >saved
        while :; do echo step; echo >>runs; sleep 0.1; done";
    write_script(&site, "program", program);
    let job = sbatch(&site, "--export=ALL,DC_GRACE=2", "dcrun -n 1 --checkpoint-files saved ./program");
    wait_for_lines(&site, "runs", 3);
    site.run_line(&format!("dcctl requeue {job}"));
    assert_eq!(site.accounting(&job, "state"), "completed", "{}", output(&site));
}

#[test]
fn chain_over_time_limits_runs_to_its_end() {
    let site = start(2);
    // The first run ends only by its signal.
    let script = r#"#SBATCH --time=10 --requeue --signal=B:USR1@597
        mkdir -p "case$DC_ARRAY_TASK_ID"; cd "case$DC_ARRAY_TASK_ID"
        dcrun --skip-if-done -n 1 cp ../solver .
        [ ! -e state ] || touch go
        exec dcrun --continue work --requeue -n 1 --checkpoint-files state --save-by 'touch state' ./solver"#;
    let options = "--export=ALL,DC_GRACE=2";
    let job = sbatch(&site, options, script);
    let array = sbatch(&site, &format!("{options} -a 1-2"), script);
    assert_eq!(site.accounting(&job, "state"), "completed", "{}", output(&site));
    assert_eq!(site.accounting(&array, "state"), ["completed"; 3].join("\n"), "{}", output(&site));
    for file in ["case/from", "case1/from1", "case2/from2"] {
        assert_eq!(site.lines(file), ["0", "1"], "{}", output(&site));
    }
}

#[test]
fn script_with_restart_files_restarts_after_a_killed_task() {
    let site = start(1);
    write_script(&site, "task", r#"echo >>runs; [ "$(wc -l <runs)" -gt "$1" ] || kill -KILL $$"#);
    for (options, kills, runs, statuses) in [
        ("--checkpoint-files state", 2, 3, "0"),
        ("--checkpoint-files state -a 1", 1, 2, "0"),
        ("--checkpoint-files state", 9, 4, "137"),
        ("--checkpoint-files state --no-requeue", 1, 1, "137"),
        ("", 1, 1, "137"),
    ] {
        let job = sbatch(&site, options, &format!("echo 1 >state; srun ./task {kills}; echo $? >>next"));
        assert!(site.accounting(&job, "state").starts_with("completed"), "{options}");
        assert_eq!(site.lines("runs").len(), runs, "{options}: {}", output(&site));
        assert_eq!(site.lines("next"), [statuses], "{options}");
        for file in ["runs", "next"] {
            fs::remove_file(site.0.path(file)).unwrap();
        }
    }
    assert!(
        output(&site).contains("a task of srun was killed on n1; it restarts from its first line (3 of 3)")
    );
}

#[test]
fn a_script_whose_stop_waits_for_a_save_does_not_go_past_its_lost_step() {
    let site = start(2);
    let script = r#"[ ! -e began ] || exit 0; touch began
        srun -N1 -n1 -r1 sh -c 'kill -KILL $PPID $$'; echo $? >next"#;
    let job = sbatch(&site, "-N2 --export=ALL,DC_GRACE=3 --checkpoint-files saved --save-by true", script);
    assert_eq!(site.accounting(&job, "state").lines().next(), Some("completed"), "{}", output(&site));
    assert!(output(&site).contains("an srun step has lost"), "{}", output(&site));
    assert_eq!(site.lines("next"), [""; 0]);
}

#[test]
fn a_task_that_its_owner_signals_does_not_restart_the_script() {
    let site = start(1);
    std::os::unix::fs::symlink(built_path("dcrun"), site.0.path("bin/scancel")).unwrap();
    for (signal, status) in [("INT", "130"), ("KILL", "137")] {
        let script = format!("srun sh -c 'echo >>{signal}; exec sleep 600'; echo $? >next");
        let job = sbatch(&site, "--checkpoint-files state", &script);
        wait_for_lines(&site, signal, 1);
        site.run_line(&format!("{} -s {signal} {job}.0", site.0.path("bin/scancel").display()));
        assert_eq!(site.accounting(&job, "state").lines().next(), Some("completed"));
        assert_eq!(site.lines(signal).len(), 1);
        assert_eq!(site.lines("next"), [status]);
    }
}

#[test]
fn a_step_that_exits_early_at_scancels_signal_runs_again() {
    let site = start(1);
    std::os::unix::fs::symlink(built_path("dcrun"), site.0.path("bin/scancel")).unwrap();
    let saver = "[ ! -e saved ] || { echo again >>notes; exit; }
        trap 'echo 1 >saved; exit 0' USR1 TERM
        echo began >>notes; while :; do sleep 0.05; done";
    write_script(&site, "saver", saver);
    for (options, step_options, signal) in [
        ("", "--skip-if-done", "-s USR1"),
        ("-a 1", "--skip-if-done", "-s USR1"),
        ("", "--checkpoint-files saved", "-f -s TERM"),
    ] {
        let script = format!("trap : TERM; dcrun {step_options} -n 1 ./saver; trap - TERM; {REQUEUE_ONCE}");
        let job = sbatch(&site, options, &script);
        wait_for_lines(&site, "notes", 1);
        site.run_line(&format!("{} {signal} {job}", site.0.path("bin/scancel").display()));
        site.run_line(&format!("dcctl wait {job}"));
        assert_eq!(site.lines("notes"), ["began", "again"], "{options} {signal}: {}", output(&site));
        for file in ["notes", "saved", if options.is_empty() { "again" } else { "again1" }] {
            fs::remove_file(site.0.path(file)).unwrap();
        }
    }
}

#[test]
fn the_report_of_a_requeued_task_has_no_cause_of_an_earlier_run() {
    let site = start(1);
    let job = sbatch(&site, "-a 1", "[ -e go ] || exit 3");
    assert_eq!(site.accounting(&job, "state").lines().last(), Some("failed"));
    site.touch("go");
    site.run_line(&format!("dcctl requeue {job}_1"));
    site.run_line(&format!("dcctl wait {job}_1"));
    let report = site.run_line(&format!("dcrun --report {job}_1"));
    assert!(report.lines().next().unwrap().ends_with("): completed"), "{report}");
}

#[test]
fn a_killed_task_of_srun_is_no_failure_of_its_node() {
    let site = start(1);
    let script = "srun sh -c '[ -e saved ] || { echo 1 >saved; kill -KILL $$; }'";
    let job = sbatch(&site, "--checkpoint-files saved", script);
    site.run_line(&format!("dcctl wait {job}"));
    site.accounting(&job, "state");
    let runs = site.run_line(&format!("dcacct -j {job} --runs -o state"));
    assert!(runs.contains("requeued") && !runs.contains("node_fail"), "{runs}");
}

#[test]
fn the_warning_of_a_script_with_save_by_asks_for_a_save_and_spares_its_steps() {
    let site = start(1);
    let script = r#"#SBATCH --time=20 --signal=USR1@597 --checkpoint-files state --save-by 'touch ask'
        scontrol update job=$SLURM_JOB_ID TimeLimit=10
        srun sh -c 'until [ -e ask ]; do sleep 0.05; done'; echo $? >next"#;
    let job = sbatch(&site, "", script);
    assert_eq!(site.accounting(&job, "state").lines().next(), Some("failed"));
    assert_eq!(site.lines("next"), ["0"], "{}", output(&site));
    assert!(output(&site).contains("no restart file of state has appeared"), "{}", output(&site));
}

#[test]
fn a_script_that_exits_at_its_warning_gets_a_new_time_limit_only_with_requeue() {
    let site = start(1);
    let script = r#"#SBATCH --time=20 --signal=USR1@597 --checkpoint-files saved --save-by 'touch ask'
        [ ! -e saved ] || exec rm saved
        scontrol update job=$SLURM_JOB_ID TimeLimit=10
        until [ -e ask ]; do sleep 0.05; done; echo 1 >saved"#;
    for (options, state) in [("", "timeout"), ("--no-requeue", "timeout"), ("--requeue", "completed")] {
        let job = sbatch(&site, options, script);
        assert_eq!(site.accounting(&job, "state"), state, "{options}: {}", output(&site));
        if state == "timeout" {
            let resumed = site.run_line(&format!("dcrun --resume {job}"));
            assert_eq!(site.accounting(&resumed, "state"), "completed", "{}", output(&site));
        }
    }
    assert_eq!(output(&site).matches("has saved and exited before its time limit").count(), 2);
}

#[test]
fn preemption_sends_the_jobs_signal_where_the_site_wants_it() {
    let site = start(1);
    let config = fs::read_to_string(site.0.path("dc.toml")).unwrap();
    let config = config.replace("preempt_grace = '0s'", "preempt_grace = '10m'\npreempt_signal = true");
    fs::write(site.0.path("dc.toml"), config).unwrap();
    site.run_line("dcctl reload");
    // The save takes a while, and SIGTERM would cut it short.
    let saver = "[ ! -e saved ] || { echo again >>notes; exit; }
        trap 'sleep 0.3; touch saved; echo saved >>notes; exit 0' USR1
        echo began >>notes; while :; do sleep 0.05; done";
    write_script(&site, "saver", saver);
    // One rank leaves at once, and the other keeps its time to save.
    let ranks = r#"[ "$DC_RANK" = 1 ] || { until [ -e ready ]; do sleep 0.05; done; exec ./saver; }
        trap 'exit 0' USR1; touch ready; until [ -e saved ]; do sleep 0.05; done"#;
    write_script(&site, "ranks", ranks);
    write_script(&site, "srun-step", "srun ./saver");
    write_script(
        &site,
        "dcrun-step",
        "dcrun --skip-if-done -n 1 ./saver; dcrun --skip-if-done -n 1 cp notes copy",
    );
    for (command, ends, notes) in [
        ("dcbatch --parsable -t 60 --signal B:USR1@60 saver", "completed|1", "began saved again"),
        ("dcbatch --parsable --signal B:USR1 -a 1 saver", "completed|1", "began saved again"),
        ("dcbatch --parsable -t 60 --signal USR1 srun-step", "completed|1", "began saved again"),
        ("dcbatch --parsable -t 60 --signal USR1 dcrun-step", "completed|1", "began saved again"),
        ("dcrun --detach -t 60 --signal USR1 -n 1 ./saver", "completed|1", "began saved again"),
        (
            "dcrun --detach -t 60 --signal USR1 --mpi native --restarts 1 -n 2 ./ranks",
            "completed|1",
            "began saved again",
        ),
        ("dcbatch --parsable -t 60 --signal B:USR1 --no-requeue saver", "preempted|1", "began saved"),
    ] {
        let job = site.run_line(command);
        wait_for_lines(&site, "notes", 1);
        let urgent = site.submit("-p urgent -c 2", "true");
        assert_eq!(site.accounting(&urgent, "state"), "completed");
        assert_eq!(site.accounting(&job, "state,preemptions").lines().last(), Some(ends), "{command}");
        assert_eq!(site.lines("notes").join(" "), notes, "{command}");
        for file in ["notes", "saved"] {
            fs::remove_file(site.0.path(file)).unwrap();
        }
    }
    assert_eq!(site.lines("copy").join(" "), "began saved again");
}

#[test]
fn a_requeue_after_the_end_skips_finished_steps() {
    let site = start(1);
    let job = sbatch(&site, "", "dcrun --skip-if-done -n 1 sh -c 'echo >>prepared'; echo >>runs; false");
    assert_eq!(site.accounting(&job, "state"), "failed");
    site.run_line(&format!("dcctl requeue {job}"));
    wait_for_lines(&site, "runs", 2);
    assert_eq!(site.lines("prepared").len(), 1, "{}", output(&site));
}

#[test]
fn a_step_in_tmpdir_gets_all_back_after_a_left_out_step_and_a_staged_state() {
    let site = start(1);
    let program = r#"[ "$(cat state)" = staged ] || { ls -d empty >>"$1/found"; cat state flushed >>"$1/found"; exit; }
        trap 'echo frames >flushed; exit 1' TERM; mkdir empty; echo saved! >state
        until find "$DC_SPOOL/ckpt" -name '*01.ckpt' ! -name '.*' | grep -q .; do sleep 0.02; done
        echo >>"$1/runs"; while :; do sleep 0.05; done"#;
    write_script(&site, "program", program);
    let script = r#"top=$PWD; [ -e prepared ] || dcrun -n 1 touch prepared
        cd "$TMPDIR"; echo staged >state; dcrun -n 1 --checkpoint-files state "$top/program" "$top""#;
    let job = sbatch(&site, "", script);
    wait_for_lines(&site, "runs", 1);
    site.run_line(&format!("dcctl requeue {job}"));
    assert_eq!(site.accounting(&job, "state"), "completed", "{}", output(&site));
    assert_eq!(site.lines("found"), ["empty", "saved!", "frames"]);
}

#[test]
fn a_scripts_ranks_restart_from_one_save_and_append_to_their_output() {
    let site = start(1);
    let script = r#"[ $DC_ATTEMPT = 1 ] || exec srun -n 1 -o log cat state.0 state.1
        srun -n 1 -o log echo first; echo 1 | tee state.1 >state.0
        until find "$DC_SPOOL/ckpt" -name '*01.ckpt' ! -name '.*' | grep -q .; do sleep 0.02; done
        echo 2 >state.0; until grep -qs state.0 .dc-saving-*; do sleep 0.02; done
        srun -n 1 sh -c 'kill -KILL $$'"#;
    let job = sbatch(&site, "--export=ALL,DC_GRACE=1 --checkpoint-files state.%t", script);
    assert_eq!(site.accounting(&job, "state"), "completed", "{}", output(&site));
    assert_eq!(site.lines("log"), ["first", "1", "1"], "{}", output(&site));
}

#[test]
fn the_stacks_of_a_step_in_tmpdir_outlast_it() {
    let site = start(1);
    let job = sbatch(&site, "", r#"cd "$TMPDIR"; dcrun -n 1 --stall 1s --restarts 0 sleep 600"#);
    assert_eq!(site.accounting(&job, "state"), "failed");
    assert!(site.0.path("dc-2-1.stacks").exists(), "{}", output(&site));
}

#[test]
fn a_tasks_restart_command_has_its_variables() {
    let site = start(1);
    write_script(&site, "again", "echo $SLURM_ARRAY_TASK_ID $SLURM_ARRAY_TASK_COUNT >found");
    let script = format!("echo 1 >state7\n{REQUEUE_ONCE}");
    sbatch(&site, "-a 7 --checkpoint-files state%a --restart-with ./again", &script);
    assert_eq!(wait_for_lines(&site, "found", 1), "7 1");
}

#[test]
fn a_step_that_waits_for_its_hung_script_does_not_hide_the_hang() {
    let site = start(1);
    let job = sbatch(&site, "--stall 1s --no-requeue", "sleep 600 | srun -n 1 cat");
    assert_eq!(site.accounting(&job, "state"), "failed");
    assert!(output(&site).contains("has been silent"), "{}", output(&site));
}

/// Logs and prints its row, and has the script requeued in the first run's third row.
const ROW_KERNEL: &str = r#"echo "$1" >>"ran$NAME"
[ "$1" != 3 ] || [ -e "again$NAME" ] || { touch "again$NAME"; scontrol requeue "$JOB"; sleep 600; }
echo "$1""#;

#[test]
fn a_sweep_starts_over_if_its_finished_rows_do_not_count() {
    let site = start(2);
    write_script(&site, "row", ROW_KERNEL);
    fs::write(site.0.path("rows.csv"), "x\n1\n2\n3\n").unwrap();
    let resumed = "1 2 3 3";
    let repeated = "1 2 3 1 2 3";
    let merge = "--result stdout --merge concat:res$NAME";
    let cases = [
        ("", "", ">res$NAME", repeated, "starts anew: dc does not have the results"),
        ("rm -f res$NAME", "", ">>res$NAME", repeated, "starts anew: dc does not have the results"),
        ("echo same >in", merge, "in", resumed, "goes on from"),
        ("echo $$ >in", merge, "--in=in", repeated, "/in has changed"),
        ("export SEED=$$", merge, "", repeated, "another value of $SEED"),
    ];
    // The steps of a script go through the scheduler, and those of a plain task run on its own cores.
    for (kind, options) in ["-N 1", "-a 1"].into_iter().enumerate() {
        for (case, (before, merge, after, rows, message)) in cases.into_iter().enumerate() {
            let name = format!("{kind}-{case}");
            let job = "${DC_ARRAY_JOB_ID:-$DC_JOB_ID}${DC_ARRAY_TASK_ID:+_$DC_ARRAY_TASK_ID}";
            let step = format!("dcrun -n 1 {merge} --subtasks rows.csv ./row {{x}}");
            fs::write(site.0.path("out"), "").unwrap();
            let script = format!("export NAME={name} JOB={job}\n{before}\n{step} {after}");
            sbatch(&site, &format!("-W {options}"), &script);
            let output = output(&site);
            assert_eq!(site.lines(&format!("ran{name}")).join(" "), rows, "{name}: {output}");
            assert_eq!(site.lines(&format!("res{name}")), ["1", "2", "3"], "{name}: {output}");
            assert!(output.contains(message), "{name}: {output}");
        }
    }
}

#[test]
fn a_continued_sweep_fails_if_its_scripts_log_has_lost_rows() {
    let site = start(1);
    write_script(&site, "row", ROW_KERNEL);
    fs::write(site.0.path("rows.csv"), "x\n1\n2\n3\n").unwrap();
    for (mode, state, rows) in [("append", "completed", "1 2 3 3"), ("truncate", "failed", "1 2 3")] {
        let step = format!("dcrun -q --continue {mode} -n 1 --subtasks rows.csv ./row {{x}}");
        let script = format!("export NAME={mode} JOB=$DC_JOB_ID; echo header\n{step}");
        let job = sbatch(&site, &format!("--open-mode={mode}"), &script);
        assert_eq!(site.accounting(&job, "state"), state, "{}", output(&site));
        assert_eq!(site.lines(&format!("ran{mode}")).join(" "), rows);
    }
    assert!(output(&site).contains("--open-mode=append"), "{}", output(&site));
}
