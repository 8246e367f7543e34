//! Reads the numbers in the names of restart files. No I/O.

use std::ops::Range;

/// The places of the runs of digits in a text.
pub fn digit_runs(text: &str) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for (at, byte) in text.bytes().enumerate() {
        if !byte.is_ascii_digit() {
            continue;
        }
        match runs.last_mut() {
            Some(run) if run.end == at => run.end += 1,
            _ => runs.push(at..at + 1),
        }
    }
    runs
}

/// The places of the numbers in a text. A number may have decimal points and an exponent, as `1.5e-05` has.
pub fn number_places(text: &str) -> Vec<Range<usize>> {
    let mut places: Vec<Range<usize>> = Vec::new();
    for run in digit_runs(text) {
        match places.last_mut() {
            Some(place) if joins_digits(&text[place.end..run.start]) => place.end = run.end,
            _ => places.push(run),
        }
    }
    places
}

fn joins_digits(between: &str) -> bool {
    matches!(between, "." | "e-" | "e+" | "E-" | "E+")
}

/// The numbers of a text, as they are written.
pub fn numbers(text: &str) -> Vec<&str> {
    number_places(text).into_iter().map(|place| &text[place]).collect()
}

/// The text with `#` for each number. The names of one file in two saves have the same form.
pub fn form(text: &str) -> String {
    let mut form = String::new();
    let mut done = 0;
    for place in number_places(text) {
        form.push_str(&text[done..place.start]);
        form.push('#');
        done = place.end;
    }
    form + &text[done..]
}

/// The value of a number. Of `10.2.1` only the first two parts count.
pub fn value(number: &str) -> f64 {
    let end = match number.match_indices('.').nth(1) {
        Some((second_point, _)) => second_point,
        None => number.len(),
    };
    number[..end].parse().unwrap_or(f64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_points_and_exponents() {
        assert_eq!(numbers("t0.005_r3.h5"), ["0.005", "3", "5"]);
        assert_eq!(numbers("1e-05/U 2.5E+3"), ["1e-05", "2.5E+3"]);
        assert_eq!(form("é0.5/p"), form("é10/p"));
        assert_eq!(value("1e-05"), 0.000_01);
        assert_eq!(value("10.2.1"), 10.2);
    }
}
