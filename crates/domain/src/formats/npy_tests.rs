//! Arrays of every type and order are compared with the cells they were made from; also malformed files.

use super::*;
use crate::{DomainReader, DomainSelection};
use proptest::prelude::*;

/// A file with this version, type, order and shape.
fn npy_file(version: u8, descr: &str, fortran: bool, shape: &str, data: &[u8]) -> Vec<u8> {
    let fortran = if fortran { "True" } else { "False" };
    let text = format!("{{'descr': '{descr}', 'fortran_order': {fortran}, 'shape': {shape}, }}\n");
    let length = (text.len() as u32).to_le_bytes();
    let length = &length[..if version == 1 { 2 } else { 4 }];
    [b"\x93NUMPY", &[version, 0][..], length, text.as_bytes(), data].concat()
}

fn error_message(bytes: &[u8], meaning: CellInterpretation) -> String {
    Domain::read_as(bytes, meaning).unwrap_err().to_string()
}

/// Encodes whole numbers in a type.
fn encode(descr: &str, values: &[i64]) -> Vec<u8> {
    let size: usize = descr[2..].parse().unwrap();
    let one = |value: i64| {
        let bits = match (&descr[1..2], size) {
            ("f", 4) => u64::from((value as f32).to_bits()),
            ("f", _) => (value as f64).to_bits(),
            _ => value as u64,
        };
        let mut bytes = bits.to_le_bytes()[..size].to_vec();
        if descr.starts_with('>') {
            bytes.reverse();
        }
        bytes
    };
    values.iter().flat_map(|value| one(*value)).collect()
}

#[test]
fn booleans_are_a_mask_and_numbers_are_weights() {
    for version in 1..=3 {
        let mask = Domain::read(&npy_file(version, "|b1", false, "(2, 3)", &[1, 0, 1, 0, 0, 1])).unwrap();
        assert!(mask.is_mask());
        assert_eq!((mask.nx(), mask.ny(), mask.effective_cells(), mask.cost()), (3, 2, 3, 3));
        assert_eq!(mask.row_mask(1, 0..3).collect::<Vec<_>>(), [false, false, true]);
    }
    let weights = npy_file(1, "<u4", false, "(1, 3)", &encode("<u4", &[7, 0, 4_000_000_000]));
    let field = Domain::read(&weights).unwrap();
    assert!(!field.is_mask());
    assert_eq!(
        (field.effective_cells(), field.cost(), field.weight(2, 0)),
        (2, 4_000_000_007, 4_000_000_000)
    );
    let mask = Domain::read_as(&weights, CellInterpretation::Mask).unwrap();
    assert_eq!((mask.is_mask(), mask.cost()), (true, 2));
    let minus = npy_file(1, "<i2", false, "(1, 2)", &encode("<i2", &[-5, 0]));
    assert_eq!(Domain::read_as(&minus, CellInterpretation::Mask).unwrap().effective_cells(), 1);
}

#[test]
fn widening_weights_preserves_earlier_values() {
    let values = [1, 65_535, 0, 65_536, 2, u32::MAX.into()];
    let field = Domain::read(&npy_file(1, "<i8", false, "(2, 3)", &encode("<i8", &values))).unwrap();
    let found: Vec<i64> = (0..6).map(|i| i64::from(field.weight(i % 3, i / 3))).collect();
    assert_eq!(found, values);
    assert_eq!(field.cost(), values.iter().sum::<i64>() as u64);
    let row = field.row_weights(1).unwrap();
    assert_eq!((row.sum(0..2), row.sum(0..3)), (65_538, 65_538 + u64::from(u32::MAX)));
    let mut columns = [1, 1, 1];
    row.add_to_column_sums(&mut columns);
    assert_eq!(columns, [65_537, 3, u64::from(u32::MAX) + 1]);
    assert_eq!(field.row_mask_word(0, 0), 0b110 << 61);
    assert_eq!(
        field.effective_runs_in_row(0, 0..3).map(|run| (run.start, run.end)).collect::<Vec<_>>(),
        [(0, 2)]
    );
}

