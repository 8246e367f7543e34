//! Patterns of restart files: the shell's wildcards, `{a,b}`, and the placeholders of output files.

use super::is_name_of_dc;
use crate::restart_files::rules::matched_file::{FileStamp, MatchedFile};
use dc_model::Rank;
use dc_model::syntax::pattern::FilePattern;
use regex_lite::Regex;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The rank with which the pattern of an MPI job is expanded. Its digits then match any rank.
pub const ANY_RANK: Rank = Rank(u32::MAX - 6);
/// These stand for a `*` after and before the number of a task or rank, which must not match more of its digits.
const AFTER_NUMBER: char = '\u{e000}';
const BEFORE_NUMBER: char = '\u{e001}';
const ALTERNATIVES_MAX: usize = 64;

/// The patterns of a job, with their placeholders expanded.
#[derive(Debug)]
pub struct FilePatterns {
    globs: Vec<FileGlob>,
    marker: Option<FileGlob>,
    /// The marker's pattern in the directory that holds the saves, such as `ck/latest` for `ck/step*`.
    marker_beside_saves: Option<FileGlob>,
}

impl FilePatterns {
    pub fn parse(patterns: &[String], marker: Option<&str>) -> Result<Self, PatternError> {
        let globs = patterns.iter().map(|pattern| FileGlob::parse(pattern)).collect::<Result<_, _>>()?;
        let mut marker_beside_saves = None;
        if let Some(marker) = marker.filter(|marker| !marker.starts_with('/'))
            && let Some((directory, _)) = patterns.first().and_then(|first| first.rsplit_once('/'))
            && !directory.contains(['*', '?', '[', '{', AFTER_NUMBER, BEFORE_NUMBER])
            && !directory.contains(&ANY_RANK.to_string())
        {
            marker_beside_saves = Some(FileGlob::parse(&format!("{directory}/{marker}"))?);
        }
        Ok(Self { globs, marker: marker.map(FileGlob::parse).transpose()?, marker_beside_saves })
    }

    pub fn is_per_rank(&self) -> Vec<bool> {
        self.globs.iter().map(|glob| glob.is_per_rank).collect()
    }

    /// Lists the files that match, and those in matching directories. What cannot be read is left out.
    pub fn list(&self, cwd: &Path) -> Vec<MatchedFile> {
        let mut found = Vec::new();
        for (pattern, glob) in self.globs.iter().enumerate() {
            glob.find(cwd, pattern, &mut found);
        }
        let mut outside = Vec::new();
        for marker in self.marker.iter().chain(&self.marker_beside_saves) {
            marker.find(cwd, self.globs.len(), &mut outside);
        }
        // A marker may be a directory, or a link to the newest save. Its newest file stands for it.
        outside.sort_by_key(|file| (file.matched.clone(), Reverse(file.stamp.modified_ns)));
        outside.dedup_by(|older, newest| older.matched == newest.matched);
        if !outside.is_empty() {
            let inside: BTreeSet<&str> = found.iter().map(|file| file.path.as_str()).collect();
            outside.retain(|file| !inside.contains(&*file.path));
        }
        found.extend(outside);
        found.iter_mut().for_each(|file| self.mark(file));
        found
    }

    /// Describes the file with this path as a listing would, without looking at it. `None` if no pattern matches.
    pub fn match_path(&self, path: &str, stamp: FileStamp) -> Option<MatchedFile> {
        for (pattern, glob) in
            self.globs.iter().chain(&self.marker).chain(&self.marker_beside_saves).enumerate()
        {
            let pattern = pattern.min(self.globs.len());
            if let Some(found) = glob.match_start(path) {
                let mut file = MatchedFile { pattern, stamp, ..found };
                self.mark(&mut file);
                return Some(file);
            }
        }
        None
    }

