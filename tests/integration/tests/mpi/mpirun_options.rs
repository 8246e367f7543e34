//! What programs and scripts expect of mpirun and mpiexec holds under dcrun and dcmpiexec.

use dc_integration::command::TestCommand;
use dc_integration::process::ProcessSnapshot;
use dc_integration::terminal::PtySession;
use dc_integration::{TestDir, built_path, mpi_fixture};
use std::path::PathBuf;

/// The fixture, built with each MPI.
fn kernels() -> impl Iterator<Item = PathBuf> {
    ["mpicc.openmpi", "mpicc.mpich"].into_iter().filter_map(|mpicc| mpi_fixture("mpi_habits", mpicc))
}

fn for_each_mpi(habit: &str, check: impl Fn(TestCommand)) {
    for kernel in kernels() {
        let test_dir = TestDir::new();
        check(test_dir.dcrun("-n 2 --oversubscribe").arg(kernel).arg(habit));
        test_dir.assert_no_processes();
    }
}

fn mpiexec(test_dir: &TestDir, options: &str) -> TestCommand {
    test_dir.command(built_path("dcmpiexec")).args(options)
}

#[test]
fn unflushed_lines_arrive_after_mpi_abort() {
    for_each_mpi("abort", |ask| {
        assert_eq!(ask.run().assert_status(2).stdout_text(), "last words\nlast words\n")
    });
}

#[test]
fn binary_output_is_unchanged() {
    for kernel in kernels() {
        let test_dir = TestDir::new();
        let _ = test_dir
            .command("sh")
            .arg("-c")
            .arg("dcrun -q -n 1 \"$0\" bytes >out")
            .arg(kernel)
            .run()
            .assert_status(0);
        assert!(std::fs::read(test_dir.path("out")).unwrap().into_iter().eq((0..1 << 20).map(|at| at as u8)));
    }
}

#[test]
fn rank_0_reads_the_terminal() {
    for_each_mpi("ask", |ask| {
        let mut terminal = PtySession::start(&ask);
        terminal.type_keys("21\n");
        terminal.wait_for_text("twice that is 42");
        assert_eq!(terminal.wait_for_exit(), 0);
    });
}

#[test]
fn a_rank_past_finalize_finishes_when_another_fails() {
    for_each_mpi("report", |ask| assert_eq!(ask.run().assert_status(3).stdout_text(), "not converged\n"));
}

#[test]
fn a_rank_that_ends_before_init_is_named() {
    for_each_mpi("early", |ask| {
        drop(ask.run().assert_status(1).assert_stderr_line(&["rank 1", "without MPI_Init"]))
    });
}

#[test]
fn mpi_abort_code_is_not_read_as_a_signal() {
    for kernel in kernels() {
        let test_dir = TestDir::new();
        let done = test_dir.dcrun("-n 1").arg(kernel).args("abort 134").run().assert_status(134);
        assert_eq!(
            done.assert_stderr_line(&["exit status 134; not started again"]).stdout_text(),
            "last words\n"
        );
    }
}

#[test]
fn plain_ranks_that_load_mpi_are_reported_even_when_quiet() {
    let Some(kernel) = kernels().next() else { return };
    let test_dir = TestDir::new();
    let run = test_dir
        .dcrun("-q -n 2 --oversubscribe")
        .env("HIDDEN", kernel)
        .shell_kernel("eval \"\\$HIDDEN report\"")
        .start();
    run.wait_for_stderr("--mpi=native");
    let _ = run.kill();
    test_dir.assert_no_processes();
}

