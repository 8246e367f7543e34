//! A restart never leaves a user with less: dc prefers a program's own files, destroys none, and cuts no save short.

use super::{SUITE_DIR, cluster};
use dc_integration::wait::until;
use dc_integration::{ClusterSpec, OneHostCluster, TestDir, workspace_root};
use dc_test_support::random::{TestRng, count_from_env};
use nix::sys::signal::Signal;
use std::fs;

/// Shell functions: `stored N` waits until dc has stored generation N, `copy_lost N` then removes that copy, and
/// `newest` prints the newest directory.
const FUNCTIONS: &str = r#"
    stored() { until find "$DC_SPOOL/ckpt" -name "*0$1.ckpt" ! -name '.*' 2>/dev/null | grep -q .; do sleep 0.02; done; }
    copy_lost() { stored $1; find "$DC_SPOOL/ckpt" -name "*0$1.ckpt" -delete; }
    newest() { ls -d save-* 2>/dev/null | sort -V | tail -n 1; }
    save() { mkdir "save-$1"; echo "$1" >"save-$1/model"; echo "$1" >"save-$1/end"; }
"#;
const MARKED: &str = "--checkpoint-files save-* --checkpoint-done end";

fn with_program(text: &str) -> TestDir {
    let test_dir = TestDir::new();
    test_dir.write_script("program", &format!("{FUNCTIONS}{text}"));
    test_dir
}

fn read(test_dir: &TestDir, name: &str) -> String {
    fs::read_to_string(test_dir.path(name)).unwrap()
}

/// `DC_PROGRAMS` sets the number of programs.
#[test]
fn random_programs_never_end_with_less_than_under_plain_restarts() {
    let first_seed = TestRng::for_test("random programs").below(1 << 30);
    let count = count_from_env("DC_PROGRAMS", 3);
    let script = workspace_root().join(SUITE_DIR).join("compare_random.py");
    let path =
        format!("{}:{}", dc_test_support::commands::directory().display(), std::env::var("PATH").unwrap());
    let mut python = std::process::Command::new("python3");
    python.arg("-B").arg(script).args([first_seed.to_string(), count.to_string()]).env("PATH", path);
    let output = python.output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    println!("trust: random programs with restart files: {count} seeds from {first_seed}");
}

#[test]
fn kills_in_a_row_never_lead_to_older_files() {
    let test_dir = with_program(
        "echo from $(cat state); [ $DC_ATTEMPT != 4 ] || exit 0
        [ $DC_ATTEMPT != 1 ] || { echo 5 >state; stored 1; echo 54 >state; copy_lost 2; }; kill -9 $$",
    );
    let done = test_dir.dcrun("--checkpoint-files state ./program").run().assert_status(0);
    assert_eq!(done.stdout_text(), "from\nfrom 54\nfrom 54\nfrom 54\n");
}

#[test]
fn a_file_that_the_programs_end_has_closed_gives_way_to_the_stored_one() {
    // A child takes the file over, and is killed once dc has seen it there. dc's note begins with the unfinished files.
    let child_dies =
        "sh -c 'until head -c 13 .dc-saving-* | grep -qa state; do sleep 0.02; done; kill -9 $$' &
        exec 3>&-; wait; sleep 0.3; exit 137";
    for (lines, end) in [
        (99, "kill -9 $$"),
        (200, "kill -9 $$"),
        (200, "kill -9 $PPID $$"),
        (200, "exit 1"),
        (200, child_dies),
    ] {
        let test_dir = with_program(&format!(
            "[ $DC_ATTEMPT = 1 ] || exec wc -l <state
            seq 100 >state; stored 1; text=$(seq {lines}); exec 3>state; echo \"$text\" >&3; {end}"
        ));
        let done = test_dir.dcrun("--restarts 1 --checkpoint-files state ./program").run().assert_status(0);
        assert_eq!(done.stdout_text(), "100\n", "{lines} lines, {end}");
        assert_eq!(read(&test_dir, ".state.aside").lines().count(), lines);
    }
}

