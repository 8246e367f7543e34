//! Library preloaded into the ranks of an MPI job (`dcrun --mpi-time`). Measures the time between `MPI_Init` and
//! `MPI_Finalize` that is not spent in blocking MPI calls, and writes it to the rank's progress slot. Only the thread
//! that called `MPI_Init` is measured.

mod calls;

use dc_model::{Attempt, Rank};
use std::cell::Cell;
use std::time::{Duration, Instant};

thread_local! {
    /// The time outside MPI so far, and when the thread last left MPI; `None` in other threads, and inside a call.
    static OUTSIDE: Cell<Option<(Duration, Instant)>> = const { Cell::new(None) };
}

fn init(call: impl FnOnce() -> i32) -> i32 {
    let status = call();
    OUTSIDE.set(Some((Duration::ZERO, Instant::now())));
    status
}

fn waits(call: impl FnOnce() -> i32) -> i32 {
    let Some(worked) = enter() else { return call() };
    let status = call();
    OUTSIDE.set(Some((worked, Instant::now())));
    status
}

fn finalize(call: impl FnOnce() -> i32) -> i32 {
    // Without a slot the report says that the balance is unknown.
    let _ = enter().and_then(report);
    call()
}

fn enter() -> Option<Duration> {
    OUTSIDE.take().map(|(worked, since)| worked + since.elapsed())
}

fn report(worked: Duration) -> Option<()> {
    let number = |name| std::env::var(name).ok()?.parse().ok();
    let (rank, attempt) = (Rank(number("DC_RANK")?), Attempt(number("DC_ATTEMPT")?));
    let ns = u64::try_from(worked.as_nanos()).ok()?;
    dc_spool::progress::leave_worked(std::env::var_os("DC_PROGRESS")?.as_ref(), rank, attempt, ns).ok()
}
