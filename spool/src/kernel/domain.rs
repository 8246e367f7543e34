//! The domain as the kernel sees it: the job's mask and its own block of it.

use super::error::KernelDomainError;
use super::{Kernel, KernelError};
use dc_domain::file::{DomainCoordinates, DomainFileError};
use dc_domain::{CellInterpretation, Domain, DomainAxis, DomainError, DomainSelection, MapDirection, file};
use dc_model::GridBlock;
use serde_json::{Value, json};
use std::path::Path;

impl Kernel {
    /// Makes a standalone kernel use the mask file at `path` as its domain, with the whole grid as the block. Under
    /// dcrun it does nothing, because the job defines the domain. The path may be followed by a selection, as for
    /// dcrun's `--domain`.
    pub fn use_domain(&mut self, path: &Path) -> Result<(), KernelError> {
        if self.env.job.is_none() {
            let why = |why| KernelError::Domain { path: path.to_owned(), why };
            let (file, selection) = file::split_path_and_selection(path)
                .map_err(|error| why(KernelDomainError::Read(error.to_string())))?;
            self.domain =
                Some(read_domain_file(&file, CellInterpretation::Auto, selection.clone()).map_err(why)?);
            (self.env.domain, self.env.domain_selection) = (Some(file), selection);
        }
        Ok(())
    }

    /// The whole domain, and this subtask's block of it.
    ///
    /// # Errors
    /// When there is no domain, or its file is not a mask of the job's grid.
    pub fn domain(&mut self) -> Result<(&Domain, GridBlock), KernelError> {
        let path = self.env.domain.clone().ok_or(KernelError::NoDomain)?;
        if self.domain.is_none() {
            let read = read_domain_file(&path, self.env.domain_meaning, self.env.domain_selection.clone());
            let domain = read.map_err(|why| KernelError::Domain { path: path.clone(), why })?;
            self.domain = Some(domain);
        }
        let Some(domain) = &self.domain else { return Err(KernelError::NoDomain) };
        let (nx, ny) = (domain.nx(), domain.ny());
        let refused = |why| Err(KernelError::Domain { path, why });
        if self.env.grid.is_some_and(|grid| grid != (nx, ny)) {
            return refused(KernelDomainError::Grid { nx, ny });
        }
        let block = self.env.block.unwrap_or_else(|| domain.full_block());
        if block.x1 > nx || block.y1 > ny {
            return refused(KernelDomainError::Block(block));
        }
        Ok((domain, block))
    }

    /// The domain's axes with their coordinates, as the JSON array that dcspool(3) describes.
    ///
    /// # Errors
    /// When there is no domain, or its file cannot be read.
    pub fn axes_json(&mut self) -> Result<String, KernelError> {
        let axes = self.read_coordinates(DomainCoordinates::axes)?;
        let axis = |DomainAxis {
                        name,
                        direction,
                        is_geographic,
                        numbers,
                        texts,
                        integers,
                        units,
                        calendar,
                    }| {
            let direction = direction.map(|it| if it == MapDirection::X { "x" } else { "y" });
            let labels = match (texts.is_empty(), integers.is_empty()) {
                (false, _) => json!(texts),
                (_, false) => json!(integers),
                _ => json!(numbers),
            };
            json!({
                "name": name, "direction": direction, "degrees": is_geographic, "labels": labels, "units": units,
                "calendar": calendar,
            })
        };
        Ok(Value::from_iter(axes.into_iter().map(axis)).to_string())
    }

    /// The longitude or x of every cell of the domain, and then the latitude or y; none if its file lacks them.
    ///
    /// # Errors
    /// When there is no domain, or its file cannot be read.
    pub fn cell_coordinates(&mut self) -> Result<Vec<f64>, KernelError> {
        Ok(self.read_coordinates(DomainCoordinates::cell_positions)?.unwrap_or_default().concat())
    }

    /// Identifies the domain's coordinates and their order; `None` if its file has none.
    ///
    /// # Errors
    /// When there is no domain, or its file cannot be read.
    pub fn coordinates_hash(&mut self) -> Result<Option<u64>, KernelError> {
        // Files store the same grid in single or double precision. Adding 0 gives -0 the bytes of 0.
        let rounded = |number: &f64| (*number as f32 + 0.0).to_le_bytes();
        let mut bytes = Vec::new();
        for axis in self.read_coordinates(DomainCoordinates::axes)? {
            if !axis.numbers.is_empty() || !axis.texts.is_empty() {
                bytes.push(u8::from(axis.direction == Some(MapDirection::X)));
                bytes.extend(axis.numbers.iter().flat_map(rounded));
                bytes.extend(axis.texts.join("\0").into_bytes());
            }
        }
        bytes.extend(self.cell_coordinates()?.iter().flat_map(rounded));
        Ok(if bytes.is_empty() { None } else { Some(dc_sys::hash::hash64(&bytes)) })
    }

