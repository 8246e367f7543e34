//! The times of detached jobs. No dcrun follows those, so their starters write the times down, and the next dcrun of
//! the same kernel and cells learns from them.

use super::CostDir;
use crate::layout::{DIR_MODE, FILE_MODE};
use dc_model::job::ContentHash;
use dc_model::{GridBlock, JobUuid};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;

const DETACHED_DIR: &str = "detached";
const KEY_FILE: &str = "key";
const NODE_FILE_PREFIX: &str = "node-";
const DETACHED_JOBS_MAX: usize = 64;

/// The time of a finished block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BlockTime {
    pub block: GridBlock,
    pub node: String,
    pub rank: u32,
    /// The first CPU of a bound rank.
    pub cpu: Option<u32>,
    /// The run time multiplied by cores. In an MPI job, that of the whole rank outside MPI.
    pub ns: u64,
}

#[derive(Debug)]
pub struct DetachedJobTimes {
    dir: PathBuf,
    pub arguments: u64,
    pub is_gang: bool,
    pub blocks: Vec<BlockTime>,
}

impl DetachedJobTimes {
    fn read(dir: PathBuf, key: ContentHash) -> Option<Self> {
        let text = fs::read_to_string(dir.join(KEY_FILE)).ok()?;
        let (arguments, is_gang) = text.strip_prefix(&format!("{key} "))?.trim_end().split_once(' ')?;
        let mut blocks = BTreeMap::new();
        for entry in dir.read_dir().ok()?.flatten() {
            let name = entry.file_name();
            let Some(node) = name.to_str().and_then(|name| name.strip_prefix(NODE_FILE_PREFIX)) else {
                continue;
            };
            let lines = fs::read_to_string(entry.path()).ok()?;
            blocks.extend(
                lines
                    .split_inclusive('\n')
                    .filter_map(|line| parse_line(node, line))
                    .map(|it| (it.block, it)),
            );
        }
        let blocks = blocks.into_values().collect();
        Some(Self { dir, arguments: arguments.parse().ok()?, is_gang: is_gang == "mpi", blocks })
    }

    /// Returns whether this process has removed the times, so that no other one learns from them too.
    #[must_use]
    pub fn remove(&self) -> bool {
        let is_first = fs::remove_file(self.dir.join(KEY_FILE)).is_ok();
        let _ = fs::remove_dir_all(&self.dir);
        is_first
    }
}

fn parse_line(node: &str, line: &str) -> Option<BlockTime> {
    let words: Vec<&str> = line.strip_suffix('\n')?.split(' ').collect();
    let [x0, y0, x1, y1, rank, cpu, ns] = words[..] else { return None };
    let block =
        GridBlock { x0: x0.parse().ok()?, y0: y0.parse().ok()?, x1: x1.parse().ok()?, y1: y1.parse().ok()? };
    let time = BlockTime {
        block,
        node: node.to_owned(),
        rank: rank.parse().ok()?,
        cpu: cpu.parse().ok(),
        ns: ns.parse().ok()?,
    };
    (block.x0 < block.x1 && block.y0 < block.y1).then_some(time)
}

impl CostDir {
    /// Invites the starters of a job to write down its times, for the file of times `key`.
    pub fn expect_detached_job(
        &self,
        job: JobUuid,
        key: ContentHash,
        arguments: u64,
        is_gang: bool,
    ) -> io::Result<()> {
        self.detached_job_dirs().iter().rev().skip(DETACHED_JOBS_MAX - 1).try_for_each(fs::remove_dir_all)?;
        let dir = self.path().join(DETACHED_DIR).join(job.to_string());
        DirBuilder::new().recursive(true).mode(DIR_MODE).create(&dir)?;
        fs::write(
            dir.join(KEY_FILE),
            format!("{key} {arguments} {}\n", if is_gang { "mpi" } else { "plain" }),
        )
    }

    /// Fails unless the job is expected.
    pub fn add_detached_time(&self, job: JobUuid, time: &BlockTime) -> io::Result<()> {
        let BlockTime { block: GridBlock { x0, y0, x1, y1 }, node, rank, cpu, ns } = time;
        let path =
            self.path().join(DETACHED_DIR).join(job.to_string()).join(format!("{NODE_FILE_PREFIX}{node}"));
        let cpu = cpu.map_or("-".to_owned(), |cpu| cpu.to_string());
        let mut file = File::options().append(true).create(true).mode(FILE_MODE).open(path)?;
        file.write_all(format!("{x0} {y0} {x1} {y1} {rank} {cpu} {ns}\n").as_bytes())
    }

    /// The times so far of the jobs for the file of times `key`, the oldest first.
    #[must_use]
    pub fn detached_jobs(&self, key: ContentHash) -> Vec<DetachedJobTimes> {
        self.detached_job_dirs().into_iter().filter_map(|dir| DetachedJobTimes::read(dir, key)).collect()
    }

    fn detached_job_dirs(&self) -> Vec<PathBuf> {
        let entries = self.path().join(DETACHED_DIR).read_dir().into_iter().flatten().flatten();
        let mut dirs: Vec<_> =
            entries.map(|it| (it.metadata().and_then(|it| it.modified()).ok(), it.path())).collect();
        dirs.sort();
        dirs.into_iter().map(|(_, path)| path).collect()
    }
}
