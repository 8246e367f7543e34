//! Programs that write restart files of their own restart from them (dc-restart-files(7)).

mod applications;
mod own_files;

use dc_integration::wait::until;
use dc_integration::{ClusterSpec, TestCluster, TestDir, workspace_root};
use dc_test_support::random::{TestRng, count_from_env};
use nix::sys::signal::Signal;
use std::fs;

const SUITE_DIR: &str = "tests/integration/tests/mpi/restart_files";
const KILL_IN_THIRD_WRITE: &str = "[ $step.$DC_ATTEMPT.$DC_RANK != 3.1.0 ] || kill -9 $$";

fn test_dir() -> TestDir {
    let test_dir = TestDir::new();
    fs::copy(workspace_root().join(SUITE_DIR).join("counter"), test_dir.path("counter")).unwrap();
    test_dir
}

/// A scheduler's host and three nodes of one core, with a queue that preempts.
fn cluster(what: &str) -> Option<TestCluster> {
    let tables = "[[queues]]\nname = 'main'\n[[queues]]\nname = 'urgent'\npreempts = ['main']\n".to_owned();
    let cluster = TestCluster::start(
        what,
        ClusterSpec { first_node: 1, tables, keep: "partner", ..ClusterSpec::new(4, 1).lease_ms(4000) },
    )?;
    fs::copy(workspace_root().join(SUITE_DIR).join("counter"), cluster.net.shared_dir().join("counter"))
        .unwrap();
    Some(cluster)
}

#[test]
fn a_half_written_file_is_never_taken() {
    for (pattern, name, restart) in [
        ("state", "state", "{command} {checkpoint}"),
        ("state.*", "state.STEP", "{command} {checkpoint}"),
        ("it's", "it's", "{command} {checkpoint}"),
        ("state.*", "state.STEP", "{command} $(ls state.* | tail -n 1)"),
    ] {
        let test_dir = test_dir();
        let dcrun = test_dir.dcrun(&format!("--checkpoint-files {pattern} --restart-with")).arg(restart);
        let done =
            dcrun.arg("./counter").arg(name).env("AT_STEP", KILL_IN_THIRD_WRITE).run().assert_status(0);
        assert_eq!(done.stdout_text(), "rank 0 starts at 0\nrank 0 starts at 2\nrank 0 is done\n", "{name}");
        test_dir.assert_no_leftovers();
    }
}

#[test]
fn a_file_that_the_program_rejects_gives_way_to_the_one_before() {
    let test_dir = test_dir();
    let dcrun = test_dir.dcrun("--checkpoint-files state ./counter state state");
    let done = dcrun
        .env("AT_STEP", format!("[ $step.$DC_ATTEMPT != 2.1 ] || echo rot; {KILL_IN_THIRD_WRITE}"))
        .run();
    let done = done.assert_status(0).assert_stderr(&["state is damaged"]);
    assert_eq!(done.stdout_text(), "rank 0 starts at 0\nrank 0 starts at 1\nrank 0 is done\n");
}

#[test]
fn independent_subtasks_need_files_of_their_own() {
    let test_dir = test_dir();
    let run =
        |pattern| test_dir.dcrun(&format!("-n 2 --oversubscribe --checkpoint-files {pattern} true")).run();
    let _ = run("state").assert_status(125).assert_stderr_line(&["would share these files", "%T"]);
    let _ = run("state.%T").assert_status(0);
    for wrong in
        ["--restart-with x", "--checkpoint-files a --save-by KILL", "--recipe none", "--checkpoint-files a["]
    {
        let _ = test_dir.dcrun(&format!("{wrong} true")).run().assert_status(125).assert_stderr_line(&["--"]);
    }
}

#[test]
fn a_stopped_program_saves_first_and_continues_later() {
    for (save_by, signal) in [("USR1", "USR1"), ("TERM", "TERM"), ("pkill -USR2 -g $(cat group)", "USR2")] {
        let test_dir = test_dir();
        test_dir.write_script("wrapper", "echo $$ >group; exec ./counter state state");
        let dcrun = || {
            test_dir
                .dcrun("--continue job --checkpoint-files state --save-by")
                .arg(save_by)
                .arg("./wrapper")
                .env("ON_SIGNAL", signal)
        };
        let first = dcrun().start();
        until("the program", || test_dir.path("waiting.0").exists().then_some(()));
        first.signal(Signal::SIGTERM);
        let _ = first.finish().assert_status(143);
        fs::remove_file(test_dir.path("state")).unwrap();
        assert_eq!(dcrun().run().assert_status(0).stdout_text(), "rank 0 starts at 2\nrank 0 is done\n");
    }
}