    fn read_coordinates<T: Default>(
        &mut self,
        read: impl FnOnce(&mut DomainCoordinates) -> Result<T, DomainError>,
    ) -> Result<T, KernelError> {
        let (path, selection) =
            (self.env.domain.clone().unwrap_or_default(), self.env.domain_selection.clone());
        let (domain, _) = self.domain()?;
        match DomainCoordinates::read(&path, &selection, domain, false).and_then(|mut it| Ok(read(&mut it)?))
        {
            // A node need not see the file of a mesh.
            Err(DomainFileError::Read(_)) if domain.mesh_order().is_some() => Ok(T::default()),
            read => read.map_err(|error| KernelError::Domain {
                path,
                why: KernelDomainError::Read(error.to_string()),
            }),
        }
    }

    /// Loads the domain, if there is one, to supply a value that the environment lacks.
    fn domain_if_any(&mut self) -> Result<Option<&Domain>, KernelError> {
        if self.env.domain.is_none() {
            return Ok(None);
        }
        self.domain().map(|(domain, _)| Some(domain))
    }

    /// Columns and rows of the grid; `None` without a domain.
    ///
    /// # Errors
    /// When the mask file is needed, and cannot be read.
    pub fn grid(&mut self) -> Result<Option<(u32, u32)>, KernelError> {
        match self.env.grid {
            Some(grid) => Ok(Some(grid)),
            None => Ok(self.domain_if_any()?.map(|domain| (domain.nx(), domain.ny()))),
        }
    }

    /// This subtask's block; `None` without a domain, and for a standalone kernel before the mask was read.
    #[must_use]
    pub fn block(&self) -> Option<GridBlock> {
        self.env.block.or_else(|| self.domain.as_ref().map(Domain::full_block))
    }

    /// This subtask's block; a standalone kernel reads the mask for it. `None` without a domain.
    ///
    /// # Errors
    /// When the mask file is needed, and cannot be read.
    pub fn block_of_domain(&mut self) -> Result<Option<GridBlock>, KernelError> {
        if self.env.block.is_none() {
            self.domain_if_any()?;
        }
        Ok(self.block())
    }

    /// Returns this subtask's cost in cells; `None` if it is unknown.
    ///
    /// # Errors
    /// When the mask file is needed, and cannot be read.
    pub fn cells(&mut self) -> Result<Option<u64>, KernelError> {
        match self.env.cells {
            Some(cells) => Ok(Some(cells)),
            None => Ok(self.domain_if_any()?.map(Domain::cost)),
        }
    }

    /// Counts the effective cells of the block.
    pub fn effective_cells(&mut self) -> Result<u64, KernelError> {
        let (domain, block) = self.domain()?;
        Ok(domain.effective_cells_in(block))
    }

    /// Fills `mask` with a byte for each cell of the block, row by row, 1 where it is effective; returns the
    /// number of effective cells.
    pub fn mask(&mut self, mask: &mut [u8]) -> Result<u64, KernelError> {
        let (domain, block) = self.domain()?;
        let found = mask.len() as u64;
        if found != block.area() {
            return Err(KernelError::MaskLength { found, expected: block.area() });
        }
        let rows = mask.chunks_exact_mut(block.width().max(1) as usize);
        let mut effective = 0;
        for (row, y) in rows.zip(block.y0..block.y1) {
            for (cell, is) in row.iter_mut().zip(domain.row_mask(y, block.x0..block.x1)) {
                *cell = u8::from(is);
                effective += u64::from(is);
            }
        }
        Ok(effective)
    }
}

fn read_domain_file(
    path: &Path,
    meaning: CellInterpretation,
    selection: DomainSelection,
) -> Result<Domain, KernelDomainError> {
    std::fs::metadata(path).map_err(|error| KernelDomainError::Read(error.to_string()))?;
    if !file::is_stored(path) {
        return Err(KernelDomainError::Read("it is not a regular file".to_owned()));
    }
    match file::read_domain(path, meaning, selection) {
        Ok(domain) => Ok(domain),
        Err(DomainFileError::Read(error)) => Err(KernelDomainError::Read(error.to_string())),
        Err(DomainFileError::Format(error)) => Err(error.into()),
    }
}
