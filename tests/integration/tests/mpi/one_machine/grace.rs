//! A program that checkpoints on a signal gets its grace period, whatever wraps it. The grace period is longer than a
//! test's deadline, so each test also shows that the wait ends with the last process.

use super::own_files::{cluster, test_dir_with_program};
use dc_integration::wait::until;
use dc_integration::{TestDir, built_path, workspace_root};
use nix::sys::signal::Signal;
use std::fs;

const GRACE: &str = "3000";
/// Waits for a signal. A long sleep would miss it if it were forked at that moment.
const IDLES: &str = "while :; do sleep 0.02; done";

/// Runs the script with dcrun, stops dcrun with the signal, and asserts that both ranks saved and reported it.
#[track_caller]
fn assert_both_ranks_save(test_dir: &TestDir, options: &str, script: &str, signal: Signal) {
    let dcrun =
        test_dir.dcrun(&format!("--oversubscribe {options} bash -c")).arg(script).env("DC_GRACE", GRACE);
    let dcrun = dcrun.env("OMPI_ALLOW_RUN_AS_ROOT", "1").env("OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", "1").start();
    dcrun.wait_for_stdout("attempt 1 runs");
    dcrun.signal(signal);
    let out = dcrun.finish().assert_status(128 + signal as i32).stdout_text();
    assert!(!out.contains("next line"), "{script}");
    for rank in 0..2 {
        assert!(out.contains(&format!("rank {rank} has saved")), "{options} {script}: {out}");
        fs::remove_file(test_dir.path(format!("saved.{rank}"))).unwrap();
    }
    test_dir.assert_no_processes();
}

#[test]
fn grace_applies_behind_wrappers_and_in_pipelines() {
    let Some(test_dir) = test_dir_with_program("mpicc.mpich") else { return };
    for (options, script, signal) in [
        ("--mpi=native", "./wrapper saves; exit", Signal::SIGTERM),
        ("--mpi=native", "ALONE=1 ./wrapper saves; exit", Signal::SIGTERM),
        ("--mpi=native", "./wrapper saves | cat | tee log", Signal::SIGTERM),
        ("--mpi=native", "timeout 999 ./unaware saves; exit", Signal::SIGTERM),
        ("--mpi=exec:mpich", "./wrapper saves; exit", Signal::SIGTERM),
        ("--mpi=native", "./wrapper saves | tee log", Signal::SIGINT),
        ("--mpi=native", "mkfifo in.$$; cat <in.$$ & ./unaware saves >in.$$; wait", Signal::SIGTERM),
        ("--mpi=native", "mkfifo arg.$$; cat arg.$$ & ./unaware saves >arg.$$; wait", Signal::SIGTERM),
        // tee would die of SIGPIPE without the shell, and the program after it.
        (
            "--mpi=native",
            "exec 7>&1; out=$(./unaware saves | tee /dev/fd/7); echo next line",
            Signal::SIGTERM,
        ),
    ] {
        assert_both_ranks_save(&test_dir, &format!("-n 2 {options}"), script, signal);
    }
}

#[test]
fn a_compressor_behind_the_program_finishes_its_file() {
    let test_dir = TestDir::new();
    for (trap, all) in [("trap 'echo saved; exit' TERM", "begun\nsaved\n"), (":", "begun\n")] {
        // gzip sets its handlers before it reads.
        let fills_pipe = "head -c 200000 /dev/zero";
        test_dir.write_script("model", &format!("{trap}; {fills_pipe}; echo begun; echo ready >&2; {IDLES}"));
        let dcrun = test_dir.dcrun("-n 1 sh -c").arg("./model | gzip >log.gz").env("DC_GRACE", GRACE).start();
        dcrun.wait_for_stderr("ready");
        dcrun.signal(Signal::SIGTERM);
        let _ = dcrun.finish().assert_status(143);
        let log = test_dir.command("gzip").args("-dc log.gz").run().assert_status(0).stdout_text();
        assert_eq!(log.trim_start_matches('\0'), all);
    }
}

#[test]
fn program_saves_after_more_output_than_its_parents_pipe_holds() {
    let test_dir = TestDir::new();
    let saves = format!("trap 'seq 100000; touch saved; exit' TERM; echo ready >&2; {IDLES}");
    test_dir.write_script("model", &saves);
    let dcrun =
        test_dir.dcrun("-n 1 sh -c").arg("out=$(./model); echo next line").env("DC_GRACE", GRACE).start();
    dcrun.wait_for_stderr("ready");
    dcrun.signal(Signal::SIGTERM);
    let _ = dcrun.finish().assert_status(143);
    assert!(test_dir.path("saved").exists());
}

#[test]
fn grace_applies_under_both_mpi_launchers() {
    for (mpicc, mpirun) in
        [("mpicc.mpich", "mpiexec.hydra"), ("mpicc.openmpi", "mpirun.openmpi --oversubscribe")]
    {
        let Some(test_dir) = test_dir_with_program(mpicc) else { continue };
        // Open MPI's mpirun would kill its ranks after a second.
        let script = format!("SAVE_MS=700 {mpirun} -n 2 ./wrapper saves | tee log; exit");
        assert_both_ranks_save(&test_dir, "-n 1 -c 1 --bind none", &script, Signal::SIGTERM);
        test_dir.write("Makefile", format!("all:\n\t{mpirun} -n 2 ./unaware saves\n"));
        for wrapper in ["make".to_owned(), format!("timeout 999 {mpirun} -n 2 ./unaware saves")] {
            assert_both_ranks_save(
                &test_dir,
                "-n 1 -c 1 --bind none",
                &format!("SAVE_MS=700 {wrapper}; exit"),
                Signal::SIGTERM,
            );
        }
    }
}

#[test]
fn first_rank_to_exit_does_not_shorten_grace_of_others() {
    let Some(test_dir) = test_dir_with_program("mpicc.mpich") else { return };
    let dcrun = test_dir.dcrun("-n 2 --oversubscribe --subtask-time 2s --mpi=native sh -c");
    let script =
        r#"sh -c 'trap "sleep 0.$((DC_RANK * 5)); : >saved.$DC_RANK; exit" TERM; sleep 999 & wait'; exit"#;
    let _ = dcrun.arg(script).env("DC_GRACE", GRACE).run().assert_status(124);
    assert!(test_dir.path("saved.1").exists());
}

#[test]
fn grace_applies_in_batch_scripts_and_steps() {
    let Some(cluster) = cluster("the grace of steps", 20_000) else { return };
    let shared = cluster.net.shared_dir();
    let links = cluster
        .command(0, workspace_root().join("tools/slurm-links"))
        .arg(built_path("dcrun"))
        .arg(shared.join("slurm"));
    let _ = links.run().assert_status(0);
    let sh = |line: &str| {
        let line = format!("PATH=$PWD/slurm:$PATH; {line}");
        cluster.command(0, "sh").arg("-c").arg(line).env("DC_GRACE", GRACE).run().assert_status(0).stdout
    };
    let output = || fs::read_to_string(shared.join("out")).unwrap_or_default();
    for launcher in ["srun", "mpiexec.hydra", "dcrun --mpi=native -n 2"] {
        let job = sh(&format!(
            "rm -f out; sbatch --parsable -N2 -n2 -o out --wrap '{launcher} ./wrapper saves | cat'"
        ));
        until(launcher, || output().contains("attempt 1 runs").then_some(()));
        sh(&format!("scancel {job}"));
        until("the job's end", || sh("dcqueue -h").is_empty().then_some(()));
        assert!(output().contains("rank 1 has saved"), "{launcher}: {}", output());
        sh("rm saved.0 saved.1");
    }
}
