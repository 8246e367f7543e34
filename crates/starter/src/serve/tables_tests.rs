//! Compares the code with the tables of docs/design/starter-states.md about a serving starter.

use super::lease;
use crate::control::connection;

const STATES_DOC: &str = include_str!("../../../../docs/design/starter-states.md");

fn documented_rows(head: &str) -> Vec<&'static str> {
    let (_, after) =
        STATES_DOC.split_once(&format!("| {head} | event | next | acts |\n")).expect("the table's head");
    let (_, rows) = after.split_once('\n').expect("the line below the head");
    rows.lines().take_while(|line| line.starts_with('|')).collect()
}

macro_rules! written {
    ($of:ident, $state:ident, $event:ident, $action:ident) => {{
        let mut lines = Vec::new();
        for state in $of::$state::ALL {
            for event in $of::$event::ALL {
                let (after, acts) = $of::transition(*state, *event);
                if after == *state && acts.is_empty() {
                    continue;
                }
                let acts: Vec<&str> = acts.iter().map(|act| act.word()).collect();
                let (state, event, after) = (state.word(), event.word(), after.word());
                lines.push(format!("| {state} | {event} | {after} | {} |", acts.join(", ")));
            }
        }
        let words = $of::$state::ALL.iter().map(|s| s.word());
        let words = words.chain($of::$event::ALL.iter().map(|e| e.word()));
        for word in words.chain($of::$action::ALL.iter().map(|a| a.word())) {
            assert!(STATES_DOC.contains(&format!("- **{word}**: ")), "{word} is not explained");
        }
        lines
    }};
}

#[test]
fn documented_lease_transitions_match_code() {
    assert_eq!(
        documented_rows("lease"),
        written!(lease, StarterLeaseState, StarterLeaseEvent, StarterLeaseAction),
        "the page on the left, the code on the right"
    );
}

#[test]
fn documented_control_transitions_match_code() {
    assert_eq!(
        documented_rows("control"),
        written!(connection, ControlLinkState, ControlLinkEvent, ControlLinkAction),
        "the page on the left, the code on the right"
    );
}

/// An expired lease kills all ranks, and only a new lease lets ranks run again.
#[test]
fn lease_expiry_kills_all_ranks() {
    use lease::{StarterLeaseAction, StarterLeaseEvent, StarterLeaseState};
    for state in [StarterLeaseState::Awaited, StarterLeaseState::Held] {
        assert_eq!(
            lease::transition(state, StarterLeaseEvent::RanOut),
            (StarterLeaseState::Over, &[StarterLeaseAction::KillAll, StarterLeaseAction::Stay][..])
        );
    }
}
