//! Patterns of restart files: the shell's wildcards, `{a,b}`, and the placeholders of output files.

use dc_model::Rank;
use dc_model::syntax::pattern::FilePattern;
use regex_lite::Regex;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The rank with which the pattern of an MPI job is expanded. Its digits then match any rank.
pub const ANY_RANK: Rank = Rank(u32::MAX - 6);
/// The end of the hidden name to which an unfinished file is moved. No pattern matches such a name.
pub const UNFINISHED_SUFFIX: &str = ".unfinished";
const ALTERNATIVES_MAX: usize = 64;

/// What changes when a file is written or replaced.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct FileStamp {
    pub inode: u64,
    pub len: u64,
    pub modified_ns: i128,
}

impl From<&fs::Metadata> for FileStamp {
    fn from(found: &fs::Metadata) -> Self {
        let modified_ns = i128::from(found.mtime()) * 1_000_000_000 + i128::from(found.mtime_nsec());
        Self { inode: found.ino(), len: found.len(), modified_ns }
    }
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct MatchedFile {
    /// Relative to the job's directory, unless the pattern is absolute.
    pub path: String,
    /// The name that the pattern matches: the file, or a directory above it.
    pub matched: String,
    /// The index of the pattern.
    pub pattern: usize,
    /// The rank in the file's name, if the pattern has `%t`.
    pub rank: Option<u32>,
    /// What the wildcards and alternatives stand for, each after a slash.
    pub variable_text: String,
    pub stamp: FileStamp,
}

impl MatchedFile {
    /// Whether this is the other file, or a copy of it that was put back.
    pub fn has_content_of(&self, other: &Self) -> bool {
        self.path == other.path && self.stamp == FileStamp { inode: self.stamp.inode, ..other.stamp }
    }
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
    pub is_per_rank: bool,
}

impl FileGlob {
    /// Parses the placeholders of a pattern as typed.
    pub(super) fn placeholders(pattern: &str) -> Result<FilePattern, String> {
        FilePattern::parse(pattern.trim_end_matches('/').as_bytes()).map_err(|why| why.to_string())
    }

    /// Checks a pattern as typed. The error is a one-line message.
    pub fn check(pattern: &str) -> Result<(), String> {
        Self::placeholders(pattern)?;
        Self::parse(pattern).map(drop)
    }

    /// Whether a pattern as typed names other files for each subtask.
    #[must_use]
    pub fn is_per_subtask(pattern: &str) -> bool {
        Self::placeholders(pattern).is_ok_and(|it| it.is_per_array_task() || it.is_per_rank())
    }

    /// Parses a pattern whose placeholders are expanded.
    pub(super) fn parse(pattern: &str) -> Result<Self, String> {
        let alternative = |(label, text): (String, String)| {
            let components = text.split_inclusive('/').map(|it| parse_component(it.trim_end_matches('/')));
            Ok((label, components.collect::<Result<_, String>>()?))
        };
        Ok(Self {
            alternatives: expand_braces(pattern)?
                .into_iter()
                .map(alternative)
                .collect::<Result<_, String>>()?,
            is_per_rank: pattern.contains(&ANY_RANK.to_string()),
        })
    }

