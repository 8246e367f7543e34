//! Suggests the known word that was probably meant.

/// Longer words are not treated as typing errors.
const LEN_MAX: usize = 40;

/// The most similar known word, if at most a third of its letters are changed, left out, added or swapped.
pub(crate) fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if word.chars().count() > LEN_MAX {
        return None;
    }
    let lower = word.to_lowercase().replace('-', "_");
    known
        .into_iter()
        .map(|other| (strsim::osa_distance(&lower, other), other))
        .filter(|(far, other)| *far <= (other.len().max(lower.len()) / 3).max(1) && *far < other.len())
        .min()
        .map(|(_, other)| other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slips_are_seen_and_other_words_are_not() {
        let known = ["lease", "listen", "state", "jobs_max", "connections_max"];
        for (word, meant) in [
            ("leese", Some("lease")),
            ("laese", Some("lease")),
            ("Listen", Some("listen")),
            ("jobs-max", Some("jobs_max")),
            ("job_max", Some("jobs_max")),
            ("connection_max", Some("connections_max")),
            ("colour", None),
            ("x", None),
            ("", None),
        ] {
            assert_eq!(nearest(word, known), meant, "{word}");
        }
        assert_eq!(nearest(&"lease".repeat(1000), known), None);
    }
}