    /// A marker's pattern matches the end of a path, so that it need not repeat the directories of a save.
    fn mark(&self, file: &mut MatchedFile) {
        let Some(marker) = &self.marker else { return };
        file.is_marker = file.pattern == self.globs.len();
        let starts = file.path.match_indices('/').map(|(slash, _)| slash + 1);
        for start in [0].into_iter().chain(starts) {
            let end = &file.path[start..];
            if let Some(found) = marker.match_start(end)
                && found.matched == end
            {
                file.is_marker = true;
                file.marker_rank = found.rank;
                return;
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum PatternError {
    #[error("{0}")]
    Placeholder(String),
    #[error("braces hold alternatives, as in {{a,b}}; the rank is %t, and the subtask %T")]
    Braces,
    #[error("it has more than {ALTERNATIVES_MAX} alternatives")]
    TooManyAlternatives,
    #[error("a [ has no ]")]
    OpenBracket,
    #[error(transparent)]
    Class(#[from] regex_lite::Error),
}

#[derive(Debug)]
enum PathComponent {
    Name(String),
    Wildcard { regex: Regex, matches_hidden: bool },
}

#[derive(Debug)]
pub struct FileGlob {
    /// Each choice of `{a,b}`, as its label and its path.
    alternatives: Vec<(String, Vec<PathComponent>)>,
    is_per_rank: bool,
}

impl FileGlob {
    /// Parses the placeholders of a pattern as typed.
    pub(in crate::restart_files) fn placeholders(pattern: &str) -> Result<FilePattern, PatternError> {
        let after = Regex::new(r"(%[0-9]*[aTt])\*")?;
        let before = Regex::new(r"\*(%[0-9]*[aTt])")?;
        let pattern = after.replace_all(pattern.trim_end_matches('/'), format!("${{1}}{AFTER_NUMBER}"));
        let pattern = before.replace_all(&pattern, format!("{BEFORE_NUMBER}${{1}}"));
        FilePattern::parse(pattern.as_bytes()).map_err(|why| PatternError::Placeholder(why.to_string()))
    }

    /// Checks a pattern as typed.
    pub fn check(pattern: &str) -> Result<(), PatternError> {
        Self::placeholders(pattern)?;
        Self::parse(pattern).map(drop)
    }

    /// Whether a pattern as typed names other files for each subtask.
    #[must_use]
    pub fn is_per_subtask(pattern: &str) -> bool {
        match Self::placeholders(pattern) {
            Ok(parsed) => parsed.is_per_array_task() || parsed.is_per_rank(),
            Err(_) => false,
        }
    }

    /// Parses a pattern whose placeholders are expanded.
    fn parse(pattern: &str) -> Result<Self, PatternError> {
        let mut alternatives = Vec::new();
        for (label, text) in expand_braces(pattern)? {
            let names = text.split_inclusive('/').map(|name| parse_component(name.trim_end_matches('/')));
            alternatives.push((label, names.collect::<Result<_, _>>()?));
        }
        Ok(Self { alternatives, is_per_rank: pattern.contains(&ANY_RANK.to_string()) })
    }

    fn find(&self, cwd: &Path, pattern: usize, found: &mut Vec<MatchedFile>) {
        for (label, components) in &self.alternatives {
            let mut matches = vec![MatchedFile { pattern, ..start_of_match(label) }];
            for (at, component) in components.iter().enumerate() {
                matches.iter_mut().filter(|_| at > 0).for_each(|parent| parent.path.push('/'));
                matches = matches.iter().flat_map(|parent| component.matches_in(cwd, parent)).collect();
            }
            for file in
                matches.into_iter().filter(|file| !dc_sys::files::shared::is_planted(&cwd.join(&file.path)))
            {
                let Ok(metadata) = cwd.join(&file.path).metadata() else { continue };
                add_files(cwd, MatchedFile { matched: file.path.clone(), ..file }, &metadata, found);
            }
        }
    }

    /// Matches a path, or a directory above it.
    fn match_start(&self, path: &str) -> Option<MatchedFile> {
        self.alternatives.iter().find_map(|(label, components)| {
            let mut names = path.split('/');
            let mut file = start_of_match(label);
            for (at, component) in components.iter().enumerate() {
                if at > 0 {
                    file.path.push('/');
                }
                file = component.match_name(&file, names.next()?)?;
            }
            file.is_named &= names.next().is_none();
            file.matched = std::mem::replace(&mut file.path, path.to_owned());
            Some(file)
        })
    }
}

fn start_of_match(label: &str) -> MatchedFile {
    MatchedFile { variable_text: label.to_owned(), is_named: true, ..MatchedFile::default() }
}

impl PathComponent {
    fn matches_in(&self, cwd: &Path, parent: &MatchedFile) -> Vec<MatchedFile> {
        let names = match self {
            Self::Name(name) => vec![name.clone()],
            Self::Wildcard { .. } => names_in(cwd.join(&parent.path)),
        };
        names.iter().filter_map(|name| self.match_name(parent, name)).collect()
    }

    fn match_name(&self, parent: &MatchedFile, name: &str) -> Option<MatchedFile> {
        let child = || MatchedFile { path: format!("{}{name}", parent.path), ..parent.clone() };
        let regex = match self {
            Self::Name(wanted) if wanted == name => return Some(child()),
            Self::Wildcard { regex, matches_hidden } if *matches_hidden || !name.starts_with('.') => regex,
            _ => return None,
        };
        let captures = regex.captures(name)?;
        let mut file = child();
        let mut last_wildcard_end = None;
        for (group, found) in regex.capture_names().zip(captures.iter()).skip(1) {
            let found = found?;
            if group.is_some() {
                file.rank = Some(found.as_str().parse().ok()?);
                continue;
            }
            // Wildcards in a row, as in `[0-9]*` or `*.*`, may stand for one number.
            let joint = match last_wildcard_end {
                Some(end) if matches!(&name[end..found.start()], "" | ".") => &name[end..found.start()],
                _ => "/",
            };
            file.variable_text.extend([joint, found.as_str()]);
            file.is_named = false;
            last_wildcard_end = Some(found.end());
        }
        Some(file)
    }
}

/// The names in a directory, without those that dc has made.
fn names_in(directory: PathBuf) -> Vec<String> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if let Ok(name) = entry.file_name().into_string()
            && !is_name_of_dc(&name)
        {
            names.push(name);
        }
    }
    names
}

fn add_files(cwd: &Path, file: MatchedFile, metadata: &fs::Metadata, found: &mut Vec<MatchedFile>) {
    if metadata.is_file() {
        return found.push(MatchedFile { stamp: metadata.into(), ..file });
    }
    let names = names_in(cwd.join(&file.path));
    let has_number = file.inner_number().is_some() || file.has_numbered_match();
    if names.is_empty() && metadata.is_dir() && has_number {
        let stamp = FileStamp { len: 0, ..metadata.into() };
        return found.push(MatchedFile { stamp, is_empty_directory: true, is_named: false, ..file });
    }
    for name in names {
        let path = format!("{}/{name}", file.path);
        if let Ok(metadata) = cwd.join(&path).symlink_metadata()
            && !metadata.is_symlink()
        {
            add_files(cwd, MatchedFile { path, is_named: false, ..file.clone() }, &metadata, found);
        }
    }
}

/// Returns each choice of the pattern's `{a,b}`, with a label that has no digits.
fn expand_braces(pattern: &str) -> Result<Vec<(String, String)>, PatternError> {
    let Some((before, rest)) = pattern.split_once('{') else {
        return Ok(vec![(String::new(), pattern.to_owned())]);
    };
    let (choices, after) =
        rest.split_once('}').filter(|(choices, _)| choices.contains(',')).ok_or(PatternError::Braces)?;
    let tails = expand_braces(after)?;
    let mut all = Vec::new();
    for (choice, letter) in choices.split(',').zip('A'..) {
        for (label, tail) in &tails {
            all.push((format!("/{letter}{label}"), format!("{before}{choice}{tail}")));
        }
        if all.len() > ALTERNATIVES_MAX {
            return Err(PatternError::TooManyAlternatives);
        }
    }
    Ok(all)
}

fn parse_component(text: &str) -> Result<PathComponent, PatternError> {
    let any_rank = ANY_RANK.to_string();
    if !text.contains(['*', '?', '[', AFTER_NUMBER, BEFORE_NUMBER]) && !text.contains(&any_rank) {
        return Ok(PathComponent::Name(text.to_owned()));
    }
    let mut regex = "(?s)^".to_owned();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let (piece, len) = match first {
            _ if rest.starts_with(&any_rank) => (format!("(?<rank{}>[0-9]+)", rest.len()), any_rank.len()),
            '*' => ("(.*)".to_owned(), 1),
            AFTER_NUMBER => ("((?:[^0-9].*)?)".to_owned(), first.len_utf8()),
            BEFORE_NUMBER => ("((?:.*[^0-9])?)0*".to_owned(), first.len_utf8()),
            '?' => ("(.)".to_owned(), 1),
            '[' => {
                let (class, _) = rest[1..].split_once(']').ok_or(PatternError::OpenBracket)?;
                let (not, members) = match class.strip_prefix(['!', '^']) {
                    Some(members) => ("^", members),
                    None => ("", class),
                };
                let members: Vec<_> = members.split('-').map(regex_lite::escape).collect();
                (format!("([{not}{}])", members.join("-")), class.len() + 2)
            }
            other => (regex_lite::escape(&other.to_string()), other.len_utf8()),
        };
        regex += &piece;
        rest = &rest[len..];
    }
    let regex = Regex::new(&(regex + "$"))?;
    Ok(PathComponent::Wildcard { regex, matches_hidden: text.starts_with('.') })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_files_and_directories() {
        let dir = dc_test_support::tempdir_in_memory();
        fs::create_dir_all(dir.path().join("d7/sub")).unwrap();
        for name in ["a.1", "a.20.03", "b", ".a.2", ".b.unfinished", ".b.2.aside", "d7/x", "d7/sub/y"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        let absolute = format!("{}/b", dir.path().display());
        for (pattern, wanted) in [
            ("a.?", "a.1=/1"),
            ("[[b]", "b=/b"),
            ("*[!0-9]", "b=/b"),
            (".*", ".a.2=/a.2"),
            ("a.*.*", "a.20.03=/20.03"),
            (&format!("a.*.{ANY_RANK}"), "a.20.03=/20@3"),
            ("{b,c,d7/x}", "b=/A d7/x=/C"),
            (&format!("a.2{AFTER_NUMBER}"), ""),
            (&format!("a.20{AFTER_NUMBER}"), "a.20.03=/.03"),
            (&format!("{BEFORE_NUMBER}3"), "a.20.03=/a.20."),
            ("d*/", "d7/sub/y=/7 d7/x=/7"),
            (&absolute, &format!("{absolute}=")),
        ] {
            let patterns = FilePatterns::parse(&[pattern.to_owned()], None).unwrap();
            let mut found = Vec::new();
            for file in patterns.list(dir.path()) {
                assert_eq!(patterns.match_path(&file.path, file.stamp).as_ref(), Some(&file));
                let rank = file.rank.map(|rank| format!("@{rank}")).unwrap_or_default();
                found.push(format!("{}={}{rank}", file.path, file.variable_text));
            }
            found.sort();
            assert_eq!(found.join(" "), wanted, "{pattern}");
        }
        for wrong in ["", "a[", "[z-a]", "x.{rank}", "%q", &"{a,b}".repeat(7)] {
            assert!(FileGlob::check(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_marker_is_found_inside_and_beside_the_saves() {
        let dir = dc_test_support::tempdir_in_memory();
        fs::create_dir_all(dir.path().join("d7/sub")).unwrap();
        for name in ["done", "d7/x", "d7/sub/done"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        for (marker, wanted) in [("done", "d7/sub/done done"), ("sub/d*", "d7/sub/done"), ("d*/x", "d7/x")] {
            let files = FilePatterns::parse(&["d[0-9]".to_owned()], Some(marker)).unwrap().list(dir.path());
            let markers: Vec<_> =
                files.iter().filter(|file| file.is_marker).map(|file| &*file.path).collect();
            assert_eq!(markers.join(" "), wanted);
        }
        std::os::unix::fs::symlink("sub", dir.path().join("d7/last")).unwrap();
        for (marker, wanted) in [("x", "d7/x"), ("last", "d7/last/done")] {
            let files = FilePatterns::parse(&["d7/s*".to_owned()], Some(marker)).unwrap().list(dir.path());
            assert_eq!(files.iter().find(|file| file.is_marker).unwrap().path, wanted);
        }
    }
}
