//! Translates scontrol's commands for nodes and partitions into requests.

use crate::commands::ctl::check_reason;
use crate::commands::orders::named_nodes;
use dc_cli::CliError;
use dc_model::cluster::control::{OperatorOrder, QueueState, RebootMode, RebootNextState, RebootOptions};
use dc_model::syntax::escape::escaped;

/// The settings of `scontrol update`, with keys in lower case.
pub struct UpdateSettings(pub Vec<(String, String)>);

impl UpdateSettings {
    pub fn parse(words: &[String]) -> Result<Self, CliError> {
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
    pub fn take(&mut self, keys: &[&str]) -> Option<String> {
        self.0.iter().position(|(key, _)| keys.contains(&key.as_str())).map(|at| self.0.remove(at).1)
    }
}

/// The order of `update PartitionName=NAME State=STATE`.
pub fn partition_order(name: String, mut settings: UpdateSettings) -> Result<OperatorOrder, CliError> {
    match settings.take(&["state"]).filter(|_| settings.0.is_empty()).as_deref().and_then(QueueState::parse) {
        Some(state) => Ok(OperatorOrder::SetQueueState { queues: vec![name], state }),
        None => Err(CliError::message(
            "a partition takes only State=UP, DOWN, DRAIN or INACTIVE; all else is set in dc.toml",
        )),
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

pub fn cancel_reboot_order(words: &[String]) -> Result<OperatorOrder, CliError> {
    Ok(OperatorOrder::CancelReboot { nodes: reboot_nodes(words)? })
}

/// The order of `reboot [ASAP] [nextstate=RESUME|DOWN] [reason=TEXT] NODES`. As in Slurm, no job moves, and all nodes
/// may be away at once.
pub fn reboot_order(words: &[String]) -> Result<OperatorOrder, CliError> {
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
