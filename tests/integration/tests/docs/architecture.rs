//! The source keeps the limits that ARCHITECTURE.md states.

use dc_integration::workspace_root;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const METHODS_MAX: usize = 100;
/// `Job` is one state machine. It may lose methods, and gain none.
const METHODS_OF_JOB_MAX: usize = 158;
const SOURCE_FOLDERS: [&str; 6] = ["crates", "dcd", "dcrun", "dcsched", "dcweb", "spool"];

fn add_source_files(directory: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        if path.is_dir() && name != "tests" && name != "target" {
            add_source_files(&path, files);
        } else if name.ends_with(".rs") && !name.ends_with("tests.rs") {
            files.push(path);
        }
    }
}

/// The type of a line such as `impl<'a> Display for Jobs<'a> {`.
fn implemented_type(line: &str) -> Option<String> {
    let mut depth = 0;
    let mut plain = String::new();
    for character in line.strip_prefix("impl")?.replace("->", "").chars() {
        match character {
            '<' => depth += 1,
            '>' => depth -= 1,
            _ if depth == 0 => plain.push(character),
            _ => {}
        }
    }
    let path = plain.rsplit(" for ").next()?.split_whitespace().next()?;
    Some(path.rsplit("::").next()?.to_owned())
}

fn begins_method(line: &str) -> bool {
    let Some(item) = line.strip_prefix("    ") else { return false };
    let mut words = item.split(' ');
    let is_qualifier = |word: &str| {
        word.starts_with("pub") || word.ends_with(')') || ["const", "async", "unsafe"].contains(&word)
    };
    words.find(|word| !is_qualifier(word)) == Some("fn")
}

/// The number of methods of each type, by its crate's folder and its name.
fn count_methods() -> BTreeMap<(String, String), usize> {
    let mut files = Vec::new();
    for folder in SOURCE_FOLDERS {
        add_source_files(&workspace_root().join(folder), &mut files);
    }
    let mut counts = BTreeMap::new();
    for file in files {
        let path = file.strip_prefix(workspace_root()).unwrap().to_str().unwrap();
        let folder = path.split("/src/").next().unwrap();
        let mut owner = None;
        for line in fs::read_to_string(&file).unwrap().lines() {
            if line.starts_with("impl") && !line.ends_with('}') {
                owner = implemented_type(line);
            } else if line == "}" {
                owner = None;
            } else if let Some(name) = &owner
                && begins_method(line)
            {
                *counts.entry((folder.to_owned(), name.clone())).or_default() += 1;
            }
        }
    }
    counts
}

#[test]
fn only_job_has_more_than_100_methods() {
    let mut counts = count_methods();
    let of_job = counts.remove(&("crates/job".to_owned(), "Job".to_owned())).unwrap();
    assert!(of_job > METHODS_MAX, "Job has {of_job} methods, and needs no exception");
    assert!(of_job <= METHODS_OF_JOB_MAX, "Job has {of_job} methods");
    counts.retain(|_, count| *count > METHODS_MAX);
    assert!(counts.is_empty(), "give the new concern a type of its own: {counts:?}");
}

#[test]
fn no_library_in_crates_imports_from_a_programs_folder() {
    for entry in fs::read_dir(workspace_root().join("crates")).unwrap() {
        let manifest = entry.unwrap().path().join("Cargo.toml");
        for line in fs::read_to_string(&manifest).unwrap().lines() {
            let is_of_program =
                ["dcd", "dcrun", "dcsched", "dcweb"].iter().any(|name| line.starts_with(name));
            assert!(!is_of_program, "{}: {line}", manifest.display());
        }
    }
}

#[test]
fn dcrun_and_dcweb_do_not_link_the_clusters_core() {
    for folder in ["dcrun", "dcrun/run", "dcrun/commands", "dcrun/slurm", "dcweb"] {
        let manifest = fs::read_to_string(workspace_root().join(folder).join("Cargo.toml")).unwrap();
        assert!(!manifest.lines().any(|line| line.starts_with("dcsched")), "{folder}");
    }
}
