//! Formats numbers for users: durations, counts, percentages and memory sizes.

/// A duration as squeue prints it: `0:05`, `2:03:04`, `3-04:05:06`.
#[must_use]
pub fn format_clock(ms: u64) -> String {
    let padded = format_padded_clock(ms);
    let zeros = ["00:0", "00:", "0"].into_iter().find(|zeros| padded.starts_with(zeros));
    padded[zeros.map_or(0, str::len)..].to_owned()
}

/// A duration as sacct prints it: `00:00:05`, `3-04:05:06`.
#[must_use]
pub fn format_padded_clock(ms: u64) -> String {
    let s = ms / 1000;
    let days = if s < 86_400 { String::new() } else { format!("{}-", s / 86_400) };
    format!("{days}{:02}:{:02}:{:02}", s / 3600 % 24, s / 60 % 60, s % 60)
}

/// A duration in a message: `0.4 s`, `12 s`, and from a minute on as [`format_clock`].
#[must_use]
pub fn format_duration(ns: u64) -> String {
    match ns / 1_000_000_000 {
        s @ 0..10 => format!("{s}.{} s", ns / 100_000_000 % 10),
        s @ 10..60 => format!("{s} s"),
        _ => format_clock(ns / 1_000_000),
    }
}

/// Seconds with three decimals and no unit.
#[must_use]
pub fn format_seconds(ns: u64) -> String {
    format!("{}.{:03}", ns / 1_000_000_000, ns / 1_000_000 % 1000)
}

/// Formats a duration that is to be compared with others: with three decimals below 100 seconds.
#[must_use]
pub fn format_precise_duration(ns: u64) -> String {
    match ns {
        0..100_000_000_000 => format_seconds(ns) + " s",
        _ => format_duration(ns),
    }
}

/// A count with thousands separators.
#[must_use]
pub fn format_count(n: u64) -> String {
    let digits = n.to_string();
    let mut out = String::with_capacity(digits.len() + digits.len() / 3);
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// `part` as a whole percentage of `whole`, rounded down: 100 only when everything is done. It exceeds 100 if `part` is
/// larger, and is unknown if `whole` is 0.
#[must_use]
pub fn percent(part: u64, whole: u64) -> Option<u64> {
    let percent = (u128::from(part) * 100).checked_div(u128::from(whole))?;
    Some(u64::try_from(percent).unwrap_or(u64::MAX))
}

/// [`percent`] as text: `33 %`, or `? %` if it is unknown.
#[must_use]
pub fn format_percent(part: u64, whole: u64) -> String {
    match percent(part, whole) {
        Some(percent) => format!("{percent} %"),
        None => "? %".to_owned(),
    }
}

/// The singular for 1, else the plural.
#[must_use]
pub fn plural(n: u64, one: &'static str, many: &'static str) -> &'static str {
    if n == 1 { one } else { many }
}

/// A count with its noun: `1 rank`, `2,500 ranks`.
#[must_use]
pub fn count_with_noun(n: u64, one: &'static str, many: &'static str) -> String {
    format!("{} {}", format_count(n), plural(n, one, many))
}

/// Returns a size in the first binary unit in which it is below `limit`, and that unit's letter.
fn scale_to_binary_unit(bytes: u64, limit: f64) -> (f64, char) {
    let mut scaled = (bytes as f64 / 1024.0, 'K');
    for unit in ['M', 'G', 'T', 'P'] {
        if scaled.0 >= limit {
            scaled = (scaled.0 / 1024.0, unit);
        }
    }
    scaled
}

/// An amount of memory: `64 GiB`, `1.5 TiB`; rounded.
#[must_use]
pub fn format_memory(bytes: u64) -> String {
    let (size, unit) = scale_to_binary_unit(bytes, 1024.0);
    let digits = usize::from(size < 10.0 && size.fract() > 0.05);
    format!("{size:.digits$} {unit}iB")
}

/// An amount of memory for a table's column, in the units of `--mem`: `62.7G`.
#[must_use]
pub fn format_short_memory(bytes: u64) -> String {
    let (size, unit) = scale_to_binary_unit(bytes, 1000.0);
    format!("{size:.1}{unit}")
}

/// The size of a file: `512 B`, `1.5 KiB`.
#[must_use]
pub fn format_file_size(bytes: u64) -> String {
    let (size, unit) = scale_to_binary_unit(bytes, 1024.0);
    if bytes < 1024 { format!("{bytes} B") } else { format!("{size:.1} {unit}iB") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_format_depends_on_length() {
        let s = 1_000_000_000;
        let shown: Vec<_> =
            [0, s * 4 / 10, 9 * s, 59 * s, 65 * s, 3600 * s, 90_061 * s].map(format_duration).into();
        assert_eq!(shown, ["0.0 s", "0.4 s", "9.0 s", "59 s", "1:05", "1:00:00", "1-01:01:01"]);
    }

    #[test]
    fn clocks_are_those_of_squeue_and_sacct() {
        let ms = [0, 5, 600, 3600, 36_000, 86_400, 90_061].map(|s| s * 1000);
        assert_eq!(
            ms.map(format_clock),
            ["0:00", "0:05", "10:00", "1:00:00", "10:00:00", "1-00:00:00", "1-01:01:01"]
        );
        assert_eq!([5000, 90_061_999].map(format_padded_clock), ["00:00:05", "1-01:01:01"]);
    }

    #[test]
    fn file_sizes_below_a_kibibyte_are_exact() {
        assert_eq!([1023, 1536, 1 << 20].map(format_file_size), ["1023 B", "1.5 KiB", "1.0 MiB"]);
    }

    #[test]
    fn precise_duration_has_three_decimals() {
        let shown: Vec<_> =
            [0, 12_345_678, 99_999_000_000, 100_000_000_000].map(format_precise_duration).into();
        assert_eq!(shown, ["0.000 s", "0.012 s", "99.999 s", "1:40"]);
    }

    #[test]
    fn memory_is_formatted_in_binary_units() {
        let shown = [0, 1 << 20, 3 << 29, 64 << 30, u64::MAX].map(format_memory);
        assert_eq!(shown, ["0 KiB", "1 MiB", "1.5 GiB", "64 GiB", "16384 PiB"]);
    }

    #[test]
    fn counts_have_thousands_separators() {
        assert_eq!([1, 2500].map(|n| count_with_noun(n, "rank", "ranks")), ["1 rank", "2,500 ranks"]);
        assert_eq!([0, 999, 1000, 1_234_567].map(format_count), ["0", "999", "1,000", "1,234,567"]);
        assert_eq!(
            [percent(1, 3), percent(3, 3), percent(0, 0), percent(5, 2), percent(u64::MAX, u64::MAX)],
            [Some(33), Some(100), None, Some(250), Some(100)]
        );
    }
}