#[test]
fn dcmpiexec_is_sized_by_the_allocation_and_sets_the_usual_variables() {
    let test_dir = TestDir::new();
    let ask = mpiexec(&test_dir, "-genv A 1 -x B=2=3 -x HOME --mca c 4").env("DC_NTASKS", "3").env("A", "0");
    let ask = ask.env("I_MPI_PMI_LIBRARY", "libpmi2.so").env("SLURM_TASKS_PER_NODE", "9").shell_kernel(
        "echo $OMPI_COMM_WORLD_RANK $OMPI_COMM_WORLD_LOCAL_RANK $MPI_LOCALRANKID $OMPI_COMM_WORLD_SIZE \
         $MPI_LOCALNRANKS $A $B $OMPI_MCA_c $I_MPI_PMI_LIBRARY $SLURM_TASKS_PER_NODE",
    );
    let done = ask.run().assert_status(0);
    assert_eq!(done.sorted_lines(), [0, 1, 2].map(|rank| format!("{rank} {rank} {rank} 3 3 1 2=3 4")));
    assert_eq!(done.stderr_text(), "");
}

#[test]
fn dcmpiexec_does_not_restart_and_refuses_what_it_cannot_do() {
    let test_dir = TestDir::new();
    assert_eq!(
        mpiexec(&test_dir, "").shell_kernel("echo once; kill -9 $$").run().assert_status(137).stdout_text(),
        "once\n"
    );
    mpiexec(&test_dir, "-genv A").run().assert_status(125).assert_stderr_line(&["-genv", "a value"]);
}

#[test]
fn open_mpi_is_served_by_the_libpmix_beside_it() {
    let Some(_) = mpi_fixture("mpi_habits", "mpicc.openmpi") else { return };
    let test_dir = TestDir::new();
    let copy = "mkdir lib; for name in libmpi.so.40 libpmix.so.2; do cp \"$(gcc -print-file-name=$name)\" lib; done
        echo 'int main(void) { return 0; }' | gcc -xc - -xnone -Wl,--no-as-needed,-rpath,$PWD/lib lib/libmpi.so.40 -o model";
    let _ = test_dir.command("sh").arg("-ec").arg(copy).run().assert_status(0);
    // The first program decides; the second one keeps the job running.
    let run = test_dir
        .dcrun("--oversubscribe -n 1 ./model : -n 1 sh -c")
        .arg("echo running; exec tail -f /dev/null")
        .start();
    let _ = run.wait_for_stdout("running");
    let own = test_dir.path("lib/libpmix.so.2");
    let maps = |process: &ProcessSnapshot| {
        std::fs::read_to_string(format!("/proc/{}/maps", process.pid)).unwrap_or_default()
    };
    assert!(test_dir.live_processes().iter().any(|process| maps(process).contains(own.to_str().unwrap())));
    let _ = run.kill();
    test_dir.assert_no_processes();
}

/// The command in the background holds the pipe open.
#[test]
fn readers_of_a_ranks_pipes_finish() {
    let test_dir = TestDir::new();
    let script = "exec > >(tac | tee log); tail -f /dev/null & seq 20000; exit $0";
    for status in [0, 3] {
        let done = mpiexec(&test_dir, "-n 1 bash -c").arg(script).arg(status.to_string()).run();
        assert_eq!(done.assert_status(status).stdout_text().lines().count(), 20000);
        assert_eq!(std::fs::read_to_string(test_dir.path("log")).unwrap().lines().count(), 20000);
    }
    test_dir.assert_no_processes();
}

#[test]
fn only_a_killed_reader_of_a_pipe_fails_the_job() {
    let test_dir = TestDir::new();
    let run =
        |script| mpiexec(&test_dir, "-n 1 bash -c").arg(script).run_with_stdin(b"input").assert_status(0);
    run("sleep 600 <&0 &").assert_stderr_line(&["left 1 process behind"]);
    run("mkfifo up; { x=$(echo >up; sleep 600); } & read <up").assert_stderr_line(&["behind", "killed"]);
    let stuck = mpiexec(&test_dir, "-n 1 bash -c").arg("echo lost > >(sleep 600)").env("DC_GRACE", "1");
    stuck.run().assert_status(125).assert_stderr_line(&["killed", "sleep"]);
    test_dir.assert_no_processes();
}
