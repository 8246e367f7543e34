//! The names of jobs in a list of dependencies, such as `afterok:last`.

use super::{JobResolver, NamingError, Purpose};
use std::cell::LazyCell;

const SEPARATORS: [char; 3] = [',', '?', ':'];

/// Replaces the names in a list of dependencies by numbers. A list without names needs no resolver, which would read the
/// job log. The syntax is checked later.
pub fn with_job_numbers<'a>(
    list: &str,
    resolver: impl FnOnce() -> JobResolver<'a>,
) -> Result<String, NamingError> {
    let mut resolver = LazyCell::new(resolver);
    let mut numbered = String::new();
    let mut condition = "";
    for piece in list.split_inclusive(SEPARATORS) {
        if !numbered.ends_with(':') {
            condition = piece;
        }
        // `after` takes a delay, as in `after:last+10`.
        let takes_delay = condition.eq_ignore_ascii_case("after:");
        let name_end = piece.find(|letter| letter == '+' && takes_delay || SEPARATORS.contains(&letter));
        let (name, rest) = piece.split_at(name_end.unwrap_or(piece.len()));
        let is_keyword =
            ["after", "singleton"].iter().any(|word| name.to_ascii_lowercase().starts_with(word));
        let is_job = numbered.ends_with(':') || rest != ":" && !is_keyword;
        if is_job && name.starts_with(|letter: char| !letter.is_ascii_digit()) {
            numbered += &resolver.resolve_scheduled(name.as_ref(), Purpose::Control)?.to_string();
            numbered += rest;
        } else {
            numbered += piece;
        }
    }
    Ok(numbered)
}