#[test]
fn npy_errors_name_their_cell_or_position() {
    let f8 = |values: &[f64]| values.iter().flat_map(|v| v.to_le_bytes()).collect::<Vec<u8>>();
    let cases: &[(Vec<u8>, CellInterpretation, &str)] = &[
        (
            npy_file(1, "<i4", false, "(2, 2)", &encode("<i4", &[1, 2, 3, -4])),
            CellInterpretation::Auto,
            "cell 1, 1 is -4; a weight is a whole number from 0 to 4294967295",
        ),
        (
            npy_file(1, "<i4", true, "(2, 2)", &encode("<i4", &[1, -2, 3, 4])),
            CellInterpretation::Auto,
            "cell 0, 1 is -2; a weight is a whole number from 0 to 4294967295",
        ),
        (
            npy_file(1, "<u8", false, "(1, 1)", &[255; 8]),
            CellInterpretation::Auto,
            "cell 0, 0 is 18446744073709551615; a weight is a whole number from 0 to 4294967295",
        ),
        (
            npy_file(1, "<f8", false, "(1, 3)", &f8(&[1.0, 0.5, f64::NAN])),
            CellInterpretation::Auto,
            "cell 1, 0 is 0.5; a weight is a whole number from 0 to 4294967295: weights:FILE scales them, and a condition makes a mask, as in 'FILE:>0'",
        ),
        (
            npy_file(1, "<f8", false, "(1, 2)", &f8(&[1.0, f64::NAN])),
            CellInterpretation::Auto,
            "cell 1, 0 is NaN; a weight is a whole number from 0 to 4294967295: mask:FILE takes all cells that have a number, and leaves those without out",
        ),
        (
            npy_file(1, "<f8", false, "(1, 2)", &f8(&[1.0, f64::INFINITY])),
            CellInterpretation::Auto,
            "cell 1, 0 is inf; a weight is a whole number from 0 to 4294967295: make a mask by a condition, as in 'FILE:>0'",
        ),
        (
            npy_file(1, "|b1", false, "(1, 1)", &[1]),
            CellInterpretation::Weights,
            "this is a mask, and weights were asked for: leave out weights:",
        ),
        (
            b"P1 1 1 1".to_vec(),
            CellInterpretation::Weights,
            "this is a mask, and weights were asked for: leave out weights:",
        ),
        (
            npy_file(1, "<c16", false, "(1, 1)", &[0; 16]),
            CellInterpretation::Auto,
            "the .npy file holds values of type '<c16', which are no plain numbers",
        ),
        (
            npy_file(1, "|u1", false, "(2, 2, 2)", &[1; 8]),
            CellInterpretation::Auto,
            "the array of the .npy file has 3 as its number of axes; a grid has 2, rows and columns",
        ),
        (npy_file(1, "|u1", false, "(0, 4)", &[]), CellInterpretation::Auto, "a grid of 4 × 0 has no cells"),
        (
            npy_file(1, "|u1", false, "(1, 2147483648)", &[]),
            CellInterpretation::Auto,
            "a grid of 2147483648 × 1 is too large; 2147483647 is the longest side",
        ),
        (
            npy_file(1, "<u8", false, "(2000000000, 2000000000)", &[1]),
            CellInterpretation::Auto,
            "the .npy file has a shape that is too large",
        ),
        (
            npy_file(1, "|b1", false, "(2000000000, 2000000000)", &[1]),
            CellInterpretation::Auto,
            "truncated: expected 4000000000000000000 bytes after the header for a grid of 2000000000 × 2000000000, found 1",
        ),
        (
            npy_file(1, "<u2", false, "(1, 2)", &[1; 3]),
            CellInterpretation::Auto,
            "truncated: expected 4 bytes after the header for a grid of 2 × 1, found 3",
        ),
        (
            npy_file(1, "<u2", false, "(1, 2)", &[1; 6]),
            CellInterpretation::Auto,
            "bytes left after the grid of 2 × 1: 2; are the sides in the header right? (one image a file)",
        ),
        (
            npy_file(1, "|b1", false, "(1, 2)", &[0; 2]),
            CellInterpretation::Auto,
            "the domain is empty: none of its 2 × 1 cells is effective (in a PBM 1 is effective)",
        ),
        (
            b"\x93NUMPY\x01\x00\x40\x00{'descr'".to_vec(),
            CellInterpretation::Auto,
            "the header ends before its array",
        ),
        (b"\x93NUMPY".to_vec(), CellInterpretation::Auto, "the header ends before its array"),
        (
            b"\x93NUMPY\x07\x00\x40\x00{'descr'".to_vec(),
            CellInterpretation::Auto,
            "the .npy file is of .npy version 7.0; 1.0, 2.0 and 3.0 are read",
        ),
        (
            npy_file(2, "|b1", false, "(1, 1), 'more': 1", &[1]),
            CellInterpretation::Auto,
            "the .npy file has a malformed header: an unknown key",
        ),
    ];
    for (bytes, meaning, wanted) in cases {
        assert_eq!(error_message(bytes, *meaning), *wanted, "{}", bytes.escape_ascii());
    }
    assert!(error_message(b"\x93NUMP", CellInterpretation::Auto).starts_with("no known format"));
}

