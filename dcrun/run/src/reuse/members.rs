//! Lists the files that a directory or a shell pattern in a job's arguments stands for.

use dc_model::job::JobRecord;
use dc_model::node::tmpdir::env_value;
use std::collections::{HashSet, VecDeque};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// How the names begin that dc, Python, Git, NFS, file managers and editors make beside a user's files.
const NO_INPUT_PREFIXES: [&str; 7] =
    [".dc-", "__pycache__", ".git", ".nfs", ".DS_Store", ".ipynb_checkpoints", ".#"];

/// What a name stands for, under names that begin as it does.
#[derive(Default, Debug)]
pub(crate) struct Members {
    /// Those near the top come first.
    pub files: Vec<PathBuf>,
    pub directories: Vec<PathBuf>,
    /// Whether the listing has stopped at its limit.
    pub has_more: bool,
}

/// The directories from which names are looked up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Places<'a> {
    pub cwd: &'a Path,
    pub home: Option<&'a Path>,
}

impl<'a> Places<'a> {
    pub fn of_job(record: &'a JobRecord) -> Self {
        let home = env_value(&record.env, "HOME").map(|home| Path::new(OsStr::from_bytes(home)));
        Self { cwd: &record.cwd, home }
    }

    pub fn path_of(self, name: &Path) -> PathBuf {
        match (name.strip_prefix("~"), self.home) {
            (Ok(in_home), Some(home)) => home.join(in_home),
            _ => self.cwd.join(name),
        }
    }
}

impl Members {
    /// Lists at most `limit` files and directories. `None` if the name is neither a directory nor a pattern.
    pub fn of(places: Places<'_>, name: &Path, limit: usize) -> Option<Self> {
        let path = places.path_of(name);
        let mut unlisted = VecDeque::new();
        match path.metadata() {
            Ok(file) if file.is_dir() && !has_other_uses(places, &path) => {
                unlisted.push_back(name.to_owned())
            }
            Ok(_) => return None,
            Err(_) => unlisted.extend(matches_of(places, name)?.take(limit.saturating_add(1))),
        }
        let mut members = Self::default();
        let mut listed_directories = HashSet::new();
        while let Some(name) = unlisted.pop_front() {
            let listed = members.files.len() + members.directories.len();
            if listed == limit {
                members.has_more = true;
                break;
            }
            let path = places.path_of(&name);
            let Some(directory) = path.metadata().ok().filter(|found| found.is_dir()) else {
                members.files.push(name);
                continue;
            };
            // Links may lead in a circle, and the files of a job's own directory are nobody's input.
            if !listed_directories.insert((directory.dev(), directory.ino()))
                || path.is_symlink() && has_other_uses(places, &path)
                || path.join(dc_spool::layout::JOB_FILE).is_file()
            {
                continue;
            }
            let entries = path.read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());
            let inputs = entries.filter(|entry| may_be_input(entry.as_bytes()));
            unlisted.extend(inputs.take(limit - listed).map(|entry| name.join(entry)));
            members.directories.push(name);
        }
        Some(members)
    }
}

fn may_be_input(name: &[u8]) -> bool {
    let is_of_vim = name.starts_with(b".") && name.ends_with(b".swp");
    !is_of_vim && !NO_INPUT_PREFIXES.iter().any(|prefix| name.starts_with(prefix.as_bytes()))
}

/// Whether a directory is one that holds all kinds of files: the working directory, the home, dc's own state, those
/// above them, or /tmp.
pub(super) fn has_other_uses(places: Places<'_>, directory: &Path) -> bool {
    let Ok(directory) = directory.canonicalize() else { return true };
    let is_below = |path: &Path| matches!(path.canonicalize(), Ok(path) if path.starts_with(&directory));
    let is_public = matches!(directory.metadata(), Ok(found) if found.mode() & nix::libc::S_ISVTX != 0);
    let state = dc_spool::cost::state_directory(|name| std::env::var_os(name));
    is_public || [Some(places.cwd), places.home, state.as_deref()].into_iter().flatten().any(is_below)
}

/// The names that a shell would put for a pattern. One without a directory, a stem or an extension is taken for
/// arithmetic.
fn matches_of(places: Places<'_>, name: &Path) -> Option<impl Iterator<Item = PathBuf> + use<>> {
    let pattern = &*with_stars_for_braces(name.to_str()?);
    let (_, ending) = pattern.rsplit_once(['/', '.']).unwrap_or_default();
    let has_word = [pattern, ending].iter().any(|part| part.starts_with(char::is_alphabetic));
    if !pattern.contains(['*', '?', '[']) || !has_word && !pattern.contains('/') {
        return None;
    }
    let (start, rest) = match pattern.strip_prefix("~/") {
        Some(rest) => (Path::new("~"), rest),
        None => (Path::new(""), pattern),
    };
    let base = places.path_of(start);
    let pattern = Path::new(&glob::Pattern::escape(base.to_str()?)).join(rest);
    let options = glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
    let paths = glob::glob_with(pattern.to_str()?, options).ok()?.flatten();
    Some(paths.map(move |path| start.join(path.strip_prefix(&base).unwrap_or(&path))))
}

/// Puts `*` for each list or range of bash, which matches all that it stands for.
fn with_stars_for_braces(name: &str) -> String {
    let mut pieces = name.split('{');
    let mut pattern = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        match piece.split_once('}') {
            Some((inside, rest))
                if !pattern.ends_with('$') && (inside.contains(',') || inside.contains("..")) =>
            {
                pattern = format!("{}*{rest}", pattern.trim_end_matches('*'));
            }
            _ => pattern.extend(["{", piece]),
        }
    }
    pattern
}
