//! `dcctl stacks`: asks all nodes of a job for backtraces at the same time, and prints them as one tree.

use super::super::{Failed, NOT_ALL, Said, SchedArgs};
use super::tree::{self, Tree};
use super::{Job, Site, find};
use dc_model::cluster::data::Backtrace;
use dc_model::cluster::{FromData, ToData};
use dc_model::codec::DecodeError;
use dc_node_client::line::LineError;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

/// The maximum number of nodes queried at the same time.
const NODES_MAX: usize = 128;

pub fn run(sched: &SchedArgs, said: &mut Said<'_>, job: Option<OsString>) -> Result<u8, Failed> {
    let jobs = job.map_or_else(|| find::started_here(sched), |word| find::named(sched, &word))?;
    let mut status = 0;
    for (index, job) in jobs.iter().enumerate() {
        let (tree, errors) = collect(job);
        if !tree.is_empty() {
            said.text(if index > 0 { "\n" } else { "" })?;
            tree.lines(&job.title).iter().try_for_each(|line| said.line(line))?;
        } else if errors.is_empty() {
            said.complain(&format!("{} has no running ranks at the moment", job.title))?;
        }
        for (why, hosts) in &errors {
            said.complain(&format!("{} on {}: {why}", job.title, tree::hosts(hosts.iter().copied())))?;
        }
        if tree.is_empty() || tree.has_errors || !errors.is_empty() {
            status = NOT_ALL;
        }
    }
    Ok(status)
}

/// Returns the merged backtraces, and the hosts that failed, grouped by error message.
fn collect(job: &Job) -> (Tree<'_>, BTreeMap<String, Vec<&str>>) {
    let (found, next) = (Mutex::new((Tree::default(), BTreeMap::<_, Vec<_>>::new())), AtomicUsize::new(0));
    let lock = || found.lock().unwrap_or_else(PoisonError::into_inner);
    let work = || {
        while let Some(site) = job.sites.get(next.fetch_add(1, Ordering::Relaxed)) {
            if let Err(why) = ask(job, site, |backtrace| lock().0.add(&site.name, backtrace)) {
                lock().1.entry(why).or_default().push(&*site.name);
            }
        }
    };
    std::thread::scope(|scope| {
        // A failed spawn is ignored: with fewer threads it only takes longer.
        for _ in 1..job.sites.len().min(NODES_MAX) {
            let _ = std::thread::Builder::new().spawn_scoped(scope, work);
        }
        work();
    });
    found.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn ask(job: &Job, site: &Site, mut take: impl FnMut(Backtrace)) -> Result<(), String> {
    site.visit(job.uuid, false, |line| {
        line.say(&FromData::Stacks { job: job.uuid })?;
        loop {
            match line.hear(u64::MAX)? {
                ToData::Backtrace(mut backtrace) => {
                    if let Some(tasks) = &job.tasks {
                        let Some(index) = tasks.get(&backtrace.subtask) else { continue };
                        backtrace.subtask.0 = *index;
                    }
                    take(backtrace);
                }
                ToData::Done => return Ok(()),
                ToData::No(why) => return Err(LineError::Refused(why)),
                _ => return Err(DecodeError::Impossible("answer").into()),
            }
        }
    })
}