/// A small field, a type that can represent it, and a chunk size.
fn npy_field_strategy() -> impl Strategy<Value = (u32, u32, Vec<i64>, &'static str, bool, usize)> {
    let types =
        ["|u1", "|i1", "<u2", ">u2", "<i2", ">i2", "<u4", ">u4", "<i4", ">i4", "<u8", ">u8", "<i8", ">i8"];
    let types = [&types[..], &["<f4", ">f4", "<f8", ">f8", "|b1"]].concat();
    (1u32..40, 1u32..12, prop::sample::select(types), any::<bool>(), 1usize..70).prop_flat_map(
        |(nx, ny, descr, fortran, chunk)| {
            let most: i64 = match &descr[1..] {
                "b1" => 1,
                "u1" | "i1" => 127,
                "u2" | "i2" => 32_767,
                "f4" => 1 << 24,
                "i4" => i32::MAX.into(),
                _ => u32::MAX.into(),
            };
            let value = prop_oneof![Just(0i64), 0..=most];
            let values = prop::collection::vec(value, (nx * ny) as usize);
            (Just(nx), Just(ny), values, Just(descr), Just(fortran), Just(chunk))
        },
    )
}

proptest! {
    #[test]
    fn every_dtype_and_order_is_read_in_any_chunk_size((nx, ny, mut values, descr, fortran, chunk) in npy_field_strategy()) {
        values[0] = 1;
        let index = |x: u32, y: u32| (y * nx + x) as usize;
        let stored: Vec<i64> = if fortran {
            (0..nx).flat_map(|x| (0..ny).map(move |y| (x, y))).map(|(x, y)| values[index(x, y)]).collect()
        } else {
            values.clone()
        };
        let bytes = npy_file(1, descr, fortran, &format!("({ny}, {nx})"), &encode(descr, &stored));
        let mut reader = DomainReader::new(CellInterpretation::Auto, DomainSelection::default(), bytes.len() as u64);
        bytes.chunks(chunk).try_for_each(|chunk| reader.push(chunk)).unwrap();
        let domain = reader.finish().unwrap().0;
        prop_assert_eq!(domain.is_mask(), descr == "|b1");
        for (x, y) in (0..ny).flat_map(|y| (0..nx).map(move |x| (x, y))) {
            prop_assert_eq!(i64::from(domain.weight(x, y)), values[index(x, y)], "cell {}, {}", x, y);
        }
        prop_assert_eq!(domain.cost(), values.iter().sum::<i64>() as u64);
        let mask = Domain::read_as(&bytes, CellInterpretation::Mask).unwrap();
        prop_assert!(mask.is_mask());
        prop_assert_eq!(mask.cost(), domain.effective_cells());
        for y in 0..ny {
            prop_assert_eq!(mask.effective_runs_in_row(y, 0..nx).collect::<Vec<_>>(), domain.effective_runs_in_row(y, 0..nx).collect::<Vec<_>>());
            prop_assert_eq!(mask.row_mask_word(y, 0), domain.row_mask_word(y, 0));
        }
    }

    /// Arbitrary input yields a domain or an error, never a panic.
    #[test]
    fn npy_reader_never_panics(at in 0usize..90, byte: u8, cut in 0usize..100) {
        let mut bytes = npy_file(1, "<u2", true, "(3, 2)", &[1; 12]);
        let at = at.min(bytes.len() - 1);
        bytes[at] = byte;
        bytes.truncate(cut.max(1));
        let _ = Domain::read(&bytes);
    }
}

#[test]
fn nan_is_not_effective() {
    let f8 = |values: &[f64]| values.iter().flat_map(|value| value.to_le_bytes()).collect::<Vec<_>>();
    for (values, sea) in [
        // Among missing values a temperature of 0 is effective; a truth value of 0 is not.
        ([f64::NAN, 0.0, 17.5, -1.0], 3),
        ([1e20, 1e15, 17.5, -1.0], 4),
        ([f64::NAN, 0.0, 1.0, 1.0], 2),
        ([0.0, 0.0, 17.5, 3.0], 2),
    ] {
        let shape = "(1L, 2L, 2L)";
        let domain =
            Domain::read_as(&npy_file(1, "<f8", false, shape, &f8(&values)), CellInterpretation::Mask)
                .unwrap();
        assert_eq!((domain.nx(), domain.ny(), domain.effective_cells()), (2, 2, sea), "{values:?}");
    }
    assert_eq!(Domain::read(&npy_file(1, "|b1", false, "(1, 1, 1, 3)", &[1, 0, 1])).unwrap().nx(), 3);
}
