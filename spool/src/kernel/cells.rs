//! A block's cells as a kernel needs them: their indices in the user's data, and the halo around them. Also writes
//! results, stripping the halo or checking their description.

use super::{Kernel, KernelError, size_limit};
use crate::result::{Dtype, Layout, ResultDescription, ResultFormat};
use dc_domain::{HaloBlock, HaloSpec};
use dc_model::GridBlock;
use std::io::Read;

impl Kernel {
    /// The 0-based index in the user's data of each effective cell of the block: row-major in a grid, the cell number
    /// in a mesh.
    pub fn indices(&mut self) -> Result<impl Iterator<Item = u64>, KernelError> {
        let (domain, block) = self.domain()?;
        let row = move |y| {
            domain
                .effective_runs_in_row(y, block.x0..block.x1)
                .flatten()
                .map(move |x| domain.cell_index(x, y))
        };
        Ok((block.y0..block.y1).flat_map(row))
    }

    /// The numbers of the cells in the halo of a part of a mesh, the nearest ring first.
    pub fn halo_indices(&mut self) -> Result<Vec<u64>, KernelError> {
        let (domain, block) = self.domain()?;
        Ok(domain.mesh_halo_cells(block).into_iter().map(u64::from).collect())
    }

    /// Returns the subtask's block widened by the job's halo, if it has one. Fills `mask` with a byte for each cell of
    /// the widened block, as [`Kernel::mask`] does.
    pub fn halo(&mut self, mask: Option<&mut [u8]>) -> Result<HaloBlock, KernelError> {
        let (Some(block), Some((nx, ny))) = (self.block_of_domain()?, self.grid()?) else {
            return Err(KernelError::NoDomain);
        };
        let wide = self.env.halo.unwrap_or(HaloSpec::NONE).expand_block(block, nx, ny);
        let Some(mask) = mask else { return Ok(wide) };
        if mask.len() as u64 != wide.area() {
            return Err(KernelError::MaskLength { found: mask.len() as u64, expected: wide.area() });
        }
        let (domain, _) = self.domain()?;
        let wrapped = |at: i64, side: u32| at.rem_euclid(side.into()) as u32;
        let cells = (wide.y0..wide.y1).flat_map(|y| (wide.x0..wide.x1).map(move |x| (x, y)));
        for (cell, (x, y)) in mask.iter_mut().zip(cells) {
            *cell = domain.is_effective(wrapped(x, nx), wrapped(y, ny)).into();
        }
        Ok(wide)
    }

    /// Returns the subtask's block without and with its halo; `None` if the job has no halo.
    pub(super) fn block_with_halo(&self) -> Option<(GridBlock, HaloBlock)> {
        let (block, (nx, ny)) = (self.env.block?, self.env.grid?);
        Some((block, self.env.halo?.expand_block(block, nx, ny)))
    }

    /// Strips the halo from `data`; `None` if `data` has no halo.
    pub(super) fn strip_halo(&self, head: ResultFormat, data: &[u8]) -> Option<Vec<u8>> {
        let fits =
            |(_, wide): &(GridBlock, HaloBlock)| head.layout == Layout::Block && head.cells() == wide.area();
        let (block, wide) = self.block_with_halo().filter(fits)?;
        let cell = head.dtype.bytes() * head.values_per_cell as usize;
        let (left, above) =
            (wide.x0.abs_diff(block.x0.into()) as usize, wide.y0.abs_diff(block.y0.into()) as usize);
        let rows = data.chunks_exact(wide.width() as usize * cell).skip(above).take(block.height() as usize);
        Some(
            rows.map(|row| &row[left * cell..][..block.width() as usize * cell]).collect::<Vec<_>>().concat(),
        )
    }

    /// Writes the subtask's result, given as the bytes of the values in memory. The file is durable on return.
    ///
    /// # Errors
    /// When the counts do not fit, the spool cannot be used, or a step of writing fails.
    pub fn result(
        &mut self,
        dtype: Dtype,
        layout: Layout,
        values_per_cell: u32,
        data: &[u8],
    ) -> Result<ResultFormat, KernelError> {
        let head = |data: &[u8]| ResultFormat::new(dtype, layout, values_per_cell, data.len() as u64);
        let inner = self.strip_halo(head(data)?, data);
        let mut data = inner.as_deref().unwrap_or(data);
        let description = if layout == Layout::Bytes { ResultDescription::read(data) } else { Ok(None) };
        match description.map_err(KernelError::Description)? {
            Some(it) => {
                let values = u32::try_from(it.cell_bytes()).unwrap_or(u32::MAX);
                self.check_result_size(ResultFormat::new(
                    Dtype::U1,
                    it.layout,
                    values,
                    data.len() as u64 - it.len_bytes,
                )?)?;
            }
            None => self.check_result_size(head(data)?)?,
        }
        self.write_result((dtype, layout, values_per_cell), &mut data, "memory", |_, _| Ok(()))
    }

    /// Writes all of `input` as the result; `named` describes it in messages.
    pub fn result_stream(
        &mut self,
        dtype: Dtype,
        layout: Layout,
        values_per_cell: u32,
        input: &mut dyn Read,
        named: &str,
    ) -> Result<ResultFormat, KernelError> {
        if layout != Layout::Block || self.block_with_halo().is_none() {
            return self.write_result(
                (dtype, layout, values_per_cell),
                input,
                named,
                Self::check_result_size,
            );
        }
        // Only the length shows whether the halo is there.
        let mut data = Vec::new();
        input.read_to_end(&mut data).map_err(|error| {
            dc_sys::files::FileError::io(dc_sys::files::FileOp::Read, named.as_ref(), error)
        })?;
        self.result(dtype, layout, values_per_cell, &data)
    }

    fn write_result(
        &mut self,
        (dtype, layout, values_per_cell): (Dtype, Layout, u32),
        input: &mut dyn Read,
        named: &str,
        check: fn(&mut Self, ResultFormat) -> Result<(), KernelError>,
    ) -> Result<ResultFormat, KernelError> {
        let written = size_limit::with_sigxfsz_blocked(|| {
            let subtask = self.env.subtask;
            let store = self.store()?;
            let mut writer = store.results.writer(subtask, store.attempt, dtype, layout, values_per_cell)?;
            writer.append_all(input, named)?;
            check(self, writer.format()?)?;
            Ok(writer.finish()?)
        });
        self.report_write(&written, true);
        written
    }
}
