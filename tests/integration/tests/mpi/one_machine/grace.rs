//! A program that checkpoints on a signal gets its grace period, whatever wraps it. The grace period is longer than a
//! test's deadline, so each test also shows that the wait ends with the last process.

use super::own_files::{cluster, place_with};
use dc_integration::wait::until;
use dc_integration::{Scratch, built, root};
use nix::sys::signal::Signal;
use std::fs;

const GRACE: &str = "3000";

/// Runs the script with dcrun, stops dcrun with the signal, and asserts that both ranks saved and reported it.
#[track_caller]
fn both_save(place: &Scratch, options: &str, script: &str, signal: Signal) {
    let dcrun = place.dcrun(&format!("--oversubscribe {options} bash -c")).arg(script).env("DC_GRACE", GRACE);
    let dcrun = dcrun.env("OMPI_ALLOW_RUN_AS_ROOT", "1").env("OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", "1").start();
    dcrun.prints("attempt 1 runs");
    dcrun.signal(signal);
    let out = dcrun.finish().ends_with(128 + signal as i32).out();
    assert!(!out.contains("next line"), "{script}");
    for rank in 0..2 {
        assert!(out.contains(&format!("rank {rank} has saved")), "{options} {script}: {out}");
        fs::remove_file(place.path(format!("saved.{rank}"))).unwrap();
    }
    place.nothing_runs();
}

#[test]
fn behind_wrappers_and_in_pipelines() {
    let Some(place) = place_with("mpicc.mpich") else { return };
    for (options, script, signal) in [
        ("--mpi=native", "./wrapper saves; exit", Signal::SIGTERM),
        ("--mpi=native", "ALONE=1 ./wrapper saves; exit", Signal::SIGTERM),
        ("--mpi=native", "./wrapper saves | cat | tee log", Signal::SIGTERM),
        ("--mpi=native", "timeout 999 ./unaware saves; exit", Signal::SIGTERM),
        ("--mpi=exec:mpich", "./wrapper saves; exit", Signal::SIGTERM),
        ("--mpi=native", "./wrapper saves | tee log", Signal::SIGINT),
        // tee would die of SIGPIPE without the shell, and the program after it.
        (
            "--mpi=native",
            "exec 7>&1; out=$(./unaware saves | tee /dev/fd/7); echo next line",
            Signal::SIGTERM,
        ),
    ] {
        both_save(&place, &format!("-n 2 {options}"), script, signal);
    }
}

#[test]
fn a_compressor_behind_the_program_finishes_its_file() {
    let place = Scratch::new();
    for (trap, all) in [("trap 'echo saved; exit' TERM", "begun\nsaved\n"), (":", "begun\n")] {
        // gzip sets its handlers before it reads.
        let fills_pipe = "head -c 200000 /dev/zero";
        place.script("model", &format!("{trap}; {fills_pipe}; echo begun; echo ready >&2; sleep 999 & wait"));
        let dcrun = place.dcrun("-n 1 sh -c").arg("./model | gzip >log.gz").env("DC_GRACE", GRACE).start();
        dcrun.says("ready");
        dcrun.signal(Signal::SIGTERM);
        let _ = dcrun.finish().ends_with(143);
        let log = place.ask("gzip").words("-dc log.gz").run().ends_with(0).out();
        assert_eq!(log.trim_start_matches('\0'), all);
    }
}

#[test]
fn under_the_launchers_of_both_mpis() {
    for (mpicc, mpirun) in
        [("mpicc.mpich", "mpiexec.hydra"), ("mpicc.openmpi", "mpirun.openmpi --oversubscribe")]
    {
        let Some(place) = place_with(mpicc) else { continue };
        // Open MPI's mpirun would kill its ranks after a second.
        let script = format!("SAVE_MS=700 {mpirun} -n 2 ./wrapper saves | tee log; exit");
        both_save(&place, "-n 1 -c 1 --bind none", &script, Signal::SIGTERM);
        place.write("Makefile", format!("all:\n\t{mpirun} -n 2 ./unaware saves\n"));
        for wrapper in ["make".to_owned(), format!("timeout 999 {mpirun} -n 2 ./unaware saves")] {
            both_save(
                &place,
                "-n 1 -c 1 --bind none",
                &format!("SAVE_MS=700 {wrapper}; exit"),
                Signal::SIGTERM,
            );
        }
    }
}

#[test]
fn a_rank_that_ends_first_at_its_time_limit_does_not_cut_the_others_grace() {
    let Some(place) = place_with("mpicc.mpich") else { return };
    let dcrun = place.dcrun("-n 2 --oversubscribe --subtask-time 2s --mpi=native sh -c");
    let script =
        r#"sh -c 'trap "sleep 0.$((DC_RANK * 5)); : >saved.$DC_RANK; exit" TERM; sleep 999 & wait'; exit"#;
    let _ = dcrun.arg(script).env("DC_GRACE", GRACE).run().ends_with(124);
    assert!(place.path("saved.1").exists());
}

#[test]
fn in_batch_scripts_and_their_steps() {
    let Some(cluster) = cluster("the grace of steps", 20_000) else { return };
    let shared = cluster.net.shared();
    let links =
        cluster.ask(0, root().join("tools/slurm-links")).arg(built("dcrun")).arg(shared.join("slurm"));
    let _ = links.run().ends_with(0);
    let sh = |line: &str| {
        let line = format!("PATH=$PWD/slurm:$PATH; {line}");
        cluster.ask(0, "sh").arg("-c").arg(line).env("DC_GRACE", GRACE).run().ends_with(0).out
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
