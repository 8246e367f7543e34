//! The `extern "C"` functions that libdcspool exports.
//!
//! Unsafe because C's pointers and lengths are trusted, as the header asks the caller to pass valid ones;
//! null is refused where it makes no sense. No panic leaves a function: it becomes `DC_EPANIC`.
#![allow(unsafe_code)]

use crate::error::{CApiError, CApiErrorCode};
use crate::{calls, error};
use dc_spool::checkpoint::{Region, RegionMut};
use dc_spool::result::Dtype;
use std::ffi::{CStr, OsStr, c_char, c_int, c_uchar, c_void};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

/// The maximum number of axes of an array, as in numpy.
const ARRAY_AXES_MAX: usize = 64;

#[repr(C)]
pub struct DcRegion {
    id: u32,
    data: *mut c_void,
    bytes: u64,
}

/// Runs `call` and catches panics. On failure, stores the message and returns the error code.
fn catch_errors<T>(call: impl FnOnce() -> Result<T, CApiError>) -> Result<T, CApiErrorCode> {
    let failure = match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => return Ok(value),
        Ok(Err(failure)) => failure,
        Err(_) => {
            CApiError { kind: CApiErrorCode::Panic, message: "internal error in libdcspool".to_owned() }
        }
    };
    error::set_last_message(&failure.message);
    Err(failure.kind)
}

fn call_for_status(call: impl FnOnce() -> Result<c_int, CApiError>) -> c_int {
    catch_errors(call).unwrap_or_else(|kind| kind as c_int)
}

/// # Safety
/// `data` is valid for reading `bytes` bytes for as long as the slice lives, or null.
unsafe fn slice_from_c_pointer<'a>(data: *const c_void, bytes: u64) -> Result<&'a [u8], CApiError> {
    if bytes == 0 {
        return Ok(&[]);
    }
    let len = checked_slice_len(data.is_null(), bytes)?;
    // SAFETY: not null, and valid by the caller's contract.
    Ok(unsafe { std::slice::from_raw_parts(data.cast(), len) })
}

/// # Safety
/// `data` is valid for reading and writing `bytes` bytes, and nobody else uses them, for as long as the slice lives; or
/// null.
unsafe fn mut_slice_from_c_pointer<'a>(data: *mut c_void, bytes: u64) -> Result<&'a mut [u8], CApiError> {
    if bytes == 0 {
        return Ok(&mut []);
    }
    let len = checked_slice_len(data.is_null(), bytes)?;
    // SAFETY: not null, and valid by the caller's contract.
    Ok(unsafe { std::slice::from_raw_parts_mut(data.cast(), len) })
}

fn checked_slice_len(null: bool, bytes: u64) -> Result<usize, CApiError> {
    if null {
        return Err(CApiError::invalid(format!("a null pointer was given for {bytes} bytes")));
    }
    let len = usize::try_from(bytes).ok().filter(|len| isize::try_from(*len).is_ok());
    len.ok_or_else(|| CApiError::invalid(format!("{bytes} bytes are more than memory holds")))
}

/// # Safety
/// `regions` points to `n` regions, or `n` is 0.
unsafe fn regions_from_c_pointer<'a>(
    regions: *const DcRegion,
    n: usize,
) -> Result<&'a [DcRegion], CApiError> {
    if n == 0 {
        return Ok(&[]);
    }
    if regions.is_null() || n > u32::MAX as usize {
        return Err(CApiError::invalid(format!("invalid pointer or count for {n} regions")));
    }
    // SAFETY: not null, and valid by the caller's contract.
    Ok(unsafe { std::slice::from_raw_parts(regions, n) })
}

