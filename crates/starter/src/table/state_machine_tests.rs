//! Checks that the attempt state machine matches the table in docs/design/starter-states.md exactly.

use super::*;

const STATES_DOC: &str = include_str!("../../../../docs/design/starter-states.md");

/// The lines of the table, generated from the code.
fn generated_table_rows() -> Vec<String> {
    let mut lines = Vec::new();
    for state in AttemptState::ALL {
        for event in AttemptEvent::ALL {
            let (after, actions) = transition(*state, *event);
            if after == *state && actions.is_empty() {
                continue;
            }
            let actions: Vec<&str> = actions.iter().map(|action| action.word()).collect();
            lines.push(format!(
                "| {} | {} | {} | {} |",
                state.word(),
                event.word(),
                after.word(),
                actions.join(", ")
            ));
        }
    }
    lines
}

#[test]
fn documented_transitions_match_code() {
    let (_, after) = STATES_DOC.split_once("| state | event | next | acts |\n").expect("the table's head");
    let (_, rows) = after.split_once('\n').expect("the line below the head");
    let page: Vec<&str> = rows.lines().take_while(|line| line.starts_with('|')).collect();
    assert_eq!(page, generated_table_rows(), "the page on the left, the code on the right");
}

#[test]
fn docs_explain_every_state_event_and_action() {
    let words = AttemptState::ALL.iter().map(|s| s.word());
    let words = words
        .chain(AttemptEvent::ALL.iter().map(|e| e.word()))
        .chain(AttemptAction::ALL.iter().map(|a| a.word()));
    for word in words {
        assert!(STATES_DOC.contains(&format!("- **{word}**: ")), "{word} is not explained");
    }
}

#[test]
fn attempt_end_is_reported_exactly_once() {
    for state in AttemptState::ALL {
        for event in AttemptEvent::ALL {
            let (after, actions) = transition(*state, *event);
            let reported = actions.iter().filter(|action| **action == AttemptAction::ReportEnded).count();
            let ends = after == AttemptState::Over && *state != AttemptState::Over;
            assert_eq!(reported, usize::from(ends), "{} on {}", state.word(), event.word());
        }
    }
}

#[test]
fn process_group_is_killed_before_leader_is_reaped() {
    for state in AttemptState::ALL.iter().filter(|state| !state.has_leftovers()) {
        let (_, actions) = transition(*state, AttemptEvent::Exited);
        if let Some(clean_up) = actions.iter().position(|action| *action == AttemptAction::CleanUp) {
            assert_eq!(actions[..clean_up], [AttemptAction::KillGroup], "{}", state.word());
        }
    }
}
