//! Tells which leftover processes may hold a rank's output: those that read a pipe, as tee and gzip do.

use dc_host::process::tree::{PipeId, TreeProcess};
use std::collections::BTreeSet;

/// Whether each process reads a pipe from elsewhere, or descends from one that does. The rank's standard input does not
/// count: any daemon may have inherited it.
pub fn find_pipe_readers(tree: &[TreeProcess], stdin: Option<PipeId>) -> Vec<bool> {
    // A monitor reads the output of its own commands.
    let mut written_below = vec![BTreeSet::<PipeId>::new(); tree.len()];
    for (at, process) in tree.iter().enumerate().rev() {
        if let Some(parent) = process.parent {
            let below = written_below[at].clone();
            written_below[parent].extend(below.iter().chain(&process.write_pipes));
        }
    }
    let mut readers: Vec<bool> = Vec::with_capacity(tree.len());
    for (process, below) in tree.iter().zip(&written_below) {
        // A daemon wakes itself by a pipe, but a shell that was just forked has yet to close the other end.
        let is_own = |pipe| below.contains(pipe) || !process.is_shell && process.write_pipes.contains(pipe);
        let reads = process.read_pipes.iter().any(|pipe| Some(*pipe) != stdin && !is_own(pipe));
        let is_below_reader = matches!(process.parent, Some(parent) if readers[parent]);
        readers.push(reads || is_below_reader);
    }
    readers
}
