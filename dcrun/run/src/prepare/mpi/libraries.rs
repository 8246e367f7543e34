//! Resolves a program's libraries as its loader would, far enough to recognise an MPI. The numbers of files and levels
//! are bounded. Missing libraries are skipped, as they may be found in ways that no file shows.

use super::elf::{ElfLinkInfo, read_link_info};
use object::ReadCache;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::path::{Path, PathBuf};

const DEPENDENCY_DEPTH_MAX: u32 = 4;
const OPENED_LIBRARIES_MAX: usize = 64;
const LD_CACHE_PATH: &str = "/etc/ld.so.cache";
const LD_CACHE_BYTES_MAX: u64 = 64 << 20;
const LD_CACHE_MAGIC: &[u8] = b"glibc-ld.so.cache1.1";
const LD_CACHE_HEADER_BYTES: usize = 48;
const LD_CACHE_ENTRY_BYTES: usize = 24;
/// The directories that every loader searches last.
const DEFAULT_LIBRARY_DIRS: [&str; 4] = ["/lib64", "/usr/lib64", "/lib", "/usr/lib"];
/// System libraries that never need an MPI, and so are not opened.
const NON_MPI_LIBRARIES: &[&str] = &[
    "ld-linux",
    "libc.so",
    "libm.so",
    "libdl.so",
    "librt.so",
    "libpthread.so",
    "libgcc_s.so",
    "libstdc++.so",
    "libgfortran.so",
    "libquadmath.so",
    "libgomp.so",
    "libselinux.so",
    "libz.so",
    "libcrypt.so",
    "linux-vdso",
];

/// Resolves and inspects shared libraries.
#[derive(Debug)]
pub(crate) struct LibraryResolver<'a> {
    library_path: Vec<&'a str>,
    /// The contents of ld.so.cache, by name; read on first use.
    cache: Option<BTreeMap<String, PathBuf>>,
    seen: BTreeSet<String>,
    opened: usize,
}

impl<'a> LibraryResolver<'a> {
    /// Creates a resolver for a program that runs with this `LD_LIBRARY_PATH`.
    #[must_use]
    pub(crate) fn new(library_path: &'a str) -> Self {
        let library_path = library_path.split([':', ';']).filter(|path| !path.is_empty()).collect();
        Self { library_path, cache: None, seen: BTreeSet::new(), opened: 0 }
    }

    /// Searches the libraries that `program` needs, breadth first. Returns the first match of `wanted`, with the
    /// library's name and, if found, its file.
    pub(crate) fn find<T>(
        &mut self,
        program: &Path,
        own: &ElfLinkInfo,
        wanted: impl Fn(&str) -> Option<T>,
    ) -> Option<(T, String, Option<PathBuf>)> {
        let mut queue = VecDeque::from([(program.to_owned(), own.clone(), 0)]);
        while let Some((path, facts, level)) = queue.pop_front() {
            for name in &facts.needed {
                if let Some(answer) = wanted(name) {
                    let file = self.resolve(name, &path, &facts, own).map(|(file, _)| file);
                    return Some((answer, name.clone(), file));
                }
            }
            if level >= DEPENDENCY_DEPTH_MAX {
                continue;
            }
            for name in &facts.needed {
                if NON_MPI_LIBRARIES.iter().any(|plain| name.starts_with(plain))
                    || !self.seen.insert(name.clone())
                {
                    continue;
                }
                if let Some((path, facts)) = self.resolve(name, &path, &facts, own) {
                    queue.push_back((path, facts, level + 1));
                }
            }
        }
        None
    }

    /// The link information of a library, if it can be found.
    pub(crate) fn link_info(&mut self, name: &str, program: &Path, own: &ElfLinkInfo) -> Option<ElfLinkInfo> {
        self.resolve(name, program, own, own).map(|(_, facts)| facts)
    }

    fn resolve(
        &mut self,
        name: &str,
        by: &Path,
        facts: &ElfLinkInfo,
        own: &ElfLinkInfo,
    ) -> Option<(PathBuf, ElfLinkInfo)> {
        if name.contains('/') {
            return self.read_library(Path::new(name), own.is_64);
        }
        let expand = |path: &String| {
            // The loader follows a link to a program, as into a conda environment, before it takes the directory.
            let by = if facts == own { by.canonicalize().unwrap_or_default() } else { by.to_owned() };
            let origin = by.parent().map(|dir| dir.to_string_lossy().into_owned()).unwrap_or_default();
            path.replace("${ORIGIN}", &origin).replace("$ORIGIN", &origin)
        };
        let mut places: Vec<String> = Vec::new();
        if facts.runpath.is_empty() {
            places.extend(facts.rpath.iter().chain(&own.rpath).map(expand));
        }
        places.extend(self.library_path.iter().map(|path| (*path).to_owned()));
        places.extend(facts.runpath.iter().map(expand));
        for place in places {
            if let Some(found) = self.read_library(&Path::new(&place).join(name), own.is_64) {
                return Some(found);
            }
        }
        let cached =
            self.cache.get_or_insert_with(|| read_ld_cache(Path::new(LD_CACHE_PATH))).get(name).cloned();
        if let Some(found) = cached.and_then(|path| self.read_library(&path, own.is_64)) {
            return Some(found);
        }
        DEFAULT_LIBRARY_DIRS
            .iter()
            .find_map(|place| self.read_library(&Path::new(place).join(name), own.is_64))
    }

