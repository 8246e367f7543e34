//! Cuts the inputs of `--map` into subtasks. The pieces depend on nothing but the inputs and the options of `--map`, so that
//! `--continue` finds the same ones with any number of cores.

use super::MapRequest;
use super::bgzip::BgzipReader;
use super::inputs::{MapInput, piped_input_name};
use super::recognise::{SAMPLE_BYTES, recognise};
use super::records::RecordFormat;
use super::store::{self, ObjectReader};
use dc_model::Subtask;
use dc_model::args::VARIABLE_ENTRY_PREFIX;
use dc_sys::files::escaped;
use flate2::read::MultiGzDecoder;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// How many pieces `--map` cuts its files into by default, within the piece size limits below.
const TARGET_PIECE_COUNT: u64 = 64;
const PIECE_BYTES_MIN: u64 = 1 << 20;
const PIECE_BYTES_MAX: u64 = 64 << 20;
/// File extensions that `read_piece` in stages.sh decompresses.
const COMPRESSED_EXTENSIONS: [&str; 4] = [".gz", ".bz2", ".xz", ".zst"];
/// The assumed compression ratio, for the cost of a compressed piece.
const COMPRESSION_RATIO: u64 = 4;
/// The highest ratio that gzip can reach. Other formats exceed it only for text that is almost all repetition.
const COMPRESSION_RATIO_MAX: u64 = 1032;
/// The most mappers behind one decompressor. They need their cores on one node at the same time.
const WORKERS_MAX: u64 = 16;

#[derive(Default, Debug)]
pub(crate) struct MapPieces {
    /// The mappers in the order of the input, then the reducers. One cell of cost is one byte.
    pub subtasks: Vec<Subtask>,
    pub piped_inputs: Vec<File>,
    pub notes: Vec<String>,
}

/// Finds what a name stands for. A directory of a store gives several inputs.
fn find_inputs(
    map: &MapRequest,
    name: &Path,
    cwd: &Path,
    notes: &mut Vec<String>,
) -> io::Result<Vec<(PathBuf, MapInput)>> {
    let mut input = MapInput::find(name, cwd, map.may_be_on_other_nodes)?;
    if let Some(address) = store::as_address(name)
        && matches!(input, MapInput::Url)
        && !map.cuts_only_plain_files
    {
        match store::describe(address) {
            Ok(found) if found.is_dir => {
                let objects = store::list_inputs(address)?.into_iter();
                return Ok(objects
                    .map(|object| (name.join(&object.name), MapInput::Object(object)))
                    .collect());
            }
            Ok(found) => input = MapInput::Object(found),
            Err(error) if map.may_be_on_other_nodes && !address.ends_with('/') => {
                notes.push(format!("{} is left to a node as one piece, since here {error}", escaped(name)));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(vec![(name.to_owned(), input)])
}

/// An input that cannot be read, or cut into pieces.
pub(crate) struct UnusableInput {
    pub path: PathBuf,
    pub source: io::Error,
}

/// Each mapper has `cores` cores, and `mappers_per_node` of them may run in one subtask.
pub(crate) fn split_into_pieces(
    map: &MapRequest,
    cores: u32,
    mappers_per_node: u32,
    subtasks_max: u32,
    cwd: &Path,
) -> Result<MapPieces, UnusableInput> {
    let unreadable = |file: &Path| {
        let path = file.to_owned();
        move |source| UnusableInput { path, source }
    };
    let mut pieces = MapPieces::default();
    let mut inputs = Vec::new();
    for name in &map.files {
        inputs.extend(find_inputs(map, name, cwd, &mut pieces.notes).map_err(unreadable(name))?);
    }
    let total = inputs.iter().map(|(_, input)| input.known_bytes()).fold(0, u64::saturating_add);
    let piece_bytes =
        map.piece_bytes.unwrap_or(total.div_ceil(TARGET_PIECE_COUNT).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX));
    let count = inputs.len() as u64;
    check_count(total / piece_bytes + count + u64::from(map.reducers), subtasks_max)
        .map_err(unreadable(&map.files[0]))?;
    let mut cutter = PieceCutter { map, cores, piece_bytes, subtasks_max, pieces };
    for (name, input) in inputs {
        let workers = match input.known_bytes() {
            0 => u64::from(mappers_per_node) / count,
            bytes => (f64::from(mappers_per_node) * bytes as f64 / total as f64).round() as u64,
        };
        cutter
            .add_input(&name, input, cwd, workers.clamp(1, WORKERS_MAX) as u32)
            .map_err(unreadable(&name))?;
    }
    let mappers = cutter.pieces.subtasks.len();
    check_count(mappers as u64 + u64::from(map.reducers), subtasks_max).map_err(unreadable(&map.files[0]))?;
    for reducer in 0..map.reducers {
        let args = ["reducer".to_owned(), reducer.to_string(), mappers.to_string()].map(String::into_bytes);
        cutter.add_subtask(total / u64::from(map.reducers), &[], args.to_vec());
    }
    Ok(cutter.pieces)
}

fn check_count(subtasks: u64, max: u32) -> io::Result<()> {
    if subtasks > u64::from(max) {
        return Err(io::Error::other(format!("there would be more than {max} pieces; raise --piece")));
    }
    Ok(())
}

/// An input as `map_piece` in stages.sh gets it.
struct PieceSource<'a> {
    name: &'a Path,
    path: PathBuf,
    /// The length, and what tells this content from a later one. They are unknown if only a node reads the input.
    identity: Option<(u64, String)>,
}

impl PieceSource<'_> {
    fn arguments(&self, offset: u64, length: u64) -> Vec<Vec<u8>> {
        let mut words = vec![self.path.as_os_str().as_bytes().to_vec()];
        if let Some((bytes, version)) = &self.identity {
            words.extend([offset, length, *bytes].map(number_word));
            words.push(version.clone().into_bytes());
        }
        words
    }
}

