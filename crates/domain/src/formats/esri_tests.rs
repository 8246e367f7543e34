//! Tests of ESRI ASCII grids as various programs write them, read in chunks and at once.

use crate::{CellInterpretation, Domain, DomainError, DomainReader, DomainSelection};

fn read(
    text: &[u8],
    meaning: CellInterpretation,
    selection: &str,
    chunk: usize,
) -> Result<Domain, DomainError> {
    let mut reader =
        DomainReader::new(meaning, DomainSelection::parse(selection).unwrap(), text.len() as u64);
    text.chunks(chunk).try_for_each(|chunk| reader.push(chunk))?;
    reader.finish().map(|(domain, _)| domain)
}

fn render_mask(text: &str, selection: &str) -> String {
    let domain = read(text.as_bytes(), CellInterpretation::Auto, selection, usize::MAX).unwrap();
    for chunk in [1, 7] {
        assert_eq!(read(text.as_bytes(), CellInterpretation::Auto, selection, chunk), Ok(domain.clone()));
    }
    let row = |y| domain.row_mask(y, 0..domain.nx()).map(|is| if is { '1' } else { '0' }).collect::<String>();
    (0..domain.ny()).map(row).collect::<Vec<_>>().join(" ")
}

const HEADER: &str = "ncols 3\nnrows 2\nxllcorner 0\nyllcorner -10.5\ncellsize 0.25\nNODATA_value -1\n";

#[test]
fn esri_header_accepts_any_order_case_and_line_ends() {
    for text in [
        format!("{HEADER}1 0 -1\n2.5 3 4\n"),
        format!("{HEADER}1 0 -1\n2.5 3 4\n").replace('\n', "\r\n"),
        format!("{HEADER}1 0 -1\n2.5 3 4").replace('\n', "\r"),
        format!("{}1 0 -1 2.5 3\n4", HEADER.to_uppercase()),
        "NODATA_value   -1.0\ncellsize 1\nxllcenter 1e3\nyllcenter 2\nnrows 2\nncols\t3\n  1 0 -1\n  2.5 +3 4e0\n\n"
            .to_owned(),
        "ncols 3\nnrows 2\ndx 1\ndy 1\n1 0 -9999\n2.5 3 4\n".to_owned(),
        "ncols 3\nnrows 2\nnodata_value nan\n1 0 nan\n2.5 3 NaN\n".replace("NaN", "4"),
    ] {
        assert_eq!(render_mask(&text, ""), "110 111", "{text}");
        assert_eq!(render_mask(&text, ">=2.5"), "000 111");
        assert_eq!(render_mask(&text, "valid"), "110 111");
    }
    assert_eq!(render_mask(&format!("{HEADER}1 0 -1\n1 1 0\n"), ""), "100 110", "a mask stays one");
    assert_eq!(render_mask(&format!("\u{feff}{HEADER}1 0 -1\n1 1 0\n"), ""), "100 110");
    let weights =
        read(format!("{HEADER}1 0 -1\n2 3 4").as_bytes(), CellInterpretation::Weights, "", 64).unwrap();
    assert_eq!((weights.is_mask(), weights.cost()), (false, 10));
}

/// The Windows shell saves redirected output as UTF-16.
#[test]
fn esri_grid_in_utf_16_is_read() {
    let text = format!("{HEADER}1 0 -1\r\n2.5 3 4\r\n");
    let plain = read(text.as_bytes(), CellInterpretation::Auto, "", 99).unwrap();
    let marked = format!("\u{feff}{text}");
    for bytes in [
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ] {
        assert_eq!(read(&bytes, CellInterpretation::Auto, "", 3), Ok(plain.clone()));
    }
    let holed = text.replace("2.5", "2\0\0");
    assert!(read(holed.as_bytes(), CellInterpretation::Auto, "", 99).is_err(), "a damaged file is no UTF-16");
}

#[test]
fn large_values_are_not_missing() {
    let text = format!("{HEADER}1e14 2e15 -1\n3e19 1e20 1e300\n");
    assert_eq!(render_mask(&text, ">0"), "110 111");
    assert_eq!(render_mask(&text, ""), "110 111");
    let error = read(text.as_bytes(), CellInterpretation::Weights, "", 99).unwrap_err();
    assert!(matches!(error, DomainError::InvalidWeight { x: 2, y: 1, .. }), "{error}");
}

#[test]
fn each_esri_error_has_its_own_message() {
    let with = |values: &str| format!("{HEADER}{values}");
    let begin = HEADER.len();
    let cases = [
        (with("1 0 1\n2,5 3 4\n"), format!("byte {}: '2,5' is not a valid number; numbers are written with a point, as 0.5", begin + 6)),
        (with("1 0 x\n"), format!("byte {}: 'x' is not a valid number", begin + 4)),
        (HEADER.replace("0.25", "0,25"), "byte 53: '0,25' is not a valid number; numbers are written with a point, as 0.5".to_owned()),
        (with("1 2 3\n4 5"), "truncated: expected 6 values for a grid of 3 × 2, found 5 in the 9 bytes after the header".to_owned()),
        (with("1 2 3\n4 5 6 7\n"), "bytes left after the grid of 3 × 2: 2; are the sides in the header right? (one image a file)".to_owned()),
        (with(""), "truncated: expected 6 values for a grid of 3 × 2, found 0 in the 0 bytes after the header".to_owned()),
        ("nrows 2\n1 2 3 4\n".to_owned(), "the header ends before its ncols".to_owned()),
        ("ncols 2 cellsize 9".to_owned(), "the header ends before its nrows".to_owned()),
        ("ncols 2.5\nnrows 2\n1 1\n".to_owned(), "byte 6: '2.5' is not a valid whole number".to_owned()),
        ("ncols 0\nnrows 2\n".to_owned(), "a grid of 0 × 2 has no cells".to_owned()),
        (with("-1 2 3 4 5 -6"), String::new()),
        (with("-5 2 3 4 5 -6"), "some values are below 0, others above, and none is missing: add a condition for the effective ones, such as ':<0', in quotes".to_owned()),
        (
            "ncols 2147483647\nnrows 2147483647\n1 2\n".to_owned(),
            "truncated: expected 4611686014132420609 values for a grid of 2147483647 × 2147483647, found 2 in the 4 bytes after the header".to_owned(),
        ),
    ];
    for (text, wanted) in cases {
        for chunk in [1, 1000] {
            let found = read(text.as_bytes(), CellInterpretation::Auto, "", chunk)
                .map_or_else(|e| e.to_string(), |_| String::new());
            assert_eq!(found, wanted, "{text}");
        }
    }
    let error = read(HEADER.as_bytes(), CellInterpretation::Auto, "ROSE:>0", 99).unwrap_err().to_string();
    assert_eq!(error, "a file of this format has no variables: leave out 'ROSE:>0'");
}