#[test]
fn a_save_that_begins_just_before_the_stop_is_no_answer_to_it() {
    let test_dir = with_program(
        "[ $DC_ATTEMPT = 1 ] || exec cat state
        echo whole >state; stored 1; exec 3>state; echo cut short >&3; kill $(cat dcrun.pid 3>&-); exec sleep 600",
    );
    test_dir.write_script(
        "start",
        "echo $$ >dcrun.pid; exec dcrun --continue job --checkpoint-files state ./program",
    );
    let start = || test_dir.command(test_dir.path("start")).env("DC_GRACE", "1").run();
    let _ = start().assert_status(143);
    assert_eq!(start().assert_status(0).stdout_text(), "whole\n");
}

#[test]
fn only_the_unfinished_one_of_saves_by_date_moves_aside() {
    let test_dir = with_program(
        r#"[ -z "$1" ] || exec ls rst_*
        for day in 1 2; do echo $day >rst_2016-10-0${day}_00:00:00; stored $day; done
        exec 3>rst_2016-10-03_00:00:00; echo 3 >&3; kill -9 $$"#,
    );
    let dcrun = test_dir.dcrun("--checkpoint-files rst_* --restart-with").arg("{command} {checkpoint}");
    let done = dcrun.arg("./program").run().assert_status(0).assert_stderr(&["goes on from rst_2016-10-02"]);
    assert_eq!(done.stdout_text(), "rst_2016-10-01_00:00:00\nrst_2016-10-02_00:00:00\n");
}

#[test]
fn a_file_that_gets_longer_with_each_save_is_stored_and_each_restart_is_named() {
    let test_dir = with_program(
        "[ $DC_ATTEMPT != 3 ] || exit 0; [ $DC_ATTEMPT != 2 ] || { seq 1000 >ck.1.9; stored 2; kill -9 $$; }
        echo other >ck.11.5; step=0
        until find $DC_SPOOL/ckpt -name '*1.ckpt' ! -name '.*' 2>/dev/null | grep -q .; do
            step=$((step + 1)); seq $step -1 1 >ck.1.1; sleep 0.3
        done; kill -9 $$",
    );
    test_dir.write_script("tasks", "[ $DC_SUBTASK = 0 ] || exec ./program");
    let dcrun = test_dir.dcrun("-n 2 --oversubscribe --mpi=none --checkpoint-files ck.%T* ./tasks");
    let _ = dcrun.run().assert_status(0).assert_stderr(&["goes on from ck.1.1", "goes on from ck.1.9"]);
}

#[test]
fn saves_without_their_marker_move_aside_and_stay() {
    let test_dir = with_program(
        "echo from $(newest); [ $DC_ATTEMPT != 3 ] || exit 0
        [ $DC_ATTEMPT != 1 ] || save 0.5; mkdir save-0.75; echo $DC_ATTEMPT >save-0.75/model; kill -9 $$",
    );
    let done = test_dir.dcrun(&format!("-q {MARKED} ./program")).run().assert_status(0);
    let done = done.assert_stderr(&["moved aside: save-0.75 to .save-0.75.aside", "to .save-0.75.2.aside"]);
    assert_eq!(done.stdout_text(), "from\nfrom save-0.5\nfrom save-0.5\n");
    assert_eq!(
        read(&test_dir, ".save-0.75.aside/model") + &read(&test_dir, ".save-0.75.2.aside/model"),
        "1\n2\n"
    );
}

#[test]
fn a_link_to_a_save_that_moves_aside_leads_to_the_one_before() {
    let test_dir = with_program(
        "[ $DC_ATTEMPT = 1 ] || exec cat last/model
        save 1; mkdir save-2; ln -s save-2 last; echo 2 >save-2/model; kill -9 $$",
    );
    let done = test_dir.dcrun(&format!("{MARKED} ./program")).run().assert_status(0);
    assert_eq!(done.assert_stderr(&["last to .last.aside"]).stdout_text(), "1\n");
}

