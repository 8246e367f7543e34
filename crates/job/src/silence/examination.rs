//! The stacks of a stalled job: their text, and the comparison that finds the rank for which the others wait.

use super::JobPart;
use super::backtrace_tree::{BacktraceTree, format_hosts, format_ranges};
use dc_model::SubtaskId;
use dc_model::cluster::data::ThreadBacktrace;
use dc_model::format::count_with_noun;
use dc_model::wire::{NodeStacks, SharedStack};
use std::collections::{BTreeMap, BTreeSet};

/// The text must fit into one message to a starter.
const TEXT_BYTES_MAX: usize = 4 << 20;
/// A frame with one of these is inside MPI or torch.distributed.
const COMMUNICATION_PREFIXES: [&str; 5] = ["MPI_", "PMPI_", "ompi_", "c10d::", "gloo::"];
const COMMUNICATION_LIBRARIES: [&str; 4] = [" in libmpi.", " in libmpich", " in libmpi_", " in libnccl"];

/// One starter's stacks, with the names by which the user knows its job and its node.
#[derive(Clone, Debug)]
pub struct PartStacks {
    pub title: String,
    pub host: String,
    pub stacks: NodeStacks,
}

#[derive(Debug)]
pub(super) struct Examination {
    awaited: BTreeSet<JobPart>,
    answers: BTreeMap<JobPart, PartStacks>,
}

#[derive(Default, Debug)]
pub(super) struct RankComparison {
    pub finding: String,
    pub first_differing: Option<(JobPart, SubtaskId)>,
}

/// Where a rank's processes are: the frames of their main threads, outermost first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
struct RankPosition<'a> {
    is_communicating: bool,
    stacks: BTreeSet<Vec<&'a str>>,
}

impl<'a> RankPosition<'a> {
    /// A rank that waits in MPI polls, and is found at another depth each time. So frames below the call are left out.
    fn add_stack(&mut self, stack: &'a SharedStack) {
        let mut frames = Vec::new();
        for frame in stack.frames.iter().rev() {
            if is_communication(frame) {
                self.is_communicating = true;
                frames.push(frame.split_once(" at ").map_or(frame.as_str(), |(function, _)| function));
                break;
            }
            frames.push(frame);
        }
        self.stacks.insert(frames);
    }
}

fn is_communication(frame: &str) -> bool {
    COMMUNICATION_PREFIXES.iter().any(|prefix| frame.starts_with(prefix))
        || COMMUNICATION_LIBRARIES.iter().any(|library| frame.contains(library))
}

struct ExaminedRank<'a> {
    part: JobPart,
    subtask: SubtaskId,
    host: &'a str,
    processes: BTreeMap<u32, RankPosition<'a>>,
}

impl<'a> ExaminedRank<'a> {
    /// Wrappers and data loaders say nothing about a rank that has a process inside MPI.
    fn position(&self) -> RankPosition<'a> {
        let is_communicating = self.processes.values().any(|process| process.is_communicating);
        let telling = self.processes.values().filter(|process| process.is_communicating == is_communicating);
        RankPosition {
            is_communicating,
            stacks: telling.flat_map(|process| process.stacks.clone()).collect(),
        }
    }
}

impl Examination {
    pub fn new(parts: &[JobPart]) -> Self {
        Self { awaited: parts.iter().copied().collect(), answers: BTreeMap::new() }
    }

    /// Returns whether these stacks were the last that were missing.
    pub fn add(&mut self, part: JobPart, stacks: &PartStacks) -> bool {
        if !self.awaited.remove(&part) {
            return false;
        }
        self.answers.insert(part, stacks.clone());
        self.awaited.is_empty()
    }

