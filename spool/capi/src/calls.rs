//! Safe implementations of the C library's functions. They share the process's one [`Kernel`], behind a lock.

use crate::arrays;
use crate::error::CApiError;
use dc_model::KernelStep;
use dc_spool::checkpoint::{Region, RegionMut};
use dc_spool::kernel::{Kernel, KernelError};
use dc_spool::result::{Dtype, Layout};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

/// The process's kernel handle, created by the first call. If the environment is invalid nothing is stored, and every
/// call reports the error.
static KERNEL: Mutex<Option<Kernel>> = Mutex::new(None);

pub fn with_kernel<T>(call: impl FnOnce(&mut Kernel) -> Result<T, KernelError>) -> Result<T, CApiError> {
    Ok(try_with_kernel(call)?)
}

pub fn try_with_kernel<T, E: From<KernelError>>(
    call: impl FnOnce(&mut Kernel) -> Result<T, E>,
) -> Result<T, E> {
    // The kernel stays usable after a panic: like any failed call, it leaves whole files or none.
    let mut guard = KERNEL.lock().unwrap_or_else(PoisonError::into_inner);
    let kernel = match &mut *guard {
        Some(kernel) => kernel,
        empty => empty.insert(Kernel::from_env()?),
    };
    call(kernel)
}

pub fn restore_checkpoint(regions: &mut [RegionMut<'_>]) -> Result<Option<KernelStep>, CApiError> {
    arrays::check_has_subtasks()?;
    if with_kernel(|kernel| Ok(kernel.env().is_in_chain()))? {
        return Err(CApiError::invalid(
            "--start-from and --save-state need a kernel that calls dc_state: see dcarrays(3)",
        ));
    }
    with_kernel(|kernel| kernel.restore(regions))
}

pub fn checkpoint_due() -> Result<bool, CApiError> {
    with_kernel(|kernel| Ok(kernel.checkpoint_due()))
}

pub fn write_checkpoint(step: KernelStep, regions: &[Region<'_>]) -> Result<(), CApiError> {
    arrays::check_has_subtasks()?;
    with_kernel(|kernel| kernel.checkpoint(step, regions))
}

pub fn report_progress(cells: u64) -> Result<(), CApiError> {
    with_kernel(|kernel| {
        kernel.progress(cells);
        Ok(())
    })
}

pub fn dtype_from_number(number: i32) -> Result<Dtype, CApiError> {
    let known = u8::try_from(number).ok().and_then(Dtype::from_number);
    known.ok_or_else(|| CApiError::invalid(format!("there is no type {number}: see enum dc_dtype")))
}

pub fn layout_from_number(number: i32) -> Result<Layout, CApiError> {
    let known = u8::try_from(number).ok().and_then(Layout::from_number);
    known.ok_or_else(|| CApiError::invalid(format!("there is no layout {number}: see enum dc_layout")))
}

pub fn write_result(
    dtype: Dtype,
    values_per_cell: u32,
    layout: Layout,
    data: &[u8],
) -> Result<(), CApiError> {
    arrays::check_has_subtasks()?;
    with_kernel(|kernel| kernel.result(dtype, layout, values_per_cell, data).map(drop))
}

pub fn write_result_array(
    dtype: Dtype,
    values_per_cell: u32,
    layout: Layout,
    shape: &[u64],
    data: &[u8],
) -> Result<(), CApiError> {
    arrays::check_has_subtasks()?;
    with_kernel(|kernel| kernel.result_array(dtype, layout, values_per_cell, shape, data).map(drop))
}

pub fn subtask_count() -> Result<u32, CApiError> {
    if arrays::has_own_block() {
        return Ok(1);
    }
    with_kernel(|kernel| kernel.subtasks())
}

pub fn select_subtask(index: u32) -> Result<(), CApiError> {
    match index {
        _ if !arrays::has_own_block() => with_kernel(|kernel| kernel.select(index)),
        0 => Ok(()),
        _ => Err(KernelError::NoSuchSubtask { index, count: 1 }.into()),
    }
}

pub fn current_subtask() -> Result<u32, CApiError> {
    with_kernel(|kernel| Ok(kernel.subtask().0))
}

pub fn current_rank() -> Result<u32, CApiError> {
    with_kernel(|kernel| Ok(kernel.rank().0))
}

pub fn current_attempt() -> Result<u32, CApiError> {
    with_kernel(|kernel| kernel.attempt().map(|attempt| attempt.0))
}

pub fn subtask_cell_count() -> Result<u64, CApiError> {
    with_kernel(|kernel| kernel.cells().map(Option::unwrap_or_default))
}

pub fn subtask_block_bounds() -> Result<Option<[u32; 4]>, CApiError> {
    arrays::on_block_asked();
    with_kernel(|kernel| Ok(kernel.block_of_domain()?.map(|block| [block.x0, block.y0, block.x1, block.y1])))
}

pub fn grid_size() -> Result<Option<(u32, u32)>, CApiError> {
    with_kernel(Kernel::grid)
}

pub fn use_domain_file(path: &Path) -> Result<(), CApiError> {
    with_kernel(|kernel| kernel.use_domain(path))
}

/// Writes the domain index of each effective cell of the subtask to `out`, unless `out` is empty. Returns the number of
/// effective cells.
pub fn fill_cell_indices(out: &mut [u64]) -> Result<u64, CApiError> {
    arrays::on_block_asked();
    let count = with_kernel(Kernel::effective_cells)?;
    if !out.is_empty() && out.len() as u64 != count {
        return Err(CApiError::invalid(format!(
            "there is room for {} indices, the block has {count}",
            out.len()
        )));
    }
    with_kernel(|kernel| {
        kernel.indices().map(|all| out.iter_mut().zip(all).for_each(|(to, index)| *to = index))
    })?;
    Ok(count)
}

/// Returns the number of cells in the halo of a part of a mesh, and fills `out` unless it is empty.
pub fn fill_halo_indices(out: &mut [u64]) -> Result<u64, CApiError> {
    copy_if_wanted(&with_kernel(Kernel::halo_indices)?, out)
}

/// Returns the length of the axes' description, and fills `out` unless it is empty.
pub fn fill_axes(out: &mut [u8]) -> Result<u64, CApiError> {
    copy_if_wanted(with_kernel(Kernel::axes_json)?.as_bytes(), out)
}

/// Returns the number of the cells' coordinates, and fills `out` unless it is empty.
pub fn fill_coordinates(out: &mut [f64]) -> Result<u64, CApiError> {
    copy_if_wanted(&with_kernel(Kernel::cell_coordinates)?, out)
}

fn copy_if_wanted<T: Copy>(all: &[T], out: &mut [T]) -> Result<u64, CApiError> {
    match out.len() {
        0 => {}
        room if room == all.len() => out.copy_from_slice(all),
        room => {
            return Err(CApiError::invalid(format!(
                "there is room for {room} values, not for {}",
                all.len()
            )));
        }
    }
    Ok(all.len() as u64)
}

pub fn block_with_halo(mask: Option<&mut [u8]>) -> Result<[i64; 4], CApiError> {
    with_kernel(|kernel| kernel.halo(mask).map(|it| [it.x0, it.y0, it.x1, it.y1]))
}

/// Returns the number of effective cells in the subtask's block, and fills `mask` if one is given.
pub fn fill_block_mask(mask: Option<&mut [u8]>) -> Result<u64, CApiError> {
    arrays::on_block_asked();
    with_kernel(|kernel| match mask {
        Some(mask) => kernel.mask(mask),
        None => kernel.effective_cells(),
    })
}
