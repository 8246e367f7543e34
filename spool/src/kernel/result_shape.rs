//! Checks that a result fits its block when the kernel writes it, not only when all results are merged.

use super::{Kernel, KernelError};
use crate::result::{Dtype, Layout, ResultFormat};
use dc_domain::CellInterpretation;
use dc_model::GridBlock;

impl Kernel {
    /// Like [`Kernel::result`], for an array of the given `shape`, the last axis contiguous. In a job that
    /// merges into a grid, an array of several axes must have the shape of the block and hold all its cells,
    /// or be a list of cells with their values.
    ///
    /// # Errors
    /// As [`Kernel::result`], and when the array has another shape.
    pub fn result_array(
        &mut self,
        dtype: Dtype,
        layout: Layout,
        values_per_cell: u32,
        shape: &[u64],
        data: &[u8],
    ) -> Result<ResultFormat, KernelError> {
        let is_shape_checked = self.must_fit_grid() && layout != Layout::Bytes && shape.len() > 1;
        let Some(block) = self.block().filter(|_| is_shape_checked) else {
            return self.result(dtype, layout, values_per_cell, data);
        };
        let found = drop_unit_axes(shape);
        let values = u64::from(values_per_cell);
        let has_halo = self
            .block_with_halo()
            .is_some_and(|(_, it)| found == drop_unit_axes(&[it.height(), it.width(), values]));
        let layout =
            if has_halo || found == drop_unit_axes(&[block.height().into(), block.width().into(), values]) {
                Layout::Block
            } else if found.len() < 2 || found.len() == 2 && values > 1 && found[1] == values {
                layout
            } else {
                let advice = reshape_advice(shape, values, block, self.env.grid);
                return Err(KernelError::Shape { found: shape.to_vec(), values, block, advice });
            };
        self.result(dtype, layout, values_per_cell, data)
    }

    /// Checks that a result's size fits the subtask's block. A result of the whole block must have as many cells as the
    /// block. In a job that merges into a grid, a result of effective cells must have as many as are effective.
    pub(super) fn check_result_size(&mut self, head: ResultFormat) -> Result<(), KernelError> {
        let Some(block) = self.block() else { return Ok(()) };
        let found = head.cells();
        match head.layout {
            Layout::Block if found == block.area() => Ok(()),
            Layout::Block => Err(KernelError::BlockCellCount { found, block }),
            _ if !self.must_fit_grid() => Ok(()),
            Layout::Bytes => Err(KernelError::NoType),
            Layout::Effective => match self.effective_cells_if_known() {
                Some(effective) if found != effective => {
                    Err(KernelError::EffectiveCellCount { head, effective, block })
                }
                _ => Ok(()),
            },
        }
    }

    /// Counts the effective cells of the block, if possible. In a mask domain that is the subtask's cost, which saves
    /// reading the mask.
    fn effective_cells_if_known(&mut self) -> Option<u64> {
        match self.env.cells {
            Some(cells) if self.env.domain_meaning == CellInterpretation::Mask => Some(cells),
            _ => self.effective_cells().ok(),
        }
    }
}

/// A shape without its axes of length 1, which do not affect the order of the values.
fn drop_unit_axes(shape: &[u64]) -> Vec<u64> {
    shape.iter().copied().filter(|length| *length != 1).collect()
}

/// Advice on how to correct an array `a` of this shape, in numpy's terms.
fn reshape_advice(shape: &[u64], values: u64, block: GridBlock, grid: Option<(u32, u32)>) -> String {
    let (rows, columns) = (u64::from(block.height()), u64::from(block.width()));
    let found = drop_unit_axes(shape);
    if grid.is_some_and(|(nx, ny)| shape == [u64::from(ny), u64::from(nx)]) {
        let GridBlock { x0, y0, x1, y1 } = block;
        return format!("hand over its part of the grid, numpy.ascontiguousarray(a[{y0}:{y1}, {x0}:{x1}])");
    }
    let in_order = |wanted: &[u64]| {
        let axes = find_axis_permutation(shape, &drop_unit_axes(wanted))?;
        Some(if shape.len() == 2 {
            "numpy.ascontiguousarray(a.T)".to_owned()
        } else {
            let axes: Vec<String> = axes.iter().map(usize::to_string).collect();
            format!("numpy.ascontiguousarray(a.transpose({}))", axes.join(", "))
        })
    };
    if let Some(call) = in_order(&[rows, columns, values]).or_else(|| in_order(&[block.area(), values])) {
        return format!("hand over {call}");
    }
    let area = block.area().max(1);
    let all: u64 = shape.iter().fold(1, |product, length| product.saturating_mul(*length));
    let more = all / area;
    if values == 1 && more > 1 && all.is_multiple_of(area) {
        if found == drop_unit_axes(&[rows, columns, more]) {
            return format!("say values_per_cell={more}");
        }
        if let Some(call) = in_order(&[rows, columns, more]) {
            let is_first = found == drop_unit_axes(&[more, rows, columns]);
            let one = if is_first { format!(", or one of the {more}, such as a[-1]") } else { String::new() };
            return format!("hand over {call} with values_per_cell={more}{one}");
        }
    }
    "if the values are in the order of its cells, hand over numpy.ravel(a)".to_owned()
}

/// The permutation of axes that turns `shape` into `wanted`; axes of length 1 come first.
fn find_axis_permutation(shape: &[u64], wanted: &[u64]) -> Option<Vec<usize>> {
    let (short, mut long): (Vec<usize>, Vec<usize>) = (0..shape.len()).partition(|axis| shape[*axis] == 1);
    if long.len() != wanted.len() {
        return None;
    }
    // Tried first, because time is usually the first axis; rows and columns of equal length stay in order.
    let mut rotated = long.clone();
    rotated.rotate_left(1);
    if rotated.iter().map(|axis| shape[*axis]).eq(wanted.iter().copied()) {
        return Some([short, rotated].concat());
    }
    let mut axes = short;
    for length in wanted {
        let at = long.iter().position(|axis| shape[*axis] == *length)?;
        axes.push(long.remove(at));
    }
    Some(axes)
}

#[cfg(test)]
#[path = "result_shape_tests.rs"]
mod tests;