fn number_word(number: u64) -> Vec<u8> {
    number.to_string().into_bytes()
}

struct PieceCutter<'a> {
    map: &'a MapRequest,
    cores: u32,
    piece_bytes: u64,
    subtasks_max: u32,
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

    fn add_mapper(&mut self, source: &PieceSource<'_>, cells: u64, args: Vec<Vec<u8>>) {
        self.add_subtask(cells, &[("DC_MAP_FILE", source.name.as_os_str())], args);
    }

    /// Tells the user something about the first input to which it applies.
    fn note(&mut self, name: &Path, text: &str) {
        if !self.pieces.notes.iter().any(|note| note.ends_with(text)) {
            self.pieces.notes.push(format!("{} {text}", escaped(name)));
        }
    }

    fn add_input(&mut self, name: &Path, input: MapInput, cwd: &Path, workers: u32) -> io::Result<()> {
        let bytes = input.known_bytes();
        let mut source = PieceSource { name, path: name.to_owned(), identity: None };
        let mut file = None;
        match input {
            MapInput::File(meta) => {
                source.path = cwd.join(name);
                source.identity = Some((bytes, meta.mtime().to_string()));
                file = Some(File::open(&source.path)?);
            }
            MapInput::Pipe { file: stored, hash, .. } => {
                source.path = piped_input_name(self.pieces.piped_inputs.len());
                source.identity = Some((bytes, hash));
                file = Some(stored.try_clone()?);
                self.pieces.piped_inputs.push(stored);
            }
            MapInput::Object(object) if object.size >= 0 => source.identity = Some((bytes, object.version())),
            MapInput::Object(_) | MapInput::Url => {}
            MapInput::OnOtherNodes => {
                source.path = cwd.join(name);
                self.note(name, "is not on this host: it is looked for on the nodes");
            }
        }
        if COMPRESSED_EXTENSIONS.iter().any(|ending| name.as_os_str().as_bytes().ends_with(ending.as_bytes()))
        {
            return self.add_compressed(&source, file.as_ref(), bytes, workers);
        }
        if name.extension() == Some("bgz".as_ref()) && self.map.records != Some(RecordFormat::WholeFile) {
            return Err(io::Error::other(
                "to unpack it, give it a name that ends with .gz; --records file passes it on as it is",
            ));
        }
        match file {
            Some(file) => self.add_ranges(&source, file, bytes),
            None if source.identity.is_some() => {
                self.add_ranges(&source, ObjectReader::new(&name.to_string_lossy(), bytes), bytes)
            }
            None => {
                if self.map.piece_bytes.is_some() {
                    self.note(name, "is one piece despite --piece, since only its node reads it");
                }
                self.add_mapper(&source, self.cost_of_whole(&source), source.arguments(0, 0));
                Ok(())
            }
        }
    }

    /// The cost of an input that is compressed, or whose size is not known. The latter starts first.
    fn cost_of_whole(&self, source: &PieceSource<'_>) -> u64 {
        match source.identity {
            Some((bytes, _)) => bytes.saturating_mul(COMPRESSION_RATIO),
            None => self.piece_bytes.saturating_mul(2),
        }
    }

    /// The records between which an input is cut, also as a value of `--records`. `name` is that of the unpacked file.
    fn choose_records(
        &mut self,
        source: &PieceSource<'_>,
        name: &Path,
        sample: &[u8],
    ) -> io::Result<(RecordFormat, OsString)> {
        if let Some(records) = &self.map.records {
            return Ok((records.clone(), self.map.records_text.clone().unwrap_or_default()));
        }
        let found = recognise(name, sample);
        let mut records = found.records;
        if found.may_have_header && !self.map.has_given_header {
            self.note(
                source.name,
                "is one piece: --header 1 cuts it and repeats its header, --header 0 cuts it without",
            );
            records = "file";
        }
        Ok((RecordFormat::parse(records.as_bytes()).map_err(io::Error::other)?, records.into()))
    }

    fn add_ranges(
        &mut self,
        source: &PieceSource<'_>,
        mut text: impl Read + Seek,
        bytes: u64,
    ) -> io::Result<()> {
        let mut records = RecordFormat::WholeFile;
        if bytes > self.piece_bytes {
            let mut sample = Vec::new();
            if self.map.records.is_none() {
                text.by_ref().take(SAMPLE_BYTES).read_to_end(&mut sample)?;
                text.rewind()?;
            }
            (records, _) = self.choose_records(source, source.name, &sample)?;
        }
        let (header, ranges) =
            records.cut(BufReader::new(text), bytes, &self.map.header, self.piece_bytes)?;
        for (offset, length) in ranges {
            let mut args = source.arguments(offset, length);
            if header > 0 && offset > 0 {
                args.push(number_word(header));
            }
            self.add_mapper(source, length, args);
        }
        Ok(())
    }

    /// A compressed file is cut only on request, since commands rely on getting it whole, whatever its records.
    fn add_compressed(
        &mut self,
        source: &PieceSource<'_>,
        file: Option<&File>,
        bytes: u64,
        workers: u32,
    ) -> io::Result<()> {
        let map = self.map;
        let cost = self.cost_of_whole(source);
        let mut args = source.arguments(0, bytes);
        let may_cut = map.records != Some(RecordFormat::WholeFile) && !map.cuts_only_plain_files;
        if !may_cut || !map.cuts_compressed_files {
            if may_cut && workers > 1 && bytes > self.piece_bytes {
                self.note(source.name, "is one piece: with --records or --piece several cores map it");
            }
            self.add_mapper(source, cost, args);
            return Ok(());
        }
        let mut sample = Vec::new();
        if let Some(mut file) = file {
            // What is not gzip is recognised by its name alone, and damage is reported by the mapper.
            let _ = MultiGzDecoder::new(file).take(SAMPLE_BYTES).read_to_end(&mut sample);
            file.rewind()?;
        }
        let (records, records_text) =
            self.choose_records(source, &source.name.with_extension(""), &sample)?;
        if records == RecordFormat::WholeFile {
            self.add_mapper(source, cost, args);
            return Ok(());
        }
        if let Some(reader) = file.and_then(|file| BgzipReader::open(file, bytes)) {
            return self.add_bgzip(source, reader, &records);
        }
        if !map.only_joins_results && !map.has_reducers() {
            self.note(source.name, "is one piece for this kind of --merge: a file of bgzip can be cut");
            self.add_mapper(source, cost, args);
            return Ok(());
        }
        let piece_bytes =
            map.piece_bytes.unwrap_or((self.piece_bytes * COMPRESSION_RATIO).min(PIECE_BYTES_MAX));
        let mut workers = workers;
        if source.identity.is_some() {
            // A small file does not wait for more cores than it can have pieces.
            let pieces_max = bytes.saturating_mul(COMPRESSION_RATIO_MAX).div_ceil(piece_bytes);
            workers = pieces_max.clamp(1, workers.into()) as u32;
        }
        args.resize(6, Vec::new());
        args.extend([b"stream".to_vec(), number_word(piece_bytes)]);
        args.extend([records_text.as_bytes().to_vec(), map.header_text.clone().into_bytes()]);
        let count = workers.to_string();
        self.add_subtask(
            cost,
            &[("DC_MAP_FILE", source.name.as_os_str()), ("DC_MAP_WORKERS", count.as_ref())],
            args,
        );
        if let Some(added) = self.pieces.subtasks.last_mut() {
            added.cores *= workers;
        }
        Ok(())
    }

    fn add_bgzip(
        &mut self,
        source: &PieceSource<'_>,
        mut reader: BgzipReader<'_>,
        records: &RecordFormat,
    ) -> io::Result<()> {
        let bytes = reader.text_bytes();
        check_count(bytes / self.piece_bytes, self.subtasks_max)?;
        let (header, ranges) =
            records.cut(BufReader::new(&mut reader), bytes, &self.map.header, self.piece_bytes)?;
        for (offset, length) in ranges {
            let (blocks, before) = reader.blocks_of(offset..offset + length);
            let mut args = source.arguments(offset, length);
            args.extend([number_word(if offset > 0 { header } else { 0 }), b"bgzip".to_vec()]);
            args.extend([blocks.start, blocks.end - blocks.start, before].map(number_word));
            self.add_mapper(source, length, args);
        }
        Ok(())
    }
}
