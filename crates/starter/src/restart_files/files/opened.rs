//! Keeps a generation's files open while it is checked and copied. A program that replaces its file by a rename, faster
//! than dc stores it, then leaves a whole copy behind the descriptor.

use crate::restart_files::rules::matched_file::{FileStamp, MatchedFile};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

/// Further files are opened only for their copy, to stay below the limit on descriptors.
const OPEN_FILES_MAX: usize = 128;

#[derive(Debug)]
pub struct OpenedFiles {
    cwd: PathBuf,
    listed: Vec<MatchedFile>,
    by_path: BTreeMap<String, File>,
}

impl OpenedFiles {
    /// Opens files of the directory `cwd`, except those behind a link: the link may be stored with a newer target.
    pub fn new(cwd: &Path, listed: &[MatchedFile]) -> Self {
        let has_link = |path: &str| {
            Path::new(path).ancestors().any(|part| part.file_name().is_some() && cwd.join(part).is_symlink())
        };
        let open = |file: &MatchedFile| Some((file.path.clone(), File::open(cwd.join(&file.path)).ok()?));
        let by_path =
            listed.iter().take(OPEN_FILES_MAX).filter(|file| !has_link(&file.path)).filter_map(open);
        Self { cwd: cwd.to_owned(), listed: listed.to_vec(), by_path: by_path.collect() }
    }

    pub fn open(&self, path: &str) -> io::Result<File> {
        match self.by_path.get(path) {
            Some(file) => file.try_clone(),
            None => File::open(self.cwd.join(path)),
        }
    }

    /// Whether all files are as they were listed.
    pub fn are_unchanged(&self) -> bool {
        self.listed.iter().all(|file| {
            let opened = self.by_path.get(&file.path);
            let found = match opened {
                Some(opened) => opened.metadata(),
                None => self.cwd.join(&file.path).metadata(),
            };
            matches!(found, Ok(meta) if FileStamp::from(&meta) == file.stamp)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn rename_keeps_the_listed_file_and_overwriting_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let (file, next) = (dir.path().join("ck"), dir.path().join("next"));
        let open = || {
            let stamp = FileStamp::from(&file.metadata().unwrap());
            OpenedFiles::new(
                dir.path(),
                &[MatchedFile { path: "ck".to_owned(), stamp, ..MatchedFile::default() }],
            )
        };
        fs::write(&file, "one").unwrap();
        let opened = open();
        fs::write(&next, "two").unwrap();
        fs::rename(&next, &file).unwrap();
        assert!(opened.are_unchanged());
        assert_eq!(io::read_to_string(opened.open("ck").unwrap()).unwrap(), "one");

        let opened = open();
        fs::write(&file, "three").unwrap();
        assert!(!opened.are_unchanged());
    }
}
