//! Runs `make install` into a test's home directory, and runs the manual pages' examples there.

use crate::command::{FinishedCommand, TestCommand};
use crate::commands::{directory, workspace_root};
use crate::test_dir::TestDir;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// An installation of dc below `~/.local`, with a working directory.
pub struct Installation {
    /// The test's home directory and the processes started in it.
    pub test_dir: TestDir,
    pub dir: PathBuf,
}

impl Installation {
    /// Installs the built commands.
    #[must_use]
    pub fn new() -> Self {
        let test_dir = TestDir::new();
        let home = test_dir.path("../home").canonicalize().unwrap();
        let dir = home.join("tutorial");
        fs::create_dir(&dir).unwrap();
        let set = |name: &str, path: &Path| format!("{name}={}", path.display());
        let make = test_dir
            .command("make")
            .dir(workspace_root())
            .args("-s install")
            .arg(set("RELEASE", directory()));
        make.arg(set("PREFIX", &home.join(".local"))).run().assert_status(0);
        Self { test_dir, dir }
    }

    /// Makes an empty directory in the home, in which later commands run.
    pub fn enter_new_directory(&mut self, name: &str) {
        self.dir.set_file_name(name);
        fs::create_dir(&self.dir).unwrap();
    }

    /// Builds a shell command that finds the installed commands, not those of the source tree.
    #[must_use]
    pub fn sh(&self, line: &str) -> TestCommand {
        let built = directory();
        let path = std::env::var_os("PATH").unwrap_or_default();
        let others = std::env::split_paths(&path).filter(|dir| dir != built);
        let own = self.dir.join("../.local/bin");
        let path = std::env::join_paths(std::iter::once(own).chain(others)).unwrap();
        self.test_dir.command("sh").dir(&self.dir).env("PATH", path).arg("-c").arg(line)
    }

    /// Runs a shell command that must succeed.
    pub fn run_ok(&self, line: &str) -> FinishedCommand {
        self.sh(line).run().assert_status(0)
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

impl Default for Installation {
    fn default() -> Self {
        Self::new()
    }
}

/// A literal block of a manual page.
pub struct ManPageBlock {
    /// The last file name that the page mentions before the block.
    pub file: String,
    pub text: String,
}

impl ManPageBlock {
    /// The commands typed at a prompt; lines without a prompt continue the command.
    #[must_use]
    pub fn commands(&self) -> Vec<String> {
        let text = format!("\n{}", self.text);
        text.split("\n$ ").skip(1).map(|command| command.trim_end().to_owned()).collect()
    }
}

/// Returns the literal blocks of one section of a manual page, or of the whole page.
#[must_use]
pub fn man_page_blocks(page: &str, section: Option<&str>) -> Vec<ManPageBlock> {
    let text = fs::read_to_string(workspace_root().join("man").join(page)).unwrap();
    let text = match section {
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
            (".Ed", _) => found.extend(open.take().map(|text| ManPageBlock { file: file.clone(), text })),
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
