//! Runs `make install` into a test's home directory, and runs the manual pages' examples there.

use crate::commands::{directory, root};
use crate::run::{Ask, Finished};
use crate::scratch::Scratch;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// An installation of dc below `~/.local`, with a working directory.
pub struct Installed {
    /// The test's home directory and the processes started in it.
    pub place: Scratch,
    pub dir: PathBuf,
}

impl Installed {
    /// Installs the built commands.
    #[must_use]
    pub fn new() -> Self {
        let place = Scratch::new();
        let home = place.path("../home").canonicalize().unwrap();
        let dir = home.join("tutorial");
        fs::create_dir(&dir).unwrap();
        let set = |name: &str, path: &Path| format!("{name}={}", path.display());
        let make = place.ask("make").dir(root()).words("-s install").arg(set("RELEASE", directory()));
        make.arg(set("PREFIX", &home.join(".local"))).run().ends_with(0);
        Self { place, dir }
    }

    /// Builds a shell command that finds the installed commands, not those of the source tree.
    #[must_use]
    pub fn sh(&self, line: &str) -> Ask {
        let built = directory();
        let path = std::env::var_os("PATH").unwrap_or_default();
        let others = std::env::split_paths(&path).filter(|dir| dir != built);
        let own = self.dir.join("../.local/bin");
        let path = std::env::join_paths(std::iter::once(own).chain(others)).unwrap();
        self.place.ask("sh").dir(&self.dir).env("PATH", path).arg("-c").arg(line)
    }

    /// Runs a shell command that must succeed.
    pub fn types(&self, line: &str) -> Finished {
        self.sh(line).run().ends_with(0)
    }

    /// Writes a file shown in a manual page. A file that starts with `#!` is made executable.
    pub fn write(&self, name: &str, text: &str) {
        let path = self.dir.join(name);
        fs::write(&path, text).unwrap();
        let mode = if text.starts_with("#!") { 0o755 } else { 0o644 };
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }

    /// Reads a file in the working directory.
    #[must_use]
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.dir.join(name)).unwrap_or_else(|e| panic!("{name}: {e}"))
    }
}

impl Default for Installed {
    fn default() -> Self {
        Self::new()
    }
}

/// A literal block of a manual page.
pub struct Block {
    /// The last file name that the page mentions before the block.
    pub file: String,
    pub text: String,
}

impl Block {
    /// The commands typed at a prompt; lines without a prompt continue the command.
    #[must_use]
    pub fn commands(&self) -> Vec<String> {
        let text = format!("\n{}", self.text);
        text.split("\n$ ").skip(1).map(|command| command.trim_end().to_owned()).collect()
    }
}

/// Returns the literal blocks of one section of a manual page, or of the whole page.
#[must_use]
pub fn blocks(page: &str, chapter: Option<&str>) -> Vec<Block> {
    let text = fs::read_to_string(root().join("man").join(page)).unwrap();
    let text = match chapter {
        Some(title) => {
            let (_, rest) =
                text.split_once(&format!(".Sh {title}\n")).unwrap_or_else(|| panic!("{page}: no {title}"));
            rest.split("\n.Sh ").next().unwrap().to_owned()
        }
        None => text,
    };
    let (mut file, mut found, mut open) = (String::new(), Vec::new(), None::<String>);
    for line in text.lines() {
        match (line, &mut open) {
            (".Bd -literal", _) => open = Some(String::new()),
            (".Ed", _) => found.extend(open.take().map(|text| Block { file: file.clone(), text })),
            (_, Some(text)) => text.push_str(&(line.replace("\\e", "\\") + "\n")),
            (_, None) => {
                if let Some(name) = line.strip_prefix(".Pa ") {
                    name.split(' ').next().unwrap().clone_into(&mut file);
                }
            }
        }
    }
    assert!(!found.is_empty(), "{page}: no examples");
    found
}