#[test]
fn a_stop_file_of_save_by_does_not_stop_the_next_run() {
    // The second program takes longer to exit than half of the grace period.
    for (command, exit_s) in [("cd . && touch \"$PWD/STOP\"", "0"), ("echo now >STOP", "4")] {
        let test_dir = with_program(
            "[ $DC_ATTEMPT = 1 ] || { [ -e STOP ] || echo finished; exit; }
            until [ -e STOP ]; do sleep 0.02; done; echo 1 >state; sleep $EXIT_S",
        );
        let dcrun = test_dir.dcrun("--checkpoint-files state --save-by").arg(command).arg("./program");
        let dcrun = dcrun.env("EXIT_S", exit_s).env("DC_GRACE", "2");
        let done = dcrun.env("DC_CHECKPOINT_INTERVAL", "8").run().assert_status(0);
        assert_eq!(done.stdout_text(), "finished\n", "{command}");
    }
}

#[test]
fn a_program_that_saves_again_beside_its_stop_file_is_not_restarted() {
    let test_dir = with_program(
        "echo attempt $DC_ATTEMPT; [ $DC_ATTEMPT = 1 ] || exit 0
        until [ -e STOP ]; do sleep 0.02; done; save 1; stored 1; save 2; stored 2
        sleep 3; save 3; stored 3; save 4; stored 4",
    );
    let dcrun = test_dir.dcrun(&format!("{MARKED} -t 10 --signal USR1@595 --save-by")).arg("touch STOP");
    let done = dcrun.arg("./program").env("DC_GRACE", "2").run().assert_status(0);
    assert_eq!(done.stdout_text(), "attempt 1\n");
}

#[test]
fn an_exit_that_may_be_due_to_a_request_is_never_a_success() {
    for (before, at_request, grace_s, status, notice) in [
        ("", "echo 1 >other", "600", 125, "no restart file of state has appeared"),
        ("echo 1 >state; stored 1", ":", "600", 125, "no restart file of state has appeared since"),
        (
            "[ ! -e state ] || exit 7",
            "echo 1 >state; stored 1; trap - USR1; exec sleep 6",
            "2",
            7,
            "status 7",
        ),
    ] {
        let test_dir = with_program(&format!(
            "{before}\ntrap 'trap \"\" USR1; asked=1' USR1; until [ \"$asked\" ]; do sleep 0.02; done; {at_request}"
        ));
        let dcrun = test_dir.dcrun("-q --restarts 0 --checkpoint-files state --save-by USR1 ./program");
        let dcrun = dcrun.env("DC_GRACE", grace_s).env("DC_CHECKPOINT_INTERVAL", "4");
        let _ = dcrun.run().assert_status(status).assert_stderr(&[notice]);
    }
}

#[test]
fn an_earlier_jobs_cut_save_moves_aside_and_a_users_own_state_stays() {
    for (options, whole, status, found, notice) in [
        (MARKED, "save 1; stored 1", 0, "save-1\n", "save-2 to .save-2.aside"),
        (MARKED, ":", 125, "", "is not started: another job was writing save-2/model"),
        ("", "save 1", 0, "save-2\n", "the program gets it as it is"),
    ] {
        let test_dir = with_program(&format!("{whole}; mkdir save-2; echo 2 >save-2/model; kill -9 $$"));
        let _ = test_dir.dcrun(&format!("--restart-on none {options} ./program")).run().assert_status(137);
        test_dir.write_script("next", &format!("{FUNCTIONS} newest"));
        let done = test_dir.dcrun(&format!("{MARKED} ./next")).run().assert_status(status);
        assert_eq!(done.assert_stderr(&[notice]).stdout_text(), found);
    }
}

#[test]
fn the_file_of_standard_error_names_what_has_moved_aside() {
    let test_dir =
        with_program("[ $DC_ATTEMPT = 1 ] || exit 0; save 1; mkdir save-2; echo 2 >save-2/model; kill -9 $$");
    let _ = test_dir.dcrun(&format!("-o out {MARKED} ./program")).run().assert_status(0);
    assert!(read(&test_dir, "out").contains("dc: moved aside: save-2"), "{}", read(&test_dir, "out"));
}

#[test]
fn a_stop_file_does_not_outlive_a_killed_starter() {
    let test_dir = with_program(
        "[ $DC_ATTEMPT = 1 ] || { [ -e STOP ] || echo finished; exit; }
        until grep -qs STOP .dc-saving-* && [ -e STOP ]; do sleep 0.02; done; kill -9 $PPID",
    );
    let dcrun = test_dir.dcrun("--checkpoint-files state --save-by").arg("touch STOP").arg("./program");
    let done = dcrun.env("DC_CHECKPOINT_INTERVAL", "8").run().assert_status(0);
    assert_eq!(done.stdout_text(), "finished\n");
}

