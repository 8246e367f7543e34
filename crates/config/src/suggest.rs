//! Suggests the known word that was probably meant.

/// Length limit of words for which a spelling correction is suggested, in characters.
const WORD_LEN_MAX: usize = 40;

/// The most similar known word, if at most a third of its letters are changed, left out, added or swapped.
pub(crate) fn closest_match<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if word.chars().count() > WORD_LEN_MAX {
        return None;
    }
    let lower = word.to_lowercase().replace('-', "_");
    known
        .into_iter()
        .map(|other| (strsim::osa_distance(&lower, other), other))
        .filter(|(distance, other)| {
            *distance <= (other.len().max(lower.len()) / 3).max(1) && *distance < other.len()
        })
        .min()
        .map(|(_, other)| other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typos_get_suggestion_and_other_words_do_not() {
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
            assert_eq!(closest_match(word, known), meant, "{word}");
        }
        assert_eq!(closest_match(&"lease".repeat(1000), known), None);
    }
}
