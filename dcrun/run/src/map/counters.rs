//! Adds up Hadoop's counters. A subtask that has succeeded prints its own sums on standard error (`add_counters` in
//! stages.sh), and dcrun takes those lines out.

use dc_model::wire::OutputFrame;
use dc_model::{Attempt, SubtaskId};
use std::collections::BTreeMap;

const LINE_PREFIX: &[u8] = b"dc: counter of subtask ";

#[derive(Default, Debug)]
pub(crate) struct HadoopCounters {
    /// The sums of each subtask's latest attempt, by group and name.
    by_subtask: BTreeMap<SubtaskId, (Attempt, BTreeMap<String, i64>)>,
}

fn parse_line(line: &[u8]) -> Option<(String, i64)> {
    let text = String::from_utf8_lossy(line.strip_prefix(LINE_PREFIX)?.strip_suffix(b"\n")?);
    let (name, amount) = text.split_once(": ")?.1.rsplit_once(" = ")?;
    Some((name.to_owned(), amount.parse().ok()?))
}

impl HadoopCounters {
    /// Removes the lines with counters from a rank's output.
    pub fn take_from(&mut self, frame: &mut OutputFrame) {
        if !frame.is_stderr || memchr::memmem::find(&frame.bytes, LINE_PREFIX).is_none() {
            return;
        }
        let (attempt, sums) =
            self.by_subtask.entry(frame.subtask).or_insert((frame.attempt, BTreeMap::new()));
        if frame.attempt > *attempt {
            *attempt = frame.attempt;
            sums.clear();
        }
        for line in std::mem::take(&mut frame.bytes).split_inclusive(|byte| *byte == b'\n') {
            match parse_line(line) {
                Some((name, amount)) if frame.attempt == *attempt => _ = sums.insert(name, amount),
                Some(_) => {}
                None => frame.bytes.extend_from_slice(line),
            }
        }
    }

    /// A line for each counter, with its total. `is_whole` says whether this dcrun has seen every subtask succeed.
    pub fn totals(&self, is_whole: bool) -> Vec<String> {
        let mut totals: BTreeMap<&str, i128> = BTreeMap::new();
        for (name, amount) in self.by_subtask.values().flat_map(|(_, sums)| sums) {
            *totals.entry(name).or_default() += i128::from(*amount);
        }
        let scope = if is_whole { "" } else { ", in the subtasks that this run has finished" };
        let line =
            |(name, total)| format!("counter {} = {total}{scope}", dc_model::syntax::escape::escaped(name));
        totals.into_iter().map(line).collect()
    }
}
