//! Translates scontrol's commands for nodes and partitions into requests.

use super::scontrol::expand_keyword;
use dc_cli::CliError;
use dc_client::SchedulerConnection;
use dc_model::cluster::control::{OperatorOrder, QueueState, RebootMode, RebootNextState, RebootOptions};
use dc_model::cluster::{NodeRow, NodeState};
use dc_model::syntax::escape::escaped;
use dcrun_commands::ctl::check_reason;
use dcrun_commands::orders::named_nodes;

/// The settings of `scontrol update`, with keys in lower case.
pub(crate) struct UpdateSettings(pub Vec<(String, String)>);

impl UpdateSettings {
    pub(crate) fn parse(words: &[String]) -> Result<Self, CliError> {
        let (mut settings, mut words) = (Vec::new(), words.iter());
        while let Some(word) = words.next() {
            // `update job 12 …` is read as `job=12`.
            let pair = word.split_once('=').or_else(|| Some((word.as_str(), words.next()?.as_str())));
            let (key, value) =
                pair.ok_or_else(|| CliError::message(format!("Invalid input: {}", escaped(word))))?;
            settings.push(match key.strip_suffix(['+', '-']) {
                Some(bare) => (bare.to_lowercase(), format!("{}{value}", &key[bare.len()..])),
                None => (key.to_lowercase(), value.to_owned()),
            });
        }
        Ok(Self(settings))
    }

    /// Removes the first setting with one of these keys, and returns its value.
    pub(crate) fn take(&mut self, keys: &[&str]) -> Option<String> {
        self.0.iter().position(|(key, _)| keys.contains(&key.as_str())).map(|at| self.0.remove(at).1)
    }
}

/// The order of `update PartitionName=NAME State=STATE`.
pub(crate) fn partition_order(name: String, mut settings: UpdateSettings) -> Result<OperatorOrder, CliError> {
    match settings.take(&["state"]).filter(|_| settings.0.is_empty()).as_deref().and_then(QueueState::parse) {
        Some(state) => Ok(OperatorOrder::SetQueueState { queues: vec![name], state }),
        None => Err(CliError::message(
            "a partition takes only State=UP, DOWN, DRAIN or INACTIVE; all else is set in dc.toml",
        )),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NodeUpdate {
    Drain,
    Down,
    Resume,
    Power { is_on: bool },
    ChangeReason,
}

/// What `update NodeName=NODES` asks for, and its reason.
pub(crate) fn node_update(mut settings: UpdateSettings) -> Result<(NodeUpdate, String), CliError> {
    const STATES: [&str; 9] =
        ["drain", "fail", "down", "resume", "undrain", "idle", "power_up", "power_down", "power_down_asap"];
    let (state, reason) = (settings.take(&["state"]), settings.take(&["reason"]));
    let update = match state.map(|state| expand_keyword(&state, &STATES)) {
        _ if !settings.0.is_empty() => None,
        None => reason.as_ref().map(|_| NodeUpdate::ChangeReason),
        Some(state) => state.map(|state| match state {
            "drain" | "fail" => NodeUpdate::Drain,
            "down" => NodeUpdate::Down,
            "resume" | "undrain" | "idle" => NodeUpdate::Resume,
            _ => NodeUpdate::Power { is_on: state == "power_up" },
        }),
    };
    let wanted = "a node takes only Reason=TEXT, and State=DRAIN, DOWN, RESUME, POWER_UP or POWER_DOWN";
    Ok((update.ok_or_else(|| CliError::message(wanted))?, check_reason(reason.unwrap_or_default())?))
}

/// The nodes of `update NodeName=LIST`, which may be `ALL`.
pub(crate) fn nodes_to_update(
    connection: &mut SchedulerConnection,
    list: &str,
    update: NodeUpdate,
) -> Result<Vec<String>, CliError> {
    let is_all = list.eq_ignore_ascii_case("all");
    let mut rows =
        if is_all || update == NodeUpdate::ChangeReason { connection.listed_nodes()? } else { Vec::new() };
    // The nodes that Slurm may lend have no number.
    rows.retain(|row| row.number != 0);
    let names = match is_all {
        true => rows.iter().map(|row| row.name.clone()).collect(),
        false => named_nodes(&[list.to_owned()])?,
    };
    let has_reason = |row: &NodeRow| {
        matches!(row.state, NodeState::Draining | NodeState::Drained | NodeState::Down)
            && !row.is_reboot_pending
    };
    match rows
        .iter()
        .find(|row| update == NodeUpdate::ChangeReason && names.contains(&row.name) && !has_reason(row))
    {
        Some(row) => Err(CliError::message(format!("{} is not drained: add State=DRAIN", row.name))),
        None => Ok(names),
    }
}

/// The nodes of `reboot` or `cancel_reboot`; none for `ALL`.
fn reboot_nodes(lists: &[String]) -> Result<Vec<String>, CliError> {
    match lists {
        [] => Err(CliError::message("Missing node list. Specify ALL|<NodeList>")),
        [all] if all.eq_ignore_ascii_case("all") => Ok(Vec::new()),
        _ => named_nodes(lists),
    }
}

pub(crate) fn cancel_reboot_order(words: &[String]) -> Result<OperatorOrder, CliError> {
    Ok(OperatorOrder::CancelReboot { nodes: reboot_nodes(words)? })
}

/// The order of `reboot [ASAP] [nextstate=RESUME|DOWN] [reason=TEXT] NODES`. As in Slurm, no job moves, and all nodes
/// may be away at once.
pub(crate) fn reboot_order(words: &[String]) -> Result<OperatorOrder, CliError> {
    let mut options =
        RebootOptions { mode: RebootMode::WhenIdle, at_once: u32::MAX, ..RebootOptions::default() };
    let mut lists = Vec::new();
    for word in words {
        match word.split_once('=').map(|(key, value)| (key.to_lowercase(), value)) {
            None if word.eq_ignore_ascii_case("asap") => options.mode = RebootMode::Drain,
            None => lists.push(word.clone()),
            Some((key, value)) if key == "reason" => options.reason = check_reason(value.to_owned())?,
            Some((key, value)) if key == "nextstate" && value.eq_ignore_ascii_case("resume") => {
                options.next_state = RebootNextState::Resume
            }
            Some((key, value)) if key == "nextstate" && value.eq_ignore_ascii_case("down") => {
                options.next_state = RebootNextState::Down
            }
            Some(_) => {
                let word = escaped(word);
                return Err(CliError::message(format!(
                    "{word}: reboot takes ASAP, nextstate=RESUME or DOWN, and reason=TEXT"
                )));
            }
        }
    }
    Ok(OperatorOrder::Reboot { nodes: reboot_nodes(&lists)?, options })
}
