//! A grid as variables of a NetCDF file, with the coordinates that the domain's file has. The axes of the cells come
//! last, and types are those of CDF-1 where these hold every value: GDAL reads nothing else.

use crate::content::ResultContent;
use crate::fill::{FillValue, encode_fill_value};
use crate::grid_file::GridFileWriter;
use crate::planes::PlaneEncoder;
use crate::reorder::PlaneStack;
use crate::{Dtype, MergeError};
use dc_domain::netcdf::{NetCdfAttribute, NetCdfDimension, NetCdfType, NetCdfVariable, pad_texts};
use dc_domain::{ArrayDataset, Domain, NetCdfOutputLayout, OutputVariableSource};
use dc_spool::result::{ResultAxis, ResultDescription, ResultVariable};
use dc_sys::files::AtomicFile;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// The name of a NetCDF output variable that neither the user nor the kernel names.
const DEFAULT_VARIABLE_NAME: &str = "result";
/// The name of the NetCDF axis along a cell's several values, if the kernel names none.
const DEFAULT_AXIS_NAME: &str = "value";

/// A name that the user gives a variable, and its units.
pub type NameAndUnits = (String, Option<String>);

/// The coordinates and variable names of a NetCDF output file.
#[derive(Debug)]
pub struct NetCdfOutput {
    frame: NetCdfOutputLayout,
    /// The domain's file, from which the values of the variables in `frame` are copied.
    source: RefCell<Option<Box<dyn ArrayDataset>>>,
    names: Vec<NameAndUnits>,
}

impl NetCdfOutput {
    /// Describes a NetCDF output file. `source` is the domain's file, which `frame` comes from. If `names` is empty,
    /// the variables keep the names that the kernel gave them.
    #[must_use]
    pub fn new(
        frame: NetCdfOutputLayout,
        source: Option<Box<dyn ArrayDataset>>,
        names: Vec<NameAndUnits>,
    ) -> Self {
        Self { frame, source: source.into(), names }
    }