#[test]
fn a_save_that_appears_whole_is_found_without_its_stored_copy() {
    let test_dir = with_program(
        r#"[ $DC_ATTEMPT = 1 ] || { echo "from $1"; exit; }
        mkdir next; echo 1 >next/model; echo 1 >next/end; mv next save-1; stored 1
        find "$DC_SPOOL/ckpt" -name '*.ckpt' -delete; kill -9 $PPID"#,
    );
    let dcrun = test_dir.dcrun(&format!("{MARKED} --restart-with")).arg("./program {checkpoint}");
    assert_eq!(dcrun.arg("./program").run().assert_status(0).stdout_text(), "from save-1\n");
}

#[test]
fn a_task_has_no_file_of_one_with_a_longer_number() {
    let test_dir = with_program("[ $DC_ATTEMPT = 1 ] || exit 0; echo 1 >ck.0.1; echo 2 >ck.01.2; kill -9 $$");
    let done = test_dir.dcrun("--checkpoint-files ck.%T* ./program").run().assert_status(0);
    let _ = done.assert_stderr(&["goes on from ck.0.1"]);
}

#[test]
fn a_restart_that_fails_on_the_programs_files_gets_the_stored_ones() {
    let test_dir = with_program(
        "[ $DC_ATTEMPT = 1 ] || { grep -x good state; exit; }
        echo good >state; stored 1; echo torn >state; copy_lost 2; kill -9 $$",
    );
    let done = test_dir.dcrun("--restarts 2 --checkpoint-files state ./program").run().assert_status(0);
    assert_eq!(done.stdout_text(), "good\n");
    assert_eq!(read(&test_dir, ".state.aside"), "torn\n");
}

#[test]
fn files_that_were_not_the_cause_get_their_names_back() {
    let test_dir = with_program(
        "[ $DC_ATTEMPT = 1 ] || { newest; [ -e licence ] || exit 7; exit 0; }
        save 1; stored 1; save 2; stored 2; kill -9 $$",
    );
    let dcrun = || test_dir.dcrun(&format!("--continue job {MARKED} ./program")).run();
    let failed = dcrun().assert_status(7).assert_stderr(&["moved back: save-2"]);
    assert_eq!(failed.stdout_text(), "save-2\nsave-2\nsave-1\n");
    test_dir.write("licence", "");
    assert_eq!(dcrun().assert_status(0).stdout_text(), "save-2\n");
}

#[test]
fn only_restarts_allows_a_job_to_discard_its_only_save() {
    let program = "[ $DC_ATTEMPT = 1 ] || { echo from $(newest); exit; }; mkdir save-1; echo 1 >save-1/model; kill -9 $$";
    let test_dir = with_program(program);
    let refused = test_dir.dcrun(&format!("{MARKED} ./program")).run().assert_status(125);
    let refused = refused
        .assert_stderr(&["cannot be restarted: save-1 lacks the file of --checkpoint-done", "--restarts"]);
    assert_eq!((refused.stdout_text().as_str(), read(&test_dir, "save-1/model").as_str()), ("", "1\n"));

    let test_dir = with_program(program);
    let _ = test_dir
        .dcrun(&format!("--retry-mem 2 --mem 100M {MARKED} ./program"))
        .run()
        .assert_status(125)
        .assert_stderr(&["cannot be restarted"]);

    let test_dir = with_program(program);
    let done = test_dir.dcrun(&format!("-q --restarts 1 {MARKED} ./program")).run().assert_status(0);
    assert_eq!(done.stdout_text(), "from\n");
    let messages = done.stderr_text();
    assert!(
        messages.lines().last().unwrap().contains("went back to the beginning: save-1 lacks"),
        "{messages}"
    );
}

