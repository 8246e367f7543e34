//! Recognises the records of an input of `--map` by its name and its first bytes, where `--records` does not name them.

use super::records::RecordFormat;
use std::path::Path;

/// How much of an input is looked at.
pub(super) const SAMPLE_BYTES: u64 = 64 << 10;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct RecognisedInput {
    /// The value that `--records` would have.
    pub records: &'static str,
    /// Whether the first record may be a header. Only the user knows whether the mapper expects it in each piece.
    pub may_have_header: bool,
}

/// `name` is that of the unpacked file.
pub(super) fn recognise(name: &Path, sample: &[u8]) -> RecognisedInput {
    let extension = name.extension().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let third_line = sample.split(|byte| *byte == b'\n').nth(2).unwrap_or_default();
    let (records, may_have_header) = match extension.as_str() {
        "csv" | "tsv" => ("csv", true),
        "fastq" | "fq" => ("fastq", false),
        "fasta" | "fa" | "fna" | "faa" => ("fasta", false),
        _ if sample.starts_with(b"@") && third_line.starts_with(b"+") => ("fastq", false),
        _ if sample.starts_with(b">") => ("fasta", false),
        _ if looks_like_csv(sample) => ("csv", !sample[0].is_ascii_digit()),
        _ => ("lines", false),
    };
    RecognisedInput { records, may_have_header }
}

/// Whether all records have the same number of commas or semicolons outside quotes. Lines of JSON have that too. Tabs do not
/// count, since they separate the keys and values of a mapper's own output.
fn looks_like_csv(sample: &[u8]) -> bool {
    let mut records = Vec::new();
    let mut rest = sample;
    while !rest.is_empty() {
        let start = rest;
        let Ok(length) = RecordFormat::Csv.skip_record(&mut rest, 0, &mut Vec::new()) else { return false };
        records.push(&start[..length as usize]);
    }
    // The sample may end within a record.
    records.pop();
    records.retain(|record| !record.trim_ascii().is_empty());
    let is_separated_by = |separator: u8| {
        let count = |record: &[u8]| {
            let unquoted = record.split(|byte| *byte == b'"').step_by(2).flatten();
            unquoted.filter(|byte| **byte == separator).count()
        };
        let first = count(records[0]);
        first > 0 && records.iter().all(|record| count(record) == first)
    };
    records.len() > 1 && !b"{[".contains(&sample[0]) && (is_separated_by(b',') || is_separated_by(b';'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_recognised_by_name_or_content() {
        for (name, sample, records, may_have_header) in [
            ("a.CSV", "", "csv", true),
            ("a.fq", "", "fastq", false),
            ("-", "@r\nAC\n+\nII\n", "fastq", false),
            ("-", ">r\nAC\n", "fasta", false),
            ("-", "id,note\n1,\"a,\nb\"\n2,c\n3", "csv", true),
            ("-", "1;2\n3;4\n5;6\n", "csv", false),
            ("-", "{\"a\":1,\"b\":2}\n{\"a\":1,\"b\":2}\n{", "lines", false),
            ("-", "to be, or\nnot to be\nthat is\n", "lines", false),
            ("part-0", "a\t1\nb\t2\nc\t3\n", "lines", false),
            ("-", "", "lines", false),
        ] {
            let found = recognise(name.as_ref(), sample.as_bytes());
            assert_eq!(found, RecognisedInput { records, may_have_header }, "{sample}");
        }
    }
}
