//! Moves a program's files out of its sight, under hidden names. Nothing here removes or overwrites a file of the
//! program.

use crate::restart_files::rules::matched_file::{FileStamp, MatchedFile};
use dc_sys::files::escaped;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fs, io};

pub const MOVED_NOTICE: &str = "moved aside: ";
const SUFFIX: &str = ".aside";
/// The suffix that earlier releases gave.
const OLD_SUFFIX: &str = ".unfinished";
const NAMES_IN_NOTICE_MAX: usize = 8;

/// No pattern matches such a name.
pub fn is_aside_name(name: &str) -> bool {
    name.starts_with('.') && (name.ends_with(SUFFIX) || name.ends_with(OLD_SUFFIX))
}

#[derive(Debug, thiserror::Error)]
#[error("cannot move {} aside: {cause}", escaped(path))]
pub struct MoveError {
    path: PathBuf,
    cause: io::Error,
}

/// The moves before one restart.
#[derive(Debug)]
pub struct MovedFiles {
    cwd: PathBuf,
    /// Each path with its hidden one.
    moves: Vec<(PathBuf, PathBuf)>,
    /// The copies that dc has put into the places of moved files.
    copies: BTreeMap<PathBuf, FileStamp>,
}

impl MovedFiles {
    pub fn new(cwd: &Path) -> Self {
        Self { cwd: cwd.to_owned(), moves: Vec::new(), copies: BTreeMap::new() }
    }

    /// Moves these files of a listing. A numbered directory moves as a whole if none of its files stays, since a program
    /// would take it for a save.
    pub fn move_listed(
        &mut self,
        listing: &[MatchedFile],
        paths: &BTreeSet<String>,
    ) -> Result<(), MoveError> {
        let directory = |file: &'_ MatchedFile| match file.has_numbered_match() {
            true => Some(file.matched.clone()),
            false => file.numbered_directory().map(str::to_owned),
        };
        let staying = listing.iter().filter(|file| !paths.contains(&file.path));
        let staying: BTreeSet<String> = staying.filter_map(directory).collect();
        let mut names = BTreeSet::new();
        for file in listing.iter().filter(|file| paths.contains(&file.path)) {
            // A link that was put back may lead to another file than the listed one.
            let found = self.cwd.join(&file.path).metadata();
            if let Ok(found) = found
                && FileStamp::from(&found).inode == file.stamp.inode
            {
                names.insert(
                    directory(file).filter(|name| !staying.contains(name)).unwrap_or(file.path.clone()),
                );
            }
        }
        names.iter().try_for_each(|name| self.move_one(name.as_ref()))
    }

    /// Moves whatever has this path, if anything does.
    pub fn move_one(&mut self, path: &Path) -> Result<(), MoveError> {
        if self.cwd.join(path).symlink_metadata().is_err() {
            return Ok(());
        }
        let name = path.file_name().unwrap_or_default().display();
        let mut hidden = path.with_file_name(format!(".{name}{SUFFIX}"));
        let mut count = 1;
        while self.cwd.join(&hidden).symlink_metadata().is_ok() {
            count += 1;
            hidden = path.with_file_name(format!(".{name}.{count}{SUFFIX}"));
        }
        fs::rename(self.cwd.join(path), self.cwd.join(&hidden))
            .map_err(|cause| MoveError { path: path.to_owned(), cause })?;
        self.moves.push((path.to_owned(), hidden));
        Ok(())
    }

    /// Moves the links that have led to a moved save, such as `last`. Each is made anew for the same part of `save`.
    pub fn redirect_links(&mut self, save: &[MatchedFile]) -> Result<(), MoveError> {
        let moved: Vec<PathBuf> = self.moves.iter().map(|(path, _)| path.clone()).collect();
        let mut directories = BTreeSet::from([Path::new("")]);
        directories.extend(moved.iter().filter_map(|path| path.parent()));
        let links: Vec<_> =
            directories.into_iter().flat_map(|directory| self.dangling_links(directory)).collect();
        for (link, target) in links {
            let destination = link.with_file_name(&target);
            let is_destination = |path: &&PathBuf| self.cwd.join(path) == self.cwd.join(&destination);
            let Some(old) = moved.iter().find(is_destination) else { continue };
            self.move_one(&link)?;
            if let Some(name) = name_in_save(old, save) {
                std::os::unix::fs::symlink(target.with_file_name(name), self.cwd.join(&link))
                    .map_err(|cause| MoveError { path: link.clone(), cause })?;
                self.on_copy_made(&link);
            }
        }
        Ok(())
    }

    /// The links of a directory that lead nowhere, each with its target.
    fn dangling_links(&self, directory: &Path) -> Vec<(PathBuf, PathBuf)> {
        let mut links = Vec::new();
        for entry in fs::read_dir(self.cwd.join(directory)).into_iter().flatten().flatten() {
            if matches!(entry.file_type(), Ok(kind) if kind.is_symlink())
                && !entry.path().exists()
                && let Ok(target) = entry.path().read_link()
            {
                links.push((directory.join(entry.file_name()), target));
            }
        }
        links
    }

    /// Notes that dc has made the file or link with this path.
    pub fn on_copy_made(&mut self, path: &Path) {
        if let Ok(found) = self.cwd.join(path).symlink_metadata() {
            self.copies.insert(path.to_owned(), FileStamp::from(&found));
        }
    }

    /// Gives the files their names back, where those are free or have dc's own unchanged copy. Returns a line for the
    /// user.
    pub fn move_back(self) -> Option<String> {
        let mut names = Vec::new();
        for (path, hidden) in self.moves.iter().rev() {
            let is_free = match self.cwd.join(path).symlink_metadata() {
                Ok(found) => self.copies.get(path) == Some(&FileStamp::from(&found)),
                Err(error) => error.kind() == io::ErrorKind::NotFound,
            };
            if is_free && fs::rename(self.cwd.join(hidden), self.cwd.join(path)).is_ok() {
                names.push(escaped(path).to_string());
            }
        }
        names.reverse();
        Some(format!("the older files did not help; moved back: {}", list(&names)?))
    }

    /// A line for the user that names what was moved.
    pub fn notice(&self) -> Option<String> {
        let line = |(path, hidden): &(PathBuf, PathBuf)| format!("{} to {}", escaped(path), escaped(hidden));
        let lines: Vec<String> = self.moves.iter().map(line).collect();
        Some(format!("{MOVED_NOTICE}{}", list(&lines)?))
    }
}

/// The one file or directory of a save that lies beside `other`, and whose name differs from it only in digits.
fn name_in_save<'a>(other: &Path, save: &'a [MatchedFile]) -> Option<&'a OsStr> {
    let without_numbers = |path: &Path| -> String {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.chars().filter(|letter| !letter.is_ascii_digit() && *letter != '.').collect()
    };
    let mut names = BTreeSet::new();
    for path in save.iter().flat_map(|file| Path::new(&file.path).ancestors()) {
        if path.parent() == other.parent() && without_numbers(path) == without_numbers(other) {
            names.extend(path.file_name());
        }
    }
    if names.len() == 1 { names.pop_first() } else { None }
}

fn list(names: &[String]) -> Option<String> {
    match names.len() {
        0 => None,
        1..=NAMES_IN_NOTICE_MAX => Some(names.join(", ")),
        count => Some(format!(
            "{}, and {} more",
            names[..NAMES_IN_NOTICE_MAX].join(", "),
            count - NAMES_IN_NOTICE_MAX
        )),
    }
}
