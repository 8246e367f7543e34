//! Test helpers that extract the hex dumps and tables of docs/formats/spool-format.md. Each follows an HTML comment that names
//! it.

const FORMAT_DOC: &str = include_str!("../../docs/formats/spool-format.md");

/// Returns the bytes of the hex dump called `name` in spool-format.md.
pub(crate) fn documented_bytes(name: &str) -> Vec<u8> {
    let marker = format!("<!-- {name} bytes, held to the code by a test -->");
    let (_, after) = FORMAT_DOC.split_once(&marker).unwrap_or_else(|| panic!("the page draws no {name}"));
    let lines = after.lines().skip(2).take_while(|line| line.starts_with("    "));
    lines.flat_map(str::split_whitespace).map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect()
}

/// Returns the rows of the table called `name` in spool-format.md, without its header row.
pub(crate) fn documented_table(name: &str) -> Vec<Vec<String>> {
    let marker = format!("<!-- {name} table, held to the code by a test -->");
    let (_, after) =
        FORMAT_DOC.split_once(&marker).unwrap_or_else(|| panic!("the page has no table of {name}"));
    let lines = after.lines().skip_while(|line| line.is_empty()).take_while(|line| line.starts_with('|'));
    let cells = |line: &str| line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect();
    let rows: Vec<Vec<String>> = lines.skip(2).map(cells).collect();
    assert!(!rows.is_empty(), "the table of {name} has rows");
    rows
}

/// Returns the size in bytes of a field type as spool-format.md spells it, such as `u32`.
pub(crate) fn field_type_bytes(text: &str) -> usize {
    match text {
        "u8" => 1,
        "u16" => 2,
        "u32" | "i32" => 4,
        "u64" => 8,
        "POINT" => 16,
        other => other.strip_suffix(" bytes").and_then(|n| n.parse().ok()).unwrap_or(0),
    }
}

/// Asserts that the fields in an (offset, type, meaning) table are contiguous from `first` to `end`.
pub(crate) fn assert_fields_contiguous(name: &str, first: usize, end: usize) {
    let mut at = first;
    for row in documented_table(name) {
        let Ok(documented_bytes) = row[0].parse::<usize>() else { continue };
        assert_eq!(documented_bytes, at, "{name}: {}", row[2]);
        at += field_type_bytes(&row[1]);
    }
    assert_eq!(at, end, "{name} ends there");
}
