//! Reads and writes lists of host names in Slurm's syntax: `n1,n[001-008,12],rack[1-2]n[1-4]`.

use thiserror::Error;

/// Why a text is not a valid list of hosts.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum HostListError {
    /// A name, a bracket or a range is missing or unexpected.
    #[error("not a list of hosts: wanted names such as n1,n[001-008,12]")]
    Syntax,
    #[error("the range {0}-{1} counts down: write the smaller number first")]
    DescendingRange(u64, u64),
    /// More names than allowed.
    #[error("these are more than {0} hosts")]
    TooMany(usize),
}

/// Expands a host list in order, keeping repetitions, to at most `hosts_max` names. Ranges keep their leading zeros:
/// `n[08-10]` is n08, n09, n10.
pub fn parse(text: &str, hosts_max: usize) -> Result<Vec<String>, HostListError> {
    let mut names = Vec::new();
    for part in split_at_commas(text)? {
        names.extend(expand_brackets(part, hosts_max)?);
        if names.len() > hosts_max {
            return Err(HostListError::TooMany(hosts_max));
        }
    }
    Ok(names)
}

/// Formats host names as the shortest list that [`parse`] reads back in the same order: `n[1-3,7],login`.
pub fn compress<S: AsRef<str>>(names: impl IntoIterator<Item = S>) -> String {
    let names: Vec<S> = names.into_iter().collect();
    let split_names: Vec<_> = names.iter().map(|name| split_trailing_number(name.as_ref())).collect();
    let follows = |a: &NumberedHostName<'_>, b: &NumberedHostName<'_>| {
        // The numbers of a range are as wide as its first.
        a.number.is_some_and(|number| b.digits == format!("{:01$}", number + 1, a.digits.len()))
    };
    let range = |run: &[NumberedHostName<'_>]| match run {
        [first, .., last] => format!("{}-{}", first.digits, last.digits),
        _ => run[0].digits.to_owned(),
    };
    let part = |same: &[NumberedHostName<'_>]| match same {
        [only] => [only.stem, only.digits].concat(),
        _ => format!("{}[{}]", same[0].stem, same.chunk_by(follows).map(range).collect::<Vec<_>>().join(",")),
    };
    let alike = |a: &NumberedHostName<'_>, b: &NumberedHostName<'_>| {
        a.stem == b.stem && a.number.and(b.number).is_some()
    };
    split_names.chunk_by(alike).map(part).collect::<Vec<_>>().join(",")
}

/// A key that sorts n2 before n10.
#[must_use]
pub fn natural_sort_key(name: &str) -> (&str, Option<u64>, &str) {
    let NumberedHostName { stem, digits, number } = split_trailing_number(name);
    (stem, number, digits)
}

/// A host name, split before its trailing digits.
struct NumberedHostName<'a> {
    stem: &'a str,
    digits: &'a str,
    number: Option<u64>,
}

fn split_trailing_number(name: &str) -> NumberedHostName<'_> {
    let (stem, digits) = name.split_at(name.trim_end_matches(|c: char| c.is_ascii_digit()).len());
    NumberedHostName { stem, digits, number: digits.parse().ok().filter(|number| *number < u64::MAX) }
}

/// Splits at the commas outside of brackets.
fn split_at_commas(text: &str) -> Result<Vec<&str>, HostListError> {
    let (mut parts, mut is_open, mut begin) = (Vec::new(), false, 0);
    for (at, c) in text.char_indices() {
        match c {
            '[' if !is_open => is_open = true,
            ']' if is_open => is_open = false,
            '[' | ']' => return Err(HostListError::Syntax),
            ',' if !is_open => {
                parts.push(&text[begin..at]);
                begin = at + 1;
            }
            c if c.is_control() || c.is_whitespace() => return Err(HostListError::Syntax),
            _ => {}
        }
    }
    parts.push(&text[begin..]);
    if is_open || parts.iter().any(|part| part.is_empty()) {
        return Err(HostListError::Syntax);
    }
    Ok(parts)
}

