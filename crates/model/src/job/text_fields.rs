//! The encoding of options that travel in one environment variable: each field is a letter, its length in bytes, a
//! colon and its text.

pub(super) fn encode(fields: impl IntoIterator<Item = (char, String)>) -> String {
    fields.into_iter().map(|(tag, text)| format!("{tag}{}:{text}", text.len())).collect()
}

pub(super) fn decode(mut rest: &str) -> Option<Vec<(&str, &str)>> {
    let mut fields = Vec::new();
    while !rest.is_empty() {
        let (head, tail) = rest.split_once(':')?;
        let (tag, len) = head.split_at_checked(1)?;
        let text;
        (text, rest) = tail.split_at_checked(len.parse().ok()?)?;
        fields.push((tag, text));
    }
    Some(fields)
}
