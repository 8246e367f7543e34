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
use std::os::unix::fs::{MetadataExt, PermissionsExt};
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
}

struct FileEntry {
    path: String,
    len: u64,
    mode: u32,
    modified_ns: u64,
}

/// A symbolic link on the way to a file, such as `latest`.
struct LinkEntry {
    path: String,
    target: String,
}

struct FileList {
    names: Vec<String>,
    entries: Vec<FileEntry>,
    links: Vec<LinkEntry>,
}

struct FileListFormat;
impl ByteFormat for FileListFormat {}

dc_model::layouts! { FileListFormat;
    struct FileEntry { path, len, mode, modified_ns }
    struct LinkEntry { path, target }
    struct FileList { names, entries, links }
}

/// The links among these files and the directories above them, the outermost first.
fn find_links(cwd: &Path, paths: &[String]) -> Vec<LinkEntry> {
    let above: BTreeSet<_> = paths.iter().flat_map(|path| Path::new(path).ancestors()).collect();
    let link = |path: &Path| {
        let target = cwd.join(path).read_link().ok()?.into_os_string().into_string().ok()?;
        Some(LinkEntry { path: path.to_str()?.to_owned(), target })
    };
    above.into_iter().filter(|path| path.file_name().is_some()).filter_map(link).collect()
}

/// Makes a link point where it did. The files are otherwise written into those of a later generation.
fn restore_link(link: &Path, target: &Path, is_directory: bool) -> io::Result<()> {
    let parent = link.parent().unwrap_or(link);
    fs::create_dir_all(parent)?;
    if link.read_link().ok().as_deref() != Some(target) {
        let _ = fs::remove_file(link); // Whatever stays in the way is reported next.
        std::os::unix::fs::symlink(target, link)?;
    }
    let real = parent.join(target);
    fs::create_dir_all(if is_directory { &real } else { real.parent().unwrap_or(parent) })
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
        let list = FileList { names: files.names.clone(), entries, links: find_links(cwd, &files.paths) };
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
    /// Writes the files of this checkpoint back to their places, each as a whole, with its mode and its time.
    ///
    /// # Errors
    /// When the checkpoint holds no files, or one cannot be written.
    pub fn restore_files(&self, cwd: &Path) -> Result<StoredFiles, CheckpointError> {
        let other_kind = || CheckpointError::RegionMismatch {
            path: escaped(self.path()).to_string(),
            why: "holds no restart files".to_owned(),
        };
        let region = self.regions().first().filter(|it| it.id == LIST_REGION_ID).ok_or_else(other_kind)?;
        let (mut at, mut bytes) =
            (self.data_offset(), vec![0; usize::try_from(region.bytes).map_err(|_| other_kind())?]);
        self.read_at(at, &mut bytes)?;
        at += region.bytes;
        let list: FileList = FileListFormat::get(&mut ByteReader::new(&bytes)).map_err(|_| other_kind())?;
        for LinkEntry { path, target } in &list.links {
            let is_directory = !list.entries.iter().any(|it| it.path == *path);
            restore_link(&cwd.join(path), target.as_ref(), is_directory)
                .map_err(|error| FileError::io(FileOp::Write, path.as_ref(), error))?;
        }
        let mut chunk = vec![0; IO_CHUNK_BYTES];
        for entry in &list.entries {
            let path = cwd.join(&entry.path);
            let unwritable = |error: io::Error| FileError::io(FileOp::Write, &path, error);
            path.parent().map_or(Ok(()), fs::create_dir_all).map_err(unwritable)?;
            if path.is_symlink() && !list.links.iter().any(|it| it.path == entry.path) {
                fs::remove_file(&path).map_err(unwritable)?;
            }
            let mut file = AtomicFile::for_target(&path)?;
            at = at.next_multiple_of(FILE_ALIGNMENT);
            for start in (0..entry.len).step_by(IO_CHUNK_BYTES) {
                let piece = &mut chunk[..(entry.len - start).min(IO_CHUNK_BYTES as u64) as usize];
                self.read_at(at + start, piece)?;
                file.append(piece)?;
            }
            at += entry.len;
            file.commit_target()?;
            let restored = File::open(&path).map_err(unwritable)?;
            restored
                .set_modified(SystemTime::UNIX_EPOCH + Duration::from_nanos(entry.modified_ns))
                .map_err(unwritable)?;
            // Some file systems have no modes.
            let _ = restored.set_permissions(fs::Permissions::from_mode(entry.mode));
        }
        Ok(StoredFiles { paths: list.entries.into_iter().map(|it| it.path).collect(), names: list.names })
    }
}
