//! Tests that sums, means and extremes are exact, independent of the number of passes, and all or nothing.

use super::*;
use crate::test_spool::{TestSpool, fail_every_read};
use crate::{Layout, value};
use proptest::prelude::*;
use std::fs;

const F8: (Dtype, Layout, u32) = (Dtype::F8, Layout::Effective, 1);
const BYTES: (Dtype, Layout, u32) = (Dtype::U1, Layout::Bytes, 1);
const ALL: [ReductionOp; 4] = [ReductionOp::Sum, ReductionOp::Mean, ReductionOp::Min, ReductionOp::Max];

fn f8(values: &[f64]) -> Vec<u8> {
    values.iter().flat_map(|v| v.to_le_bytes()).collect()
}

/// Reduces these results; returns the output's type and raw values.
fn reduce_raw(
    how: ReductionOp,
    kind: (Dtype, Layout, u32),
    payloads: &[Vec<u8>],
) -> Result<(Dtype, Vec<u8>), String> {
    let spool = TestSpool::new();
    let parts: Vec<MergePart> =
        (0..).zip(payloads).map(|(i, bytes)| spool.add_result(i, None, kind, bytes)).collect();
    let report =
        reduce(&spool.merged_file_path(), how, true, &parts, &spool.results).map_err(|e| e.to_string())?;
    Ok((report.dtype, fs::read(spool.merged_file_path()).unwrap()))
}

fn reduce_floats(how: ReductionOp, arrays: &[&[f64]]) -> Vec<f64> {
    let payloads: Vec<_> = arrays.iter().map(|values| f8(values)).collect();
    let (dtype, bytes) = reduce_raw(how, F8, &payloads).unwrap();
    assert_eq!(dtype, Dtype::F8);
    let (values, _) = bytes.as_chunks::<8>();
    values.iter().map(|v| value::to_f64(Dtype::F8, v)).collect()
}

#[test]
fn floats_are_added_without_loss() {
    let arrays: [&[f64]; 4] = [&[1e100, 1.0], &[1.0, 2.0], &[-1e100, 4.5], &[1.0, -0.5]];
    assert_eq!(reduce_floats(ReductionOp::Sum, &arrays), [2.0, 7.0]);
    assert_eq!(reduce_floats(ReductionOp::Mean, &arrays), [0.5, 1.75]);
    assert_eq!(reduce_floats(ReductionOp::Min, &arrays), [-1e100, -0.5]);
    assert_eq!(reduce_floats(ReductionOp::Max, &arrays), [1e100, 4.5]);
    let tenths: Vec<&[f64]> = vec![&[0.1]; 1000];
    assert_eq!(reduce_floats(ReductionOp::Sum, &tenths), [100.0], "a plain sum gives 99.9999999999986");
}

#[test]
fn nan_and_infinities_propagate() {
    let (nan, inf) = (f64::NAN, f64::INFINITY);
    for how in ALL {
        for arrays in [[&[nan][..], &[1.0], &[2.0]], [&[1.0], &[nan], &[2.0]], [&[1.0], &[2.0], &[nan]]] {
            assert!(reduce_floats(how, &arrays)[0].is_nan(), "{how:?} of {arrays:?}");
        }
    }
    assert_eq!(reduce_floats(ReductionOp::Sum, &[&[inf, 1e308], &[1.0, 1e308], &[5.0, 0.0]]), [inf, inf]);
    assert!(reduce_floats(ReductionOp::Sum, &[&[inf], &[-inf]])[0].is_nan());
    assert!(reduce_floats(ReductionOp::Sum, &[&[-0.0], &[-0.0]])[0].is_sign_negative());
}

#[test]
fn integer_sum_widens_and_reports_overflow() {
    let kind = |dtype| (dtype, Layout::Effective, 1);
    let two = [vec![200, 1], vec![100, 3]];
    assert_eq!(
        reduce_raw(ReductionOp::Sum, kind(Dtype::U1), &two).unwrap(),
        (Dtype::U8, { [300u64.to_le_bytes(), 4u64.to_le_bytes()].concat() })
    );
    assert_eq!(reduce_raw(ReductionOp::Mean, kind(Dtype::U1), &two).unwrap(), (Dtype::F8, f8(&[150.0, 2.0])));
    assert_eq!(reduce_raw(ReductionOp::Max, kind(Dtype::U1), &two).unwrap(), (Dtype::U1, vec![200, 3]));
    assert_eq!(
        reduce_raw(ReductionOp::Min, kind(Dtype::I1), &two).unwrap(),
        (Dtype::I1, vec![200, 1]),
        "200 is -56"
    );
    let sum = reduce_raw(ReductionOp::Sum, kind(Dtype::I2), &[vec![0xff; 2], vec![0xfe, 0xff]]).unwrap();
    assert_eq!(sum, (Dtype::I8, (-3i64).to_le_bytes().to_vec()));
    let large = [[0, i64::MAX].map(i64::to_le_bytes).concat(), [0, 1].map(i64::to_le_bytes).concat()];
    let error = reduce_raw(ReductionOp::Sum, kind(Dtype::I8), &large).unwrap_err();
    assert!(error.starts_with("the sum of value 1 (from 0) is 9223372036854775808, beyond"), "{error}");
    assert_eq!(
        reduce_raw(ReductionOp::Mean, kind(Dtype::I8), &large).unwrap().1,
        f8(&[0.0, 4_611_686_018_427_387_904.0])
    );
}

