//! The helper process that serves one exec session. Its standard input is the connection.

use super::{command, stacks};
use crate::items;
use crate::transfer::{UP_NS, accepted};
use dc_model::cluster::{FromData, ToData};
use dc_model::{Rank, SubtaskId, exit};
use dc_node_client::line::{Line, LineError};
use nix::unistd::Pid;
use std::collections::HashSet;
use std::ffi::OsString;
use std::os::fd::AsFd;
use std::process::ExitCode;

/// A process of a rank.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    pub rank: Rank,
    pub subtask: SubtaskId,
    pub pid: Pid,
}

fn member(word: OsString) -> Option<Member> {
    let mut numbers = word.to_str()?.split(':').map(|number| number.parse::<u32>().ok());
    let mut next = || numbers.next().flatten();
    Some(Member {
        rank: Rank(next()?),
        subtask: SubtaskId(next()?),
        pid: Pid::from_raw(next()?.try_into().ok()?),
    })
}

pub(crate) fn main(mut words: impl Iterator<Item = OsString>) -> ExitCode {
    let _ = nix::sys::prctl::set_name(c"dc-visit");
    let has_cores = words.next().is_some_and(|word| word == "true");
    // Subtasks of a gang may share a process.
    let mut seen = HashSet::new();
    let ranks: Vec<Member> = words.filter_map(member).filter(|member| seen.insert(member.pid)).collect();
    // The client notices an error by the end of the connection.
    ExitCode::from(serve(has_cores, &ranks).map_or(exit::DC_ERROR, |()| exit::OK))
}

fn serve(has_cores: bool, ranks: &[Member]) -> Result<(), LineError> {
    let socket = std::io::stdin().as_fd().try_clone_to_owned();
    let mut conn = accepted(socket.map_err(|error| LineError::Ended(error.to_string()))?.into())?;
    let mut line = Line::accepting(&mut conn, UP_NS)?;
    let last = match line.hear(UP_NS)? {
        FromData::Stacks { .. } => stacks::send(&mut line, ranks)?,
        FromData::Run { argv, .. } if has_cores => command::run(&mut line, &argv, ranks)?,
        FromData::Items { job, is_framed, deaths_max } => match items::listen(job) {
            Ok(listener) => return items::deal(conn, &listener, is_framed, deaths_max),
            Err(error) => ToData::No(format!("cannot listen for the job's workers: {error}")),
        },
        _ => ToData::No("no rank of the job runs there at the moment".to_owned()),
    };
    line.say(&last)?;
    // The client closes the connection when it has received everything.
    while line.hear::<FromData>(u64::MAX).is_ok() {}
    Ok(())
}