    /// Parses the user's variable names, `NAME[UNITS],NAME[UNITS]…`, in which units may be left out.
    #[must_use]
    pub fn parse_variable_names(mut text: &str) -> Option<Vec<NameAndUnits>> {
        let mut names: Vec<NameAndUnits> = Vec::new();
        loop {
            let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len());
            let (name, rest) = text.split_at(end);
            let (units, rest) = match rest.strip_prefix('[') {
                Some(rest) => rest.split_once(']').map(|(units, rest)| (Some(units.to_owned()), rest))?,
                None => (None, rest),
            };
            if !name.starts_with(|c: char| c.is_ascii_alphabetic())
                || names.iter().any(|(other, _)| other == name)
            {
                return None;
            }
            names.push((name.to_owned(), units));
            if rest.is_empty() {
                return Some(names);
            }
            text = rest.strip_prefix(',')?;
        }
    }

    /// Returns the result's variables, renamed as the user asked. If several names are given for a single variable, its
    /// values are divided among them.
    fn named_variables(&self, content: &ResultContent) -> Result<Vec<ResultVariable>, MergeError> {
        let count = self.names.len();
        let mut all = match content.variables() {
            [one] if count > 1 && (one.values as usize).is_multiple_of(count) => {
                let values = one.values / count as u32;
                vec![
                    ResultVariable { values, axes: Vec::new(), attributes: Vec::new(), ..one.clone() };
                    count
                ]
            }
            all => all.to_vec(),
        };
        let positions = match count > content.variables().len() {
            true => (all.len() == count).then(|| (0..count).collect()),
            false => self.positions_of_names(&all),
        };
        let positions = positions.ok_or_else(|| MergeError::Names {
            names: self.names.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", "),
            variables: content.variables_signature(),
        })?;
        for (position, (name, units)) in positions.into_iter().zip(&self.names) {
            let variable = &mut all[position];
            variable.name = Some(name.clone());
            variable.attributes.retain(|it| units.is_none() || it.name != "units");
            variable.attributes.extend(units.iter().map(|units| NetCdfAttribute::from_text("units", units)));
        }
        Ok(all)
    }

    /// The variable that each of the user's names stands for. One of the kernel's own names means that variable. Other
    /// names replace the remaining ones in order, which is refused if it leaves a choice.
    fn positions_of_names(&self, variables: &[ResultVariable]) -> Option<Vec<usize>> {
        let find = |is_same: &dyn Fn(&str) -> bool| {
            variables.iter().position(|it| it.name.as_deref().is_some_and(is_same))
        };
        let mut known = Vec::new();
        for (name, _) in &self.names {
            let position = find(&|own| own == name).or_else(|| find(&|own| own.eq_ignore_ascii_case(name)));
            if position.is_some() && known.contains(&position) {
                return None;
            }
            known.push(position);
        }
        let new_names = known.iter().filter(|position| position.is_none()).count();
        let is_in_order = known.iter().enumerate().all(|(nth, position)| position.is_none_or(|it| it == nth));
        if new_names > 0 && known.len() != variables.len() || new_names > 1 && !is_in_order {
            return None;
        }
        let mut remaining = (0..variables.len()).filter(|position| !known.contains(&Some(*position)));
        known.iter().map(|position| position.or_else(|| remaining.next())).collect()
    }

    /// Writes all of the NetCDF file but the variables of the results. `are_exact` says whether doubles hold all
    /// the results' integers exactly. Also returns notes on what was renamed or dropped.
    pub(crate) fn write_skeleton(
        &self,
        file: AtomicFile,
        domain: &Domain,
        content: &ResultContent,
        (fill, are_exact): (Option<&FillValue>, bool),
    ) -> Result<(GridFileWriter, PlaneEncoder, Vec<String>), MergeError> {
        let (mut frame, mut fields, mut notes) = (self.frame.clone(), Vec::new(), Vec::new());
        let (axes, mut unnamed) = (add_described(&mut frame, &content.description), BTreeMap::new());
        let coordinate_count = frame.header.variables.len();
        for variable in self.named_variables(content)? {
            let mut own = match variable.values {
                values if values > 1 && variable.axes.is_empty() => {
                    let add = || frame.add_axis(DEFAULT_AXIS_NAME, values.into(), &[], Vec::new());
                    vec![*unnamed.entry(values).or_insert_with(add)]
                }
                _ => variable.axes.iter().map(|axis| axes[*axis]).collect(),
            };
            // NetCDF has no fill value for bytes.
            let dtype =
                if variable.dtype == Dtype::I1 && fill.is_none() { Dtype::I2 } else { variable.dtype };
            let stored = netcdf_storage_type(dtype, are_exact);
            let (kind, fill, attribute) = match variable.text_bytes {
                Some(width) => {
                    own.push(add_text_axis(&mut frame, width.into()));
                    (NetCdfType::Char, vec![0; width as usize], NetCdfAttribute::text_encoding())
                }
                None => {
                    let kind = stored.netcdf_type();
                    let default =
                        kind.default_fill_value().map(|fill| fill.to_string().parse()).transpose()?;
                    let mut bytes = encode_fill_value(fill.or(default.as_ref()), stored)?;
                    bytes.reverse();
                    (kind, bytes.clone(), NetCdfAttribute { name: "_FillValue".to_owned(), kind, bytes })
                }
            };
            let name = variable.name.as_deref().unwrap_or(DEFAULT_VARIABLE_NAME);
            let attributes = [vec![attribute], variable.attributes].concat();
            let nth = frame.add_field(NetCdfVariable::new(name, kind, own, attributes), Vec::new());
            let given = &frame.header.variables[nth].name;
            notes.extend((given != name).then(|| format!("its variable is {given}: {name} is a coordinate")));
            fields.push((nth, variable.values, stored, fill));
        }
        let (file_bytes, cell_bytes) =
            (frame.header.choose_version_and_offsets(), content.description.cell_bytes());
        let mut out = GridFileWriter::try_new(file, domain, Some(file_bytes), cell_bytes as usize)?;
        let mut written = Ok(());
        let mut offset = 0;
        self.write_first_variables(&frame, coordinate_count, &mut |bytes| {
            if written.is_ok() {
                written = out.write_at(offset, bytes);
            }
            offset += bytes.len() as u64;
        })?;
        written?;
        let mut planes = PlaneEncoder::default();
        for (nth, values, stored, fill) in fields {
            let offset = frame.header.variables[nth].begin;
            planes.add(PlaneStack { offset, planes: values as usize, fill }, stored);
        }
        notes.extend(crate::grid::dropped_note(&frame.dropped));
        Ok((out, planes, notes))
    }

    /// A whole file with one variable of doubles that has no missing values. Also returns a note on what was dropped.
    ///
    /// # Errors
    /// When the coordinates cannot be read.
    pub fn encode_field(
        &self,
        (name, attributes): (&str, Vec<NetCdfAttribute>),
        values: impl Iterator<Item = f64>,
    ) -> Result<(Vec<u8>, Option<String>), MergeError> {
        let (mut frame, mut file) = (self.frame.clone(), Vec::new());
        let variable = NetCdfVariable::new(name, NetCdfType::Double, Vec::new(), attributes);
        frame.add_field(variable, values.flat_map(f64::to_be_bytes).collect());
        frame.header.choose_version_and_offsets();
        self.write_first_variables(&frame, frame.header.variables.len(), &mut |bytes| file.extend(bytes))?;
        Ok((file, crate::grid::dropped_note(&frame.dropped)))
    }

    /// Appends the header, and the values of the first `count` variables, each padded to 4 bytes.
    fn write_first_variables(
        &self,
        frame: &NetCdfOutputLayout,
        count: usize,
        append: &mut dyn FnMut(&[u8]),
    ) -> Result<(), MergeError> {
        append(&frame.header.encode());
        for (nth, variable) in frame.header.variables[..count].iter().enumerate() {
            frame
                .for_each_chunk(nth, &mut self.source.borrow_mut(), append)
                .map_err(MergeError::Coordinates)?;
            append(&[0; 4][..(frame.header.value_bytes(variable).wrapping_neg() % 4) as usize]);
        }
        Ok(())
    }
}

