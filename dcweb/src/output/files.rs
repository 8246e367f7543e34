//! The files that a job's output goes to. Their paths come from the job's record, never from a request.

use super::source::{OutputPlace, OutputReader, OutputSource};
use crate::error::{HttpError, Result};
use dc_client::log::{OutputNames, OutputStream, OutputWriter, StreamTarget};
use dc_model::job::Array;
use dc_model::{JobUuid, Rank, SubtaskId};
use serde::Serialize;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;
use utoipa::ToSchema;

/// A file's index is twice the number of the first subtask that writes it, plus 1 for standard error. A node's copy of
/// what goes to a dcrun has this index plus the node's number.
const FIRST_HELD_INDEX: u64 = 1 << 33;
/// The most nodes that are asked whether they have a file of their own under one path.
const NODES_OF_A_PATH_MAX: usize = 64;

#[derive(Serialize, ToSchema)]
pub struct OutputFile {
    index: u64,
    /// Empty for a node's copy of the output that goes to a dcrun or srun.
    path: String,
    /// The node on which it was written.
    node: String,
    stream: &'static str,
    /// The subtask, if each has a file of its own.
    subtask: Option<u32>,
    /// That subtask's index, in an array.
    task: Option<u32>,
    bytes: u64,
    /// Null unless dcweb's host sees the file itself.
    modified_unix_ms: Option<u64>,
}

/// Where a subtask has run last.
#[derive(Clone, Copy)]
pub struct Launch {
    pub subtask: SubtaskId,
    pub rank: Rank,
    pub node: u32,
}

/// The indices under which nodes may have written one path.
pub struct OutputCandidate(Vec<u64>);

pub struct JobOutput {
    pub uuid: JobUuid,
    pub names: OutputNames,
    pub array: Option<Array>,
    pub user: String,
    pub subtasks: u32,
    /// In the order of their subtasks.
    pub launches: Vec<Launch>,
    /// The name of each node by its number, and its index within the job.
    pub nodes: BTreeMap<u32, (String, u32)>,
    pub reader: OutputReader,
}

impl JobOutput {
    fn task_of(&self, subtask: SubtaskId) -> Option<u32> {
        self.array.as_ref()?.index(subtask)
    }

    fn files_of(&self, Launch { subtask, rank, node }: Launch, task: Option<u32>) -> Vec<(u64, PathBuf)> {
        let (host, node_index) = match self.nodes.get(&node) {
            Some((name, index)) => (name.as_str(), *index),
            None => ("", 0),
        };
        let files =
            self.names.files_of(&OutputWriter { subtask, task, rank, host, node_index, user: &self.user });
        let index = |stream| 2 * u64::from(subtask.0) + u64::from(stream == OutputStream::Stderr);
        files.into_iter().map(|(stream, path)| (index(stream), path)).collect()
    }

    /// Whether each subtask has a file of its own, for standard output and for standard error.
    fn is_per_subtask(&self) -> [bool; 2] {
        let [first, second] = [0, 1].map(|id| {
            let launch = Launch { subtask: SubtaskId(id), rank: Rank(0), node: 0 };
            self.files_of(launch, self.array.as_ref().map(|_| id))
        });
        [0, 1].map(|stream| first.iter().zip(&second).any(|(a, b)| a.0 == stream && a.1 != b.1))
    }

    /// Lists what the subtasks that have started, or these tasks among them, may have written.
    pub fn candidates(&self, tasks: Option<&Array>) -> Vec<OutputCandidate> {
        let is_per_subtask = self.is_per_subtask().contains(&true);
        let mut places = HashSet::new();
        let mut written = HashSet::new();
        let mut positions = HashMap::new();
        let mut all: Vec<OutputCandidate> = Vec::new();
        for &launch in &self.launches {
            let task = self.task_of(launch.subtask);
            let is_selected = match (tasks, task) {
                (Some(tasks), Some(index)) => tasks.subtask(index).is_some(),
                (Some(_), None) => false,
                (None, _) => true,
            };
            if !is_selected || !(is_per_subtask || places.insert((launch.node, launch.rank))) {
                continue;
            }
            for (index, path) in self.files_of(launch, task) {
                let position = *positions.entry(path).or_insert(all.len());
                all.resize_with(all.len().max(position + 1), || OutputCandidate(Vec::new()));
                if written.insert((position, launch.node)) {
                    all[position].0.push(index);
                }
            }
        }
        let holders =
            self.nodes.keys().filter(|node| self.names.goes_to_dcrun() && self.reader.reaches(**node));
        all.extend(holders.map(|node| OutputCandidate(vec![FIRST_HELD_INDEX + u64::from(*node)])));
        all
    }

