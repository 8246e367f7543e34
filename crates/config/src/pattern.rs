//! Expands placeholders in node settings: `%n` is the node's name, `%h` its host's name, and `%%` a `%`.

/// Whether the text has only valid `%` sequences.
pub(crate) fn is_good(text: &str) -> bool {
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c == '%' && !matches!(chars.next(), Some('n' | 'h' | '%')) {
            return false;
        }
    }
    true
}

/// Replaces the placeholders with one node's names.
pub(crate) fn filled(text: &str, name: &str, host: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (c, c == '%') {
            (_, true) => match chars.next() {
                Some('n') => out.push_str(name),
                Some('h') => out.push_str(host),
                Some(other) => out.push(other),
                None => out.push('%'),
            },
            (c, false) => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_filled_in() {
        assert_eq!(filled("/a/%n/%h%%x", "n1", "host"), "/a/n1/host%x");
        assert!(is_good("%n%h%%") && is_good("") && !is_good("%") && !is_good("%x") && !is_good("a%%%"));
    }
}
