//! Parses signal names and numbers.

use nix::sys::signal::Signal;

const SIGNAL_NUMBER_MAX: u8 = 64;

/// Parses a signal number, or a signal name with or without SIG.
#[must_use]
pub fn parse_signal(text: &str) -> Option<u8> {
    if !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()) {
        return text.parse().ok().filter(|number| (1..=SIGNAL_NUMBER_MAX).contains(number));
    }
    let upper = text.to_ascii_uppercase();
    let name = if upper.starts_with("SIG") { upper } else { format!("SIG{upper}") };
    name.parse::<Signal>().ok().and_then(|signal| u8::try_from(signal as i32).ok())
}

#[cfg(test)]
mod tests {
    use super::parse_signal;

    #[test]
    fn signals_parse_by_name_or_number() {
        for (text, wanted) in [
            ("USR1", Some(10)),
            ("sigterm", Some(15)),
            ("9", Some(9)),
            ("64", Some(64)),
            ("65", None),
            ("0", None),
            ("", None),
            ("SIG", None),
            ("+9", None),
            ("USR3", None),
        ] {
            assert_eq!(parse_signal(text), wanted, "{text:?}");
        }
    }
}