#[test]
fn an_mpi_job_without_a_save_is_not_run_over_its_output() {
    let program = "[ $DC_ATTEMPT = 1 ] || exit 0; eval \"$1\"; kill -9 $$";
    for (options, action, status) in
        [("", "echo 1 >trajectory", 137), ("--restarts 1", "echo 1 >trajectory", 0), ("", "echo 1 >state", 0)]
    {
        let test_dir = with_program(program);
        let dcrun = test_dir.dcrun(&format!("--mpi=native {options} --checkpoint-files state ./program"));
        let done = dcrun.arg(action).run().assert_status(status);
        assert_eq!(
            done.stderr_text().contains("went back to the beginning"),
            !options.is_empty(),
            "{action}"
        );
    }
}

#[test]
fn a_save_at_the_stop_signal_is_stored() {
    let test_dir = with_program(
        "[ $DC_ATTEMPT = 1 ] || exec cat save-1/model
        trap 'save 1; exit 0' TERM; touch ready; while :; do sleep 0.02; done",
    );
    let dcrun = || test_dir.dcrun("--continue job --checkpoint-files save-* ./program");
    let first = dcrun().start();
    until("the program", || test_dir.path("ready").exists().then_some(()));
    first.signal(Signal::SIGTERM);
    let _ = first.finish().assert_status(143);
    fs::remove_dir_all(test_dir.path("save-1")).unwrap();
    assert_eq!(dcrun().run().assert_status(0).stdout_text(), "1\n");
}

#[test]
fn the_stop_signal_waits_for_a_save_that_is_being_written() {
    let test_dir = with_program(
        "mkdir save-1; echo 1 >save-1/model; until [ -e stopping ]; do sleep 0.02; done
        sleep 0.5; echo 1 >save-1/end; sleep 600",
    );
    let running = test_dir.dcrun(&format!("{MARKED} ./program")).env("DC_GRACE", "600").start();
    let has_note = || {
        fs::read_dir(test_dir.path(""))
            .unwrap()
            .flatten()
            .any(|file| file.file_name().to_string_lossy().starts_with(".dc-saving"))
    };
    until("dc to see the save", || has_note().then_some(()));
    running.signal(Signal::SIGTERM);
    running.wait_for_stderr("the job is stopped");
    test_dir.write("stopping", "");
    let _ = running.finish().assert_status(143);
    assert!(test_dir.path("save-1/end").exists() && !has_note());
}

#[test]
fn a_restart_test_says_how_the_restart_went() {
    let first = "[ $DC_ATTEMPT != 1 ] || { save 1; sleep 600; }";
    for (restart, status, wanted) in [
        (
            "cat save-1/model; save 2; stored 2",
            0,
            "the restart works: the program has read save-1, and has saved save-2",
        ),
        ("rm -r save-1; save 1; stored 2", 0, "the restart has failed: the program has not read save-1"),
        ("exit 4", 4, "the restart has failed: exit status 4"),
    ] {
        let test_dir = with_program(&format!("{first}; {restart}"));
        let done = test_dir.dcrun(&format!("-q --restarts 0 --test-restart {MARKED} ./program")).run();
        let _ = done.assert_status(status).assert_stderr(&["is killed and restarted", wanted]);
    }
    let done = with_program("").dcrun(&format!("--test-restart {MARKED} ./program")).run();
    let _ = done.assert_status(0).assert_stderr(&["not tested"]);
}

#[test]
fn a_scripts_request_to_save_kills_no_process_of_its_steps() {
    let cluster = OneHostCluster::start();
    let program = "sleep 600 & helper=$!; trap 'trap \"\" USR2; echo 1 >state' USR2
        until [ -e state ]; do sleep 0.02; done; rm state; kill $helper; wait $helper; echo $? >>statuses";
    fs::write(cluster.path("program"), program).unwrap();
    for launcher in ["srun", "dcrun -n 1"] {
        let mut dcbatch =
            cluster.command("dcbatch", &["-W", "--checkpoint-files", "never", "--save-by", "USR2", "--wrap"]);
        dcbatch.arg(format!("{launcher} sh program")).env("DC_CHECKPOINT_INTERVAL", "1").env("DC_GRACE", "1");
        // Without restart files, an exit soon after a request does not count as finished.
        let status = dcbatch.output().unwrap().status.code();
        assert!(matches!(status, Some(0 | 125)), "{launcher}: {status:?}");
    }
    assert_eq!(fs::read_to_string(cluster.path("statuses")).unwrap(), "143\n143\n");
}

