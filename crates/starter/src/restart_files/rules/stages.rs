//! Tells the stages of a job apart, such as `pretrain/ck-5` and a later `finetune/ck-2`. Their steps begin anew, so
//! equal numbers do not make their files one save. No I/O.

use super::matched_file::MatchedFile;
use super::numbers::form;
use std::collections::{BTreeMap, BTreeSet};

/// The numbered files whose names have one form.
#[derive(Default)]
struct Series {
    steps: BTreeSet<u64>,
    times_ns: BTreeSet<i128>,
    has_marker: bool,
}

/// The forms of the names that the program had stopped writing before it began others at a lower step. Each file comes
/// with its step.
pub fn forms_of_earlier_stages<'a>(
    files: impl Iterator<Item = (&'a MatchedFile, u64)>,
    needs_marker: bool,
) -> BTreeSet<String> {
    let mut all: BTreeMap<String, Series> = BTreeMap::new();
    for (file, step) in files.filter(|(file, _)| file.pattern == 0) {
        let series = all.entry(form(&file.variable_text)).or_default();
        series.steps.insert(step);
        series.times_ns.insert(file.stamp.modified_ns);
        series.has_marker |= file.is_marker;
    }
    // A single file under another name may be an evaluation of an old save.
    let stages = all.iter().filter(|(_, series)| series.steps.len() > 1 && series.has_marker == needs_marker);
    let mut earlier = BTreeSet::new();
    if let Some((last_form, last)) = stages.max_by_key(|(_, series)| series.times_ns.first()) {
        for (form, series) in &all {
            let is_copied = last_form.starts_with(form);
            if !is_copied
                && series.times_ns.last() < last.times_ns.first()
                && series.steps.last() > last.steps.first()
            {
                earlier.insert(form.clone());
            }
        }
    }
    earlier
}