/// Fills the kernel's memory regions from the checkpoint to resume from, if any; see `dcspool.h`.
///
/// # Safety
/// `regions` points to `n` regions of memory that do not overlap; `step` is null or may be written.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_restore(regions: *const DcRegion, n: usize, step: *mut u64) -> c_int {
    call_for_status(|| {
        // SAFETY: all of these are valid by the caller's contract.
        let list = unsafe { regions_from_c_pointer(regions, n) }?;
        let mut all = Vec::with_capacity(n);
        for region in list {
            // SAFETY: as above.
            let data = unsafe { mut_slice_from_c_pointer(region.data, region.bytes) }?;
            all.push(RegionMut { id: region.id, data });
        }
        let Some(found) = calls::restore_checkpoint(&mut all)? else { return Ok(0) };
        if !step.is_null() {
            // SAFETY: not null, and valid by the caller's contract.
            unsafe { step.write(found) };
        }
        Ok(1)
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn dc_checkpoint_due() -> c_int {
    call_for_status(|| calls::checkpoint_due().map(c_int::from))
}

/// Writes the kernel's memory regions as the checkpoint of `step`; see `dcspool.h`.
///
/// # Safety
/// `regions` points to `n` regions of memory that nobody changes meanwhile.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_checkpoint(step: u64, regions: *const DcRegion, n: usize) -> c_int {
    call_for_status(|| {
        // SAFETY: valid by the caller's contract.
        let list = unsafe { regions_from_c_pointer(regions, n) }?;
        let mut all = Vec::with_capacity(n);
        for region in list {
            // SAFETY: as above.
            let data = unsafe { slice_from_c_pointer(region.data, region.bytes) }?;
            all.push(Region { id: region.id, data });
        }
        crate::flush::flush_output();
        calls::write_checkpoint(step, &all).map(|()| 0)
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn dc_progress(cells: u64) -> c_int {
    call_for_status(|| calls::report_progress(cells).map(|()| 0))
}

/// Writes the subtask's result from a flat list of values; see `dcspool.h`.
///
/// # Safety
/// `data` points to `values` values of the type.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_result(
    dtype: c_int,
    values_per_cell: u32,
    layout: c_int,
    data: *const c_void,
    values: u64,
) -> c_int {
    call_for_status(|| {
        let (dtype, layout) = (calls::dtype_from_number(dtype)?, calls::layout_from_number(layout)?);
        // SAFETY: valid by the caller's contract.
        let data = unsafe { slice_from_c_pointer(data, array_bytes(dtype, [values])?) }?;
        calls::write_result(dtype, values_per_cell, layout, data).map(|()| 0)
    })
}

/// Writes the subtask's result from an array of the given shape; see `dcspool.h`.
///
/// # Safety
/// `shape` points to `axes` lengths, and `data` to as many values of the type as their product says.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_result_array(
    dtype: c_int,
    values_per_cell: u32,
    layout: c_int,
    data: *const c_void,
    shape: *const u64,
    axes: usize,
) -> c_int {
    call_for_status(|| {
        let (dtype, layout) = (calls::dtype_from_number(dtype)?, calls::layout_from_number(layout)?);
        if shape.is_null() || !(1..=ARRAY_AXES_MAX).contains(&axes) {
            return Err(CApiError::invalid(format!(
                "an array has a shape of 1 to {ARRAY_AXES_MAX} axes, not {axes}"
            )));
        }
        // SAFETY: not null, and valid by the caller's contract.
        let shape = unsafe { std::slice::from_raw_parts(shape, axes) };
        // SAFETY: valid by the caller's contract.
        let data = unsafe { slice_from_c_pointer(data, array_bytes(dtype, shape.iter().copied())?) }?;
        calls::write_result_array(dtype, values_per_cell, layout, shape, data).map(|()| 0)
    })
}

/// The size in bytes of an array with axes of these lengths.
fn array_bytes(dtype: Dtype, lengths: impl IntoIterator<Item = u64>) -> Result<u64, CApiError> {
    let bytes = lengths.into_iter().try_fold(dtype.bytes() as u64, u64::checked_mul);
    bytes.ok_or_else(|| CApiError::invalid("there are more values than memory holds"))
}

/// Moves this process on to its next subtask; returns 0 if there is none. Exits the program on error: merely leaving
/// the caller's loop would exit with status 0, and the subtask would count as done.
#[unsafe(no_mangle)]
pub extern "C" fn dc_next() -> c_int {
    catch_errors(crate::next::next_subtask).map(c_int::from).unwrap_or_else(|_| {
        // SAFETY: the pointer is to a C string that lives until this thread's next error.
        let text = unsafe { CStr::from_ptr(error::last_message()) };
        let _ = writeln!(std::io::stderr(), "dc_next: {}", text.to_string_lossy());
        std::process::exit(1)
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn dc_subtasks() -> u32 {
    catch_errors(calls::subtask_count).unwrap_or(0)
}

#[unsafe(no_mangle)]
pub extern "C" fn dc_select(index: u32) -> c_int {
    call_for_status(|| calls::select_subtask(index).map(|()| 0))
}

#[unsafe(no_mangle)]
pub extern "C" fn dc_subtask() -> u32 {
    catch_errors(calls::current_subtask).unwrap_or(0)
}

#[unsafe(no_mangle)]
pub extern "C" fn dc_rank() -> u32 {
    catch_errors(calls::current_rank).unwrap_or(0)
}

#[unsafe(no_mangle)]
pub extern "C" fn dc_attempt() -> u32 {
    catch_errors(calls::current_attempt).unwrap_or(0)
}

#[unsafe(no_mangle)]
pub extern "C" fn dc_cells() -> u64 {
    catch_errors(calls::subtask_cell_count).unwrap_or(0)
}

/// Writes the bounds of the subtask's block to `block`; see `dcspool.h`.
///
/// # Safety
/// `block` points to four numbers.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_block(block: *mut u32) -> c_int {
    call_for_status(|| {
        if block.is_null() {
            return Err(CApiError::invalid("a null pointer was given for the block"));
        }
        let Some(found) = calls::subtask_block_bounds()? else { return Ok(0) };
        // SAFETY: not null, and by the caller's contract there is room for four.
        unsafe { block.cast::<[u32; 4]>().write(found) };
        Ok(1)
    })
}

/// Writes the number of columns and rows of the domain's grid to `nx` and `ny`; see `dcspool.h`.
///
/// # Safety
/// `nx` and `ny` may be written, or are null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_grid(nx: *mut u32, ny: *mut u32) -> c_int {
    call_for_status(|| {
        let Some((columns, rows)) = calls::grid_size()? else { return Ok(0) };
        for (to, value) in [(nx, columns), (ny, rows)] {
            if !to.is_null() {
                // SAFETY: not null, and valid by the caller's contract.
                unsafe { to.write(value) };
            }
        }
        Ok(1)
    })
}

/// Makes the kernel use the domain file at `path`; see `dcspool.h`.
///
/// # Safety
/// `path` is a C string, or null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_domain(path: *const c_char) -> c_int {
    call_for_status(|| {
        if path.is_null() {
            return Err(CApiError::invalid("a null pointer was given for the path"));
        }
        // SAFETY: not null, and valid by the caller's contract.
        let path = unsafe { CStr::from_ptr(path) };
        calls::use_domain_file(Path::new(OsStr::from_bytes(path.to_bytes()))).map(|()| 0)
    })
}

/// Counts the effective cells of the subtask's block, and marks them in `mask`; see `dcspool.h`.
///
/// # Safety
/// `mask` points to `n` bytes, or is null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_mask(mask: *mut c_uchar, n: usize) -> i64 {
    let call = || {
        let to = match (mask.is_null(), n) {
            (true, 0) => None,
            // SAFETY: valid by the caller's contract; `mut_slice_from_c_pointer` refuses null.
            _ => Some(unsafe { mut_slice_from_c_pointer(mask.cast(), n as u64) }?),
        };
        let effective = calls::fill_block_mask(to)?;
        i64::try_from(effective).map_err(|_| CApiError::invalid("the number of cells is too large"))
    };
    catch_errors(call).unwrap_or_else(|kind| i64::from(kind as c_int))
}

/// Counts the subtask's effective cells, and writes their indices in the domain to `indices`; see `dcspool.h`.
///
/// # Safety
/// `indices` points to `n` numbers, or is null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_indices(indices: *mut u64, n: usize) -> i64 {
    // SAFETY: not null, and valid by the caller's contract.
    let call = || {
        calls::fill_cell_indices(if indices.is_null() {
            &mut []
        } else {
            unsafe { std::slice::from_raw_parts_mut(indices, n) }
        })
    };
    catch_errors(call).map_or_else(|kind| i64::from(kind as c_int), u64::cast_signed)
}