#[test]
fn a_cluster_tests_restarts_and_remembers_an_unfinished_save_beyond_its_node() {
    let Some(cluster) = cluster("own restart files") else { return };
    let shared = cluster.net.shared_dir();
    let sh = |line: &str| cluster.command(0, "sh").arg("-c").arg(line).run().assert_status(0);
    let program = "[ $DC_ATTEMPT = 1 ] || exec cat state.$DC_RANK; echo saved >state.$DC_RANK; sleep 600";
    fs::write(shared.join("tested"), program).unwrap();
    let gang =
        sh("dcrun -n 2 --mpi=native --restarts 0 --test-restart --checkpoint-files state.%t sh tested");
    assert!(gang.stdout == "saved\nsaved\n" && gang.stderr.contains("has run to its end"), "{}", gang.stderr);
    let script = sh(
        "rm state.*; dcbatch -W -o out --test-restart --checkpoint-files state.0 --wrap 'sh tested' >/dev/null; cat out",
    );
    assert!(
        script.stdout.contains("goes on from state.0") && script.stdout.contains("has run to its end"),
        "{}",
        script.stdout
    );

    let program = "[ $DC_ATTEMPT = 1 ] || exec cat model .model.aside >result
        echo one >model; stored 1; exec 3>model; echo two three >&3; exec sleep 600";
    fs::write(shared.join("torn"), format!("{FUNCTIONS}{program}")).unwrap();
    sh(
        "dcrun --detach --checkpoint-files model sh torn; until grep -qs two model && grep -qs model .dc-saving-*; do sleep 0.02; done",
    );
    let host = (1..4).find(|host| !cluster.host(*host).processes_named("sleep").is_empty()).unwrap();
    let copies = format!(
        "find {} -name '*1.ckpt' | xargs grep -l model",
        ClusterSpec::node_state_dir(&cluster.net).display()
    );
    let has_copy =
        |other: usize| other != host && cluster.host(other).sh(&copies).run().stdout.contains("ckpt");
    until("a copy", || (1..4).any(has_copy).then_some(()));
    cluster.host(host).power_off();
    let result = until("the restart", || {
        fs::read_to_string(shared.join("result")).ok().filter(|text| text.contains("three"))
    });
    assert_eq!(result, "one\ntwo three\n");
}

#[test]
fn a_restart_file_that_is_a_link_stays_one() {
    let test_dir = with_program(
        "[ $DC_ATTEMPT = 1 ] || exec cat scratch/state
        mkdir scratch; ln -s scratch/state state; echo whole >state; stored 1; : >state; kill -9 $$",
    );
    let done = test_dir.dcrun("--checkpoint-files state ./program").run().assert_status(0);
    assert_eq!(done.stdout_text(), "whole\n");
    assert!(test_dir.path("state").is_symlink());
}

#[test]
fn copied_saves_keep_the_order_of_their_steps() {
    let test_dir = with_program("save 9; stored 1; save 12; stored 2; kill -9 $$");
    let line = format!("--continue job --restart-on none {MARKED} --restart-with");
    let run = || test_dir.dcrun(&line).arg("echo {checkpoint}").arg("./program").run();
    let _ = run().assert_status(137);
    test_dir.write_script("copy", "touch -d '1 min' save-12/*; touch -d '2 min' save-9/*");
    let _ = test_dir.dcrun("./copy").run().assert_status(0);
    assert_eq!(run().assert_status(0).stdout_text(), "save-12\n");
}

#[test]
fn a_new_job_is_refused_a_cut_save_and_a_continued_one_is_told_of_its_directory() {
    let test_dir = with_program(
        "[ $DC_ATTEMPT = 1 ] || exit 0; echo whole >state; stored 1; exec 3>state; echo whol >&3; kill -9 $$",
    );
    let line = "--continue job --restart-on none --checkpoint-files state ./program";
    let _ = test_dir.dcrun(line).run().assert_status(137);
    let new_job = test_dir.dcrun("--checkpoint-files state echo ran").run().assert_status(125);
    assert_eq!(new_job.assert_stderr(&["another job was writing state", "--restarts"]).stdout_text(), "");
    let _ = test_dir.dcrun("--restarts 1 --checkpoint-files state true").run().assert_status(0);
    let copy = TestDir::new();
    fs::rename(test_dir.path("job"), copy.path("job")).unwrap();
    let in_copy = copy.dcrun(line).run();
    let _ = in_copy.assert_status(125).assert_stderr(&["another working directory"]);
}

