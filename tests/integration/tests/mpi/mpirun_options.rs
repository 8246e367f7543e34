//! What programs and scripts expect of mpirun and mpiexec holds under dcrun and dcmpiexec.

use dc_integration::process::Process;
use dc_integration::run::Ask;
use dc_integration::terminal::Terminal;
use dc_integration::{Scratch, built, mpi_fixture};
use std::path::PathBuf;

/// The fixture, built with each MPI.
fn kernels() -> impl Iterator<Item = PathBuf> {
    ["mpicc.openmpi", "mpicc.mpich"].into_iter().filter_map(|mpicc| mpi_fixture("mpi_habits", mpicc))
}

fn each(habit: &str, check: impl Fn(Ask)) {
    for kernel in kernels() {
        let place = Scratch::new();
        check(place.dcrun("-n 2 --oversubscribe").arg(kernel).arg(habit));
        place.nothing_runs();
    }
}

fn mpiexec(place: &Scratch, options: &str) -> Ask {
    place.ask(built("dcmpiexec")).words(options)
}

#[test]
fn lines_that_were_not_flushed_arrive_after_an_abort() {
    each("abort", |ask| assert_eq!(ask.run().ends_with(2).out(), "last words\nlast words\n"));
}

#[test]
fn binary_output_is_unchanged() {
    for kernel in kernels() {
        let place = Scratch::new();
        let _ =
            place.ask("sh").arg("-c").arg("dcrun -q -n 1 \"$0\" bytes >out").arg(kernel).run().ends_with(0);
        assert!(std::fs::read(place.path("out")).unwrap().into_iter().eq((0..1 << 20).map(|at| at as u8)));
    }
}

#[test]
fn rank_0_reads_the_terminal() {
    each("ask", |ask| {
        let mut terminal = Terminal::start(&ask);
        terminal.types("21\n");
        terminal.shows("twice that is 42");
        assert_eq!(terminal.status(), 0);
    });
}

#[test]
fn a_rank_past_finalize_finishes_when_another_fails() {
    each("report", |ask| assert_eq!(ask.run().ends_with(3).out(), "not converged\n"));
}

#[test]
fn a_rank_that_ends_before_init_is_named() {
    each("early", |ask| drop(ask.run().ends_with(1).says_in_a_line(&["rank 1", "without MPI_Init"])));
}

#[test]
fn the_code_of_an_abort_is_no_signal() {
    for kernel in kernels() {
        let place = Scratch::new();
        let done = place.dcrun("-n 1").arg(kernel).words("abort 134").run().ends_with(134);
        assert_eq!(done.says_in_a_line(&["exit status 134; not started again"]).out(), "last words\n");
    }
}

#[test]
fn plain_ranks_that_load_an_mpi_are_told_when_quiet() {
    let Some(kernel) = kernels().next() else { return };
    let place = Scratch::new();
    let run = place
        .dcrun("-q -n 2 --oversubscribe")
        .env("HIDDEN", kernel)
        .script("eval \"\\$HIDDEN report\"")
        .start();
    run.says("--mpi=native");
    let _ = run.kill();
    place.nothing_runs();
}

#[test]
fn dcmpiexec_is_sized_by_the_allocation_and_sets_the_usual_variables() {
    let place = Scratch::new();
    let ask = mpiexec(&place, "-genv A 1 -x B=2=3 -x HOME --mca c 4").env("DC_NTASKS", "3").env("A", "0");
    let ask = ask.env("I_MPI_PMI_LIBRARY", "libpmi2.so").env("SLURM_TASKS_PER_NODE", "9").script(
        "echo $OMPI_COMM_WORLD_RANK $OMPI_COMM_WORLD_LOCAL_RANK $MPI_LOCALRANKID $OMPI_COMM_WORLD_SIZE \
         $MPI_LOCALNRANKS $A $B $OMPI_MCA_c $I_MPI_PMI_LIBRARY $SLURM_TASKS_PER_NODE",
    );
    let done = ask.run().ends_with(0);
    assert_eq!(done.sorted(), [0, 1, 2].map(|rank| format!("{rank} {rank} {rank} 3 3 1 2=3 4")));
    assert_eq!(done.err(), "");
}

#[test]
fn dcmpiexec_does_not_restart_and_refuses_what_it_cannot_do() {
    let place = Scratch::new();
    assert_eq!(mpiexec(&place, "").script("echo once; kill -9 $$").run().ends_with(137).out(), "once\n");
    mpiexec(&place, "-genv A").run().ends_with(125).says_in_a_line(&["-genv", "a value"]);
    mpiexec(&place, "-env A 1 true : true").run().ends_with(125).says_in_a_line(&["-env", "-genv"]);
}

#[test]
fn open_mpi_is_served_by_the_libpmix_beside_it() {
    let Some(_) = mpi_fixture("mpi_habits", "mpicc.openmpi") else { return };
    let place = Scratch::new();
    let copy = "mkdir lib; for name in libmpi.so.40 libpmix.so.2; do cp \"$(gcc -print-file-name=$name)\" lib; done
        echo 'int main(void) { return 0; }' | gcc -xc - -xnone -Wl,--no-as-needed,-rpath,$PWD/lib lib/libmpi.so.40 -o model";
    let _ = place.ask("sh").arg("-ec").arg(copy).run().ends_with(0);
    // The first program decides; the second one keeps the job running.
    let run = place
        .dcrun("--oversubscribe -n 1 ./model : -n 1 sh -c")
        .arg("echo running; exec tail -f /dev/null")
        .start();
    let _ = run.prints("running");
    let own = place.path("lib/libpmix.so.2");
    let maps = |process: &Process| {
        std::fs::read_to_string(format!("/proc/{}/maps", process.pid)).unwrap_or_default()
    };
    assert!(place.alive().iter().any(|process| maps(process).contains(own.to_str().unwrap())));
    let _ = run.kill();
    place.nothing_runs();
}
