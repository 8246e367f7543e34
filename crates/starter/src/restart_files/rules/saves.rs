//! Decides by their names which restart files belong to one save. No I/O.

use super::dates::Date;
use super::file_history::REST;
use super::matched_file::MatchedFile;
use super::numbers::{self, form};
use super::stages::forms_of_earlier_stages;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// What a job's options say about its saves.
#[derive(Clone, Default, Debug)]
pub struct SaveRules {
    /// For each pattern, whether it has `%t`.
    pub is_per_rank: Vec<bool>,
    pub ranks: u32,
    /// The patterns and ranks of the job's own files. Only these tell how many ranks srun or mpirun has started.
    pub seen_ranks: BTreeSet<(usize, u32)>,
    /// Whether the program is told the name of its file. Names that differ in letters are then alternatives.
    pub names_checkpoint: bool,
    /// Whether `--checkpoint-done` names the last file of each save.
    pub has_marker: bool,
    pub is_saved_by_exit: bool,
    /// Whether the numbers in names count the parts of one save, and not steps.
    pub numbers_are_parts: bool,
    /// The files that a save with its marker has done without, such as a status. They are stored, but begin no save.
    pub extra_files: BTreeSet<String>,
}

impl SaveRules {
    /// Does without a marker that the program did not write for the last whole save of this job, nor since.
    pub fn drop_unused_marker(&mut self, listing: &[MatchedFile], whole: Option<&Generation>) {
        let Some(whole) = whole.filter(|whole| !whole.is_from_earlier_job()) else { return };
        let marker_ns = newest_time(listing.iter().chain(&whole.files).filter(|file| file.is_marker));
        let named_ns = newest_time(whole.files.iter().filter(|file| file.is_named && file.pattern == 0));
        self.has_marker &= marker_ns > i128::MIN && marker_ns + REST.as_nanos() as i128 >= named_ns;
    }
}

/// A whole save.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Generation {
    pub files: Vec<MatchedFile>,
    /// The value of `{checkpoint}`: one for all ranks, or one for each. The files that a job finds at its first start
    /// have none.
    pub names: Vec<String>,
}

impl Generation {
    /// Takes each file once, and no empty directory.
    pub fn from_files<'a>(files: impl IntoIterator<Item = &'a MatchedFile>, names: Vec<String>) -> Self {
        let mut by_path = BTreeMap::new();
        for file in files.into_iter().filter(|file| !file.is_empty_directory) {
            by_path.entry(&file.path).or_insert(file);
        }
        Self { files: by_path.into_values().cloned().collect(), names }
    }

    pub fn is_from_earlier_job(&self) -> bool {
        self.names.is_empty()
    }

    pub fn modified_ns(&self) -> i128 {
        newest_time(&self.files)
    }

    /// When the program made this save, if it is one of this job's.
    pub fn made_ns(&self, rules: &SaveRules) -> Option<i128> {
        let saves = find_saves(&self.files, rules);
        saves.first().filter(|_| !self.is_from_earlier_job()).map(Save::made_ns)
    }

    pub fn has_file(&self, path: &str) -> bool {
        self.files.iter().any(|file| file.path == path)
    }

    pub fn by_path(&self) -> BTreeMap<&str, &MatchedFile> {
        self.files.iter().map(|file| (file.path.as_str(), file)).collect()
    }

    /// The forms of the numbered entries in the generation's directories.
    pub fn entry_forms(&self) -> BTreeSet<String> {
        self.files.iter().filter_map(MatchedFile::numbered_entry).map(form).collect()
    }
}

/// The files of one save, whole or not.
#[derive(Default, Debug)]
pub struct Save<'a> {
    /// The numbers that the names of the save's files have in common. A single number keeps its order.
    pub step: Option<u64>,
    pub files: Vec<&'a MatchedFile>,
    /// The files without a step that stand beside a numbered save, such as `latest` or a log.
    pub companions: Vec<&'a MatchedFile>,
    /// The matches of the first pattern, by the rank that their names have or seem to have.
    pub matches_by_rank: BTreeMap<u64, &'a str>,
}

impl<'a> Save<'a> {
    pub fn modified_ns(&self) -> i128 {
        newest_time(self.files.iter().copied())
    }

