//! Decides by their names which restart files belong to one generation. No I/O.

use super::glob::MatchedFile;
use std::collections::{BTreeMap, BTreeSet};

/// What a job's options say about its generations.
#[derive(Clone, Debug)]
pub struct GenerationRules {
    /// For each pattern, whether it has `%t`.
    pub is_per_rank: Vec<bool>,
    pub ranks: u32,
    /// Whether the program is told the name of its file. Names that differ in letters are then alternatives.
    pub names_checkpoint: bool,
}

#[derive(Debug)]
pub struct FileGroup<'a> {
    pub files: Vec<&'a MatchedFile>,
    /// Which number in the names of the first pattern seems to be a rank, though the pattern has no `%t`.
    rank_position: Option<usize>,
}

impl<'a> FileGroup<'a> {
    pub fn modified_ns(&self) -> Option<i128> {
        self.files.iter().map(|it| it.stamp.modified_ns).max()
    }

    /// The matches of the first pattern, by the rank that their names have or seem to have.
    pub fn matches_by_rank(&self) -> BTreeMap<u64, &'a str> {
        let rank = |file: &MatchedFile| {
            file.rank
                .map(u64::from)
                .or_else(|| numbers(&file.variable_text).get(self.rank_position?).copied())
        };
        self.files
            .iter()
            .filter(|it| it.pattern == 0)
            .filter_map(|it| Some((rank(it)?, &*it.matched)))
            .collect()
    }
}

fn numbers(text: &str) -> Vec<u64> {
    let runs = text.split(|it: char| !it.is_ascii_digit()).filter(|run| !run.is_empty());
    runs.map(|run| run.parse().unwrap_or(u64::MAX)).collect()
}

/// Which numbers in the names of one pattern are the rank and the step. A rank counts from 0 and stays below the number
/// of ranks; of the others the step gets largest.
fn rank_and_step_positions(names: &[Vec<u64>], ranks: u32) -> (Option<usize>, Option<usize>) {
    let values = |at: usize| names.iter().filter_map(|it| it.get(at).copied()).collect::<BTreeSet<_>>();
    let all: Vec<_> = (0..names.iter().map(Vec::len).max().unwrap_or(0)).map(values).collect();
    let is_rank = |at: &usize| ranks > 1 && all[*at].contains(&0) && all[*at].last() < Some(&ranks.into());
    let rank = (0..all.len()).filter(is_rank).max_by_key(|at| all[*at].len());
    (rank, (0..all.len()).rev().filter(|at| Some(*at) != rank).max_by_key(|at| all[*at].last()))
}

/// Groups files by the step in their names; those without one are in every group. Unless `has_steps`, numbers are
/// taken for the parts of one generation.
pub fn group_files<'a>(
    files: &'a [MatchedFile],
    rules: &GenerationRules,
    has_steps: bool,
) -> Vec<FileGroup<'a>> {
    let positions = |(pattern, is_per_rank): (usize, &bool)| {
        let names: Vec<_> =
            files.iter().filter(|it| it.pattern == pattern).map(|it| numbers(&it.variable_text)).collect();
        rank_and_step_positions(&names, if *is_per_rank { 1 } else { rules.ranks })
    };
    let positions: Vec<_> = rules.is_per_rank.iter().enumerate().map(positions).collect();
    let step = |file: &MatchedFile| {
        numbers(&file.variable_text).get(positions[file.pattern].1.filter(|_| has_steps)?).copied()
    };
    let is_numbered = files.iter().any(|it| it.pattern == 0 && step(it).is_some());
    let (mut groups, mut others) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
    for file in files {
        let step = step(file).filter(|_| is_numbered);
        if file.pattern > 0 || is_numbered && step.is_none() && !rules.names_checkpoint {
            others.entry(step).or_default().push(file);
        } else {
            let letters =
                file.variable_text.chars().filter(|it| rules.names_checkpoint && !it.is_ascii_digit());
            groups.entry((step, letters.collect::<String>())).or_default().push(file);
        }
    }
    let group = |((step, _), mut files): ((Option<u64>, String), Vec<_>)| {
        files.extend(BTreeSet::from([None, step]).iter().filter_map(|step| others.get(step)).flatten());
        FileGroup { files, rank_position: positions[0].0 }
    };
    groups.into_iter().map(group).collect()
}
