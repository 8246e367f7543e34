//! Handles events of the output thread: ranks that request stdin, and missing output.

use super::backend::Remote;
use dc_client::output::{Missing, Told};
use dc_host::draw::amount::counted;
use dc_model::wire::{InputThen, ToStarter};

/// The reason is printed for at most this many nodes; the others are only named.
const REASONS_MAX: usize = 4;

impl Remote {
    pub(super) fn on_streams(&mut self, told: Told) {
        match told {
            Told::Wants { node, subtask, attempt, at, room } => {
                let runs = self.front.job.running(subtask).is_none_or(|(lane, _)| lane.attempt == attempt);
                match self.front.input.as_mut() {
                    _ if !runs => {}
                    Some(input) => {
                        self.takers.insert(subtask, node);
                        input.on_want(subtask, attempt, at, room);
                    }
                    // The dcrun that had the input is gone.
                    None => {
                        let then = if at == 0 { InputThen::End } else { InputThen::Lost };
                        let none = ToStarter::Input { subtask, attempt, at, bytes: Vec::new(), then };
                        self.streams.send(node, &none);
                    }
                }
            }
            Told::Unreached(node, why) => self.front.say_if_not_quiet(format!(
                "cannot fetch the output of {node}: {why}; the node keeps it, retrying"
            )),
            Told::Waits(nodes) => {
                self.has_told_waits = true;
                let (told, others) = nodes.split_at(nodes.len().min(REASONS_MAX));
                let more =
                    if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
                let nodes = told.join(", ") + &more;
                self.front.say_if_not_quiet(format!(
                    "the job has ended; waits for the rest of the output of {nodes} (Ctrl-C ends that)"
                ));
            }
            Told::Missed(nodes) => self.on_missed(&nodes),
            Told::MissedFailures(count) => {
                self.has_missed = true;
                let attempts = counted(count as u64, "attempt that has", "attempts that have");
                self.front.say(format!(
                    "output of {attempts} failed while dcrun was away may be missing: no node has it"
                ));
            }
            Told::Elsewhere => self.front.say_if_not_quiet(
                "another dcrun has attached to the job: the output goes there as long as that one runs",
            ),
            Told::Relayed(at) => self
                .front
                .tell_detail(|| format!("nodes cannot be reached from here: using the relay at {at}")),
        }
    }

    fn on_missed(&mut self, nodes: &[(String, Missing)]) {
        self.has_missed = true;
        let (told, others) = nodes.split_at(nodes.len().min(REASONS_MAX));
        for (node, missing) in told {
            let is = if missing.is_certain { "is" } else { "may be" };
            self.front.say(format!("output of ranks on {node} {is} missing: {}", missing.why));
        }
        if !others.is_empty() {
            let names: Vec<&str> = others.iter().map(|(node, _)| node.as_str()).collect();
            self.front.say(format!("output of ranks on these nodes is missing, too: {}", names.join(", ")));
        }
        if nodes.iter().any(|(_, missing)| missing.is_kept) {
            self.front.say(format!(
                "a node keeps its output for an hour: dcrun --attach {} fetches it from a host that can connect to the \
                 node's address, or to a relay (streams.relay in dc.toml)",
                self.id
            ));
        }
    }
}
