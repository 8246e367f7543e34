//! Checkpoints that hold a program's own restart files: a region that lists them, and one with their bytes.
//! docs/formats/spool-format.md has the layout.

use super::{CheckpointError, CheckpointReader, CheckpointStore};
use crate::record_file::IO_CHUNK_BYTES;
use dc_model::codec::{ByteFormat, ByteLayout, ByteReader, ByteWriter};
use dc_model::{Restart, SubtaskId};
use dc_sys::files::{AtomicFile, FileError, FileOp, escaped};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, SystemTime};

const LIST_REGION_ID: u32 = 0xffff_fff0;
const DATA_REGION_ID: u32 = 0xffff_fff1;
/// Each file starts at a multiple of this in the checkpoint, so that the file system can share its blocks.
const FILE_ALIGNMENT: u64 = 4096;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct StoredFiles {
    pub paths: Vec<String>,
    /// The file that the program is told to read: one for all ranks, or one for each.
    pub names: Vec<String>,
    /// Links that are stored besides those on the way to the files.
    pub other_links: Vec<StoredLink>,
}

struct FileEntry {
    path: String,
    len: u64,
    mode: u32,
    modified_ns: u64,
}

/// A symbolic link on the way to a file, such as `latest`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredLink {
    pub path: String,
    pub target: String,
}

/// A file in a checkpoint.
#[derive(Clone, Debug)]
pub struct StoredFile {
    pub path: String,
    pub len: u64,
    pub modified_ns: u64,
    mode: u32,
    /// Where its bytes begin in the checkpoint.
    offset: u64,
}

/// What a checkpoint holds.
#[derive(Clone, Debug)]
pub struct StoredGeneration {
    pub names: Vec<String>,
    pub files: Vec<StoredFile>,
    /// The outermost link comes first.
    pub links: Vec<StoredLink>,
}

struct FileList {
    names: Vec<String>,
    entries: Vec<FileEntry>,
    links: Vec<StoredLink>,
}

struct FileListFormat;
impl ByteFormat for FileListFormat {}

dc_model::layouts! { FileListFormat;
    struct FileEntry { path, len, mode, modified_ns }
    struct StoredLink { path, target }
    struct FileList { names, entries, links }
}

/// The links among these files and the directories above them, the outermost first.
fn find_links(cwd: &Path, paths: &[String]) -> Vec<StoredLink> {
    let above: BTreeSet<_> = paths.iter().flat_map(|path| Path::new(path).ancestors()).collect();
    let link = |path: &Path| {
        let target = cwd.join(path).read_link().ok()?.into_os_string().into_string().ok()?;
        Some(StoredLink { path: path.to_str()?.to_owned(), target })
    };
    above.into_iter().filter(|path| path.file_name().is_some()).filter_map(link).collect()
}

impl CheckpointStore {
    /// Stores files of the directory `cwd` as a checkpoint, if `is_unchanged` holds once they are copied. Returns
    /// whether it did.
    ///
    /// # Errors
    /// When a file cannot be read, or any step of writing fails.
    pub fn write_files(
        &self,
        subtask: SubtaskId,
        restart: Restart,
        cwd: &Path,
        files: &StoredFiles,
        open: &dyn Fn(&str) -> io::Result<File>,
        is_unchanged: &dyn Fn() -> bool,
    ) -> Result<bool, CheckpointError> {
        let unreadable = |path: &str, error| FileError::io(FileOp::Read, path.as_ref(), error);
        let entry = |path: &String| {
            let found = open(path).and_then(|it| it.metadata()).map_err(|error| unreadable(path, error))?;
            let modified =
                found.modified().ok().and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok());
            let modified_ns = modified.unwrap_or_default().as_nanos() as u64;
            Ok(FileEntry { path: path.clone(), len: found.len(), mode: found.mode() & 0o777, modified_ns })
        };
        let entries = files.paths.iter().map(entry).collect::<Result<_, FileError>>()?;
        let mut links = find_links(cwd, &files.paths);
        links.extend(files.other_links.iter().cloned());
        let list = FileList { names: files.names.clone(), entries, links };
        let mut w = ByteWriter::new();
        FileListFormat::put(&list, &mut w);
        let mut checkpoint = self.start_checkpoint(subtask, restart, 2)?;
        checkpoint.start_region(LIST_REGION_ID);
        checkpoint.append(&w.bytes)?;
        checkpoint.start_region(DATA_REGION_ID);
        for FileEntry { path, len, .. } in &list.entries {
            let source = open(path).map_err(|error| unreadable(path, error))?;
            checkpoint.append_file(&source, path, *len, FILE_ALIGNMENT)?;
        }
        let is_unchanged = is_unchanged();
        if is_unchanged {
            checkpoint.finish()?;
        }
        Ok(is_unchanged)
    }
}