    /// When the program made the save. A file that is added to an old one, such as an evaluation, does not make it new.
    pub fn made_ns(&self) -> i128 {
        if self.step.is_none() || self.files.is_empty() {
            return self.modified_ns();
        }
        let mut times: Vec<i128> = self.files.iter().map(|file| file.stamp.modified_ns).collect();
        times.sort_unstable();
        times[(times.len() - 1) / 2]
    }

    /// Whether this is an earlier step than `other` with an addition to its name, as a backup or a compressed file has.
    pub fn is_copy_before(&self, other: &Save<'_>) -> bool {
        let own_form = form(self.name());
        let other_form = form(other.name());
        self.step < other.step && own_form != other_form && own_form.starts_with(&other_form)
    }

    pub fn all_files(&self) -> impl Iterator<Item = &'a MatchedFile> + '_ {
        self.files.iter().chain(&self.companions).copied()
    }

    /// The last two of the directories in this one that are numbered by step, such as `checkpoint-200` and
    /// `checkpoint-300`. Numbers that follow each other may count the parts of one save.
    pub fn last_step_directories(&self) -> Option<[&'a str; 2]> {
        let mut newest_files: BTreeMap<&str, &MatchedFile> = BTreeMap::new();
        for &file in self.files.iter().filter(|_| self.step.is_none()) {
            let Some(directory) = file.numbered_directory() else { continue };
            let newest = newest_files.entry(directory).or_insert(file);
            if newest.stamp.modified_ns < file.stamp.modified_ns {
                *newest = file;
            }
        }
        let (latest, _) = newest_files.iter().max_by_key(|(_, file)| file.stamp.modified_ns)?;
        let latest_form = form(latest);
        let mut steps = Vec::new();
        for (directory, file) in newest_files.iter().filter(|(directory, _)| form(directory) == latest_form) {
            steps.push((numbers::value(file.inner_number()?), *directory));
        }
        steps.sort_by(|one, other| one.0.total_cmp(&other.0));
        let [.., (step_before, before), (_, last)] = steps[..] else { return None };
        let has_neighbours = steps.windows(2).any(|pair| pair[1].0 - pair[0].0 <= 1.0);
        let is_sequence = last == *latest && !has_neighbours && step_before > 0.0;
        if is_sequence { Some([before, last]) } else { None }
    }

    pub fn has_bytes(&self) -> bool {
        self.files.iter().any(|file| file.stamp.len > 0)
    }

    /// Whether the patterns match each of the files, and not a directory that can get more.
    pub fn is_plain(&self) -> bool {
        self.files.iter().all(|file| file.path == file.matched && !file.is_empty_directory)
    }

    /// The newest match of the first pattern.
    pub fn name(&self) -> &'a str {
        let matches = self.files.iter().filter(|file| file.pattern == 0);
        match matches.max_by_key(|file| file.stamp.modified_ns) {
            Some(file) => &file.matched,
            None => "",
        }
    }

    /// The values of `{checkpoint}`.
    pub fn names(&self, rules: &SaveRules, earlier: Option<&Generation>) -> Vec<String> {
        let has_all_ranks = self.matches_by_rank.len() >= rules.ranks as usize;
        if has_all_ranks && (rules.is_per_rank[0] || self.step.is_some() || self.is_written_together(earlier))
        {
            return self.matches_by_rank.values().map(|name| (*name).to_owned()).collect();
        }
        vec![self.name().to_owned()]
    }

    /// Tells `state.0` and `state.1` of two ranks from two files that one rank writes in turn.
    fn is_written_together(&self, earlier: Option<&Generation>) -> bool {
        const FIRST_SAVE_NS_MAX: i128 = 250_000_000;
        let oldest = self.files.iter().map(|file| file.stamp.modified_ns).min().unwrap_or_default();
        let duration = self.modified_ns() - oldest;
        match earlier {
            Some(earlier) if earlier.names.len() > 1 => true,
            Some(earlier) => 2 * duration < oldest - earlier.modified_ns(),
            None => duration < FIRST_SAVE_NS_MAX * self.files.len() as i128,
        }
    }
}

/// What the files of one save inside a directory have in common: their first number, and their date if they have one.
pub fn inner_step(file: &MatchedFile) -> Option<(&str, Option<u64>)> {
    let entry = &file.numbered_entry()?[file.matched.len()..];
    // Four digits after a day may be a rank.
    let date = Date::find(entry).map(|date| date.value(date.tail.map(str::len) != Some(4)).to_bits());
    Some((file.inner_number()?, date))
}

