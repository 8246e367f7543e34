//! Numbers in tables with semicolons, where a comma is the decimal mark and a point may group thousands.

use super::{ListLineError, SubtaskListError};
use std::borrow::Cow;

/// The decimal marks that a table's numbers have used so far.
#[derive(Default)]
pub(super) struct DecimalMarkTracker {
    has_comma: bool,
    has_point: bool,
    /// The first list such as 1,2,3, beside which 1,2 may be a list too.
    first_list: Option<(u64, String)>,
    /// The first number in which a point may be a decimal mark or a thousands separator, such as 40.310, with its line.
    first_ambiguous: Option<(u64, String)>,
}

impl DecimalMarkTracker {
    /// Replaces a number's decimal comma by a point; other fields stay as they are.
    pub fn normalize_decimal_mark<'a>(&mut self, line: u64, field: &'a [u8]) -> Cow<'a, [u8]> {
        let text = std::str::from_utf8(field.trim_ascii()).unwrap_or_default();
        let number = text.strip_prefix('-').unwrap_or(text);
        let (whole, fraction) = number.split_once(',').unwrap_or((number, "0"));
        if looks_like_thousands(whole) && is_digits(fraction) {
            self.has_comma |= whole != number;
            self.first_ambiguous.get_or_insert_with(|| (line, text.to_owned()));
        } else if is_decimal(number, ',') {
            self.has_comma = true;
            return Cow::Owned(text.replace(',', ".").into_bytes());
        } else {
            self.has_point |= is_decimal(number, '.');
            if fraction.contains(',') && number.split(',').all(is_digits) {
                self.first_list.get_or_insert_with(|| (line, text.to_owned()));
            }
        }
        Cow::Borrowed(field)
    }

    /// Rejects a number such as 40.310, unless other numbers show that the point is the table's decimal mark.
    pub fn check_ambiguous_numbers(self) -> Result<(), SubtaskListError> {
        match self.first_ambiguous.or(self.first_list.filter(|_| self.has_comma)) {
            Some((line, value)) if self.has_comma || !self.has_point => {
                Err(SubtaskListError::InvalidLine { line, problem: ListLineError::AmbiguousNumber { value } })
            }
            _ => Ok(()),
        }
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether `number` has digits on both sides of `mark`, with an optional exponent.
fn is_decimal(number: &str, mark: char) -> bool {
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let parts = mantissa.split_once(mark);
    parts.is_some_and(|(whole, fraction)| is_digits(whole) && is_digits(fraction))
        && exponent.parse::<i32>().is_ok()
}

fn looks_like_thousands(number: &str) -> bool {
    number.split_once('.').is_some_and(|(high, low)| {
        is_digits(high) && high.len() <= 3 && !high.starts_with('0') && is_digits(low) && low.len() == 3
    })
}
