//! Unequal nodes, and seeded mixes of batch jobs for them.

use dcsched::sim::SimRng;

/// Cores, GiB and GPUs.
pub type MixResources = [u64; 3];

/// Three plain nodes, one with much memory, and two with GPUs.
pub const MIX_NODES: [MixResources; 6] =
    [[32, 128, 0], [48, 192, 0], [64, 256, 0], [48, 1536, 0], [32, 512, 4], [32, 256, 4]];

#[derive(Clone, Copy, Debug)]
pub struct MixJob {
    /// The scheduler divides the tasks between nodes.
    pub tasks: u64,
    pub per_task: MixResources,
    pub seconds: u64,
}

impl MixJob {
    /// Of 20 jobs, 8 are small, 4 have many threads, 3 have GPUs, 2 have much memory, and 3 have many tasks.
    pub fn draw(random: &mut SimRng) -> Self {
        let (kind, seconds) = (random.between(1, 20), random.between(2, 10));
        let mut one_of = |all: &[u64]| all[random.below(all.len() as u64) as usize];
        let (tasks, per_task) = match kind {
            1..=8 => (1, [one_of(&[1, 2, 4]), one_of(&[2, 8, 16, 50]), 0]),
            9..=12 => (1, [one_of(&[8, 16, 24]), one_of(&[4, 32, 64]), 0]),
            13..=15 => (1, [one_of(&[2, 4, 8]), one_of(&[16, 50, 100]), one_of(&[1, 1, 1, 2, 4])]),
            16..=17 => (1, [one_of(&[1, 4, 8]), one_of(&[120, 200, 400, 800]), 0]),
            _ => (one_of(&[16, 32, 48, 80]), [1, one_of(&[1, 2, 4]), 0]),
        };
        Self { tasks, per_task, seconds }
    }

    pub fn draw_many(seed: u64, count: usize) -> Vec<Self> {
        let mut random = SimRng::new(seed);
        (0..count).map(|_| Self::draw(&mut random)).collect()
    }

    pub fn sbatch_options(&self) -> String {
        match (self.tasks, self.per_task) {
            (1, [cores, gib, 0]) => format!("-c{cores} --mem={gib}G"),
            (1, [cores, gib, gpus]) => format!("-c{cores} --mem={gib}G --gres=gpu:{gpus}"),
            (tasks, [_, gib, _]) => format!("-n{tasks} --mem-per-cpu={gib}G"),
        }
    }
}