pub fn newest_time<'a>(files: impl IntoIterator<Item = &'a MatchedFile>) -> i128 {
    files.into_iter().map(|file| file.stamp.modified_ns).max().unwrap_or(i128::MIN)
}

/// What the variable part of a file's name stands for.
#[derive(Clone, Copy, Default, Debug)]
struct NameNumbers {
    rank: Option<u64>,
    step: Option<u64>,
}

/// Groups files into saves by the step in their names, the newest save first.
pub fn find_saves<'a>(files: &'a [MatchedFile], rules: &SaveRules) -> Vec<Save<'a>> {
    let numbers = read_names(files, rules);
    let is_numbered = files.iter().zip(&numbers).any(|(file, name)| file.pattern == 0 && name.step.is_some());
    let mut saves: BTreeMap<(Option<u64>, String), Save<'a>> = BTreeMap::new();
    let has_alternatives = rules.names_checkpoint || is_pair_in_turn(files);
    let mut others: BTreeMap<Option<u64>, Vec<&MatchedFile>> = BTreeMap::new();
    let numbered = files.iter().zip(&numbers).filter_map(|(file, name)| Some((file, name.step?)));
    let earlier_stages = forms_of_earlier_stages(numbered, rules.has_marker);
    for (file, name) in files.iter().zip(numbers) {
        let step = if is_numbered { name.step } else { None };

        let is_companion = is_numbered && step.is_none() && !rules.names_checkpoint;
        if file.pattern > 0 || is_companion {
            others.entry(step).or_default().push(file);
            continue;
        }
        let mut letters = form(&file.variable_text);
        if !has_alternatives {
            letters = if earlier_stages.contains(&letters) { "earlier".to_owned() } else { String::new() };
        }
        let save = saves.entry((step, letters)).or_default();
        save.step = step;
        save.files.push(file);
        if let Some(rank) = name.rank {
            save.matches_by_rank.insert(rank, &file.matched);
        }
    }
    for ((key, _), save) in &mut saves {
        save.files.extend(others.get(key).into_iter().flatten());
        if key.is_some() {
            save.companions.extend(others.get(&None).into_iter().flatten());
        }
    }
    let mut saves: Vec<Save<'a>> = saves.into_values().rev().collect();
    saves.sort_by_cached_key(|save| Reverse(save.made_ns()));
    if rules.is_saved_by_exit && !saves.is_empty() {
        return vec![Save { files: files.iter().collect(), ..Save::default() }];
    }
    saves
}

/// Whether the first pattern has two matches that differ in nothing but `a` and `b`, the usual names of two files that
/// are written in turn.
fn is_pair_in_turn(files: &[MatchedFile]) -> bool {
    let names: BTreeSet<&str> =
        files.iter().filter(|file| file.pattern == 0).map(|file| &*file.matched).collect();
    let [first, second] = Vec::from_iter(names)[..] else { return false };
    let differences: Vec<_> = first.bytes().zip(second.bytes()).filter(|(one, other)| one != other).collect();
    first.len() == second.len() && matches!(differences[..], [(b'a', b'b') | (b'A', b'B')])
}

/// Finds the rank and the step of each file. Names of one pattern and one form have them in the same places.
fn read_names(files: &[MatchedFile], rules: &SaveRules) -> Vec<NameNumbers> {
    let mut classes: BTreeMap<(usize, String), Vec<usize>> = BTreeMap::new();
    for (index, file) in files.iter().enumerate() {
        classes.entry((file.pattern, form(&file.variable_text))).or_default().push(index);
    }
    let mut found = vec![NameNumbers::default(); files.len()];
    for indexes in classes.values() {
        let class: Vec<&MatchedFile> = indexes.iter().map(|index| &files[*index]).collect();
        let rank_at = find_rank_position(&class, rules.ranks);
        let split: Vec<_> = class.iter().map(|file| split_off_rank(file, rank_at)).collect();
        let texts: Vec<&str> = split.iter().map(|(_, rest)| rest.as_str()).collect();
        for (index, (rank, _)) in indexes.iter().zip(&split) {
            found[*index].rank = *rank;
        }
        let Some(step_at) = find_step_position(&texts).filter(|_| !rules.numbers_are_parts) else { continue };
        if let Some(steps) = steps_by_date(&class, &split, step_at) {
            for (index, step) in indexes.iter().zip(steps) {
                found[*index].step = Some(step);
            }
            continue;
        }
        let step_positions = positions_of_save(step_at, &class, &texts);
        for (index, text) in indexes.iter().zip(texts) {
            found[*index].step = step_of(text, &step_positions);
        }
    }
    found
}

