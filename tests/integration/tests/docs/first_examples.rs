//! The example with which each manual page begins, typed as shown. See "Manual pages" in docs/testing.md.

use crate::tutorial::with_cluster;
use dc_integration::installation::{Installation, man_page_blocks};
use dc_integration::workspace_root;
use std::fs;

const ON_ONE_MACHINE: &str = "on one machine";
const ON_A_CLUSTER: &str = "on a cluster";

/// What the comments of a page say about its first example.
struct FirstExample {
    page: String,
    /// One of the two constants, or "by" and the file of another test.
    typed: String,
    printed: Vec<String>,
}

fn first_examples() -> Vec<FirstExample> {
    let mut examples = Vec::new();
    for entry in fs::read_dir(workspace_root().join("man")).unwrap() {
        let entry = entry.unwrap();
        let page = entry.file_name().into_string().unwrap();
        let mut example = FirstExample { page, typed: String::new(), printed: Vec::new() };
        for line in fs::read_to_string(entry.path()).unwrap().lines() {
            if let Some(place) = line.strip_prefix(".\\\" The first example is typed ") {
                place.clone_into(&mut example.typed);
            } else if let Some(text) = line.strip_prefix(".\\\" It prints: ") {
                example.printed.push(text.to_owned());
            }
        }
        examples.push(example);
    }
    examples.sort_by(|one, other| one.page.cmp(&other.page));
    examples
}

/// Writes the files that the page shows first, and types the block of commands after them.
fn type_example(example: &FirstExample, at: &Installation) {
    let page = &example.page;
    println!("{page}");
    let mut commands = Vec::new();
    for block in man_page_blocks(page, Some("DESCRIPTION")) {
        commands = block.commands();
        if !commands.is_empty() {
            break;
        }
        at.write(&block.file, &block.text);
    }
    // With the default prefix, compilers find dc's files by themselves.
    let setup = "set -e; prefix=$HOME/.local
        export PATH=$prefix/libexec/dc/slurm:$PATH PYTHONPATH=$prefix/lib/dc/python CPATH=$prefix/include
        export LIBRARY_PATH=$prefix/lib LD_LIBRARY_PATH=$prefix/lib";
    let done = at.run_ok(&format!("{setup}\n{}", commands.join("\n")));
    let printed = done.stdout_text() + &done.stderr_text();
    assert!(!example.printed.is_empty(), "{page} does not say what its first example prints");
    for text in &example.printed {
        assert!(printed.contains(text), "{page}: {text:?} is not in:\n{printed}");
    }
}

#[test]
fn first_examples_run_on_one_machine() {
    if dc_test_support::skip::lacks_programs(&["mpicc", "python3"]) {
        return;
    }
    let mut at = Installation::new();
    for example in first_examples().iter().filter(|example| example.typed == ON_ONE_MACHINE) {
        at.enter_new_directory(&example.page);
        type_example(example, &at);
    }
}

#[test]
fn first_examples_run_on_a_cluster() {
    let mut at = Installation::new();
    for example in first_examples().iter().filter(|example| example.typed == ON_A_CLUSTER) {
        at.enter_new_directory(&example.page);
        let _cluster = with_cluster(&at);
        type_example(example, &at);
    }
}

#[test]
fn every_other_page_names_the_test_that_types_its_example() {
    for FirstExample { page, typed, .. } in first_examples() {
        if typed == ON_ONE_MACHINE || typed == ON_A_CLUSTER {
            continue;
        }
        let Some(file) = typed.strip_prefix("by ") else {
            panic!("no test types the first example of {page}")
        };
        let source = fs::read_to_string(workspace_root().join(file)).unwrap();
        assert!(source.contains(&page), "{file} does not read {page}");
    }
}