/// Lists the cells in the halo of a part of a mesh; see `dcspool.h`.
///
/// # Safety
/// `indices` points to `n` numbers, or is null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_halo_indices(indices: *mut u64, n: usize) -> i64 {
    // SAFETY: not null, and valid by the caller's contract.
    let out = if indices.is_null() { &mut [] } else { unsafe { std::slice::from_raw_parts_mut(indices, n) } };
    catch_errors(|| calls::fill_halo_indices(out))
        .map_or_else(|kind| i64::from(kind as c_int), u64::cast_signed)
}

/// Describes the domain's axes; see `dcspool.h`.
///
/// # Safety
/// `json` points to `n` bytes, or is null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_axes(json: *mut c_char, n: usize) -> i64 {
    // SAFETY: not null, and valid by the caller's contract.
    let out =
        if json.is_null() { &mut [] } else { unsafe { std::slice::from_raw_parts_mut(json.cast(), n) } };
    catch_errors(|| calls::fill_axes(out)).map_or_else(|kind| i64::from(kind as c_int), u64::cast_signed)
}

/// Gives the coordinates of the domain's cells; see `dcspool.h`.
///
/// # Safety
/// `xy` points to `n` numbers, or is null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_coordinates(xy: *mut f64, n: usize) -> i64 {
    // SAFETY: not null, and valid by the caller's contract.
    let out = if xy.is_null() { &mut [] } else { unsafe { std::slice::from_raw_parts_mut(xy, n) } };
    catch_errors(|| calls::fill_coordinates(out))
        .map_or_else(|kind| i64::from(kind as c_int), u64::cast_signed)
}

/// Writes the bounds and the mask of the subtask's block with its halo; see `dcspool.h`.
///
/// # Safety
/// `block` points to four numbers and `mask` to `n` bytes; either may be null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_halo(block: *mut i64, mask: *mut c_uchar, n: usize) -> c_int {
    call_for_status(|| {
        // SAFETY: valid by the caller's contract.
        let found = calls::block_with_halo(
            (!mask.is_null())
                .then(|| unsafe { mut_slice_from_c_pointer(mask.cast(), n as u64) })
                .transpose()?,
        )?;
        if !block.is_null() {
            // SAFETY: not null, and by the caller's contract there is room for four.
            unsafe { block.cast::<[i64; 4]>().write(found) };
        }
        Ok(0)
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn dc_error() -> *const c_char {
    catch_unwind(error::last_message).unwrap_or(c"".as_ptr())
}