/// The steps of files that are named by date. `split` has the rank and the other variable text of each. A date is no step
/// if the number at `step_at` counts apart from it, as in the directory of a run that is named by its start.
fn steps_by_date(
    class: &[&MatchedFile],
    split: &[(Option<u64>, String)],
    step_at: usize,
) -> Option<Vec<u64>> {
    let mut dates = Vec::new();
    let mut other_steps = BTreeSet::new();
    let mut is_step_in_date = true;
    let mut is_tail_rank = true;
    let mut is_tail_part = false;
    for (file, (rank, text)) in class.iter().zip(split) {
        let date = Date::find(&file.matched)?;
        let step = *numbers::numbers(text).get(step_at)?;
        let whole_step = step.split('.').next()?;
        is_step_in_date &= date.numbers.contains(&whole_step);
        other_steps.insert(step);
        let tail = date.tail.unwrap_or_default();
        is_tail_rank &= tail.parse().ok() == *rank;
        // No program saves at one minute or one second past midnight.
        is_tail_part |= tail.len() > 2 && tail.trim_start_matches('0') == "1";
        dates.push(date);
    }
    let has_time_in_tail = !is_tail_rank && !is_tail_part;
    let steps: Vec<u64> = dates.iter().map(|date| date.value(has_time_in_tail).to_bits()).collect();
    let is_only_count = other_steps.len() == 1 && steps.iter().any(|step| *step != steps[0]);
    if is_step_in_date || is_only_count { Some(steps) } else { None }
}

/// Returns a file's rank, and the variable text without it. `position` counts runs of digits.
fn split_off_rank(file: &MatchedFile, position: Option<usize>) -> (Option<u64>, String) {
    let mut text = file.variable_text.clone();
    let run = position.and_then(|at| numbers::digit_runs(&text).get(at).cloned());
    let Some(run) = run else { return (file.rank.map(u64::from), text) };
    let rank = text[run.clone()].parse().ok();
    text.replace_range(run, "/");
    (rank, text)
}

/// Which run of digits is the rank in a pattern without `%t`: one that counts from 0 and stays below the number of ranks.
fn find_rank_position(class: &[&MatchedFile], ranks: u32) -> Option<usize> {
    if ranks < 2 || class[0].rank.is_some() {
        return None;
    }
    let mut values: Vec<BTreeSet<u64>> = Vec::new();
    let mut is_part_of_number: Vec<bool> = Vec::new();
    if let Some(date) = Date::find(&class[0].variable_text) {
        for run in numbers::digit_runs(&class[0].variable_text) {
            values.push(BTreeSet::new());
            is_part_of_number.push(date.place.contains(&run.start));
        }
    }
    for file in class {
        let text = &file.variable_text;
        let whole_numbers = numbers::number_places(text);
        for (at, run) in numbers::digit_runs(text).into_iter().enumerate() {
            if at == values.len() {
                values.push(BTreeSet::new());
                is_part_of_number.push(false);
            }
            is_part_of_number[at] |= !whole_numbers.contains(&run);
            values[at].insert(text[run].parse().unwrap_or(u64::MAX));
        }
    }
    let is_rank = |at: &usize| {
        let is_in_range = values[*at].contains(&0) && values[*at].last() < Some(&u64::from(ranks));
        is_in_range && (!is_part_of_number[*at] || has_save_of_all_ranks(class, *at, ranks))
    };
    (0..values.len()).filter(is_rank).max_by_key(|at| values[*at].len())
}

/// Tells `100.0` and `100.1`, a step with two ranks, from the times `0.5`, `1.0` and `1.5`: the files of all ranks
/// differ only in the rank, and no other file was written between them.
fn has_save_of_all_ranks(class: &[&MatchedFile], position: usize, ranks: u32) -> bool {
    let mut by_rest: BTreeMap<String, BTreeMap<Option<u64>, i128>> = BTreeMap::new();
    for file in class {
        let (rank, rest) = split_off_rank(file, Some(position));
        by_rest.entry(rest).or_default().insert(rank, file.stamp.modified_ns);
    }
    by_rest.iter().any(|(rest, times)| {
        let first = times.values().min();
        let last = times.values().max();
        let mut others =
            by_rest.iter().filter(|(other, _)| *other != rest).flat_map(|(_, times)| times.values());
        times.len() == ranks as usize && !others.any(|time| first < Some(time) && Some(time) < last)
    })
}

