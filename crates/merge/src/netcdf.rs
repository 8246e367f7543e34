//! A grid as variables of a NetCDF file, with the coordinates that the domain's file has. The axes of the cells come
//! last, and types are those of CDF-1 where these hold every value: GDAL reads nothing else.

use crate::content::ResultContent;
use crate::fill::{FillValue, encode_fill_value};
use crate::grid_file::GridFileWriter;
use crate::walk::CellRun;
use crate::{Dtype, MergeError, value};
use dc_domain::netcdf::{NetCdfAttribute, NetCdfType};
use dc_domain::{ArrayDataset, Domain, NetCdfOutputLayout, OutputVariableSource, netcdf};
use dc_spool::result::ResultVariable;
use dc_sys::files::AtomicFile;
use std::cell::RefCell;
use std::collections::BTreeMap;

const COPY_CHUNK_BYTES: u64 = 1 << 20;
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

/// Writes each value of a cell into its own plane of the NetCDF file.
pub(crate) struct NetCdfPlaneWriter {
    planes: Vec<NetCdfPlane>,
    /// Variables renamed because a coordinate has their name: the old and the new name.
    pub renamed: Vec<(String, String)>,
    /// A row of a block, encoded for the file.
    row: Vec<u8>,
}

struct NetCdfPlane {
    offset: u64,
    stored_type: Dtype,
    /// The fill value, big-endian.
    fill: Vec<u8>,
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
            all if count == 0 || count == all.len() => all.to_vec(),
            [one] if (one.values as usize).is_multiple_of(count) => {
                let values = one.values / count as u32;
                vec![
                    ResultVariable { values, axes: Vec::new(), attributes: Vec::new(), ..one.clone() };
                    count
                ]
            }
            _ => return Err(MergeError::Names { count, variables: content.variables_signature() }),
        };
        for (variable, (name, units)) in all.iter_mut().zip(&self.names) {
            variable.name = Some(name.clone());
            variable.attributes.retain(|it| units.is_none() || it.name != "units");
            variable.attributes.extend(units.iter().map(|units| NetCdfAttribute::from_text("units", units)));
        }
        Ok(all)
    }

    /// Writes the whole NetCDF file with fill values in place of the results. `are_exact` says whether doubles hold all
    /// the results' integers exactly.
    pub(crate) fn write_skeleton<'a>(
        &self,
        file: AtomicFile,
        domain: &'a Domain,
        content: &ResultContent,
        (fill, are_exact): (Option<&FillValue>, bool),
    ) -> Result<(GridFileWriter<'a>, NetCdfPlaneWriter), MergeError> {
        let (mut frame, mut fields, mut renamed) = (self.frame.clone(), Vec::new(), Vec::new());
        let axes = content.description.axes.iter();
        let axes: Vec<usize> = axes
            .map(|it| frame.add_axis(&it.name, it.length.into(), &it.values, it.attributes.clone()))
            .collect();
        let mut unnamed = BTreeMap::new();
        for variable in self.named_variables(content)? {
            let own =
                match variable.values {
                    values if values > 1 && variable.axes.is_empty() => {
                        vec![*unnamed.entry(values).or_insert_with(|| {
                            frame.add_axis(DEFAULT_AXIS_NAME, values.into(), &[], Vec::new())
                        })]
                    }
                    _ => variable.axes.iter().map(|axis| axes[*axis]).collect(),
                };
            let stored = netcdf_storage_type(variable.dtype, are_exact);
            let default =
                stored.netcdf_type().default_fill_value().map(|fill| fill.to_string().parse()).transpose()?;
            let mut fill = encode_fill_value(fill.or(default.as_ref()), stored)?;
            fill.reverse();
            let name = variable.name.as_deref().unwrap_or(DEFAULT_VARIABLE_NAME);
            let field = netcdf::NetCdfVariable::new(name, stored.netcdf_type(), own, variable.attributes);
            let nth = frame.add_field(field, fill.clone());
            let given = &frame.header.variables[nth].name;
            renamed.extend((given != name).then(|| (name.to_owned(), given.clone())));
            fields.push((nth, variable.values, stored, fill));
        }
        let file_bytes = frame.header.choose_version_and_offsets();
        let mut out = GridFileWriter::try_new(
            file,
            domain,
            Some(file_bytes),
            content.description.cell_bytes() as usize,
        )?;
        self.write_header_and_variables(&frame, &mut out)?;
        let mut planes = Vec::new();
        for (nth, values, stored, fill) in fields {
            let (begin, bytes) =
                (frame.header.variables[nth].begin, domain.full_block().area() * stored.bytes() as u64);
            planes.extend((0..values.into()).map(|k: u64| NetCdfPlane {
                offset: begin + k * bytes,
                stored_type: stored,
                fill: fill.clone(),
            }));
        }
        Ok((out, NetCdfPlaneWriter { planes, renamed, row: Vec::new() }))
    }

    /// Appends the header, and the values of all variables, each padded to 4 bytes.
    fn write_header_and_variables(
        &self,
        frame: &NetCdfOutputLayout,
        out: &mut GridFileWriter<'_>,
    ) -> Result<(), MergeError> {
        out.append(&frame.header.encode())?;
        for (variable, source) in frame.header.variables.iter().zip(&frame.sources) {
            let bytes = frame.header.value_bytes(variable);
            match *source {
                OutputVariableSource::Values(ref values) => out.append_repeated(values, bytes)?,
                OutputVariableSource::InDomainFile { kind, begin, chunk_bytes, chunks, distance } => {
                    for begin in (0..chunks).map(|nth| begin.saturating_add(nth.saturating_mul(distance))) {
                        self.copy_from_source(
                            begin,
                            chunk_bytes,
                            (kind != variable.kind).then_some(kind),
                            out,
                        )?;
                    }
                }
            }
            out.append(&[0; 4][..(bytes.wrapping_neg() % 4) as usize])?;
        }
        Ok(())
    }

    /// Appends `bytes` bytes of the domain's file, from offset `begin`, to the output. If `converted` names their type,
    /// the values are converted to doubles.
    fn copy_from_source(
        &self,
        begin: u64,
        bytes: u64,
        converted: Option<NetCdfType>,
        out: &mut GridFileWriter<'_>,
    ) -> Result<(), MergeError> {
        let mut source = self.source.borrow_mut();
        for at in (0..bytes).step_by(COPY_CHUNK_BYTES as usize) {
            let mut piece = vec![0; (bytes - at).min(COPY_CHUNK_BYTES) as usize];
            let read = source.iter_mut().try_for_each(|it| it.read_at(begin.saturating_add(at), &mut piece));
            read.map_err(MergeError::Coordinates)?;
            if let Some(kind) = converted {
                piece = piece
                    .chunks_exact(kind.bytes().into())
                    .flat_map(|it| kind.decode_number(it).to_be_bytes())
                    .collect();
            }
            out.append(&piece)?;
        }
        Ok(())
    }
}