    /// Appends the files that match, and those in matching directories. What cannot be read is left out.
    pub(super) fn find(&self, cwd: &Path, pattern: usize, found: &mut Vec<MatchedFile>) {
        for (label, components) in &self.alternatives {
            let mut matches =
                vec![MatchedFile { pattern, variable_text: label.clone(), ..MatchedFile::default() }];
            for (at, component) in components.iter().enumerate() {
                matches.iter_mut().filter(|_| at > 0).for_each(|it| it.path.push('/'));
                matches = matches.iter().flat_map(|parent| component.matches_in(cwd, parent)).collect();
            }
            for file in matches {
                let Ok(metadata) = cwd.join(&file.path).metadata() else { continue };
                add_files(cwd, MatchedFile { matched: file.path.clone(), ..file }, &metadata, found);
            }
        }
    }
}

impl PathComponent {
    fn matches_in(&self, cwd: &Path, parent: &MatchedFile) -> Vec<MatchedFile> {
        let child = |name: &str| MatchedFile { path: format!("{}{name}", parent.path), ..parent.clone() };
        let (regex, matches_hidden) = match self {
            Self::Name(name) => return vec![child(name)],
            Self::Wildcard { regex, matches_hidden } => (regex, *matches_hidden),
        };
        let matched = |name: String| {
            let captures = regex.captures(&name).filter(|_| matches_hidden || !name.starts_with('.'))?;
            let mut file = child(&name);
            for (group, text) in regex.capture_names().zip(captures.iter()).skip(1) {
                match group {
                    Some(_) => file.rank = Some(text?.as_str().parse().ok()?),
                    None => file.variable_text.extend(["/", text?.as_str()]),
                }
            }
            Some(file)
        };
        names_in(&cwd.join(&parent.path)).filter_map(matched).collect()
    }
}

fn names_in(directory: &Path) -> impl Iterator<Item = String> + use<> {
    let names = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .filter_map(|it| it.ok()?.file_name().into_string().ok());
    names.filter(|name| !(name.starts_with('.') && name.ends_with(UNFINISHED_SUFFIX)))
}

fn add_files(cwd: &Path, file: MatchedFile, metadata: &fs::Metadata, found: &mut Vec<MatchedFile>) {
    if metadata.is_file() {
        return found.push(MatchedFile { stamp: metadata.into(), ..file });
    }
    for name in names_in(&cwd.join(&file.path)) {
        let path = format!("{}/{name}", file.path);
        if let Ok(metadata) = cwd.join(&path).symlink_metadata()
            && !metadata.is_symlink()
        {
            add_files(cwd, MatchedFile { path, ..file.clone() }, &metadata, found);
        }
    }
}

/// Returns each choice of the pattern's `{a,b}`, with a label that has no digits.
fn expand_braces(pattern: &str) -> Result<Vec<(String, String)>, String> {
    let Some((before, rest)) = pattern.split_once('{') else {
        return Ok(vec![(String::new(), pattern.to_owned())]);
    };
    let (choices, after) = rest
        .split_once('}')
        .filter(|(choices, _)| choices.contains(','))
        .ok_or("braces hold alternatives, as in {a,b}; the rank is %t, and the subtask %T")?;
    let (tails, mut all) = (expand_braces(after)?, Vec::new());
    for (choice, letter) in choices.split(',').zip('A'..) {
        all.extend(
            tails
                .iter()
                .map(|(label, tail)| (format!("/{letter}{label}"), format!("{before}{choice}{tail}"))),
        );
        if all.len() > ALTERNATIVES_MAX {
            return Err(format!("it has more than {ALTERNATIVES_MAX} alternatives"));
        }
    }
    Ok(all)
}

fn parse_component(text: &str) -> Result<PathComponent, String> {
    let any_rank = ANY_RANK.to_string();
    if !text.contains(['*', '?', '[']) && !text.contains(&any_rank) {
        return Ok(PathComponent::Name(text.to_owned()));
    }
    let (mut regex, mut rest) = ("(?s)^".to_owned(), text);
    while let Some(first) = rest.chars().next() {
        let (piece, len) = match first {
            _ if rest.starts_with(&any_rank) => (format!("(?<rank{}>[0-9]+)", rest.len()), any_rank.len()),
            '*' => ("(.*)".to_owned(), 1),
            '?' => {
                let count = rest.bytes().take_while(|it| *it == b'?').count();
                (format!("(.{{{count}}})"), count)
            }
            '[' => {
                let (class, _) = rest[1..].split_once(']').ok_or("a [ has no ]")?;
                let (not, members) = class.strip_prefix(['!', '^']).map_or(("", class), |it| ("^", it));
                let members: Vec<_> = members.split('-').map(regex_lite::escape).collect();
                (format!("([{not}{}])", members.join("-")), class.len() + 2)
            }
            other => (regex_lite::escape(&other.to_string()), other.len_utf8()),
        };
        (regex, rest) = (regex + &piece, &rest[len..]);
    }
    let regex = Regex::new(&(regex + "$")).map_err(|why| why.to_string())?;
    Ok(PathComponent::Wildcard { regex, matches_hidden: text.starts_with('.') })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_files_and_directories() {
        let dir = dc_test_support::tempdir_in_memory();
        fs::create_dir_all(dir.path().join("d7/sub")).unwrap();
        for name in ["a.1", "a.20.03", "b", ".a.2", ".b.unfinished", "d7/x", "d7/sub/y"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        let absolute = format!("{}/b", dir.path().display());
        for (pattern, wanted) in [
            ("a.?", "a.1=/1"),
            ("[[b]", "b=/b"),
            ("*[!0-9]", "b=//b"),
            (".*", ".a.2=/a.2"),
            (&format!("a.*.{ANY_RANK}"), "a.20.03=/20@3"),
            ("{b,c,d7/x}", "b=/A d7/x=/C"),
            ("d*/", "d7/sub/y=/7 d7/x=/7"),
            (&absolute, &format!("{absolute}=")),
        ] {
            let mut found = Vec::new();
            FileGlob::parse(pattern).unwrap().find(dir.path(), 0, &mut found);
            let rank = |it: &MatchedFile| it.rank.map(|rank| format!("@{rank}")).unwrap_or_default();
            let mut found: Vec<_> =
                found.iter().map(|it| format!("{}={}{}", it.path, it.variable_text, rank(it))).collect();
            found.sort();
            assert_eq!(found.join(" "), wanted, "{pattern}");
        }
        for wrong in ["", "a[", "[z-a]", "x.{rank}", "%q", &"{a,b}".repeat(7)] {
            assert!(FileGlob::check(wrong).is_err(), "{wrong}");
        }
    }
}
