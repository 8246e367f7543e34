//! The states of a job, task or subtask that may hang. A test compares them with docs/design/silence-states.md.

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum SilenceState {
    #[default]
    Alive,
    /// The user knows of the silence.
    Silent,
    /// The nodes are taking stacks.
    Examined,
    /// A starter has the order to kill.
    Stalled,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SilenceEvent {
    Life,
    /// The silence is long enough to be told.
    Unusual,
    /// The silence has reached `--stall`.
    Stall,
    /// All nodes have sent their stacks.
    Stacks,
    /// The state has lasted so long that a message must have been lost.
    Timeout,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SilenceAct {
    Say,
    TakeBack,
    /// The change is most likely the kill itself. A starter that spares its ranks says so.
    Forget,
    TakeStacks,
    Restart,
}

pub(super) fn transition(state: SilenceState, event: SilenceEvent) -> (SilenceState, Option<SilenceAct>) {
    use SilenceState::{Alive, Examined, Silent, Stalled};
    match (state, event) {
        (Alive, SilenceEvent::Unusual) => (Silent, Some(SilenceAct::Say)),
        (Alive | Silent, SilenceEvent::Stall) => (Examined, Some(SilenceAct::TakeStacks)),
        (Silent | Examined, SilenceEvent::Life) => (Alive, Some(SilenceAct::TakeBack)),
        (Stalled, SilenceEvent::Life) => (Alive, Some(SilenceAct::Forget)),
        (Examined, SilenceEvent::Stacks | SilenceEvent::Timeout) => (Stalled, Some(SilenceAct::Restart)),
        (Stalled, SilenceEvent::Timeout) => (Examined, Some(SilenceAct::TakeStacks)),
        _ => (state, None),
    }
}

#[cfg(test)]
mod tests {
    use super::SilenceEvent::{Life, Stacks, Stall, Timeout, Unusual};
    use super::SilenceState::{Alive, Examined, Silent, Stalled};
    use super::*;

    #[test]
    fn documented_transitions_match_code() {
        let mut rows = Vec::new();
        for state in [Alive, Silent, Examined, Stalled] {
            for event in [Life, Unusual, Stall, Stacks, Timeout] {
                if let (next, Some(act)) = transition(state, event) {
                    rows.push(format!("|{state:?}|{event:?}|{next:?}|{act:?}|").to_lowercase());
                }
            }
        }
        let page = include_str!("../../../../docs/design/silence-states.md");
        let (_, table) = page.split_once("| state | event | next | act |\n").unwrap();
        let lines = table.lines().skip(1).take_while(|line| line.starts_with('|'));
        let documented: Vec<String> = lines.map(|line| line.replace(' ', "")).collect();
        assert_eq!(documented, rows);
    }
}
