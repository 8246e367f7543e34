//! Parses the states by which the commands select jobs, subtasks and nodes. Each takes dc's names and Slurm's.

use super::CliError;
use dc_client::{JobState, SubtaskState};
use dc_model::cluster::NodeState;
use dc_sys::files::escaped;
use std::collections::BTreeSet;

/// The states of one kind of row.
pub(crate) struct StateNames {
    kind: &'static str,
    pub own: Vec<&'static str>,
    /// Other names, each with a state that it selects.
    others: &'static [(&'static [&'static str], &'static str)],
}

impl StateNames {
    pub(crate) fn of_jobs() -> Self {
        let others: &[(&[&str], &str)] = &[
            (&["pd", "pending"], "waiting"),
            (&["r"], "running"),
            (&["s"], "suspended"),
            (&["cg", "completing"], "stopping"),
            (&["cg", "completing"], "merging"),
            (&["cd", "done"], "completed"),
            (&["f"], "failed"),
            (&["ca", "canceled"], "cancelled"),
            (&["to"], "timeout"),
            (&["oom", "f", "failed"], "out-of-memory"),
            (&["nf", "node-fail", "f", "failed"], "node-failed"),
            (&["pr", "f", "failed"], "preempted"),
        ];
        Self { kind: "job", own: JobState::all().map(JobState::word).collect(), others }
    }

    pub(crate) fn of_subtasks() -> Self {
        let others: &[(&[&str], &str)] = &[
            (&["pd", "pending", "waiting"], "split"),
            (&["r", "running"], "computing"),
            (&["cd", "done"], "completed"),
            (&["f"], "failed"),
        ];
        Self { kind: "subtask", own: SubtaskState::ALL.map(SubtaskState::word).into(), others }
    }

    pub(crate) fn of_nodes() -> Self {
        let others: &[(&[&str], &str)] = &[
            (&["drain", "drng"], "draining"),
            (&["drain"], "drained"),
            (&["reboot", "boot"], "rebooting"),
            (&["no-respond"], "suspect"),
            (&["down", "no-respond"], "lost"),
        ];
        Self { kind: "node", own: NodeState::ALL.map(NodeState::as_str).into(), others }
    }

    /// Parses a comma-separated list, in any case, into dc's names.
    pub(crate) fn parse(&self, given: &str) -> Result<BTreeSet<String>, CliError> {
        let mut found = BTreeSet::new();
        for word in given.split(',').filter(|word| !word.is_empty()) {
            let name = word.to_ascii_lowercase().replace('_', "-");
            let own = self.own.iter().filter(|state| name == "all" || **state == name);
            let others =
                self.others.iter().filter(|(names, _)| names.contains(&&*name)).map(|(_, state)| state);
            let states: Vec<_> = own.chain(others).map(|state| (*state).to_owned()).collect();
            if states.is_empty() {
                let (kind, own) = (self.kind, self.own.join(", "));
                return Err(CliError::message(format!(
                    "{} is not a {kind} state; there are: {own}",
                    escaped(word)
                )));
            }
            found.extend(states);
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_are_known_by_dcs_names_and_slurms() {
        let parsed = |names: StateNames, given| Vec::from_iter(names.parse(given).unwrap()).join(" ");
        assert_eq!(
            parsed(StateNames::of_jobs(), "PD,OUT_OF_MEMORY,Running"),
            "out-of-memory running waiting"
        );
        assert_eq!(parsed(StateNames::of_jobs(), "F"), "failed node-failed out-of-memory preempted");
        assert_eq!(parsed(StateNames::of_subtasks(), "running,waiting"), "computing split");
        assert_eq!(parsed(StateNames::of_nodes(), "drain,DOWN"), "down drained draining lost");
        for names in [StateNames::of_jobs(), StateNames::of_subtasks(), StateNames::of_nodes()] {
            assert_eq!(names.parse("ALL").unwrap().len(), names.own.len());
            assert!(names.others.iter().all(|(_, state)| names.own.contains(state)));
            assert!(names.parse("broken").unwrap_err().to_string().starts_with("broken is not a "));
        }
    }
}
