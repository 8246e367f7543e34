//! Handles events of the output thread: ranks that request stdin, and missing output.

use super::backend::ClusterBackend;
use dc_client::output::{MissingOutput, OutputReaderEvent};
use dc_model::format::count_with_noun;
use dc_model::wire::{InputContinuation, ToStarter};

/// Maximum number of nodes for which dcrun prints why their output is missing; the others are only named.
const DETAILED_NODES_MAX: usize = 4;

impl ClusterBackend {
    pub(super) fn on_output_event(&mut self, shown: OutputReaderEvent) {
        match shown {
            OutputReaderEvent::InputRequested { node, subtask, attempt, at, capacity } => {
                let runs = self
                    .reporter
                    .job
                    .running_attempt(subtask)
                    .is_none_or(|(rank_slot, _)| rank_slot.attempt == attempt);
                match self.reporter.input.as_mut() {
                    _ if !runs => {}
                    Some(input) => {
                        self.stdin_nodes.insert(subtask, node);
                        input.on_input_request(subtask, attempt, at, capacity);
                    }
                    // The dcrun that had the input is gone.
                    None => {
                        let then = if at == 0 { InputContinuation::End } else { InputContinuation::Lost };
                        let none = ToStarter::Input { subtask, attempt, at, bytes: Vec::new(), then };
                        self.streams.send_input(node, &none);
                    }
                }
            }
            OutputReaderEvent::NodeUnreachable(node, why) => self.reporter.print_unless_quiet(format!(
                "cannot fetch the output of {node}: {why}; the node keeps it, retrying"
            )),
            OutputReaderEvent::WaitingForNodes(nodes) => {
                self.has_reported_output_wait = true;
                let (shown, others) = nodes.split_at(nodes.len().min(DETAILED_NODES_MAX));
                let more =
                    if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
                let nodes = shown.join(", ") + &more;
                self.reporter.print_unless_quiet(format!(
                    "the job has ended; waits for the rest of the output of {nodes} (Ctrl-C ends that)"
                ));
            }
            OutputReaderEvent::OutputMissing(nodes) => self.report_missing_output(&nodes),
            OutputReaderEvent::FailureOutputMissing(count) => {
                self.has_missing_output = true;
                let attempts = count_with_noun(count as u64, "attempt that has", "attempts that have");
                self.reporter.print(format!(
                    "output of {attempts} failed while dcrun was away may be missing: no node has it"
                ));
            }
            OutputReaderEvent::TakenByOtherClient => self.reporter.print_unless_quiet(
                "another dcrun has attached to the job: the output goes there as long as that one runs",
            ),
            OutputReaderEvent::Relayed(at) => self
                .reporter
                .print_verbose(|| format!("nodes cannot be reached from here: using the relay at {at}")),
        }
    }

    fn report_missing_output(&mut self, nodes: &[(String, MissingOutput)]) {
        self.has_missing_output = true;
        let (shown, others) = nodes.split_at(nodes.len().min(DETAILED_NODES_MAX));
        for (node, missing) in shown {
            let is = if missing.is_certain { "is" } else { "may be" };
            self.reporter.print(format!("output of ranks on {node} {is} missing: {}", missing.reason));
        }
        if !others.is_empty() {
            let names: Vec<&str> = others.iter().map(|(node, _)| node.as_str()).collect();
            self.reporter
                .print(format!("output of ranks on these nodes is missing, too: {}", names.join(", ")));
        }
        if nodes.iter().any(|(_, missing)| missing.is_still_on_node) {
            self.reporter.print(format!(
                "a node keeps its output for an hour: dcrun --attach {} fetches it from a host that can connect to the \
                 node's address, or to a relay (streams.relay in dc.toml)",
                self.id
            ));
        }
    }
}