/// Expands one comma-separated part of a host list into its names; the last bracket varies fastest.
fn expand_brackets(part: &str, hosts_max: usize) -> Result<Vec<String>, HostListError> {
    let mut names = vec![String::new()];
    let mut rest = part;
    while let Some((before, after)) = rest.split_once('[') {
        let (inside, after) = after.split_once(']').ok_or(HostListError::Syntax)?;
        let numbers = expand_ranges(inside, hosts_max)?;
        if names.len().saturating_mul(numbers.len()) > hosts_max {
            return Err(HostListError::TooMany(hosts_max));
        }
        // As in Slurm, the last bracket counts fastest, then the first, the second and so on.
        let join = |name, number| format!("{name}{before}{number}");
        let mut longer = Vec::new();
        if after.contains('[') {
            numbers.iter().for_each(|number| longer.extend(names.iter().map(|name| join(name, number))));
        } else {
            names.iter().for_each(|name| longer.extend(numbers.iter().map(|number| join(name, number))));
        }
        names = longer;
        rest = after;
    }
    for name in &mut names {
        name.push_str(rest);
    }
    Ok(names)
}

/// Expands the ranges between a host list's brackets into numbers, with their leading zeros.
fn expand_ranges(text: &str, hosts_max: usize) -> Result<Vec<String>, HostListError> {
    let mut out = Vec::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let number = |text: &str| {
            let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            is_number.then(|| text.parse::<u64>().ok()).flatten().ok_or(HostListError::Syntax)
        };
        let (from, to, width) = (number(first)?, number(last)?, first.len());
        if to < from {
            return Err(HostListError::DescendingRange(from, to));
        }
        if to - from >= hosts_max.saturating_sub(out.len()) as u64 {
            return Err(HostListError::TooMany(hosts_max));
        }
        out.extend((from..=to).map(|number| format!("{number:0width$}")));
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_lists_are_expanded() {
        for (text, names) in [
            ("n1", &["n1"][..]),
            ("b,a,b", &["b", "a", "b"]),
            ("n[08-10,2]", &["n08", "n09", "n10", "n2"]),
            ("r[1-2]n[1-2]x,z", &["r1n1x", "r1n2x", "r2n1x", "r2n2x", "z"]),
            ("[1-2]", &["1", "2"]),
        ] {
            assert_eq!(parse(text, 100).unwrap(), names, "{text}");
        }
        for bad in [
            "", "a,", ",a", "a,,b", "n[", "n]", "n[]", "n[1", "n[1-]", "n[a]", "n[[1]]", "a b", "n[1-2-3]",
            "n[+1]",
        ] {
            assert_eq!(parse(bad, 100), Err(HostListError::Syntax), "{bad}");
        }
        assert_eq!(parse("n[3-1]", 100), Err(HostListError::DescendingRange(3, 1)));
    }

    #[test]
    fn compressed_lists_keep_names_and_order() {
        for text in ["n1", "n[1-3,7],login", "n[08-10,2]", "a1,b1", "n[9-11],r1n[1-2]", "a,a"] {
            assert_eq!(compress(parse(text, 100).unwrap()), text);
        }
        proptest::proptest!(|(names in proptest::collection::vec("[ab][019]{0,3}", 1..12))| {
            assert_eq!(parse(&compress(&names), 100).unwrap(), names);
        });
    }

    #[test]
    fn host_list_expansion_is_bounded() {
        assert_eq!(parse("n[1-100]", 100).unwrap().len(), 100);
        for many in
            ["n[0-100]", "n[1-18446744073709551615]", "r[1-20]n[1-20]", "n[1-60],m[1-60]", "n[1-60,1-60]"]
        {
            assert_eq!(parse(many, 100), Err(HostListError::TooMany(100)), "{many}");
        }
        assert_eq!(parse("n1", 0), Err(HostListError::TooMany(0)));
    }
}