/// Adds the further axes of the results, and what they have beside their cells. Returns the axes' dimensions.
fn add_described(frame: &mut NetCdfOutputLayout, description: &ResultDescription) -> Vec<usize> {
    let dropped = description.dropped.iter().filter(|name| frame.header.variable(name).is_none());
    frame.dropped.extend(dropped.cloned().collect::<Vec<_>>());
    let is_new = |it: &&NetCdfAttribute| frame.header.attributes.iter().all(|own| own.name != it.name);
    frame.header.attributes.extend(description.attributes.iter().filter(is_new).cloned().collect::<Vec<_>>());
    let add = |axis: &ResultAxis| {
        // Such as the nodes of a mesh, or the corners of cells.
        let same = NetCdfDimension { name: axis.name.clone(), length: axis.length.into() };
        let known = frame.header.dimensions.iter().position(|it| *it == same);
        let known = known.filter(|at| axis.values.is_empty() && !frame.axes.contains(at));
        known
            .unwrap_or_else(|| frame.add_axis(&axis.name, same.length, &axis.values, axis.attributes.clone()))
    };
    let axes: Vec<usize> = description.axes.iter().map(add).collect();
    for constant in &description.constants {
        let (mut dimensions, mut attributes): (Vec<usize>, _) =
            (constant.axes.iter().map(|axis| axes[*axis]).collect(), constant.attributes.clone());
        let name = match constant.axes[..] {
            _ if frame.header.variable(&constant.name).is_some() => continue,
            [axis] if description.axes[axis].name == constant.name => {
                frame.header.dimensions[axes[axis]].name.clone()
            }
            _ if frame.unused_name(&constant.name) == constant.name => constant.name.clone(),
            _ => continue,
        };
        let (kind, bytes) = if constant.texts.is_empty() {
            (NetCdfType::Double, constant.numbers.iter().flat_map(|it| it.to_be_bytes()).collect())
        } else {
            let (bytes, width) = pad_texts(&constant.texts);
            dimensions.push(add_text_axis(frame, width));
            attributes.push(NetCdfAttribute::text_encoding());
            (NetCdfType::Char, bytes)
        };
        frame.add_variable(
            NetCdfVariable::new(&name, kind, dimensions, attributes),
            OutputVariableSource::Values(bytes),
        );
    }
    axes
}

/// Adds the dimension that counts the bytes of a text.
fn add_text_axis(frame: &mut NetCdfOutputLayout, width: u64) -> usize {
    frame.add_axis(&format!("string{width}"), width, &[], Vec::new())
}

/// The type in which values of `dtype` are stored in the file.
fn netcdf_storage_type(dtype: Dtype, are_exact: bool) -> Dtype {
    match dtype {
        Dtype::U1 => Dtype::I2,
        Dtype::U2 => Dtype::I4,
        Dtype::U4 => Dtype::F8,
        Dtype::I8 | Dtype::U8 if are_exact => Dtype::F8,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Layout;
    use dc_spool::result::ResultFormat;

    #[test]
    fn names_of_the_kernel_are_matched_by_name() {
        let format = ResultFormat::new(Dtype::F8, Layout::Block, 1, 0).unwrap();
        let unnamed = ResultDescription::from_format(format).variables.remove(0);
        let variables = ["wind", "theta", "q"]
            .map(|name| ResultVariable { name: Some(name.to_owned()), ..unnamed.clone() });
        for (names, positions) in [
            ("q,THETA[K],wind[m/s]", Some(vec![2, 1, 0])),
            ("theta[K]", Some(vec![1])),
            ("a,b,c", Some(vec![0, 1, 2])),
            ("a,theta,c", Some(vec![0, 1, 2])),
            ("theta,q,u", Some(vec![1, 2, 0])),
            ("theta,a,b", None),
            ("a,b", None),
            ("q,Q,wind", None),
        ] {
            let given = NetCdfOutput::parse_variable_names(names).unwrap();
            let output = NetCdfOutput::new(NetCdfOutputLayout::for_plain_grid(1, 1), None, given);
            assert_eq!(output.positions_of_names(&variables), positions, "{names}");
        }
    }
}