#[test]
fn numpy_files_keep_their_shape() {
    let spool = TestSpool::new();
    let file = |values: &[f64]| {
        let header = npy::NpyArrayHeader { dtype: Dtype::F8, shape: vec![2, 1, 2] };
        [npy::encode(&header).unwrap(), f8(values)].concat()
    };
    let parts = [[1.0, 2.0, 3.0, 4.0], [0.5; 4]].map(|values| file(&values));
    let parts: Vec<MergePart> =
        (0..).zip(parts).map(|(i, bytes)| spool.add_result(i, None, BYTES, &bytes)).collect();
    let report = reduce(&spool.merged_file_path(), ReductionOp::Sum, false, &parts, &spool.results).unwrap();
    assert_eq!(report, ReductionReport { dtype: Dtype::F8, shape: vec![2, 1, 2] });
    assert_eq!(fs::read(spool.merged_file_path()).unwrap(), file(&[1.5, 2.5, 3.5, 4.5]));
    assert_eq!(spool.output_file_names(), ["merged"]);
    // Several values per cell form an extra axis.
    let typed = spool.add_result(0, None, (Dtype::F8, Layout::Effective, 2), &f8(&[1.0; 6]));
    let report =
        reduce(&spool.merged_file_path(), ReductionOp::Sum, false, &[typed], &spool.results).unwrap();
    assert_eq!(report.shape, [3, 2]);
}

#[test]
fn reduce_error_names_subtask_and_keeps_target() {
    let case = |kind, payload: &[u8], words: &str| {
        let spool = TestSpool::new();
        fs::write(spool.merged_file_path(), "old").unwrap();
        let parts = [spool.add_result(0, None, F8, &[0; 24]), spool.add_result(7, None, kind, payload)];
        if words.contains("cannot be used") {
            spool.damage_result(7);
        }
        let merged = reduce(&spool.merged_file_path(), ReductionOp::Sum, false, &parts, &spool.results);
        let error = merged.unwrap_err().to_string();
        assert!(error.contains("subtask 7") && error.contains(words), "{error:?} for {words:?}");
        assert_eq!(fs::read(spool.merged_file_path()).unwrap(), b"old");
        assert_eq!(spool.output_file_names(), ["merged"]);
    };
    case(F8, &[0; 16], "is f8 of shape (2,), that of subtask 0 is f8 of shape (3,)");
    case((Dtype::F4, F8.1, 1), &[0; 12], "is f4 of shape (3,), that of subtask 0 is f8");
    case((Dtype::F8, F8.1, 3), &[0; 24], "is f8 of shape (1, 3)");
    case(F8, &[0; 24], "cannot be used");
    case(BYTES, b"0.5\n", "is opaque bytes");
    case(BYTES, b"0.5 and more\n", "is opaque bytes");
    let header = npy::encode(&npy::NpyArrayHeader { dtype: Dtype::F8, shape: vec![3] }).unwrap();
    case(BYTES, &header, "is shorter than its header says");
    case(BYTES, &[&header[..], &[0; 25]].concat(), "is longer than its header says");
}

/// Covers the later passes over a large array too.
#[test]
fn sum_is_all_or_nothing_under_read_faults() {
    let make = || {
        let spool = TestSpool::new();
        let parts = (0..2).map(|i| spool.add_result(i, None, F8, &f8(&[1.5, 2.5, f64::from(i)]))).collect();
        (spool, parts)
    };
    fail_every_read("a sum", make, |file, parts, results| {
        reduce_into(file, ReductionOp::Sum, false, parts, results, 2).map(drop)
    });
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    /// The number of passes over the results changes no bit.
    #[test]
    fn block_size_does_not_change_result(
        arrays in (1usize..40).prop_flat_map(|n| {
            proptest::collection::vec(proptest::collection::vec(any::<f64>(), n), 1..6)
        }),
        block in 1u64..50, how in 0usize..4,
    ) {
        let spool = TestSpool::new();
        let parts: Vec<MergePart> = (0..).zip(&arrays).map(|(i, values)| spool.add_result(i, None, F8, &f8(values))).collect();
        let merge = |block| {
            reduce_into(spool.new_target_file(), ALL[how], false, &parts, &spool.results, block).unwrap();
            fs::read(spool.merged_file_path()).unwrap()
        };
        prop_assert_eq!(merge(block), merge(ELEMENTS_PER_PASS_MAX));
    }
}