#[test]
fn an_exit_after_a_periodic_request_is_neither_success_nor_failure() {
    for mpi in ["none", "native"] {
        let test_dir = test_dir();
        let line =
            format!("--mpi={mpi} --restarts 0 --checkpoint-files state --save-by USR1 ./counter state state");
        let done = test_dir.dcrun(&line).env("ON_SIGNAL", "USR1").env("DC_CHECKPOINT_INTERVAL", "0.5").run();
        assert!(done.assert_status(0).stdout_text().ends_with("rank 0 is done\n"), "{mpi}");
    }
}

#[test]
fn ranks_on_several_nodes_and_scripts_restart_from_their_files() {
    let Some(cluster) = cluster("restart files") else { return };
    let sh = |line: &str| cluster.command(0, "sh").arg("-c").arg(line);
    // The rank on the second node dies in its write, when the first has written its file.
    let kill = "[ $step.$DC_ATTEMPT.$DC_RANK != 3.1.1 ] || { until grep -qsx 3 state.0; do sleep 0.02; done; sleep 0.5; kill -9 $$; }";
    let line = "dcrun -n 2 --mpi=native --checkpoint-files state.%t --restart-with '{command} {checkpoint}' ./counter state.RANK | sort";
    let done = sh(line).env("AT_STEP", kill).run().assert_status(0);
    let of_rank = |rank| format!("rank {rank} is done\nrank {rank} starts at 0\nrank {rank} starts at 2\n");
    assert_eq!(done.stdout, of_rank(0) + &of_rank(1), "{}", done.stderr);

    let line = "dcbatch -W -a 7 -w n2 --ch . -o out --checkpoint-files 'own.%a' --save-by USR1 --wrap './counter own.7 own.7' &
        until [ -e waiting.0 ]; do sleep 0.02; done; dcrun -p urgent -w n2 rm own.7; wait $!; grep ^rank out";
    let done = sh(line).env("ON_SIGNAL", "USR1").run().assert_status(0);
    assert!(
        done.stdout.ends_with("rank 0 starts at 0\nrank 0 starts at 2\nrank 0 is done\n"),
        "{}",
        done.stdout
    );
}