    fn read_library(&mut self, path: &Path, is_64: bool) -> Option<(PathBuf, ElfLinkInfo)> {
        if self.opened >= OPENED_LIBRARIES_MAX {
            return None;
        }
        let file = File::open(path).ok()?;
        self.opened += 1;
        file.metadata().ok().filter(std::fs::Metadata::is_file)?;
        let cache = ReadCache::new(file);
        let facts = read_link_info(&cache).filter(|facts| facts.is_64 == is_64)?;
        Some((path.to_owned(), facts))
    }
}

/// Whether the loader finds a library of this name.
#[must_use]
pub(crate) fn is_installed(name: &str) -> bool {
    read_ld_cache(Path::new(LD_CACHE_PATH)).contains_key(name)
        || DEFAULT_LIBRARY_DIRS.iter().any(|place| Path::new(place).join(name).exists())
}

/// Reads the dynamic loader's cache, which ldconfig(8) writes, as a map from library name to path. Empty if it cannot
/// be read.
fn read_ld_cache(path: &Path) -> BTreeMap<String, PathBuf> {
    let bytes = match std::fs::metadata(path) {
        Ok(meta) if meta.len() <= LD_CACHE_BYTES_MAX => std::fs::read(path).unwrap_or_default(),
        _ => Vec::new(),
    };
    parse_ld_cache(&bytes)
}

fn parse_ld_cache(bytes: &[u8]) -> BTreeMap<String, PathBuf> {
    // A list in an older format may precede it.
    let begin = if bytes.starts_with(LD_CACHE_MAGIC) {
        Some(0)
    } else {
        bytes.windows(LD_CACHE_MAGIC.len()).position(|window| window == LD_CACHE_MAGIC)
    };
    let Some(list) = begin.and_then(|at| bytes.get(at..)) else { return BTreeMap::new() };
    let number = |at: usize| {
        let bytes = list.get(at..at.checked_add(4)?)?;
        Some(u32::from_ne_bytes(bytes.try_into().ok()?) as usize)
    };
    let text = |at: usize| {
        let rest = list.get(at..)?;
        let len = rest.iter().take(4096).position(|byte| *byte == 0)?;
        std::str::from_utf8(&rest[..len]).ok()
    };
    let count = number(LD_CACHE_MAGIC.len()).unwrap_or(0).min(list.len() / LD_CACHE_ENTRY_BYTES);
    let mut found = BTreeMap::new();
    for entry in (0..count).map(|i| LD_CACHE_HEADER_BYTES + i * LD_CACHE_ENTRY_BYTES) {
        let pair = number(entry + 4).and_then(text).zip(number(entry + 8).and_then(text));
        if let Some((name, path)) = pair {
            found.entry(name.to_owned()).or_insert_with(|| PathBuf::from(path));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ld_cache_is_parsed_and_damage_is_tolerated() {
        let mut list = LD_CACHE_MAGIC.to_vec();
        list.extend(1_u32.to_ne_bytes());
        list.resize(LD_CACHE_HEADER_BYTES, 0);
        let strings = (LD_CACHE_HEADER_BYTES + LD_CACHE_ENTRY_BYTES) as u32;
        for field in [0x303, strings, strings + 8, 0, 0, 0] {
            list.extend(u32::to_ne_bytes(field));
        }
        list.extend(b"libx.so\0/lib/libx.so\0");
        let wanted = BTreeMap::from([("libx.so".to_owned(), PathBuf::from("/lib/libx.so"))]);
        assert_eq!(parse_ld_cache(&list), wanted);
        assert_eq!(parse_ld_cache(&[b"ld.so-1.7.0 old ", &list[..]].concat()), wanted);
        for len in 0..list.len() {
            assert_eq!(parse_ld_cache(&list[..len]), BTreeMap::new(), "cut at {len}");
        }
        for at in 0..list.len() {
            for bit in 0..8 {
                let mut damaged = list.clone();
                damaged[at] ^= 1 << bit;
                let _ = parse_ld_cache(&damaged);
            }
        }
    }
}
