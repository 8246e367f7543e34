//! Takes the backtraces of the ranks on this node, and of the processes that they have started.

use super::debugger::{StackDebugger, ThreadStack};
use super::helper::SessionTargetProcess;
use dc_host::process::children;
use dc_model::cluster::DataReply;
use dc_model::cluster::data::ThreadBacktrace;
use dc_node_client::blocking::{BlockingConn, BlockingConnError};
use nix::unistd::{Pid, getpgid, getppid};
use std::collections::{BTreeSet, HashMap};
use std::fs::read_to_string;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

/// Maximum number of debuggers that run at the same time; fewer if there are fewer cores.
const DEBUGGERS_MAX: usize = 8;
/// How many times in a row a process must be found in an uninterruptible wait to count as stuck. No debugger is
/// attached to it then, as it would hang too.
const STUCK_CHECK_COUNT: usize = 10;
const STUCK_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Sends the backtraces of all ranks and their descendants to the client, and returns the final reply for the caller to
/// send.
pub(super) fn send_backtraces(
    line: &mut BlockingConn<'_>,
    ranks: &[SessionTargetProcess],
) -> Result<DataReply, BlockingConnError> {
    let debugger = StackDebugger::find();
    let members = with_descendants(ranks);
    let next = AtomicUsize::new(0);
    let cores = match std::thread::available_parallelism() {
        Ok(cores) => usize::from(cores),
        Err(_) => 1,
    };
    // If the client disconnects, running debuggers may finish: a killed one could leave its process stopped.
    std::thread::scope(|scope| {
        let (sender, received) = channel();
        for sender in std::iter::repeat_n(sender, cores.min(DEBUGGERS_MAX)) {
            let members = &members;
            let next = &next;
            let debugger = debugger.as_ref();
            let work = move || {
                while let Some(member) = members.get(next.fetch_add(1, Ordering::Relaxed))
                    && sender.send(backtraces(debugger, *member)).is_ok()
                {}
            };
            if let Err(error) = std::thread::Builder::new().spawn_scoped(scope, work) {
                return Ok(DataReply::Refused(format!("cannot start a thread: {error}")));
            }
        }
        loop {
            match received.recv_timeout(Duration::from_secs(1)) {
                Ok(found) => found.into_iter().try_for_each(|one| line.send(&DataReply::Backtrace(one)))?,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) if debugger.is_none() => {
                    return Ok(DataReply::Refused(
                        "neither eu-stack nor gdb is installed: install elfutils".to_owned(),
                    ));
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(DataReply::Done),
            }
            line.poll([], 0)?;
            line.try_receive::<dc_model::cluster::DataRequest>()?;
        }
    })
}

/// Adds the descendants of the ranks, and orphans that are still in a rank's process group.
fn with_descendants(ranks: &[SessionTargetProcess]) -> Vec<SessionTargetProcess> {
    let mut owners: HashMap<Pid, SessionTargetProcess> = ranks.iter().map(|rank| (rank.pid, *rank)).collect();
    let mut members = Vec::new();
    for pid in children::descendants(getppid()) {
        let relatives = [Some(pid), children::parent_of(pid), getpgid(Some(pid)).ok()];
        if let Some(owner) = relatives.into_iter().find_map(|relatives| owners.get(&relatives?).copied()) {
            owners.insert(pid, owner);
            members.push(SessionTargetProcess { pid, ..owner });
        }
    }
    members
}

fn process_state(pid: Pid) -> Option<char> {
    let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.chars().next()
}

fn is_stuck(pid: Pid) -> bool {
    (0..STUCK_CHECK_COUNT).all(|look| {
        std::thread::sleep(if look == 0 { Duration::ZERO } else { STUCK_CHECK_INTERVAL });
        process_state(pid) == Some('D')
    })
}

/// Returns one backtrace for each distinct stack of the process; none if it has ended.
fn backtraces(
    debugger: Option<&StackDebugger>,
    SessionTargetProcess { rank, subtask, pid }: SessionTargetProcess,
) -> Vec<ThreadBacktrace> {
    let Ok(name) = std::fs::read(format!("/proc/{pid}/comm")) else { return Vec::new() };
    let program = String::from_utf8_lossy(&name).trim_end().to_owned();
    let mut python_threads = Vec::new();
    let threads = if is_stuck(pid) {
        let place = read_to_string(format!("/proc/{pid}/wchan")).ok().filter(|place| place.len() > 1);
        let frame = format!("[uninterruptible wait in {}]", place.as_deref().unwrap_or("the kernel"));
        Ok(vec![ThreadStack { id: pid.as_raw(), frames: vec![frame] }])
    } else {
        python_threads = super::python::thread_stacks(pid);
        match debugger {
            Some(debugger) => debugger.thread_stacks(pid),
            None => Ok(Vec::new()),
        }
    };
    let (stacks, error) = match threads {
        Ok(threads) => {
            (threads.into_iter().map(|it| (it.id == pid.as_raw(), it.frames)).collect(), String::new())
        }
        Err(_) if matches!(process_state(pid), None | Some('Z' | 'X')) => return Vec::new(),
        Err(error) => (BTreeSet::from([(true, Vec::new())]), explain_attach_error(pid, error)),
    };
    let backtrace = |(is_main, frames)| {
        let pid = pid.as_raw().cast_unsigned();
        let program = program.clone();
        let error = error.clone();
        ThreadBacktrace { rank, subtask, pid, program, is_main, frames, error }
    };
    let mut found: Vec<ThreadBacktrace> = stacks.into_iter().map(backtrace).collect();
    for thread in python_threads {
        found.push(ThreadBacktrace {
            rank,
            subtask,
            pid: pid.as_raw().cast_unsigned(),
            program: format!("{program} (Python)"),
            is_main: thread.id == pid.as_raw(),
            frames: thread.frames,
            error: String::new(),
        });
    }
    found
}

/// Replaces the debugger's message about a refused attach by its cause.
fn explain_attach_error(pid: Pid, error: String) -> String {
    if !error.contains("not permitted") {
        return error;
    }
    let status = read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:"));
    if let Some(tracer) = tracer
        && tracer.trim() != "0"
    {
        return "another debugger is attached".to_owned();
    }
    match read_to_string("/proc/sys/kernel/yama/ptrace_scope").unwrap_or_default().trim() {
        "1" => "kernel.yama.ptrace_scope is 1, which allows only a rank's first process: start the program \
                with exec, or have it set to 0"
            .to_owned(),
        scope @ ("2" | "3") => {
            format!("kernel.yama.ptrace_scope is {scope}, which forbids debuggers: have it set to 1")
        }
        _ => error,
    }
}
