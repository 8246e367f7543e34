//! The other files of a step that saves in its script's TMPDIR, such as a trajectory. The next run of the script has a
//! new TMPDIR, so they are stored with each generation and put back with it.

use super::WatcherSetup;
use super::restore::RestoreError;
use crate::restart_files::files::aside::MovedFiles;
use crate::restart_files::files::glob::FilePatterns;
use crate::restart_files::files::is_name_of_dc;
use crate::restart_files::files::writers::WriterSearch;
use crate::restart_files::rules::matched_file::MatchedFile;
use dc_spool::checkpoint::{CheckpointReader, StoredFile, StoredLink};
use dc_spool::layout::LOCK_FILE;
use dc_sys::files::escaped;
use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// In the notice that files are not stored.
pub const LEFT_OUT_NOTICE: &str = "would be lost with TMPDIR";
/// The stored path of such a file begins with this.
const STORED_PREFIX: &str = "$TMPDIR/";
/// Each generation copies the files again, so their size and number are limited.
const BYTES_MAX: u64 = 1 << 30;
const FILES_MAX: usize = 10_000;
/// The times of files are coarser than the clock.
const FILE_CLOCK_LAG: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub struct TmpdirFiles {
    tmpdir: PathBuf,
    cwd: PathBuf,
    /// Older files are the script's, which makes them again.
    step_began: SystemTime,
}

/// The files for one generation.
#[derive(Default, Debug)]
pub struct TmpdirListing {
    pub stored_paths: Vec<String>,
    pub links: Vec<StoredLink>,
    /// A line for the user if files are left out.
    pub left_out: Option<String>,
}

impl TmpdirFiles {
    /// `None` unless the job is a step whose restart files are in the TMPDIR.
    pub fn new(setup: &WatcherSetup) -> Option<Self> {
        let given = setup.tmpdir.as_deref()?;
        let tmpdir = fs::canonicalize(given).ok()?;
        let cwd = fs::canonicalize(&setup.cwd).ok()?;
        let has_pattern_there =
            setup.options.patterns.iter().any(|pattern| Path::new(pattern).starts_with(given));
        // Each of several independent subtasks would store the files of all others.
        if !cwd.starts_with(&tmpdir) && !has_pattern_there || setup.has_files_per_subtask {
            return None;
        }
        Some(Self { tmpdir, cwd, step_began: setup.step_began })
    }

    /// Lists what the step has written, the smallest files first, without the `excluded` paths.
    pub fn list(&self, patterns: &FilePatterns, excluded: &[String]) -> TmpdirListing {
        let excluded: BTreeSet<PathBuf> =
            excluded.iter().filter_map(|path| self.cwd.join(path).canonicalize().ok()).collect();
        let mut written = self.written_files(patterns);
        written.retain(|(_, path)| !excluded.contains(path));
        written.sort();
        let mut listing = TmpdirListing::default();
        let mut left_out = Vec::new();
        let mut bytes = 0;
        for (count, (len, path)) in written.iter().enumerate() {
            let Ok(inside) = path.strip_prefix(&self.tmpdir) else { continue };
            bytes += len;
            let Some(name) = inside.to_str().filter(|_| bytes <= BYTES_MAX && count < FILES_MAX) else {
                left_out.push(inside);
                continue;
            };
            let stored_path = format!("{STORED_PREFIX}{name}");
            if let Ok(target) = path.read_link() {
                listing
                    .links
                    .push(StoredLink { path: stored_path, target: target.to_string_lossy().into_owned() });
            } else if path.is_dir() {
                listing.links.push(StoredLink { path: stored_path, target: String::new() });
            } else if is_readable(path) {
                listing.stored_paths.push(stored_path);
            } else {
                left_out.push(inside);
            }
        }
        listing.left_out = describe_left_out(&left_out);
        listing
    }

