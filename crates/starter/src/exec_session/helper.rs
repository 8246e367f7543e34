//! The helper process that serves one exec session. Its standard input is the connection, and its standard output
//! the listener of the job's forwarded display, if there is one.

use super::x11::InheritedDisplay;
use super::{command, stacks};
use crate::items;
use crate::transfer::{CONNECT_TIMEOUT_NS, server_connection};
use dc_model::cluster::{DataReply, DataRequest};
use dc_model::{Rank, SubtaskId, exit};
use dc_node_client::blocking::{BlockingConn, BlockingConnError};
use nix::unistd::Pid;
use std::collections::HashSet;
use std::ffi::OsString;
use std::os::fd::AsFd;
use std::process::ExitCode;

/// A process of a rank.
#[derive(Clone, Copy, Debug)]
pub(super) struct SessionTargetProcess {
    pub rank: Rank,
    pub subtask: SubtaskId,
    pub pid: Pid,
}

fn parse_target_process(word: OsString) -> Option<SessionTargetProcess> {
    let mut numbers = word.to_str()?.split(':').map(|number| number.parse::<u32>().ok());
    let mut next = || numbers.next().flatten();
    Some(SessionTargetProcess {
        rank: Rank(next()?),
        subtask: SubtaskId(next()?),
        pid: Pid::from_raw(next()?.try_into().ok()?),
    })
}

pub(crate) fn main(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let _ = nix::sys::prctl::set_name(c"dc-visit");
    let has_cores = args.next().unwrap_or_default() == "true";
    // Subtasks of a gang may share a process.
    let mut seen = HashSet::new();
    let ranks: Vec<SessionTargetProcess> =
        args.filter_map(parse_target_process).filter(|member| seen.insert(member.pid)).collect();
    // The client notices an error by the end of the connection.
    ExitCode::from(if serve_exec_session(has_cores, &ranks).is_ok() { exit::OK } else { exit::DC_ERROR })
}

fn serve_exec_session(has_cores: bool, ranks: &[SessionTargetProcess]) -> Result<(), BlockingConnError> {
    let socket = std::io::stdin().as_fd().try_clone_to_owned();
    let mut conn =
        server_connection(socket.map_err(|error| BlockingConnError::Ended(error.to_string()))?.into())?;
    let mut line = BlockingConn::accepting(&mut conn, CONNECT_TIMEOUT_NS)?;
    let last = match line.receive(CONNECT_TIMEOUT_NS)? {
        DataRequest::Stacks { .. } => stacks::send_backtraces(&mut line, ranks)?,
        DataRequest::Run { argv, .. } if has_cores => command::run_overlap_command(&mut line, &argv, ranks)?,
        DataRequest::Items { is_framed, deaths_max, .. } => match items::listen_for_supervisors() {
            Ok(listener) => return items::run_node_dispatcher(conn, &listener, is_framed, deaths_max),
            Err(error) => DataReply::Refused(format!("cannot listen for the job's workers: {error}")),
        },
        DataRequest::X11 { .. } => match InheritedDisplay::find() {
            Some(display) => return display.forward(conn),
            None => DataReply::Refused("the step has no display there".to_owned()),
        },
        _ => DataReply::Refused("no rank of the job runs there at the moment".to_owned()),
    };
    line.send(&last)?;
    // The client closes the connection when it has received everything.
    while line.receive::<DataRequest>(u64::MAX).is_ok() {}
    Ok(())
}