impl NetCdfPlaneWriter {
    /// Writes a row of a block, from its first effective cell to its last.
    pub(crate) fn write_row(
        &mut self,
        out: &mut GridFileWriter<'_>,
        content: &ResultContent,
        (y, runs, bytes): (u32, &[CellRun], &[u8]),
    ) -> Result<(), MergeError> {
        let Some(first) = runs.first().map(|(run, _)| run.start) else { return Ok(()) };
        let (row, cell_bytes) = (&mut self.row, content.description.cell_bytes() as usize);
        for (plane, (at, variable)) in self.planes.iter().zip(content.value_offsets()) {
            let (dtype, mut x) = (variable.dtype, first);
            row.clear();
            for (run, cells) in runs {
                (x..run.start).for_each(|_| row.extend_from_slice(&plane.fill));
                for value in
                    bytes[cells.clone()].chunks_exact(cell_bytes).map(|cell| &cell[at..at + dtype.bytes()])
                {
                    let real = value::to_f64(dtype, value);
                    match plane.stored_type {
                        _ if real.is_nan() || variable.missing.as_deref() == Some(value) => {
                            row.extend_from_slice(&plane.fill)
                        }
                        stored_type if stored_type == dtype => row.extend(value.iter().rev()),
                        Dtype::I2 => row.extend((real as i16).to_be_bytes()),
                        Dtype::I4 => row.extend((real as i32).to_be_bytes()),
                        _ => row.extend(real.to_be_bytes()),
                    }
                }
                x = run.end;
            }
            out.write_cells(plane.offset, (first, y), plane.stored_type.bytes(), row)?;
        }
        Ok(())
    }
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
