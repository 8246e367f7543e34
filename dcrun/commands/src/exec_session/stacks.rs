//! `dcctl stacks`: asks all nodes of a job for backtraces at the same time, and prints them as one tree.

use super::super::{CliError, CommandPrinter, EXIT_PARTIAL_FAILURE, SchedulerArgs};
use super::{ExecTargetHost, ExecTargetJob, find};
use dc_job::silence::backtrace_tree::{self, BacktraceTree};
use dc_model::cluster::data::ThreadBacktrace;
use dc_model::cluster::{DataReply, DataRequest};
use dc_model::codec::DecodeError;
use dc_node_client::blocking::BlockingConnError;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

/// The maximum number of nodes that are asked for backtraces at the same time.
const PARALLEL_NODES_MAX: usize = 128;

pub(crate) fn run(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    job: Option<OsString>,
) -> Result<u8, CliError> {
    let jobs = match job {
        Some(word) => find::find_named_jobs(sched, &word)?,
        None => find::find_jobs_started_here(sched)?,
    };
    let mut status = 0;
    for (index, job) in jobs.iter().enumerate() {
        let (tree, errors) = collect_backtraces(job);
        if !tree.is_empty() {
            printer.print_raw(if index > 0 { "\n" } else { "" })?;
            tree.render_lines(&job.title).iter().try_for_each(|line| printer.print_line(line))?;
        } else if errors.is_empty() {
            printer.print_error(&format!("{} has no running ranks at the moment", job.title))?;
        }
        for (why, hosts) in &errors {
            printer.print_error(&format!(
                "{} on {}: {why}",
                job.title,
                backtrace_tree::format_hosts(hosts.iter().copied())
            ))?;
        }
        if tree.is_empty() || tree.has_errors || !errors.is_empty() {
            status = EXIT_PARTIAL_FAILURE;
        }
    }
    Ok(status)
}

/// Returns the merged backtraces, and the hosts that failed, grouped by error message.
fn collect_backtraces(job: &ExecTargetJob) -> (BacktraceTree<'_>, BTreeMap<String, Vec<&str>>) {
    let (found, next) =
        (Mutex::new((BacktraceTree::default(), BTreeMap::<_, Vec<_>>::new())), AtomicUsize::new(0));
    let lock = || found.lock().unwrap_or_else(PoisonError::into_inner);
    let work = || {
        while let Some(host) = job.hosts.get(next.fetch_add(1, Ordering::Relaxed)) {
            if let Err(why) =
                fetch_backtraces(job, host, |backtrace| lock().0.add_backtrace(&host.name, backtrace))
            {
                lock().1.entry(why).or_default().push(&*host.name);
            }
        }
    };
    std::thread::scope(|scope| {
        // A failed spawn is ignored: with fewer threads it only takes longer.
        for _ in 1..job.hosts.len().min(PARALLEL_NODES_MAX) {
            let _ = std::thread::Builder::new().spawn_scoped(scope, work);
        }
        work();
    });
    found.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn fetch_backtraces(
    job: &ExecTargetJob,
    host: &ExecTargetHost,
    mut take: impl FnMut(ThreadBacktrace),
) -> Result<(), String> {
    host.with_session(job.uuid, false, |line| {
        line.send(&DataRequest::Stacks { job: job.uuid })?;
        loop {
            match line.receive(u64::MAX)? {
                DataReply::Backtrace(mut backtrace) => {
                    if let Some(tasks) = &job.tasks {
                        let Some(index) = tasks.get(&backtrace.subtask) else { continue };
                        backtrace.subtask.0 = *index;
                    }
                    take(backtrace);
                }
                DataReply::Done => return Ok(()),
                DataReply::Refused(why) => return Err(BlockingConnError::Refused(why)),
                _ => return Err(DecodeError::Invalid("answer").into()),
            }
        }
    })
}