impl CheckpointReader {
    /// Lists the restart files of this checkpoint.
    ///
    /// # Errors
    /// When the checkpoint holds none, or cannot be read.
    pub fn stored_generation(&self) -> Result<StoredGeneration, CheckpointError> {
        let other_kind = || CheckpointError::RegionMismatch {
            path: escaped(self.path()).to_string(),
            why: "holds no restart files".to_owned(),
        };
        let region =
            self.regions().first().filter(|region| region.id == LIST_REGION_ID).ok_or_else(other_kind)?;
        let mut bytes = vec![0; usize::try_from(region.bytes).map_err(|_| other_kind())?];
        self.read_at(self.data_offset(), &mut bytes)?;
        let list: FileList = FileListFormat::get(&mut ByteReader::new(&bytes)).map_err(|_| other_kind())?;
        let mut end = self.data_offset() + region.bytes;
        let mut files = Vec::new();
        for FileEntry { path, len, mode, modified_ns } in list.entries {
            let offset = end.checked_next_multiple_of(FILE_ALIGNMENT).ok_or_else(other_kind)?;
            end = offset.checked_add(len).ok_or_else(other_kind)?;
            files.push(StoredFile { path, len, modified_ns, mode, offset });
        }
        Ok(StoredGeneration { names: list.names, files, links: list.links })
    }

    /// Writes a stored file to `path` as a whole, with its mode and its time.
    ///
    /// # Errors
    /// When it cannot be read or written.
    pub fn restore_file(&self, stored: &StoredFile, path: &Path) -> Result<(), CheckpointError> {
        let unwritable = |error: io::Error| FileError::io(FileOp::Write, path, error);
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent).map_err(unwritable)?;
        }
        let mut file = AtomicFile::for_target(path)?;
        let mut chunk = vec![0; stored.len.min(IO_CHUNK_BYTES as u64) as usize];
        for start in (0..stored.len).step_by(IO_CHUNK_BYTES) {
            let piece = &mut chunk[..(stored.len - start).min(IO_CHUNK_BYTES as u64) as usize];
            self.read_at(stored.offset + start, piece)?;
            file.append(piece)?;
        }
        file.commit_target()?;
        let restored = File::open(path).map_err(unwritable)?;
        restored
            .set_modified(SystemTime::UNIX_EPOCH + Duration::from_nanos(stored.modified_ns))
            .map_err(unwritable)?;
        // Some file systems have no modes.
        let _ = restored.set_permissions(fs::Permissions::from_mode(stored.mode));
        Ok(())
    }

    /// Whether the file at `path` begins with the bytes of a stored one. One that cannot be read does not.
    #[must_use]
    pub fn is_start_of(&self, stored: &StoredFile, path: &Path) -> bool {
        let Ok(file) = File::open(path) else { return false };
        let mut stored_chunk = vec![0; stored.len.min(IO_CHUNK_BYTES as u64) as usize];
        let mut found_chunk = stored_chunk.clone();
        (0..stored.len).step_by(IO_CHUNK_BYTES).all(|start| {
            let len = (stored.len - start).min(IO_CHUNK_BYTES as u64) as usize;
            self.read_at(stored.offset + start, &mut stored_chunk[..len]).is_ok()
                && file.read_exact_at(&mut found_chunk[..len], start).is_ok()
                && stored_chunk[..len] == found_chunk[..len]
        })
    }
}
