//! Converts Slurm's priority weights. dc adds a queue's and a QOS's priority as they are, so their factors are
//! normalised here.

use super::partitions::SlurmPartition;
use super::setting::{NamedSettings, SettingList};
use super::slurm_conf::SlurmConf;
use super::toml_table::{TIME_MAX_S, TomlTable};
use std::collections::BTreeSet;

/// The largest weight or priority of dc.toml.
const WEIGHT_MAX: f64 = 1e6;
/// The weight of age where nothing else counts.
const AGE_ONLY_WEIGHT: f64 = 20_000.0;
const WEIGHT_KEYS: [&str; 5] = [
    "PriorityWeightAge",
    "PriorityWeightJobSize",
    "PriorityWeightFairshare",
    "PriorityWeightPartition",
    "PriorityWeightQOS",
];

pub struct PriorityWeights {
    is_multifactor: bool,
    age: f64,
    size: f64,
    fair_share: f64,
    /// The priority for each unit of a partition's factor, and of a QOS's priority.
    per_partition_factor: f64,
    per_qos_priority: f64,
}

fn partition_factor(settings: &SettingList) -> u64 {
    settings.number("PriorityJobFactor Priority").unwrap_or(1)
}

impl PriorityWeights {
    pub fn new(conf: &SlurmConf<'_>, partitions: &[SlurmPartition<'_>], qos: &[NamedSettings]) -> Self {
        // Where the default is multifactor, a file without weights has the same order as with basic.
        let is_multifactor = !conf.global.has("PriorityType", "priority/basic");
        let weight = |key| conf.global.number(key).filter(|_| is_multifactor).unwrap_or(0) as f64;
        let [age, size, fair_share, of_partition, of_qos] = WEIGHT_KEYS.map(weight);
        let age = if age + size + fair_share + of_partition + of_qos == 0.0 { AGE_ONLY_WEIGHT } else { age };
        let unit_and_most = |weight: f64, factors: BTreeSet<u64>, flags| {
            let highest = factors.last().copied().unwrap_or(1).max(1) as f64;
            let unit = if conf.global.mentions("PriorityFlags", flags) { weight } else { weight / highest };
            if factors.len() > 1 { (unit, unit * highest) } else { (0.0, 0.0) }
        };
        let factors = partitions.iter().map(|it| partition_factor(it.settings)).collect();
        let (per_partition, of_partition) =
            unit_and_most(of_partition, factors, "NO_NORMAL_ALL NO_NORMAL_PART");
        let factors = qos.iter().map(|it| it.settings.number("Priority").unwrap_or(0)).collect();
        let (per_qos, of_qos) = unit_and_most(of_qos, factors, "NO_NORMAL_ALL NO_NORMAL_QOS");
        let all = age + size + fair_share + of_partition + of_qos;
        let scale = (WEIGHT_MAX / all).min(1.0);
        Self {
            is_multifactor,
            age: age * scale,
            size: size * scale,
            fair_share: fair_share * scale,
            per_partition_factor: per_partition * scale,
            per_qos_priority: per_qos * scale,
        }
    }

    pub fn of_partition(&self, partition: &SlurmPartition<'_>) -> Option<u64> {
        let factor = partition_factor(partition.settings) as f64;
        Some((factor * self.per_partition_factor).round() as u64).filter(|it| *it > 0)
    }

    pub fn of_qos(&self, settings: &SettingList) -> Option<u64> {
        let priority = settings.get("Priority")?;
        let weighted = (priority.positive()? as f64 * self.per_qos_priority).round() as u64;
        if weighted == 0 {
            priority.needless();
        }
        Some(weighted).filter(|it| *it > 0)
    }

    pub fn priority_table(&self, conf: &SlurmConf<'_>) -> TomlTable {
        let global = &conf.global;
        let mut table = TomlTable::new("[priority]");
        if !self.is_multifactor {
            WEIGHT_KEYS.into_iter().for_each(|key| global.needless(key));
        }
        for (key, weight) in [("age", self.age), ("size", self.size), ("fair_share", self.fair_share)] {
            table.count(key, Some(weight.round() as u64));
        }
        if let Some(size) = global.get("PriorityWeightJobSize").filter(|_| self.size > 0.0) {
            size.lost("The weight is kept, but dc's size favours short jobs as well as wide ones; see dc-queues(7).");
        }
        table.time("age_max", global.time_s("PriorityMaxAge"));
        table.time(
            "half_life",
            global.get("PriorityDecayHalfLife").map(|it| it.time_s().unwrap_or(TIME_MAX_S)),
        );
        table.time("switch_wait_max", super::topology::switch_wait_max_s(conf).map(|seconds| seconds.max(1)));
        table
    }
}
