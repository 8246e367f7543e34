//! Library preloaded into the ranks of an MPI job (`dcrun --mpi-time`). Measures the time between `MPI_Init` and
//! `MPI_Finalize` that is not spent in blocking MPI calls, and writes it to the rank's progress slot. Only the thread
//! that called `MPI_Init` is measured.

mod calls;
mod large_counts;

use dc_model::{Attempt, Rank};
use std::cell::Cell;
use std::time::{Duration, Instant};

thread_local! {
    /// The time outside MPI so far, and when the thread last left MPI; `None` in other threads, and inside a call.
    static TIME_OUTSIDE_MPI: Cell<Option<(Duration, Instant)>> = const { Cell::new(None) };
    static HAS_SEEN_WAIT: Cell<bool> = const { Cell::new(false) };
}

fn init(call: impl FnOnce() -> i32) -> i32 {
    let status = call();
    TIME_OUTSIDE_MPI.set(Some((Duration::ZERO, Instant::now())));
    status
}

fn waits(call: impl FnOnce() -> i32) -> i32 {
    let Some(worked) = enter_mpi() else { return call() };
    HAS_SEEN_WAIT.set(true);
    let status = call();
    TIME_OUTSIDE_MPI.set(Some((worked, Instant::now())));
    status
}

fn finalize(call: impl FnOnce() -> i32) -> i32 {
    // A rank that seems never to have waited may have done so unseen, as in another thread.
    let is_measured = HAS_SEEN_WAIT.get() || std::env::var("DC_NTASKS").is_ok_and(|it| it == "1");
    // Without a slot the report says that the balance is unknown.
    let _ = enter_mpi().filter(|_| is_measured).and_then(report_work_time);
    call()
}

fn enter_mpi() -> Option<Duration> {
    TIME_OUTSIDE_MPI.take().map(|(worked, since)| worked + since.elapsed())
}

fn report_work_time(worked: Duration) -> Option<()> {
    let number = |name| std::env::var(name).ok()?.parse().ok();
    let (rank, attempt) = (Rank(number("DC_RANK")?), Attempt(number("DC_ATTEMPT")?));
    let ns = u64::try_from(worked.as_nanos()).ok()?;
    dc_spool::progress::report_work_time(std::env::var_os("DC_PROGRESS")?.as_ref(), rank, attempt, ns).ok()
}