    /// The regular files, links and empty directories that have changed since the step began, each after its length.
    fn written_files(&self, patterns: &FilePatterns) -> Vec<(u64, PathBuf)> {
        let mut files = Vec::new();
        let mut directories = vec![self.tmpdir.clone()];
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                let Ok(found) = entry.metadata() else { continue };
                let path = entry.path();
                let name = entry.file_name().to_string_lossy().into_owned();
                if is_name_of_dc(&name) {
                    continue;
                }
                if found.is_file() || found.is_symlink() || is_empty_directory(&path) {
                    if changed_at(&found) + FILE_CLOCK_LAG >= self.step_began {
                        files.push((found.len(), path));
                    }
                } else if found.is_dir() && !self.is_of_another_job(&path, patterns) {
                    directories.push(path);
                }
            }
        }
        files
    }

    /// Whether a directory is one of dc's own, or has the restart files of a step that runs beside this one.
    fn is_of_another_job(&self, directory: &Path, patterns: &FilePatterns) -> bool {
        if directory.join(LOCK_FILE).exists() {
            return true;
        }
        let is_beside = !directory.starts_with(&self.cwd) && !self.cwd.starts_with(directory);
        is_beside && patterns.list(directory).iter().any(|file| Path::new(&file.path).is_relative())
    }

    /// Whether a file is in the TMPDIR, and has not changed since the step began.
    pub fn is_made_by_script(&self, path: &str) -> bool {
        let Ok(path) = self.cwd.join(path).canonicalize() else { return false };
        let Ok(found) = path.metadata() else { return false };
        path.starts_with(&self.tmpdir) && changed_at(&found) < self.step_began
    }

    /// Where a stored path is in this run; `None` for a restart file.
    pub fn path_of(&self, stored_path: &str) -> Option<PathBuf> {
        Some(self.tmpdir.join(stored_path.strip_prefix(STORED_PREFIX)?))
    }

    /// Puts back the files that are absent, or that the script has made anew for this run. The script's move aside.
    /// Returns a line for each file that had to get another name.
    pub fn put_back(
        &self,
        reader: &CheckpointReader,
        files: &[StoredFile],
        moves: &mut MovedFiles,
    ) -> Result<Vec<String>, RestoreError> {
        let mut notices = Vec::new();
        let mut writers = WriterSearch::new(&self.tmpdir);
        let stored_paths: BTreeSet<PathBuf> =
            files.iter().filter_map(|file| self.path_of(&file.path)).collect();
        for file in files {
            let Some(mut path) = self.path_of(&file.path) else { continue };
            if let Ok(found) = path.symlink_metadata() {
                if !found.is_file()
                    || changed_at(&found) >= self.step_began
                    || reader.is_start_of(file, &path)
                {
                    continue;
                }
                // The shell's `>` keeps the file open for this step, and would write to a replaced one in vain.
                if writers.find(&[path.to_string_lossy().into_owned()]).is_empty() {
                    moves.move_one(&path)?;
                } else {
                    let in_use = escaped(&path).to_string();
                    // An earlier move may have used the name, for a file that is still to be put back.
                    while path.symlink_metadata().is_ok() || stored_paths.contains(&path) {
                        path.as_mut_os_string().push(".earlier");
                    }
                    notices.push(format!("{in_use} is open; what it had before is in {}", escaped(&path)));
                }
            }
            reader.restore_file(file, &path)?;
        }
        Ok(notices)
    }

    /// Makes the links and empty directories again whose names are free.
    pub fn put_links_back(&self, links: &[StoredLink]) {
        for link in links {
            let Some(path) = self.path_of(&link.path) else { continue };
            // Whatever has the name is newer.
            let _ = fs::create_dir_all(path.parent().unwrap_or(&self.tmpdir));
            let _ = match link.target.as_str() {
                "" => fs::create_dir(path),
                target => std::os::unix::fs::symlink(target, path),
            };
        }
    }
}

/// Whether a path in a generation is none of its restart files.
pub fn is_tmpdir_path(stored_path: impl AsRef<Path>) -> bool {
    stored_path.as_ref().starts_with(STORED_PREFIX)
}

/// The restart files that are not stored as other files: those of the generation, and those of a later save.
pub fn excluded_paths(
    generation: &[MatchedFile],
    listing: &[MatchedFile],
    logs: &BTreeSet<String>,
) -> Vec<String> {
    let saved = generation.iter().filter(|file| !logs.contains(&file.path));
    let saved_ns = saved.map(|file| file.stamp.modified_ns).max().unwrap_or(0);
    let is_later = |file: &&MatchedFile| file.is_empty_directory || file.stamp.modified_ns > saved_ns;
    let later = listing.iter().filter(is_later).filter(|file| !logs.contains(&file.path));
    generation.iter().chain(later).map(|file| file.path.clone()).collect()
}

fn is_empty_directory(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.next().is_none(),
        Err(_) => false,
    }
}

/// A file that has vanished counts as readable: its copy fails, and the next listing lacks it.
fn is_readable(path: &Path) -> bool {
    match File::open(path) {
        Ok(_) => true,
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

/// The time of the last change. A file that was put back has an old time of modification.
fn changed_at(file: &Metadata) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::new(file.ctime().max(0) as u64, file.ctime_nsec() as u32)
}

fn describe_left_out(paths: &[&Path]) -> Option<String> {
    let largest = escaped(paths.last()?);
    let names = match paths.len() {
        1 => largest.to_string(),
        count => format!("{largest} and {} more", count - 1),
    };
    Some(format!(
        "{names} {LEFT_OUT_NOTICE} if the script runs again, so this save is not stored: dc keeps 1 GiB in \
         {FILES_MAX} files beside the restart files; write results to a shared directory"
    ))
}
