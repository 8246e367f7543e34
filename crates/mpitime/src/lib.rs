//! Library preloaded into the ranks of an MPI job (`dcrun --mpi-time`). Measures the time between `MPI_Init` and
//! `MPI_Finalize` that is not spent waiting in MPI, and writes it to the rank's progress slot. Only the thread that
//! called `MPI_Init` is measured.

mod calls;
mod large_counts;

use dc_model::{Attempt, Rank};
use dc_spool::progress::{WorkClock, monotonic_ns};
use nix::time::{ClockId, clock_gettime};
use std::cell::Cell;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

/// A shorter time between two tests is that of a loop that waits.
const POLL_GAP_NS_MAX: u64 = 2000;

/// The state of the measured thread between two calls.
#[derive(Clone, Copy)]
struct OutsideMpi {
    worked_ns: u64,
    since_ns: u64,
    /// The thread's CPU time, if the last call was a test that found nothing.
    cpu_ns_after_poll: Option<u64>,
}

thread_local! {
    /// `None` in other threads, and inside a call.
    static OUTSIDE_MPI: Cell<Option<OutsideMpi>> = const { Cell::new(None) };
    static HAS_SEEN_WAIT: Cell<bool> = const { Cell::new(false) };
}

/// The clock that the starter reads while the rank runs. Only a job with `--rebalance` has one.
static WORK_CLOCK: OnceLock<WorkClock> = OnceLock::new();

/// A call of the real function. It returns its status, and whether it is a test that has found nothing.
trait MpiCall: FnOnce() -> (i32, bool) {}
impl<F: FnOnce() -> (i32, bool)> MpiCall for F {}

fn init(call: impl MpiCall) -> i32 {
    let (status, _) = call();
    let slot = progress_slot().filter(|_| std::env::var_os("DC_REBALANCE").is_some());
    if let Some(clock) = slot.and_then(|(path, rank, attempt)| WorkClock::open(&path, rank, attempt).ok()) {
        WORK_CLOCK.get_or_init(|| clock);
    }
    leave_mpi(0, false);
    status
}

fn waits(call: impl MpiCall) -> i32 {
    measure(false, call)
}

fn polls(call: impl MpiCall) -> i32 {
    measure(true, call)
}

fn measure(is_poll: bool, call: impl MpiCall) -> i32 {
    let Some(worked_ns) = enter_mpi(is_poll) else { return call().0 };
    HAS_SEEN_WAIT.set(true);
    let (status, found_nothing) = call();
    leave_mpi(worked_ns, found_nothing);
    status
}

fn finalize(call: impl MpiCall) -> i32 {
    // A rank that seems never to have waited may have done so unseen, as in another thread.
    let is_measured = HAS_SEEN_WAIT.get() || std::env::var("DC_NTASKS").is_ok_and(|it| it == "1");
    if let Some((ns, (path, rank, attempt))) = enter_mpi(false).filter(|_| is_measured).zip(progress_slot()) {
        // Without a slot the report says that the balance is unknown.
        let _ = dc_spool::progress::report_work_time(&path, rank, attempt, ns);
    }
    call().0
}

/// Returns the time outside MPI so far. A thread that has spun or slept between two tests has waited.
fn enter_mpi(is_poll: bool) -> Option<u64> {
    let OutsideMpi { worked_ns, since_ns, cpu_ns_after_poll } = OUTSIDE_MPI.take()?;
    let gap_ns = monotonic_ns().saturating_sub(since_ns);
    let has_waited =
        |before_ns: u64| gap_ns <= POLL_GAP_NS_MAX || 2 * thread_cpu_ns().saturating_sub(before_ns) < gap_ns;
    let worked_ns = worked_ns + if is_poll && cpu_ns_after_poll.is_some_and(has_waited) { 0 } else { gap_ns };
    WORK_CLOCK.get().iter().for_each(|clock| clock.stop(worked_ns));
    Some(worked_ns)
}

fn leave_mpi(worked_ns: u64, found_nothing: bool) {
    let (cpu_ns_after_poll, since_ns) = (found_nothing.then(thread_cpu_ns), monotonic_ns());
    WORK_CLOCK.get().filter(|_| !found_nothing).iter().for_each(|clock| clock.start(worked_ns, since_ns));
    OUTSIDE_MPI.set(Some(OutsideMpi { worked_ns, since_ns, cpu_ns_after_poll }));
}

fn thread_cpu_ns() -> u64 {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(0, |it| Duration::from(it).as_nanos() as u64)
}

fn progress_slot() -> Option<(PathBuf, Rank, Attempt)> {
    let number = |name| std::env::var(name).ok()?.parse().ok();
    Some((std::env::var_os("DC_PROGRESS")?.into(), Rank(number("DC_RANK")?), Attempt(number("DC_ATTEMPT")?)))
}