#[test]
fn saves_after_the_success_of_one_rank_are_not_discarded() {
    let test_dir = with_program(
        "[ $RANK = 0 ] || { echo $$ >pid$DC_ATTEMPT; exit 0; }
        until [ -s pid$DC_ATTEMPT ] && [ ! -e /proc/$(cat pid$DC_ATTEMPT) ]; do sleep 0.02; done
        echo $DC_ATTEMPT >>state; [ $DC_ATTEMPT = 3 ]",
    );
    let line = "--mpi=torch --restarts 3 -n 2 --checkpoint-files state ./program";
    let _ = test_dir.dcrun(line).run().assert_status(0);
    assert_eq!(read(&test_dir, "state"), "1\n2\n3\n");
}

#[test]
fn the_save_of_a_finished_case_comes_back_only_by_a_resume() {
    // The byte at offset 15 of the note says that the save was removed.
    let program = "[ $DC_ATTEMPT = 1 ] || { cat state || echo none; exit; }
        echo first >new; mv new state; stored 1; rm state
        until od -An -tu1 -j15 -N1 .dc-saving-* | grep -qw 1; do sleep 0.1; done; kill -9 $$";
    let line = "--continue job --checkpoint-files state ./program";
    let asked = with_program(program);
    let with_restarts = asked.dcrun(&format!("--restarts 1 {line}")).env("DC_GRACE", "1").start();
    let unasked = with_program(program);
    let refused = unasked.dcrun(line).env("DC_GRACE", "1").run().assert_status(125);
    let _ = refused.assert_stderr(&["resume the job to have them put back"]);
    assert_eq!(unasked.dcrun(line).run().assert_status(0).stdout_text(), "first\n");
    assert_eq!(with_restarts.finish().assert_status(0).stdout_text(), "none\n");
}

#[test]
fn a_rejected_save_that_is_also_the_only_generation_gives_way_to_the_one_before() {
    let test_dir = with_program(
        "[ $DC_ATTEMPT = 1 ] || exec grep -x good $(ls state.* | tail -n 1)
        echo good >state.10; touch -d '1 min ago' state.10; echo torn >state.20; stored 1; kill -9 $$",
    );
    let done = test_dir.dcrun("--restarts 9 --checkpoint-files state.* ./program").run().assert_status(0);
    assert_eq!(done.assert_stderr(&["goes on from state.10"]).stdout_text(), "good\n");
}

#[test]
fn ranks_under_an_mpirun_in_the_job_each_have_a_file() {
    let test_dir = with_program(
        "[ $DC_ATTEMPT = 1 ] || exec cat state.0 state.1
        echo 0 >state.0; echo 1 >state.1; stored 1; rm state.0 state.1; kill -9 $$",
    );
    let done = test_dir.dcrun("--checkpoint-files state.%t ./program").run().assert_status(0);
    assert_eq!(done.stdout_text(), "0\n1\n");
}

#[test]
fn a_job_never_restarts_on_the_file_of_another_with_its_pattern() {
    let test_dir = with_program(
        r#"[ $DC_ATTEMPT = 1 ] || exec cat "$2"
        [ $1 = a ] || until [ -e a-has-saved ]; do sleep 0.02; done
        echo $1 >ck-$1; stored 1; touch $1-has-saved
        [ $1 = a ] || until [ -e over ]; do sleep 0.02; done
        until [ -e b-has-saved ]; do sleep 0.02; done; [ $1 = b ] || { stored 2; kill -9 $$; }"#,
    );
    let dcrun = |case: &str| {
        let dcrun = test_dir.dcrun("-q --checkpoint-files ck-* --restart-with").arg("{command} {checkpoint}");
        dcrun.arg("./program").arg(case)
    };
    let first = dcrun("a").start();
    let second = dcrun("b").start();
    let first =
        first.finish().assert_status(125).assert_stderr(&["a pattern of its own", "cannot be restarted"]);
    assert_eq!(first.stdout_text(), "");
    test_dir.write("over", "");
    let _ = second.finish().assert_status(0);
}