    /// One tree for the job, and one for each of its steps.
    pub fn render(&self) -> String {
        let answers: Vec<(&JobPart, &PartStacks)> = self.answers.iter().collect();
        let mut sections = Vec::new();
        for of_job in answers.chunk_by(|a, b| a.0.job == b.0.job) {
            let mut tree = BacktraceTree::default();
            let mut errors: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
            for (_, answer) in of_job {
                for backtrace in answer.stacks.stacks.iter().flat_map(backtraces) {
                    tree.add_backtrace(&answer.host, backtrace);
                }
                if !answer.stacks.error.is_empty() {
                    errors.entry(&answer.stacks.error).or_default().push(&answer.host);
                }
            }
            let title = &of_job[0].1.title;
            let mut lines = if tree.is_empty() { Vec::new() } else { tree.render_lines(title) };
            for (error, hosts) in errors {
                lines.push(format!("{title} on {}: {error}", format_hosts(hosts.into_iter())));
            }
            sections.push(lines.join("\n") + "\n");
        }
        if !self.awaited.is_empty() {
            sections.push(format!(
                "no answer from {}\n",
                count_with_noun(self.awaited.len() as u64, "node", "nodes")
            ));
        }
        let mut text = sections.join("\n");
        if text.len() > TEXT_BYTES_MAX {
            let line_end = text.as_bytes()[..TEXT_BYTES_MAX].iter().rposition(|byte| *byte == b'\n');
            text.truncate(line_end.unwrap_or(0));
            text += "\n[the rest is left out]\n";
        }
        text
    }

    fn ranks(&self) -> BTreeMap<u32, ExaminedRank<'_>> {
        let mut ranks = BTreeMap::new();
        for (part, answer) in &self.answers {
            for stack in answer.stacks.stacks.iter().filter(|stack| stack.is_main && !stack.frames.is_empty())
            {
                for process in &stack.processes {
                    let Some(number) = process.world_rank else { continue };
                    let rank = ranks.entry(number).or_insert_with(|| ExaminedRank {
                        part: *part,
                        subtask: process.subtask,
                        host: &answer.host,
                        processes: BTreeMap::new(),
                    });
                    rank.processes.entry(process.pid).or_default().add_stack(stack);
                }
            }
        }
        ranks
    }

    pub fn compare_ranks(&self) -> RankComparison {
        let ranks = self.ranks();
        if ranks.len() < 2 {
            let mut errors = self.answers.values().map(|answer| &answer.stacks.error);
            let finding = errors.find(|error| !error.is_empty()).cloned().unwrap_or_default();
            return RankComparison { finding, first_differing: None };
        }
        let mut by_position: BTreeMap<RankPosition<'_>, BTreeSet<u32>> = BTreeMap::new();
        for (number, rank) in &ranks {
            by_position.entry(rank.position()).or_default().insert(*number);
        }
        let differing = differing_ranks(&by_position, ranks.len());
        let Some(first) = differing.first().map(|number| &ranks[number]) else {
            let finding =
                if by_position.len() == 1 { "all ranks are at the same place" } else { "no rank stands out" };
            return RankComparison { finding: finding.to_owned(), first_differing: None };
        };
        let numbers = format_ranges(&differing);
        let hosts = format_hosts(differing.iter().map(|number| ranks[number].host));
        let finding = match differing.len() {
            1 => format!("rank {numbers} on {hosts} differs from the others"),
            _ => format!("ranks {numbers} on {hosts} differ from the others"),
        };
        RankComparison { finding, first_differing: Some((first.part, first.subtask)) }
    }
}

/// The ranks outside MPI, if at least as many wait inside. Otherwise those that are not where most are.
fn differing_ranks(by_position: &BTreeMap<RankPosition<'_>, BTreeSet<u32>>, count: usize) -> BTreeSet<u32> {
    let outside = by_position.iter().filter(|(position, _)| !position.is_communicating);
    let outside: BTreeSet<u32> = outside.flat_map(|(_, ranks)| ranks).copied().collect();
    if !outside.is_empty() && outside.len() * 2 <= count {
        return outside;
    }
    let Some(majority) = by_position.values().find(|ranks| ranks.len() * 2 > count) else {
        return BTreeSet::new();
    };
    by_position.values().flatten().copied().filter(|rank| !majority.contains(rank)).collect()
}

fn backtraces(stack: &SharedStack) -> impl Iterator<Item = ThreadBacktrace> {
    stack.processes.iter().map(|process| ThreadBacktrace {
        rank: process.rank,
        subtask: process.subtask,
        pid: process.pid,
        program: stack.program.clone(),
        is_main: stack.is_main,
        frames: stack.frames.clone(),
        error: stack.error.clone(),
    })
}