/// Combines the numbers at these positions of a text. The bits of one number have the order of its values.
fn step_of(text: &str, positions: &[usize]) -> Option<u64> {
    let all = numbers::numbers(text);
    let mut step = None;
    for at in positions {
        let bits = numbers::value(all.get(*at)?).to_bits();
        step = Some(step.unwrap_or(0_u64).rotate_left(21) ^ bits);
    }
    step
}

/// The positions of the numbers that name a save. The step alone does not if it comes again in a later save, as the batch
/// does in each epoch.
fn positions_of_save(step_at: usize, class: &[&MatchedFile], texts: &[&str]) -> Vec<usize> {
    let mut begun_ns: BTreeMap<&str, i128> = BTreeMap::new();
    for (file, text) in class.iter().zip(texts) {
        let earliest = begun_ns.entry(text).or_insert(i128::MAX);
        *earliest = file.stamp.modified_ns.min(*earliest);
    }
    let mut in_order: Vec<(i128, &str)> = begun_ns.into_iter().map(|(text, ns)| (ns, text)).collect();
    in_order.sort_unstable();
    let mut positions = vec![step_at];
    for at in (0..numbers::numbers(texts[0]).len()).filter(|at| *at != step_at) {
        if !has_recurring_step(&in_order, &positions) {
            break;
        }
        positions.push(at);
    }
    positions
}

/// Whether a step comes again after another one. `in_order` has the variable texts by their times.
fn has_recurring_step(in_order: &[(i128, &str)], positions: &[usize]) -> bool {
    /// A copy of a directory writes the files of its saves in any order, but faster than this.
    const PAUSE_NS_MIN: i128 = 100_000_000;
    let mut last_seen_ns = BTreeMap::new();
    let mut previous = None;
    for (ns, text) in in_order {
        let step = step_of(text, positions);
        if let Some(seen_ns) = last_seen_ns.insert(step, *ns)
            && step != previous
            && ns - seen_ns >= PAUSE_NS_MIN
        {
            return true;
        }
        previous = step;
    }
    false
}

/// Which number is the step: a decimal one that varies, or else the one that gets largest.
fn find_step_position(texts: &[&str]) -> Option<usize> {
    let mut columns: Vec<BTreeSet<&str>> = Vec::new();
    for text in texts {
        for (at, number) in numbers::numbers(text).into_iter().enumerate() {
            if at == columns.len() {
                columns.push(BTreeSet::new());
            }
            columns[at].insert(number);
        }
    }
    let is_time =
        |column: &BTreeSet<&str>| column.len() > 1 && column.iter().any(|number| number.contains('.'));
    if let Some(at) = columns.iter().position(is_time) {
        return Some(at);
    }
    // The bits of floating-point numbers that are not negative have the order of their values.
    let largest = |at: &usize| columns[*at].iter().map(|number| numbers::value(number).to_bits()).max();
    (0..columns.len()).rev().max_by_key(largest)
}

#[cfg(test)]
mod tests {
    use super::super::test_files::TestFiles;
    use super::*;

    /// The saves among files that were written in this order, the newest first.
    fn saves(options: &str, paths: &str) -> Vec<String> {
        let mut files = TestFiles::new(options);
        for (at, path) in (0..).zip(paths.split(' ')) {
            files.write(path, 1, at * 100);
        }
        let listing = files.list();
        let paths = |save: &Save<'_>| save.files.iter().map(|file| &*file.path).collect::<Vec<_>>().join(" ");
        find_saves(&listing, &files.rules()).iter().map(paths).collect()
    }

