//! The `extern "C"` functions of dcarrays.h. An error ends the program, as it does in MPI: the other ranks would
//! wait for this one.
//!
//! Unsafe because C's pointers and lengths are trusted.
#![allow(unsafe_code)]

use super::named::Memory;
use super::{ArrayError, KernelMpi, Model};
use crate::calls::{dtype_from_number, try_with_kernel};
use dc_domain::{HaloSpec, PeriodicAxes};
use dc_spool::kernel::Kernel;
use std::ffi::{CStr, c_char, c_int};
use std::io::Write;
use std::sync::{Mutex, PoisonError};

const PERIODIC_X: c_int = 1;
const PERIODIC_Y: c_int = 2;
const SEVERAL_BLOCKS: c_int = 4;

static MODEL: Mutex<Option<Model>> = Mutex::new(None);

fn or_exit<T>(function: &str, result: Result<T, ArrayError>) -> T {
    result.unwrap_or_else(|error| {
        let _ = std::io::stderr().write_all(format!("{function}: {error}\n").as_bytes());
        std::process::exit(1)
    })
}

fn with_model<T>(function: &str, call: impl FnOnce(&mut Model) -> Result<T, ArrayError>) -> T {
    let result = match &mut *MODEL.lock().unwrap_or_else(PoisonError::into_inner) {
        Some(model) => call(model),
        None => Err(ArrayError::NotStarted),
    };
    or_exit(function, result)
}

/// Runs a call that is not allowed during an exchange.
fn between_exchanges<T>(
    function: &str,
    call: impl FnOnce(&mut Model, &mut Kernel) -> Result<T, ArrayError>,
) -> T {
    with_model(function, |model| {
        model.exchanges.check_none_open()?;
        try_with_kernel(|kernel| call(model, kernel))
    })
}

/// The index of the block that `dc_select` has chosen.
fn selected_block(model: &Model, kernel: &Kernel) -> usize {
    model.blocks.own_index(kernel.subtask()).unwrap_or(0)
}

/// # Safety
/// `text` is a C string, or null.
unsafe fn names<'a>(text: *const c_char) -> Result<&'a str, ArrayError> {
    if text.is_null() {
        return Ok("");
    }
    // SAFETY: by the caller's contract.
    unsafe { CStr::from_ptr(text) }.to_str().map_err(|_| ArrayError::Argument("a name is no ASCII text"))
}

fn start(mpi: KernelMpi, width: c_int, flags: c_int) -> Result<(), ArrayError> {
    let width = u16::try_from(width).map_err(|_| ArrayError::Argument("a halo has 0 to 65535 cells"))?;
    if flags & !(PERIODIC_X | PERIODIC_Y | SEVERAL_BLOCKS) != 0 {
        return Err(ArrayError::Argument("a flag is unknown"));
    }
    let halo =
        HaloSpec { width, periodic: PeriodicAxes { x: flags & PERIODIC_X != 0, y: flags & PERIODIC_Y != 0 } };
    let mut model = MODEL.lock().unwrap_or_else(PoisonError::into_inner);
    if model.is_some() {
        return Err(ArrayError::CalledTwice);
    }
    *model = Some(try_with_kernel(|kernel| Model::start(kernel, mpi, halo, flags & SEVERAL_BLOCKS != 0))?);
    // SAFETY: the handler is a function of this library, and its argument is only a number.
    unsafe { on_exit(check_chain_at_exit, std::process::id() as usize) };
    Ok(())
}

unsafe extern "C" {
    fn on_exit(handler: extern "C" fn(c_int, usize), argument: usize) -> c_int;
}

/// Fails a rank that has ignored its chain. No dcrun checks a detached job, whose follower would take an old state.
extern "C" fn check_chain_at_exit(status: c_int, process_of_rank: usize) {
    if status != 0 || process_of_rank != std::process::id() as usize {
        return;
    }
    if let Ok(model) = MODEL.try_lock()
        && let Some(model) = &*model
        && model.is_chain_open
    {
        crate::flush::flush_output();
        let _ = writeln!(std::io::stderr(), "dc_start: {}", ArrayError::ChainIgnored);
        // SAFETY: the process is ending, and `exit` must not be called twice.
        unsafe { nix::libc::_exit(1) };
    }
}

/// # Safety
/// The functions in `mpi` are those that dcarrays.h describes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_start_with(mpi: &KernelMpi, halo: c_int, flags: c_int) {
    or_exit("dc_start", start(*mpi, halo, flags));
}

