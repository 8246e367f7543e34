//! The variables that a result holds for each cell of its block, and checks against the block and the other results.

use crate::{Layout, MergeError, MergePart};
use dc_domain::Domain;
use dc_model::GridBlock;
use dc_spool::result::{ResultDescription, ResultReader, ResultVariable};
use std::io;

#[derive(Clone, Debug)]
pub(crate) struct ResultContent {
    /// The subtask's label in messages.
    pub subtask_label: String,
    pub description: ResultDescription,
    /// The size in bytes of the result's values, without its description.
    values_bytes: u64,
}

impl ResultContent {
    pub(crate) fn try_new(part: &MergePart, reader: &ResultReader) -> Result<Self, MergeError> {
        let description = match reader.format().layout {
            Layout::Bytes => ResultDescription::read(reader.payload())
                .map_err(|why| part.read_error(io::Error::other(why)))?
                .ok_or_else(|| MergeError::Opaque { subtask: part.label() })?,
            _ => ResultDescription::from_format(reader.format()),
        };
        Ok(Self {
            subtask_label: part.label(),
            values_bytes: reader.meta().len - description.len_bytes,
            description,
        })
    }

    pub(crate) fn variables(&self) -> &[ResultVariable] {
        &self.description.variables
    }

    /// Iterates over the values of one cell, yielding each value's byte offset in the cell and its variable.
    pub(crate) fn value_offsets(&self) -> impl Iterator<Item = (usize, &ResultVariable)> {
        let each = self.variables().iter().flat_map(|it| std::iter::repeat_n(it, it.values as usize));
        each.scan(0, |at, it| Some((std::mem::replace(at, *at + it.dtype.bytes()), it)))
    }

    /// Describes the result's variables as text. Results with the same description can be merged.
    pub(crate) fn variables_signature(&self) -> String {
        let one = |it: &ResultVariable| {
            let name = it.name.as_deref().filter(|_| self.variables().len() > 1).unwrap_or_default();
            format!("{name} ({} of {})", it.values, it.dtype)
        };
        self.variables().iter().map(one).collect::<Vec<_>>().join(", ").trim().to_owned()
    }

    /// Checks that the result has the same variables as `first`, and the right number of values for its block. Returns
    /// the block's number of effective cells.
    pub(crate) fn check_compatible(
        &self,
        block: GridBlock,
        domain: &Domain,
        first: &Self,
    ) -> Result<u64, MergeError> {
        let (subtask, layout) = (self.subtask_label.clone(), self.description.layout);
        if self.variables_signature() != first.variables_signature() {
            let other = first.subtask_label.clone();
            return Err(match (self.variables(), first.variables()) {
                ([own], [its]) if own.values != its.values => MergeError::ValuesPerCell {
                    subtask,
                    values: own.values,
                    first: other,
                    first_values: its.values,
                },
                ([own], [its]) => MergeError::TypeMismatch {
                    subtask,
                    dtype: own.dtype,
                    first: other,
                    first_dtype: its.dtype,
                },
                _ => MergeError::VariableMismatch {
                    subtask,
                    own: self.variables_signature(),
                    first: other,
                    its: first.variables_signature(),
                },
            });
        }
        let effective = domain.effective_cells_in(block);
        let cells = if layout == Layout::Block { block.area() } else { effective };
        // A product that saturates equals no length.
        let need_bytes = cells.saturating_mul(self.description.cell_bytes());
        if self.values_bytes == need_bytes {
            return Ok(effective);
        }
        let need_values = cells.saturating_mul(self.variables().iter().map(|it| u64::from(it.values)).sum());
        let (found_bytes, dtype) = (self.values_bytes, self.variables()[0].dtype);
        Err(MergeError::Size { subtask, found_bytes, need_bytes, need_values, dtype, layout })
    }
}
