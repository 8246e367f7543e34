//! Decodes orders from dcsched to a starter: all frames are checked before any is used, and only message
//! kinds that a scheduler may send are passed on. Connection setup messages are dcd's own.

use dc_model::codec::DecodeError;
use dc_model::wire::{
    AttemptLaunch, FileFootprint, FrameBuffer, KILL_IF_NOTHING_WRITTEN, StarterHello, ToStarter,
};
use dc_model::wire::{EndReport, FromStarter};
use dc_model::{Attempt, CpuSet, LaunchStage, Outcome, SubtaskId};
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;

/// Why dcsched's order for a starter is invalid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum StarterOrderError {
    #[error("an order for a starter that {0}")]
    Unreadable(#[from] DecodeError),
    /// Incomplete frame at the end.
    #[error("an order for a starter that is truncated")]
    Partial,
    #[error("an order for a starter that only its own node may give")]
    NotAllowed,
}

/// Decodes the frames that dcsched sent for a starter into orders.
pub fn decode_orders(frames: &[u8]) -> Result<Vec<ToStarter>, StarterOrderError> {
    let mut buffer = FrameBuffer::default();
    buffer.push(frames);
    let mut orders = Vec::new();
    while let Some((kind, body)) = buffer.next_frame()? {
        match ToStarter::decode(kind, body)? {
            order @ (ToStarter::Launch(_)
            | ToStarter::Gang(_)
            | ToStarter::Stop { .. }
            | ToStarter::Dismiss { .. }
            | ToStarter::Nodes { .. }
            | ToStarter::FenceComplete(_)
            | ToStarter::FenceWanted(_)
            | ToStarter::FenceTooLarge(_)
            | ToStarter::Signal { .. }
            | ToStarter::StderrNotice { .. }
            | ToStarter::Save { .. }
            | ToStarter::TimeLimit { .. }
            | ToStarter::Suspend { .. }
            | ToStarter::Task(_)
            | ToStarter::ReadOutputClock(_)
            | ToStarter::OutputSince { .. }
            | ToStarter::Silence { .. }
            | ToStarter::KillAll) => orders.push(order),
            _ => return Err(StarterOrderError::NotAllowed),
        }
    }
    if buffer.has_partial_frame() { Err(StarterOrderError::Partial) } else { Ok(orders) }
}

/// The stops among `orders` whose launch is among them too. A starter that gets these first does not begin an attempt that
/// was cancelled while this node hung, and so does not truncate output files that a later job has written.
pub fn stops_of_unsent_launches(orders: &[ToStarter]) -> Vec<ToStarter> {
    let mut stops = Vec::new();
    if !orders.iter().any(|order| matches!(order, ToStarter::Stop { .. })) {
        return stops;
    }
    let mut launched = BTreeSet::new();
    for order in orders {
        match order {
            ToStarter::Launch(launch) => _ = launched.insert((launch.subtask, launch.attempt)),
            ToStarter::Gang(gang) => {
                launched.extend(gang.ranks.iter().flatten().map(|launch| (launch.subtask, launch.attempt)))
            }
            ToStarter::Stop { subtask, attempt, .. } if launched.remove(&(*subtask, *attempt)) => {
                stops.push(order.clone())
            }
            _ => {}
        }
    }
    stops
}

/// Removes the launches that are to stop from orders that wait for a starter, which a bad disk may keep from ever
/// starting. Returns the reports of their ends. A gang is withdrawn as a whole.
pub fn withdraw_stopped_launches(orders: &mut Vec<ToStarter>) -> Vec<FromStarter> {
    let mut signals = BTreeMap::new();
    for stop in stops_of_unsent_launches(orders) {
        if let ToStarter::Stop { subtask, attempt, signal } = stop
            && signal != KILL_IF_NOTHING_WRITTEN
        {
            signals.insert((subtask, attempt), signal);
        }
    }
    let mut ends = Vec::new();
    if signals.is_empty() {
        return ends;
    }
    orders.retain(|order| {
        let key = |launch: &AttemptLaunch| (launch.subtask, launch.attempt);
        let attempts = match order {
            ToStarter::Launch(launch) => vec![key(launch)],
            ToStarter::Gang(gang) => gang.ranks.iter().flatten().map(key).collect(),
            ToStarter::Stop { subtask, attempt, .. } => return !signals.contains_key(&(*subtask, *attempt)),
            _ => return true,
        };
        let Some(&signal) = attempts.iter().find_map(|attempt| signals.get(attempt)) else { return true };
        for attempt in attempts {
            let mut end = end_report(attempt, Outcome::Signalled(signal), true);
            if let FromStarter::Ended(EndReport { ran_ns, usage, .. }) = &mut end {
                *ran_ns = 0;
                usage.footprint = FileFootprint::NoFiles;
            }
            ends.push(end);
        }
        false
    });
    ends
}

/// The first launch in an order that names CPUs which ranks may not use on this node.
pub fn launch_outside_cpus<'a>(order: &'a ToStarter, allowed: &'a CpuSet) -> Option<&'a AttemptLaunch> {
    let is_outside = |launch: &&AttemptLaunch| launch.cpus.iter().any(|cpu| !allowed.contains(cpu));
    match order {
        ToStarter::Launch(launch) => Some(&**launch).filter(is_outside),
        ToStarter::Gang(gang) => gang.ranks.iter().flatten().find(is_outside),
        _ => None,
    }
}

/// The report of an attempt's end that dcd makes in the place of the starter.
pub fn end_report((subtask, attempt): (SubtaskId, Attempt), outcome: Outcome, stopped: bool) -> FromStarter {
    FromStarter::Ended(EndReport {
        subtask,
        attempt,
        outcome,
        // A script that was stopped without having run counts as never started.
        ran_ns: stopped.into(),
        stopped,
        checkpoint: None,
        progress_cells: 0,
        result: None,
        oom_seen: false,
        usage: Default::default(),
    })
}

/// Builds the attempt-end reports for launches that dcd refuses. They read as if the system had refused to bind the
/// ranks to their CPUs.
pub fn refusal_reports(order: &ToStarter) -> Vec<FromStarter> {
    let outcome = Outcome::NotLaunched { stage: LaunchStage::Affinity, errno: nix::libc::EINVAL };
    let refusal = |launch: &AttemptLaunch| end_report((launch.subtask, launch.attempt), outcome, false);
    match order {
        ToStarter::Launch(launch) => vec![refusal(launch)],
        ToStarter::Gang(gang) => gang.ranks.iter().flatten().map(refusal).collect(),
        _ => Vec::new(),
    }
}

/// Decodes the `Hello` message that dcsched sent for a job's starter; it must fill the whole frame.
pub fn decode_hello(frame: &[u8]) -> Result<Box<StarterHello>, DecodeError> {
    let mut buffer = FrameBuffer::default();
    buffer.push(frame);
    let hello = match buffer.next_frame()? {
        Some((kind, body)) => ToStarter::decode(kind, body)?,
        None => return Err(DecodeError::Truncated),
    };
    match hello {
        ToStarter::Hello(hello) if !buffer.has_partial_frame() => Ok(hello),
        _ => Err(DecodeError::Unknown("first message")),
    }
}
