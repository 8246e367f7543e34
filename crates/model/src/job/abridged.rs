//! Abridged job records without long lists: for ended jobs in a scheduler, and for nodes.

use super::{DomainIdentity, JobOptions, JobRecord, JobSubtasks, NodeOptions};
use crate::Subtask;

impl JobRecord {
    /// Returns a copy of the job record without arguments, environment, limits, node options, and the subtasks' names
    /// and blocks. The rest is kept, including the subtasks' costs and the names of their parameters.
    #[must_use]
    pub fn without_long_lists(&self) -> Self {
        let subtasks = self.subtasks.iter().map(|subtask| Subtask::unnamed(subtask.cells, subtask.cores));
        // The number of subtasks is unchanged, so it is within the limit.
        let subtasks = JobSubtasks::from_list(subtasks).unwrap_or_default();
        Self {
            subtasks: subtasks.with_parameters(self.subtasks.parameters().to_vec()),
            ..self.abridged_for_node()
        }
    }

    /// Returns the abridged job record that a node keeps on disk, which only identifies the job. What ranks need is
    /// sent with each launch.
    #[must_use]
    pub fn abridged_for_node(&self) -> Self {
        Self {
            uuid: self.uuid,
            name: self.name.clone(),
            kernel: self.kernel.clone(),
            programs: self.programs.clone(),
            argv: Vec::new(),
            cwd: self.cwd.clone(),
            env: Vec::new(),
            options: JobOptions {
                node: NodeOptions::default(),
                merge_command: Vec::new(),
                sources: Vec::new(),
                expected_ns: Vec::new(),
                tile_grids: Default::default(),
                region_cells: Default::default(),
                rebalance_neighbours: Default::default(),
                ..self.options.clone()
            },
            limits: None,
            domain: self.domain.clone().map(|domain| DomainIdentity { blocks: None, ..domain }),
            subtasks: JobSubtasks::uniform(self.subtask_count_max(), 1, 1).unwrap_or_default(),
        }
    }

    /// Whether the record is abridged, so that the job cannot be run from it.
    #[must_use]
    pub fn is_abridged(&self) -> bool {
        self.argv.is_empty()
    }
}