    /// Finds the file of a candidate, or one for each node that has written it on a disk of its own.
    pub fn existing_files(&self, candidate: &OutputCandidate) -> Result<Vec<OutputFile>> {
        let mut files = Vec::new();
        let mut ids = Vec::new();
        let mut failure = None;
        for &index in candidate.0.iter().take(NODES_OF_A_PATH_MAX) {
            let source = self.open(index)?;
            let Ok(Some((bytes, id))) = source.find().map_err(|error| failure = Some(error)) else {
                continue;
            };
            if let Some(id) = id
                && ids.iter().any(|known| id.is_same_file(*known))
            {
                continue;
            }
            let stream = index as usize % 2;
            let subtask = u32::try_from(index / 2).ok().filter(|_| self.is_per_subtask()[stream]);
            files.push(OutputFile {
                index,
                path: source.shown_path(),
                node: self.nodes.get(&source.node).map(|(name, _)| name.clone()).unwrap_or_default(),
                stream: if stream == 1 && index < FIRST_HELD_INDEX { "stderr" } else { "stdout" },
                subtask,
                task: subtask.and_then(|id| self.task_of(SubtaskId(id))),
                bytes,
                modified_unix_ms: id.and_then(|id| source.modified_unix_ms(id)),
            });
            ids.extend(id);
            // A file system that nodes share has no disk.
            if let Some(id) = id
                && id.disk == 0
            {
                break;
            }
        }
        match failure {
            Some(error) if files.is_empty() => Err(error),
            _ => Ok(files),
        }
    }

    /// Says where the output is, for a job of which none was found.
    pub fn whereabouts(&self) -> &'static str {
        match [&self.names.stdout, &self.names.stderr] {
            _ if self.launches.is_empty() => "the job has not started",
            _ if self.names.has_files() => "its files were never written, or were removed",
            _ if self.names.goes_to_dcrun() => "it goes to the job's dcrun or srun, and no copy is kept",
            [StreamTarget::Results, _] => "it goes into the job's results",
            _ => "it is discarded",
        }
    }

    pub fn open(&self, index: u64) -> Result<OutputSource> {
        let held = || {
            let node = u32::try_from(index.checked_sub(FIRST_HELD_INDEX)?).ok()?;
            if self.nodes.contains_key(&node) { Some((node, OutputPlace::Held(self.uuid))) } else { None }
        };
        let file = || {
            let subtask = SubtaskId(u32::try_from(index / 2).ok().filter(|id| *id < self.subtasks)?);
            let launch = match self.launches.binary_search_by_key(&subtask, |it| it.subtask) {
                Ok(at) => self.launches[at],
                // A subtask that waits may share its file with others.
                Err(_) => match self.launches.first() {
                    Some(first) => Launch { subtask, rank: Rank(0), node: first.node },
                    None => Launch { subtask, rank: Rank(0), node: 0 },
                },
            };
            let files = self.files_of(launch, self.task_of(launch.subtask));
            // A file that takes both streams is listed as that of standard output.
            let is_shared = self.names.stdout == self.names.stderr;
            let (_, path) = files.into_iter().find(|(its, _)| *its == index || is_shared)?;
            Some((launch.node, OutputPlace::File(path)))
        };
        let (node, place) = held()
            .or_else(file)
            .ok_or_else(|| HttpError::not_found(format!("the job has no output file {index}")))?;
        Ok(OutputSource::new(self.reader.clone(), node, place))
    }
}