/// The program writes its file in place, in pieces, for most of its time. `DC_KILLS` sets the number of runs.
#[test]
fn kills_at_random_moments_leave_a_whole_recent_file() {
    let (mut random, runs) = (TestRng::for_test("restart files"), count_from_env("DC_KILLS", 1));
    let program = "step=0; [ ! -e state ] || { step=$(uniq state); [ $(wc -l <state) = 8 ] || step=damaged; }
        echo from $step; [ $DC_ATTEMPT = 1 ] || exit 0
        piece=0; while :; do step=$((step + 1))
            for it in 1 2 3 4 5 6 7 8; do
                piece=$((piece + 1)); [ $piece != $1 ] || kill -9 $$; echo $step; sleep 0.02
            done >state
            while [ $(find $DC_SPOOL/ckpt -name \"*$step*\" -type f ! -name '.*' | wc -l) = 0 ]; do sleep 0.02; done
        done";
    for _ in 0..runs {
        let (test_dir, piece) = (TestDir::new(), 9 + random.below(24));
        test_dir.write_script("program", program);
        let done =
            test_dir.dcrun(&format!("--checkpoint-files state ./program {piece}")).run().assert_status(0);
        assert_eq!(done.stdout_text(), format!("from 0\nfrom {}\n", (piece - 1) / 8));
    }
    println!("trust: kills in the write of a restart file: {runs} runs");
}

#[test]
fn steps_of_a_preempted_script_go_on_unless_they_have_changed() {
    let Some(cluster) = cluster("steps of a preempted script") else { return };
    let step = "dcrun --subtasks list --checkpoint-files state --save-by USR1 ./counter state state";
    for (name, before, wanted) in [
        ("same", "echo a 1 >list", "goes on from job"),
        ("input", "echo a $DC_ATTEMPT >list", "starts anew"),
        ("position", "echo a 1 >list; [ $DC_ATTEMPT = 1 ] || dcrun true", "starts anew"),
    ] {
        // A run that starts anew must not wait for the signal.
        let script = format!(
            "rm -f state; [ $DC_ATTEMPT != 1 ] || export ON_SIGNAL=USR1; dcrun true; {before}; {step}"
        );
        let line = format!(
            "mkdir {name}; cd {name}; cp ../counter .; dcbatch -W -w n2 -o out --wrap \"$0\" >/dev/null &
            until [ -e waiting.0 ] || ! kill -0 $!; do sleep 0.02; done; dcrun -p urgent -w n2 true; wait $!; cat out"
        );
        let out = cluster.command(0, "sh").arg("-c").arg(line).arg(script).run().assert_status(0).stdout;
        assert!(out.contains(wanted) && out.contains("rank 0 is done"), "{name}: {out}");
        assert_eq!(out.contains("starts at 2"), name == "same", "{out}");
    }
}

#[test]
fn files_of_an_earlier_job_are_put_back() {
    let test_dir = test_dir();
    fs::write(test_dir.path("state"), "2\nend\n").unwrap();
    let dcrun = test_dir.dcrun("--checkpoint-files state ./counter state state");
    let done = dcrun.env("AT_STEP", KILL_IN_THIRD_WRITE).run().assert_status(0);
    assert_eq!(done.stdout_text(), "rank 0 starts at 2\nrank 0 starts at 2\nrank 0 is done\n");
}

#[test]
fn a_link_is_put_back_and_later_files_stay() {
    let test_dir = TestDir::new();
    test_dir.write_script(
        "program",
        "[ $DC_ATTEMPT = 1 ] || exec cat latest/state d1/state d2/other .latest.aside/other
        mkdir d1 d2; echo 1 >d1/state; ln -s d1 latest
        until find $DC_SPOOL/ckpt -name '*.ckpt' ! -name '.*' | grep -q .; do sleep 0.02; done
        echo 2 >d2/other; exec >d2/state; ln -sfn d2 latest; rm -r d1; sleep 1; kill -9 $$",
    );
    let done = test_dir.dcrun("--checkpoint-files latest ./program").run().assert_status(0);
    assert_eq!(done.stdout_text(), "1\n1\n2\n2\n");
}

#[test]
fn a_script_does_not_run_on_after_its_program_has_saved_and_exited() {
    for signal in ["USR1", "TERM"] {
        let test_dir = test_dir();
        test_dir.write_script("script", "./counter state state; echo next line");
        let dcrun = || {
            test_dir.dcrun(&format!("--continue job --checkpoint-files state --save-by {signal} ./script"))
        };
        let first = dcrun().env("ON_SIGNAL", signal).start();
        until("the program", || test_dir.path("waiting.0").exists().then_some(()));
        first.signal(Signal::SIGTERM);
        assert_eq!(first.finish().assert_status(143).stdout_text(), "rank 0 starts at 0\n", "{signal}");
        let rest = dcrun().run().assert_status(0).stdout_text();
        assert_eq!(rest, "rank 0 starts at 2\nrank 0 is done\nnext line\n", "{signal}");
    }
}

#[test]
fn a_program_that_goes_on_after_saving_ends_once() {
    let test_dir = TestDir::new();
    test_dir.write_script(
        "program",
        "saves=0; trap 'saves=$((saves + 1)); echo $saves >state' USR1
        until [ -n \"$(find $DC_SPOOL/ckpt -name '*3.ckpt' 2>/dev/null)\" ]; do sleep 0.02; done; echo result",
    );
    let dcrun = test_dir.dcrun("--checkpoint-files state --save-by USR1 ./program");
    assert_eq!(dcrun.env("DC_CHECKPOINT_INTERVAL", "0.2").run().assert_status(0).stdout_text(), "result\n");
}

#[test]
fn what_a_recipe_cannot_continue_is_refused_before_the_run() {
    let test_dir = TestDir::new();
    let recipe = "checkpoint_files = ['state']
        check = [{ in = 'command', if = 'never', error = 'no way' }, { in = 'command', if = 'slow', warning = 'slow' }]
        known = [{ what = 'word', in = 'command', find = '(.+)', names = 'slow' }]";
    fs::write(test_dir.path("own.toml"), recipe).unwrap();
    for (line, status, printed, message) in [
        ("echo slow", 0, "slow\n", "own.toml: slow"),
        ("echo new", 125, "", "word new; give --restarts N"),
        ("--stall 1h echo new", 125, "", "word new; give --restarts N"),
        ("--restarts 1 echo new", 0, "new\n", "word new"),
        ("--restarts 1 echo never", 125, "", "no way; without --recipe"),
    ] {
        let done = test_dir.dcrun(&format!("--recipe own.toml {line}")).run().assert_status(status);
        assert_eq!(done.assert_stderr(&[message]).stdout_text(), printed, "{line}");
    }
}

#[test]
fn continue_refuses_an_edited_input() {
    let test_dir = TestDir::new();
    let recipe = "checkpoint_files = ['state']\nvalue = [{ name = 'input_file', text = 'input' }]";
    fs::write(test_dir.path("own.toml"), recipe).unwrap();
    for (input, status) in [("same\ncold", 1), ("same\ncold", 1), ("same\nhot", 125)] {
        fs::write(test_dir.path("input"), input).unwrap();
        let done = test_dir.dcrun("--continue job --recipe own.toml false").run().assert_status(status);
        assert_eq!(
            done.stderr_text().contains("another input: cold, and this command has hot"),
            status == 125
        );
    }
}

#[test]
fn scripts_go_on_in_an_array_after_a_cancel_and_after_a_lost_node() {
    let Some(cluster) = cluster("scripts with restart files") else { return };
    let options = "--checkpoint-files state --save-by USR1";
    let submit = |cluster: &TestCluster, name: &str, line: String| {
        let line = format!(
            "mkdir {name}; cd {name}; cp ../counter .; export XDG_STATE_HOME=$PWD
            job=$(dcbatch --parsable -o out {line}); until [ -e waiting.0 ]; do sleep 0.02; done; echo $job"
        );
        cluster.command(0, "sh").arg("-c").arg(line).env("ON_SIGNAL", "USR1").run().assert_status(0).stdout
    };
    let sh = |cluster: &TestCluster, line: &str| {
        _ = cluster.command(0, "sh").arg("-c").arg(line).run().assert_status(0)
    };
    let assert_goes_on = |cluster: &TestCluster, name: &str, start: &str| {
        let file = cluster.net.shared_dir().join(name).join("out");
        let has_restarted =
            |out: &String| out.contains("rank 0 is done") || out.matches("starts at 0").count() > 1;
        let out = until(name, || fs::read_to_string(&file).ok().filter(has_restarted));
        assert!(out.contains("starts at 0") && out.contains(start), "{name}: {out}");
    };
    submit(
        &cluster,
        "array",
        format!("-a 1 -w n2 --wrap 'rm -f state; dcrun {options} ./counter state state'"),
    );
    sh(&cluster, "dcrun -p urgent -w n2 true");
    assert_goes_on(&cluster, "array", "starts at 2");

    let job = submit(&cluster, "cancel", format!("{options} --wrap './counter state state'"));
    let job = job.trim();
    sh(&cluster, &format!("dccancel {job}; dcrun --attach {job}; rm cancel/state; dcrun --resume {job}"));
    assert_goes_on(&cluster, "cancel", "starts at 2");

    let wait = "[ $step.$DC_ATTEMPT != 3.1 ] || { touch waiting.0; sleep 600; }";
    fs::write(cluster.net.shared_dir().join("wait"), wait).unwrap();
    let step =
        "rm -f state; ON_SIGNAL= AT_STEP=\". ../wait\" dcrun --checkpoint-files state ./counter state state";
    submit(&cluster, "lost", format!("--wrap '{step}'"));
    let host = (1..4).find(|host| !cluster.host(*host).processes_named("counter").is_empty()).unwrap();
    let copies = format!("find {} -name '*2.ckpt'", ClusterSpec::node_state_dir(&cluster.net).display());
    let has_copy =
        |other: usize| other != host && cluster.host(other).sh(&copies).run().stdout.contains("ckpt");
    until("a copy", || (1..4).any(has_copy).then_some(()));
    cluster.host(host).power_off();
    assert_goes_on(&cluster, "lost", "starts at 2");
}

#[test]
fn a_failure_that_recurs_after_each_save_ends_the_job() {
    let test_dir = TestDir::new();
    test_dir.write_script(
        "program",
        "[ \"$(cat state 2>&1)\" != late ] || exit 3
        if [ -e state ]; then next=late; else next=early; fi
        trap 'echo $next >state; exit' USR1; while :; do sleep 0.02; done",
    );
    let dcrun = test_dir.dcrun("--restarts 3 --checkpoint-files state --save-by USR1 ./program");
    let _ = dcrun.env("DC_CHECKPOINT_INTERVAL", "0.1").run().assert_status(3);
}

#[test]
fn an_exit_with_the_number_of_the_request_is_orderly() {
    let test_dir = test_dir();
    test_dir.write_script(
        "program",
        "[ ! -e state ] || { cat state; exit; }; trap 'echo saved >state; exit 138' USR1; while :; do sleep 0.05; done",
    );
    let dcrun = test_dir.dcrun("--restarts 0 --checkpoint-files state --save-by USR1 ./program");
    assert_eq!(dcrun.env("DC_CHECKPOINT_INTERVAL", "0.5").run().assert_status(0).stdout_text(), "saved\n");
}
