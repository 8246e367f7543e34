//! Imports between dcd's parts point one way, as ARCHITECTURE.md says.

use std::fs;
use std::path::Path;

/// Each part of the library, and the others that it may import.
const PARTS: [(&str, &[&str]); 3] = [("daemon", &["data"]), ("data", &[]), ("doctor", &["daemon"])];

/// What follows each path to the crate's root in a module that is `depth` levels below it: a part, or "" for a
/// list or a glob, which could hide one.
fn imported(code: &str, depth: usize) -> Vec<&str> {
    let by_super = "super::".repeat(depth);
    let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
    let after_root = lines.flat_map(|line| {
        // In an inner module, such as `tests`, as many `super` end in the part itself.
        let relative = line.split(by_super.as_str()).skip(1).map(|path| path.trim_start_matches("super::"));
        let relative = relative.map(first_name).filter(|name| PARTS.iter().any(|(part, _)| part == name));
        line.split("crate::").skip(1).map(first_name).chain(relative).collect::<Vec<_>>()
    });
    after_root.collect()
}

fn first_name(path: &str) -> &str {
    path.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap()
}

/// The imports below `dir` of anything but `allowed`. `depth` is that of the directory's own module.
fn forbidden(dir: &Path, depth: usize, allowed: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(forbidden(&path, depth + 1, allowed));
            continue;
        }
        let code = fs::read_to_string(&path).unwrap();
        let names = imported(&code, depth + usize::from(!path.ends_with("mod.rs")));
        let wrong = names.into_iter().filter(|name| !allowed.contains(name));
        found.extend(wrong.map(|name| format!("{} imports crate::{name}", path.display())));
    }
    found
}

#[test]
fn imports_point_from_daemon_to_data_to_starter() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let root = fs::read_to_string(src.join("lib.rs")).unwrap();
    let code = root.lines().filter(|line| !line.is_empty() && !line.starts_with("//"));
    assert!(code.eq(PARTS.map(|(part, _)| format!("pub mod {part};"))), "lib.rs has more than the parts");
    for (part, others) in PARTS {
        let found = forbidden(&src.join(part), 1, &[&[part], others].concat());
        assert!(found.is_empty(), "{part} may import only {others:?}: {found:#?}");
    }
}

#[test]
fn imports_are_found_in_every_spelling() {
    assert_eq!(imported("use crate::data::Port;\nlet x = crate::daemon::f();", 2), ["data", "daemon"]);
    assert_eq!(imported("use super::super::daemon::Daemon;", 2), ["daemon"]);
    assert_eq!(imported("use crate::{daemon, data};", 2), [""]);
    assert!(imported("use super::data;\n/// See [`self::daemon`].", 2).is_empty());
}
