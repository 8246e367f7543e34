//! Expands placeholders in node settings: `%n` is the node's name, `%h` its host's name, and `%%` a `%`.

/// Whether every `%` in a node setting starts a valid placeholder: `%n`, `%h` or `%%`.
pub(crate) fn is_valid_pattern(text: &str) -> bool {
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c == '%' && !matches!(chars.next(), Some('n' | 'h' | '%')) {
            return false;
        }
    }
    true
}

/// Replaces `%n` with the node's name, `%h` with its host's name, and `%%` with `%`.
pub(crate) fn expand_pattern(text: &str, name: &str, host: &str) -> String {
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
    fn node_and_host_placeholders_are_expanded() {
        assert_eq!(expand_pattern("/a/%n/%h%%x", "n1", "host"), "/a/n1/host%x");
        assert!(
            is_valid_pattern("%n%h%%")
                && is_valid_pattern("")
                && !is_valid_pattern("%")
                && !is_valid_pattern("%x")
                && !is_valid_pattern("a%%%")
        );
    }
}
