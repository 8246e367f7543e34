//! Tests of table merges: every subtask has its row, and text is preserved.

use super::*;
use crate::test_spool::{TestSpool, fail_every_read};
use crate::{Dtype, Layout};
use proptest::prelude::*;
use std::fs;

const TEXT: (Dtype, Layout, u32) = (Dtype::U1, Layout::Bytes, 1);

/// A sheet with one column, `eta`, and a row for each part.
fn sheet(rows: impl IntoIterator<Item = (&'static str, MergePart)>) -> TableMergeInput {
    let row = |(value, part): (&str, MergePart)| SubtaskTableRow {
        part,
        values: [value].into_iter().collect(),
        failed: None,
        is_outdated: false,
    };
    TableMergeInput { columns: vec![b"eta".to_vec()], rows: rows.into_iter().map(row).collect() }
}

/// The merged file for these results.
fn merged_csv(texts: &[&str]) -> String {
    let spool = TestSpool::new();
    let parts = (0..).zip(texts).map(|(i, text)| ("1", spool.add_result(i, None, TEXT, text.as_bytes())));
    table(&spool.merged_file_path(), &sheet(parts), b',', true, &spool.results).unwrap();
    assert_eq!(spool.output_file_names(), ["merged"]);
    fs::read_to_string(spool.merged_file_path()).unwrap()
}

#[test]
fn plain_text_result_is_one_cell() {
    assert_eq!(merged_csv(&["0.5\n", "  7 \r\n", ""]), "eta,result,status\n1,0.5,done\n1,7,done\n1,,done\n");
    assert_eq!(merged_csv(&["a, \"b\"\nc\n"]), "eta,result,status\n1,\"a, \"\"b\"\"\nc\",done\n");
    // A spreadsheet must not run text as a formula.
    let rows = merged_csv(&["=1+2", "-5", "@x", "-1+x", "-1.0D+03 2", "-1 -2"]).replace(",done\n1,", ";");
    assert_eq!(rows, "eta,result,status\n1,'=1+2;-5;'@x;'-1+x;-1.0D+03 2;'-1 -2,done\n");
}

#[test]
fn parameters_and_headers_are_no_formulas() {
    let spool = TestSpool::new();
    let values = ["=A1", "\t@x", "--fast", "-1e-3", "-0,5", "+5%"];
    let parts = (0..).zip(values).map(|(i, value)| (value, spool.add_result(i, None, TEXT, b"1")));
    let sheet = TableMergeInput { columns: vec![b"=B2".to_vec()], ..sheet(parts) };
    table(&spool.merged_file_path(), &sheet, b';', true, &spool.results).unwrap();
    let rows = fs::read_to_string(spool.merged_file_path()).unwrap().replace(";1;done\n", "|");
    assert_eq!(rows, "'=B2;result;status\n'=A1|'\t@x|'--fast|-1e-3|-0,5|+5%|");
}

#[test]
fn name_value_lines_become_columns() {
    let of = |texts: &[&str]| merged_csv(texts).replace(",done\n", ";");
    assert_eq!(of(&["e=5\nsteps = 7\n", "steps=8\n\ne=\n"]), "eta,e,steps,status\n1,5,7;1,,8;");
    assert_eq!(of(&["e=5", "diverged"]), "eta,e,result,status\n1,5,;1,,diverged;", "each result for itself");
    for text in ["e=5\nok", "e=5\ne=6", "2x=5", "a b=5", "https://x?y=1"] {
        assert_eq!(of(&[text]), format!("eta,result,status\n1,{};", quoted(text)));
    }
    assert_eq!(of(&["eta=5\nstatus=x=y"]), "eta,eta_2,status,status_2\n1,5,x=y;");
}

fn quoted(text: &str) -> String {
    if text.contains('\n') { format!("\"{text}\"") } else { text.to_owned() }
}

#[test]
fn typed_results_are_written_as_numbers() {
    let spool = TestSpool::new();
    let f4: Vec<u8> = [0.1f32, 1e30].iter().flat_map(|v| v.to_le_bytes()).collect();
    let parts = [
        ("a", spool.add_result(0, None, (Dtype::F4, Layout::Effective, 1), &f4)),
        ("b", spool.add_result(1, None, (Dtype::U8, Layout::Effective, 1), &[0xff; 8])),
        ("c", spool.add_result(2, None, (Dtype::I1, Layout::Block, 1), &[0xff])),
    ];
    table(&spool.merged_file_path(), &sheet(parts), b'\t', true, &spool.results).unwrap();
    let text = fs::read_to_string(spool.merged_file_path()).unwrap();
    assert_eq!(text, "eta\tresult\tstatus\na\t0.1 1e30\tdone\nb\t18446744073709551615\tdone\nc\t-1\tdone\n");
}

#[test]
fn failed_subtasks_have_a_row_too() {
    let spool = TestSpool::new();
    let mut sheet = sheet((0..3).map(|i| ("1", spool.add_result(i, None, TEXT, b"5"))));
    sheet.rows[1].failed = Some("exit status 3".into());
    sheet.rows[2].part.committed = None;
    table(&spool.merged_file_path(), &sheet, b',', false, &spool.results).unwrap();
    let text = fs::read_to_string(spool.merged_file_path()).unwrap();
    assert_eq!(text, "eta,result,status\n1,5,done\n1,,exit status 3\n1,,no result\n");
    let error = table(&spool.merged_file_path(), &sheet, b',', true, &spool.results).unwrap_err().to_string();
    assert!(error.starts_with("subtask 2 left no result"), "{error}");
}

#[test]
fn table_error_names_subtask_and_keeps_target() {
    let case = |change: fn(&TestSpool, &mut TableMergeInput), words: &str| {
        let spool = TestSpool::new();
        fs::write(spool.merged_file_path(), "old").unwrap();
        let mut sheet = sheet((0..3).map(|i| ("1", spool.add_result(i, None, TEXT, b"x=5"))));
        change(&spool, &mut sheet);
        let error =
            table(&spool.merged_file_path(), &sheet, b',', true, &spool.results).unwrap_err().to_string();
        assert!(error.contains("subtask 2") && error.contains(words), "{error:?} for {words:?}");
        assert_eq!(fs::read(spool.merged_file_path()).unwrap(), b"old");
        assert_eq!(spool.output_file_names(), ["merged"]);
        let mut out = Vec::new();
        assert!(stream_table(&mut out, &sheet, b',', true, &spool.results).is_err());
        assert_eq!(out, b"", "found before anything is written");
    };
    case(|spool, _| spool.damage_result(2), "cannot be used");
    case(|spool, sheet| sheet.rows[2].part = spool.add_result(2, None, TEXT, b"a\0b"), "not text");
    case(
        |spool, sheet| sheet.rows[2].part = spool.add_result(2, None, TEXT, &[b'x'; (1 << 20) + 1]),
        "1048577 bytes",
    );
    case(|_, sheet| sheet.rows[2].values = SubtaskArgs::default(), "parameters");
    case(
        |spool, sheet| {
            let names: String = (0..1000).map(|n| format!("y{n}=\n")).collect();
            sheet.rows[2].part = spool.add_result(2, None, TEXT, names.as_bytes());
        },
        "more than 1000 columns",
    );
}

#[test]
fn table_is_all_or_nothing_under_read_faults() {
    let make = || {
        let spool = TestSpool::new();
        let parts = ["x=5", "7"]
            .iter()
            .zip(0..)
            .map(|(text, i)| spool.add_result(i, None, TEXT, text.as_bytes()))
            .collect();
        (spool, parts)
    };
    fail_every_read("a table", make, |file, parts, results| {
        let sheet = sheet(parts.iter().map(|part| ("1", part.clone())));
        write_table_into(file, &ResultTableWriter { sheet: &sheet, separator: b',', is_whole: true, results })
    });
}

proptest! {
    /// A CSV reader gets the original text back.
    #[test]
    fn any_text_round_trips_through_csv(
        rows in proptest::collection::vec(("([a#][ a=\n\r\t,\"#é]{0,8}|[ a\n\r\t,\"#é]{0,9})", "[ a\n\r\t,\"#é]{0,9}"), 1..6),
        tabs: bool,
    ) {
        let spool = TestSpool::new();
        let row = |(i, (value, text)): (u32, &(String, String))| SubtaskTableRow {
            part: spool.add_result(i, None, TEXT, text.as_bytes()),
            values: [value].into_iter().collect(),
            failed: None,
            is_outdated: false,
        };
        let sheet = TableMergeInput { columns: vec![b"#eta".to_vec()], rows: (0..).zip(&rows).map(row).collect() };
        let separator = if tabs { b'\t' } else { b',' };
        let mut out = Vec::new();
        stream_table(&mut out, &sheet, separator, true, &spool.results).unwrap();
        let mut reader = csv::ReaderBuilder::new();
        let reader = reader.delimiter(separator).comment(Some(b'#')).from_reader(&out[..]);
        let found: Vec<Vec<String>> =
            reader.into_records().map(|row| row.unwrap().iter().map(str::to_owned).collect()).collect();
        let ascii_trimmed = |text: &str| String::from_utf8(text.as_bytes().trim_ascii().to_vec()).unwrap();
        let want: Vec<_> =
            rows.iter().map(|(value, text)| vec![value.clone(), ascii_trimmed(text), "done".to_owned()]).collect();
        prop_assert_eq!(found, want);
    }
}
