//! Tests of result shapes against the block, with and without a merge into a grid.

use super::*;
use crate::kernel::{Kernel, KernelEnv};
use dc_model::JobUuid;
use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;

/// A grid of 5 columns and 4 rows. The block has columns 1 to 4 and rows 0 and 1; 7 of its 8 cells are effective.
const MASK: &str = "P1\n5 4\n0 1 1 0 1\n1 1 1 1 1\n0 0 1 0 0\n1 1 1 1 1\n";

fn kernel(dir: &Path, more: &[(&'static str, &str)]) -> Kernel {
    for name in ["ckpt", "result"] {
        std::fs::create_dir_all(dir.join(name)).unwrap();
    }
    let mask = dir.join("mask.pbm");
    std::fs::write(&mask, MASK).unwrap();
    let (spool, mask, job) = (dir.to_str().unwrap(), mask.to_str().unwrap(), JobUuid([3; 16]).to_string());
    let mut vars = vec![
        ("DC_JOB_UUID", job.as_str()),
        ("DC_SPOOL", spool),
        ("DC_SUBTASK", "0"),
        ("DC_ATTEMPT", "1"),
        ("DC_DOMAIN", mask),
        ("DC_DOMAIN_KIND", "mask"),
        ("DC_GRID", "5 4"),
        ("DC_BLOCK", "1 0 5 2"),
        ("DC_CELLS", "7"),
        ("DC_MERGE", "grid"),
    ];
    for (name, value) in more {
        vars.retain(|(known, _)| known != name);
        vars.push((name, value));
    }
    let env = KernelEnv::read(|name| {
        vars.iter().find(|(known, _)| *known == name).map(|(_, value)| OsString::from(*value))
    });
    Kernel::new(env.unwrap(), Arc::new(dc_sys::files::RealDisk))
}

fn write_values(
    kernel: &mut Kernel,
    layout: Layout,
    values_per_cell: u32,
    values: usize,
) -> Result<ResultFormat, String> {
    kernel.result(Dtype::U1, layout, values_per_cell, &vec![0; values]).map_err(|error| error.to_string())
}

#[test]
fn grid_merge_requires_the_blocks_cell_count() {
    let dir = tempfile::tempdir().unwrap();
    // With weights the cost is not the number of cells, so the domain's file is read.
    let weights = dir.path().join("weights.pgm");
    std::fs::write(&weights, MASK.replacen("P1\n5 4", "P2\n5 4\n9", 1)).unwrap();
    let weights = weights.to_str().unwrap();
    let of_weights = [("DC_DOMAIN_KIND", "weights"), ("DC_DOMAIN", weights), ("DC_CELLS", "70")];
    for more in [&[][..], &of_weights] {
        let mut kernel = kernel(dir.path(), more);
        write_values(&mut kernel, Layout::Effective, 1, 7).unwrap();
        write_values(&mut kernel, Layout::Effective, 3, 21).unwrap();
        write_values(&mut kernel, Layout::Block, 1, 8).unwrap();
        let refused = write_values(&mut kernel, Layout::Effective, 1, 8).unwrap_err();
        assert_eq!(
            refused,
            "the result has 8 values, 1 a cell; --merge grid needs them for the 7 effective cells of the block \
             1 0 5 2, or for all 8 with the layout block"
        );
        for (layout, values) in [(Layout::Effective, 6), (Layout::Block, 7), (Layout::Bytes, 7)] {
            assert!(write_values(&mut kernel, layout, 1, values).is_err(), "{layout} {values}");
        }
        let mut piped = &[0; 8][..];
        assert!(kernel.result_stream(Dtype::U1, Layout::Effective, 1, &mut piped, "x").is_err());
        assert_eq!(std::fs::read_dir(dir.path().join("result")).unwrap().count(), 1, "the good one stays");
    }
}

#[test]
fn any_cell_count_is_accepted_without_grid_merge() {
    let dir = tempfile::tempdir().unwrap();
    // The environment of an older dc; and a rank with a list of subtasks, whose result may be any of theirs.
    for more in [("DC_MERGE", ""), ("DC_SUBTASK_FILE", "/list")] {
        let mut kernel = kernel(dir.path(), &[more]);
        for (layout, values) in [(Layout::Effective, 5), (Layout::Bytes, 3)] {
            write_values(&mut kernel, layout, 1, values).unwrap();
        }
        kernel.result_array(Dtype::U1, Layout::Effective, 1, &[3, 5], &[0; 15]).unwrap();
    }
}

#[test]
fn result_array_must_match_the_block_shape() {
    let dir = tempfile::tempdir().unwrap();
    let mut kernel = kernel(dir.path(), &[]);
    let mut write_array = |values_per_cell: u32, shape: &[u64]| {
        let data = vec![0; shape.iter().product::<u64>() as usize];
        let done = kernel.result_array(Dtype::U1, Layout::Effective, values_per_cell, shape, &data);
        done.map(|head| head.layout).map_err(|error| error.to_string())
    };
    for (values_per_cell, shape) in [(1, &[2, 4][..]), (1, &[1, 2, 4]), (3, &[2, 4, 3])] {
        assert_eq!(write_array(values_per_cell, shape), Ok(Layout::Block), "{shape:?}");
    }
    for (values_per_cell, shape) in [(1, &[7][..]), (1, &[7, 1]), (3, &[7, 3]), (3, &[21])] {
        assert_eq!(write_array(values_per_cell, shape), Ok(Layout::Effective), "{shape:?}");
    }
    for (values_per_cell, shape, advice) in [
        (1, &[4, 2][..], "hand over numpy.ascontiguousarray(a.T)"),
        (1, &[1, 4, 2], "hand over numpy.ascontiguousarray(a.transpose(0, 2, 1))"),
        (3, &[3, 2, 4], "hand over numpy.ascontiguousarray(a.transpose(1, 2, 0))"),
        (3, &[3, 8], "hand over numpy.ascontiguousarray(a.T)"),
        (1, &[6, 2, 4], "numpy.ascontiguousarray(a.transpose(1, 2, 0)) with values_per_cell=6, or one"),
        (1, &[2, 4, 6], "say values_per_cell=6"),
        (1, &[4, 5], "part of the grid, numpy.ascontiguousarray(a[0:2, 1:5])"),
        (1, &[3, 3], "hand over numpy.ravel(a)"),
    ] {
        let refused = write_array(values_per_cell, shape).unwrap_err();
        assert!(refused.contains(advice), "{shape:?}: {refused}");
    }
    assert_eq!(
        write_array(3, &[3, 2, 4]).unwrap_err(),
        "the array has the shape (3, 2, 4), but the block 1 0 5 2 has (2, 4, 3) (rows, columns, values): \
         hand over numpy.ascontiguousarray(a.transpose(1, 2, 0))"
    );
}