#[test]
fn a_resume_after_a_later_job_gets_its_own_save() {
    let test_dir = with_program(r#"[ -z "$2" ] || exec cat "$2"; echo $1 >state; stored 1; kill -9 $$"#);
    let dcrun = |case: &str| {
        let line = format!("--continue {case} --restart-on none --checkpoint-files state --restart-with");
        test_dir.dcrun(&line).arg("{command} {checkpoint}").arg("./program").arg(case).run()
    };
    let _ = dcrun("a").assert_status(137);
    let _ = dcrun("b").assert_status(137);
    assert_eq!(dcrun("a").assert_status(0).stdout_text(), "a\n");
    assert_eq!(read(&test_dir, ".state.aside"), "b\n");
}

#[test]
fn a_restart_moves_no_file_while_another_job_has_the_same_pattern() {
    let test_dir = with_program(
        "save 1; stored 1; mkdir save-2; echo 2 >save-2/model
        until [ -e go ]; do sleep 0.02; done; echo 2 >save-2/end",
    );
    test_dir.write_script("killed", "[ $DC_ATTEMPT != 1 ] || kill -9 $$");
    let saving = test_dir.dcrun(&format!("{MARKED} ./program")).start();
    until("the second save", || test_dir.path("save-2/model").exists().then_some(()));

    let restarted = test_dir.dcrun(&format!("--restarts 1 {MARKED} ./killed")).run().assert_status(0);
    let _ = restarted.assert_stderr(&["give each job a pattern of its own", "gets the files as they are"]);
    test_dir.write_script("torn", "mkdir save-3; echo 3 >save-3/model; kill -9 $$");
    let refused = test_dir.dcrun(&format!("{MARKED} ./torn")).run().assert_status(125);
    let _ = refused.assert_stderr(&["resume it when that job has ended"]);

    test_dir.write("go", "");
    let _ = saving.finish().assert_status(0);
    assert_eq!(read(&test_dir, "save-2/model"), "2\n");
    assert!(!test_dir.path(".dc-watching").exists());
}

#[test]
fn a_job_gets_no_file_of_another_whose_pattern_differs() {
    for other_pattern in ["run10-*", "./run1*"] {
        let test_dir = with_program(
            r#"[ -z "$1" ] || exec cat "$1"; echo own >run1-1; stored 1; touch saved
            until [ -e other ]; do sleep 0.02; done; stored 2; kill -9 $$"#,
        );
        let other = "echo other >run10-5; stored 1; touch other; until [ -e go ]; do sleep 0.02; done";
        test_dir.write_script("rival", &format!("{FUNCTIONS}{other}"));
        let told = test_dir.dcrun("--checkpoint-files run1* --restart-with");
        let own = told.arg("{command} {checkpoint}").arg("./program").start();
        until("the first save", || test_dir.path("saved").exists().then_some(()));
        let rival = test_dir.dcrun(&format!("--checkpoint-files {other_pattern} ./rival")).start();
        let _ = own.finish().assert_status(125).assert_stderr(&["another job writes"]);
        test_dir.write("go", "");
        let _ = rival.finish().assert_status(0);
        assert_eq!(read(&test_dir, "run10-5"), "other\n");
    }
}

#[test]
fn a_resume_takes_no_new_kind_of_name_that_has_appeared_meanwhile() {
    let test_dir = with_program(r#"[ -z "$1" ] || exec cat "$1"; echo own >sA1; stored 1; kill -9 $$"#);
    let dcrun = || {
        let line = "--continue job --restart-on none --checkpoint-files s[AB]* --restart-with";
        test_dir.dcrun(line).arg("{command} {checkpoint}").arg("./program").run()
    };
    let _ = dcrun().assert_status(137);
    test_dir.write("sB5", "other\n");
    assert_eq!(dcrun().assert_status(0).stdout_text(), "own\n");
}