#[unsafe(no_mangle)]
pub extern "C" fn dc_array_shape(shape: Option<&mut [u64; 2]>) -> u64 {
    with_model("dc_array_shape", |model| {
        let block = try_with_kernel(|kernel| Ok::<_, ArrayError>(selected_block(model, kernel)))?;
        let [rows, columns] = model.arrays.shape(block).map(|length| length as u64);
        if let Some(shape) = shape {
            *shape = [rows, columns];
        }
        Ok(rows * columns)
    })
}

/// # Safety
/// `mask` points to `cells` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_array_mask(mask: *mut u8, cells: u64) {
    between_exchanges("dc_array_mask", |model, kernel| {
        let block = selected_block(model, kernel);
        if mask.is_null() || cells as usize != model.arrays.shape(block).iter().product::<usize>() {
            return Err(ArrayError::Argument("the mask has not the cells of the block with its halo"));
        }
        // SAFETY: by the caller's contract.
        let mask = unsafe { std::slice::from_raw_parts_mut(mask, cells as usize) };
        mask.fill(0);
        for span in model.blocks.layout().packing(model.blocks.own()[block].block) {
            mask[span.source_bytes(1)].fill(1);
        }
        model.exchanges.mark_halo(block, mask);
        Ok(())
    });
}

/// # Safety
/// `name` is a C string, and `data` has `values` values of the type for as long as calls name it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_array(
    name: *const c_char,
    dtype: c_int,
    values_per_cell: u32,
    data: *mut u8,
    values: u64,
) {
    between_exchanges("dc_array", |model, kernel| {
        let dtype = dtype_from_number(dtype).map_err(|_| ArrayError::Argument("the type is unknown"))?;
        // SAFETY: by the caller's contract.
        let memory = unsafe { Memory::new(data, values.saturating_mul(dtype.bytes() as u64)) }?;
        // SAFETY: by the caller's contract.
        let name = unsafe { names(name) }?;
        let block = selected_block(model, kernel);
        model.arrays.name_array(block, name, dtype, values_per_cell, memory)
    });
}

/// # Safety
/// `name` is a C string, and `data` has `bytes` bytes for as long as calls name it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_scalar(name: *const c_char, data: *mut u8, bytes: u64) {
    // SAFETY: by the caller's contract.
    with_model("dc_scalar", |model| unsafe {
        model.arrays.name_scalar(names(name)?, Memory::new(data, bytes)?)
    });
}

/// # Safety
/// `list` is a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_exchange(list: *const c_char) {
    with_model("dc_exchange", |model| {
        // SAFETY: by the caller's contract.
        model.exchanges.begin(unsafe { names(list) }?, &mut model.arrays)?;
        model.exchanges.end(&mut model.arrays);
        Ok(())
    });
}

/// # Safety
/// `list` is a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_exchange_begin(list: *const c_char) {
    // SAFETY: by the caller's contract.
    with_model("dc_exchange_begin", |model| {
        model.exchanges.begin(unsafe { names(list) }?, &mut model.arrays)
    });
}

#[unsafe(no_mangle)]
pub extern "C" fn dc_exchange_end() {
    with_model("dc_exchange_end", |model| {
        model.exchanges.end(&mut model.arrays);
        Ok(())
    });
}

/// # Safety
/// `list` is a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_state(list: *const c_char) -> u64 {
    // SAFETY: by the caller's contract.
    between_exchanges("dc_state", |model, kernel| model.declare_state(kernel, unsafe { names(list) }?))
}

/// # Safety
/// `list` is a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_snapshot(list: *const c_char, step: u64) {
    between_exchanges("dc_snapshot", |model, _| {
        let state = model.state.as_mut().ok_or(ArrayError::NoState)?;
        // SAFETY: by the caller's contract.
        state.snapshot(&model.blocks, &model.arrays, unsafe { names(list) }?, step)
    });
}

#[unsafe(no_mangle)]
pub extern "C" fn dc_step(step: u64, last_step: u64) {
    between_exchanges("dc_step", |model, kernel| {
        let state = model.state.as_mut().ok_or(ArrayError::NoState)?;
        state.end_step(kernel, &model.blocks, &model.arrays, &model.exchanges, step, last_step)
    });
}

/// # Safety
/// `list` is a C string, or null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dc_finish(list: *const c_char) {
    // SAFETY: by the caller's contract.
    between_exchanges("dc_finish", |model, kernel| model.finish(kernel, unsafe { names(list) }?));
}