    #[test]
    fn steps_may_have_a_decimal_point() {
        assert_eq!(saves("[0-9]*", "0.5/U 0.75/U 1/U 1.5/U"), ["1.5/U", "1/U", "0.75/U", "0.5/U"]);
        assert_eq!(saves("[0-9]*", "1e-05/U 2e-05/U 0.0001/U"), ["0.0001/U", "2e-05/U", "1e-05/U"]);
        assert_eq!(saves("t* ranks=2", "t0.5 t1.0 t1.5"), ["t1.5", "t1.0", "t0.5"]);
        assert_eq!(saves("p%t/* ranks=2", "p0/0.5 p1/0.5 p0/1.5"), ["p0/1.5", "p0/0.5 p1/0.5"]);
        assert_eq!(saves("lr*", "lr0.01-100 lr0.01-200"), ["lr0.01-200", "lr0.01-100"]);
    }

    #[test]
    fn a_rank_beside_a_step_is_no_decimal_number() {
        assert_eq!(saves("s.* ranks=2", "s.10.1 s.10.0 s.20.0"), ["s.20.0", "s.10.0 s.10.1"]);
        assert_eq!(saves("s.* ranks=2", "s.0.10 s.1.10 s.0.20"), ["s.0.20", "s.0.10 s.1.10"]);
    }

    #[test]
    fn a_number_that_comes_again_is_no_step_by_itself() {
        assert_eq!(saves("e* told", "e1-i10/w e1-i20/w e2-i10/w"), ["e2-i10/w", "e1-i20/w", "e1-i10/w"]);
        assert_eq!(saves("m_* told", "m_1_acc71 m_2_acc85 m_3_acc71")[0], "m_3_acc71");
        assert_eq!(saves("r.* told", "r.0001-01-01 r.0001-07-01 r.0002-01-01")[0], "r.0002-01-01");
        assert_eq!(saves("s* told", "s10-p1 s10-p2 s20-p1 s20-p2"), ["s20-p1 s20-p2", "s10-p1 s10-p2"]);
    }

    #[test]
    fn each_date_or_time_is_a_save() {
        for paths in [
            "r_d01_2016-10-13_00:00:00 r_d01_2016-10-14_00:00:00 r_d01_2016-10-14_06:00:00",
            "r.2016-10-13_00.00.00.nc r.2016-10-14_00.00.00.nc",
            "r.0001-01-01-00000.nc r.0001-01-01-21600.nc r.0001-02-01-00000.nc",
            "r_2016-10-14_00 r_2016-10-14_01 r_2016-10-14_02",
            "r_20161014T000000Z/u r_20161014T060000Z/u",
            "r_20161014_0000 r_20161014_0600",
            "r_13.10.2016 r_14.10.2016 r_01.11.2016",
            "r_2016-10 r_2016-11",
            "r_23:10:00 r_23:20:00 r_23:20:30",
            "r_12-00-00 r_12-00-05",
            "r_seed4711_2016_10_13 r_seed4711_2016_10_14",
        ] {
            for options in ["r*", "r* told ranks=8"] {
                assert_eq!(saves(options, paths), Vec::from_iter(paths.split(' ').rev()), "{options}");
            }
        }
        assert_eq!(saves("r2016-10-*", "r2016-10-13_00:00 r2016-10-13_06:00").len(), 2);
    }

    #[test]
    fn domains_ranks_and_parts_of_one_date_are_one_save() {
        for (options, earlier, later) in [
            ("r*", "r_d01_2016-10-13 r_d02_2016-10-13", "r_d01_2016-10-14 r_d02_2016-10-14"),
            ("r*", "r2016-10-13_0000 r2016-10-13_0001", "r2016-10-14_0000 r2016-10-14_0001"),
            ("r* ranks=2", "r2016-10-13_00 r2016-10-13_01", "r2016-10-14_00 r2016-10-14_01"),
            ("r*_%t ranks=2", "r2016-10-13_00 r2016-10-13_01", "r2016-10-14_00 r2016-10-14_01"),
            ("a* o*", "a2016-10-13 o2016-10-13", "a2016-10-14 o2016-10-14"),
            ("r*/c*", "r2016-10-13/c5000", "r2016-10-13/c6000"),
            ("r*", "r2016-10-13_step5000", "r2016-10-13_step6000"),
        ] {
            assert_eq!(saves(options, &format!("{earlier} {later}")), [later, earlier], "{options}");
        }
    }

    #[test]
    fn wildcards_in_a_row_stand_for_one_number() {
        assert_eq!(saves("r.[0-9]* told", "r.1000 r.2000"), ["r.2000", "r.1000"]);
    }
}
