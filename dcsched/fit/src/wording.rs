//! Counts with their nouns, for messages.

use dc_model::format::plural;

/// `1 core`, `2 cores`. The noun is given in the singular.
pub fn count(number: impl Into<u64>, noun: &str) -> String {
    let number = number.into();
    format!("{number} {noun}{}", plural(number, "", "s"))
}

/// `1 is`, `2 are`.
pub fn count_is(number: impl Into<u64>) -> String {
    let number = number.into();
    format!("{number} {}", plural(number, "is", "are"))
}

/// `there is 1`, `there are 2`.
pub fn there_are(number: impl Into<u64>) -> String {
    let number = number.into();
    format!("there {} {number}", plural(number, "is", "are"))
}
