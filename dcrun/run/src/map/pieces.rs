//! Cuts the inputs of `--map` into subtasks. The pieces depend on nothing but the inputs and the options of `--map`, so that
//! `--continue` finds the same ones with any number of cores.

use super::MapRequest;
use super::inputs::{MapInput, piped_input_name};
use super::records::RecordFormat;
use crate::prepare::JobSetupError;
use crate::request::COUNT_MAX;
use dc_model::Subtask;
use dc_model::args::VARIABLE_ENTRY_PREFIX;
use dc_sys::files::escaped;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufReader};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// How many pieces `--map` cuts its files into by default, within the piece size limits below.
const TARGET_PIECE_COUNT: u64 = 64;
const PIECE_BYTES_MIN: u64 = 1 << 20;
const PIECE_BYTES_MAX: u64 = 64 << 20;
/// File extensions that `read_piece` in stages.sh decompresses. Such a file is one piece.
const COMPRESSED_EXTENSIONS: [&str; 4] = [".gz", ".bz2", ".xz", ".zst"];
/// The assumed compression ratio, for the cost of a compressed piece.
const COMPRESSION_RATIO: u64 = 4;

#[derive(Default, Debug)]
pub(crate) struct MapPieces {
    /// The mappers in the order of the input, then the reducers. One cell of cost is one byte.
    pub subtasks: Vec<Subtask>,
    pub piped_inputs: Vec<File>,
    pub notes: Vec<String>,
}

pub(crate) fn split_into_pieces(
    map: &MapRequest,
    cores: u32,
    cwd: &Path,
) -> Result<MapPieces, JobSetupError> {
    let unreadable = |file: &Path| {
        let path = file.to_owned();
        move |source| JobSetupError::Read { path, source }
    };
    let find =
        |file: &PathBuf| MapInput::find(file, cwd, map.may_be_on_other_nodes).map_err(unreadable(file));
    let inputs: Vec<MapInput> = map.files.iter().map(find).collect::<Result<_, _>>()?;
    let total = inputs.iter().map(MapInput::known_bytes).fold(0, u64::saturating_add);
    let piece_bytes =
        map.piece_bytes.unwrap_or(total.div_ceil(TARGET_PIECE_COUNT).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX));
    if total / piece_bytes + inputs.len() as u64 + u64::from(map.reducers) > u64::from(COUNT_MAX) {
        let why = format!("there would be more than {COUNT_MAX} pieces; raise --piece");
        return Err(unreadable(&map.files[0])(io::Error::other(why)));
    }
    let mut cutter = PieceCutter { map, cores, piece_bytes, pieces: MapPieces::default() };
    for (file, input) in map.files.iter().zip(inputs) {
        cutter.add_input(file, input, cwd).map_err(unreadable(file))?;
    }
    let mappers = cutter.pieces.subtasks.len();
    for reducer in 0..map.reducers {
        let args = ["reducer".to_owned(), reducer.to_string(), mappers.to_string()].map(String::into_bytes);
        cutter.add_subtask(total / u64::from(map.reducers), &[], args.to_vec());
    }
    Ok(cutter.pieces)
}

struct PieceCutter<'a> {
    map: &'a MapRequest,
    cores: u32,
    piece_bytes: u64,
    pieces: MapPieces,
}

impl PieceCutter<'_> {
    fn add_subtask(&mut self, cells: u64, variables: &[(&str, &OsStr)], args: Vec<Vec<u8>>) {
        let settings = self.map.settings.iter().map(|(name, value)| (*name, value.as_os_str()));
        let entry = |(name, value): (&str, &OsStr)| {
            [&[VARIABLE_ENTRY_PREFIX], name.as_bytes(), b"=", value.as_bytes()].concat()
        };
        let args = variables.iter().copied().chain(settings).map(entry).chain(args).collect();
        self.pieces.subtasks.push(Subtask { args, ..Subtask::unnamed(cells.max(1), self.cores) });
    }

    /// The arguments are those of `map_piece` in stages.sh.
    fn add_input(&mut self, name: &Path, input: MapInput, cwd: &Path) -> io::Result<()> {
        let named = [("DC_MAP_FILE", name.as_os_str())];
        let bytes = input.known_bytes();
        let (file, path, version) = match input {
            MapInput::File(meta) => (File::open(cwd.join(name))?, cwd.join(name), meta.mtime().to_string()),
            MapInput::Pipe { file, hash, .. } => {
                self.pieces.piped_inputs.push(file.try_clone()?);
                (file, piped_input_name(self.pieces.piped_inputs.len() - 1), hash)
            }
            MapInput::Url | MapInput::OnOtherNodes => {
                let is_url = matches!(input, MapInput::Url);
                if !is_url && self.pieces.notes.is_empty() {
                    self.pieces.notes.push(format!(
                        "{} is not on this host: it is looked for on the nodes",
                        escaped(name)
                    ));
                }
                let path = if is_url { name.to_owned() } else { cwd.join(name) };
                // Its size is not known, so it starts first.
                self.add_subtask(
                    self.piece_bytes.saturating_mul(2),
                    &named,
                    vec![path.as_os_str().as_bytes().to_vec()],
                );
                return Ok(());
            }
        };
        let is_packed = COMPRESSED_EXTENSIONS
            .iter()
            .any(|ending| name.as_os_str().as_bytes().ends_with(ending.as_bytes()));
        let (format, cost) =
            if is_packed { (&RecordFormat::WholeFile, COMPRESSION_RATIO) } else { (&self.map.records, 1) };
        let (header, ranges) =
            format.cut(BufReader::new(file), bytes, self.map.header_records, self.piece_bytes)?;
        for (offset, length) in ranges {
            let mut words = vec![offset.to_string(), length.to_string(), bytes.to_string(), version.clone()];
            if header > 0 && offset > 0 {
                words.push(header.to_string());
            }
            let words = words.into_iter().map(String::into_bytes);
            let args = std::iter::once(path.as_os_str().as_bytes().to_vec()).chain(words).collect();
            self.add_subtask(length.saturating_mul(cost), &named, args);
        }
        Ok(())
    }
}
