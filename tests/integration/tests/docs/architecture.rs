//! The source keeps the directions that ARCHITECTURE.md states.

use dc_integration::workspace_root;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Each is a crate's source, and a folder in it whose modules are in layers.
const LAYERED_FOLDERS: [(&str, &str); 8] = [
    ("crates/starter/src", ""),
    ("dcrun/run/src", ""),
    ("dcsched/src", ""),
    ("dcsched/src", "daemon"),
    ("dcsched/fit/src", ""),
    ("dcsched/core/src", "cluster"),
    ("dcsched/core/src", "cluster/planning"),
    ("dcsched/core/src", "cluster/runs"),
];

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

/// The modules of a folder, each with the first names of the paths into that folder which it has.
fn imports_in(source: &str, folder: &str) -> BTreeMap<String, BTreeSet<String>> {
    let root = workspace_root().join(source).join(folder);
    let from_crate = if folder.is_empty() {
        "crate::".to_owned()
    } else {
        format!("crate::{}::", folder.replace('/', "::"))
    };
    let mut files = Vec::new();
    add_source_files(&root, &mut files);
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for file in files {
        let inside = file.strip_prefix(&root).unwrap().with_extension("");
        let modules =
            Vec::from_iter(inside.iter().map(|name| name.to_str().unwrap()).filter(|it| *it != "mod"));
        let Some(module) = modules.first() else { continue };
        let text = fs::read_to_string(&file).unwrap();
        let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let code = String::from_iter(text.lines().filter(|line| !line.trim_start().starts_with("//")));
        let code = code.replace(&format!(" {}", "super::".repeat(modules.len())), &from_crate);
        let names = imports.entry((*module).to_owned()).or_default();
        for path in code.split(&from_crate).skip(1) {
            let paths = match path.strip_prefix('{') {
                Some(list) => Vec::from_iter(list.split(';').next().unwrap().split(',')),
                None => vec![path],
            };
            for path in paths {
                names.extend(
                    path.trim().split(|c: char| !c.is_alphanumeric() && c != '_').next().map(str::to_owned),
                );
            }
        }
        names.remove(*module);
    }
    imports
}

#[test]
fn the_modules_of_the_large_programs_import_in_no_circle() {
    for (source, folder) in LAYERED_FOLDERS {
        let mut left = imports_in(source, folder);
        assert!(
            left.values().flatten().any(|name| left.contains_key(name)),
            "no import was found in {source}"
        );
        let is_lowest =
            |names: &BTreeSet<String>, left: &BTreeMap<_, _>| !names.iter().any(|it| left.contains_key(it));
        while let Some(lowest) =
            left.iter().find(|(_, names)| is_lowest(names, &left)).map(|(name, _)| name.clone())
        {
            left.remove(&lowest);
        }
        assert!(left.is_empty(), "in or above a circle in {source}: {:?}", left.keys());
    }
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
