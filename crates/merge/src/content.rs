//! The variables that a result holds for each cell of its block, and checks against the block and the other results.

use crate::{Layout, MergeError, MergePart};
use dc_domain::Domain;
use dc_model::GridBlock;
use dc_model::syntax::escape::escaped;
use dc_spool::result::{ResultDescription, ResultReader, ResultStore, ResultVariable};
use std::io;

#[derive(Clone, Debug)]
pub(crate) struct ResultContent {
    /// The subtask's label in messages.
    pub subtask_label: String,
    pub description: ResultDescription,
    /// The size in bytes of the result's values, without its description.
    values_bytes: u64,
    /// Whether an integer marks missing values.
    pub may_have_missing: bool,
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
            may_have_missing: description.variables.iter().any(|it| it.missing.is_some()),
            description,
        })
    }

    /// The description of the merged grid: texts are as long as the longest, and what the results do not agree on is
    /// dropped.
    ///
    /// # Errors
    /// When a result cannot be read, or has other coordinates on an axis.
    pub(crate) fn combined_with(
        mut self,
        others: &[MergePart],
        results: &ResultStore,
    ) -> Result<Self, MergeError> {
        for part in others {
            let (other, own) = (Self::try_new(part, &part.open_result(results)?)?, &mut self.description);
            self.may_have_missing |= other.may_have_missing;
            for (own, other) in own.variables.iter_mut().zip(other.variables()) {
                let units = |of: &ResultVariable| of.attributes.iter().find(|it| it.name == "units")?.text();
                if let Some((own, its)) = units(other).zip(units(own)).filter(|(a, b)| a != b) {
                    let [own, its] = [own, its].map(|units| format!("in {}", escaped(&units)));
                    return Err(MergeError::VariableMismatch {
                        subtask: part.label(),
                        own,
                        first: self.subtask_label,
                        its,
                    });
                }
                own.text_bytes = own.text_bytes.map(|bytes| bytes.max(other.text_bytes.unwrap_or(0)));
            }
            let theirs = &other.description;
            let differs = |name: &str| {
                let labels = |of: &'_ ResultDescription| {
                    let axis = of
                        .axes
                        .iter()
                        .find(|it| it.name == name)
                        .map(|it| (it.values.clone(), it.attributes.clone()));
                    (
                        axis,
                        of.constants
                            .iter()
                            .find(|it| it.name == name)
                            .map(|it| format!("{:?}", (&it.numbers, &it.texts, &it.attributes))),
                    )
                };
                labels(own) != labels(theirs)
            };
            let mut shared = own.axes.iter().filter(|axis| {
                theirs.axes.iter().any(|it| (&it.name, it.length) == (&axis.name, axis.length))
            });
            if let Some(axis) = shared.find(|axis| differs(&axis.name)) {
                let axis = escaped(&axis.name).to_string();
                return Err(MergeError::AxisMismatch {
                    subtask: other.subtask_label,
                    first: self.subtask_label,
                    axis,
                });
            }
            let unequal: Vec<String> =
                own.constants.iter().map(|it| it.name.clone()).filter(|it| differs(it)).collect();
            own.constants.retain(|it| !unequal.contains(&it.name));
            own.dropped.extend(unequal.iter().map(|name| format!("{name}, which differs between subtasks")));
        }
        Ok(self)
    }

    pub(crate) fn variables(&self) -> &[ResultVariable] {
        &self.description.variables
    }

    /// Iterates over the values of one cell, yielding each value's byte offset in the cell and its variable.
    pub(crate) fn value_offsets(&self) -> impl Iterator<Item = (usize, &ResultVariable)> {
        let each = self.variables().iter().flat_map(|it| std::iter::repeat_n(it, it.values as usize));
        each.scan(0, |at, it| Some((std::mem::replace(at, *at + it.value_bytes()), it)))
    }

    /// Describes the result's variables as text. Results with the same description can be merged.
    pub(crate) fn variables_signature(&self) -> String {
        let one = |it: &ResultVariable| {
            let name = it.name.as_deref().filter(|_| self.variables().len() > 1).unwrap_or_default();
            format!("{name} ({} of {})", it.values, it.text_bytes.map_or(it.dtype.code(), |_| "text"))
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
