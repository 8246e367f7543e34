//! Deduplicates messages that many ranks cause: the first is printed, and the rest are counted and summarized at the
//! end.

use std::collections::BTreeMap;

use dc_model::format::count_with_noun;

/// Counts messages that differ only in their digits.
#[derive(Debug, Default)]
pub(crate) struct RepeatedMessages(BTreeMap<String, (String, u64)>);

impl RepeatedMessages {
    /// Counts a message, and returns whether it is the first of its kind. Messages that differ only in their digits are
    /// of one kind.
    pub(crate) fn is_first(&mut self, text: &str) -> bool {
        let alike = text.chars().filter(|c| !c.is_ascii_digit()).collect();
        let (_, count) = self.0.entry(alike).or_insert_with(|| (text.to_owned(), 0));
        *count += 1;
        *count == 1
    }

    /// Returns a summary line for each kind of message that was repeated and so only counted.
    pub(crate) fn summaries(&self) -> impl Iterator<Item = String> {
        let more = self.0.values().filter(|(_, count)| *count > 1);
        more.map(|(first, count)| {
            format!("{}: {first}", count_with_noun(count - 1, "similar message", "similar messages"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_messages_are_printed_once_and_counted() {
        let mut repeats = RepeatedMessages::default();
        let said =
            (0..2930).filter(|rank| repeats.is_first(&format!("rank {rank}: no file {rank}.out"))).count();
        assert!(repeats.is_first("another") && said == 1);
        let lines: Vec<_> = repeats.summaries().collect();
        assert_eq!(lines, ["2,929 similar messages: rank 0: no file 0.out"]);
    }
}
