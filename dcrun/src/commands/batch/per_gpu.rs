//! Options that count tasks, cores and memory per GPU.

use super::layout::BatchLayout;
use super::options::BatchOptions;
use dc_model::cluster::NodeRow;
use dc_model::node::gres::GPU_KIND;
use dc_model::syntax::size;

/// Turns `--ntasks-per-gpu`, `--cpus-per-gpu` and `--mem-per-gpu` into `-n`, `-c` and `--mem`, and returns the new
/// options with their layout. The error is a one-line message.
pub fn resolve_per_gpu_options(
    options: &BatchOptions,
    nodes: &[NodeRow],
) -> Result<(BatchOptions, BatchLayout), String> {
    let mut options = options.clone();
    let mut layout = BatchLayout::from_options(&options, nodes)?;
    let on_node = |layout: &BatchLayout, option: &str| {
        let gpus = layout.allocation.resources.get(GPU_KIND).map(u64::from);
        gpus.ok_or_else(|| format!("{option} needs GPUs: add --gpus or --gres"))
    };
    if let Some(each) = options.ntasks_per_gpu {
        match (on_node(&layout, "--ntasks-per-gpu"), &options.ntasks) {
            (Ok(_), Some(_)) => {}
            (Ok(gpus), None) => {
                // The layout rounds `--gpus` up to equally many on each node.
                let asked = options.gpus.as_ref().and_then(|given| given.rsplit(':').next()?.parse().ok());
                let all = asked.unwrap_or(gpus * u64::from(layout.allocation.nodes.nodes_min));
                options.ntasks = Some(all.saturating_mul(each.into()).to_string());
            }
            (Err(_), Some(_)) => options.gpus = Some(layout.tasks.div_ceil(each).to_string()),
            (Err(why), None) => return Err(why),
        }
        layout = BatchLayout::from_options(&options, nodes)?;
    }
    if let Some(each) = options.cpus_per_gpu {
        if options.cpus_per_task.is_some() {
            return Err("--cpus-per-gpu and --cpus-per-task exclude each other".to_owned());
        }
        let tasks = layout.tasks.div_ceil(layout.allocation.nodes.nodes_min);
        let cores = on_node(&layout, "--cpus-per-gpu")? * u64::from(each);
        options.cpus_per_task = Some(cores.div_ceil(tasks.into()).to_string());
        layout = BatchLayout::from_options(&options, nodes)?;
    }
    if let Some(given) = &options.mem_per_gpu {
        let each =
            size::parse(given).map_err(|error| format!("--mem-per-gpu {}: {error}", given.escape_debug()))?;
        options.mem = Some(size::format_size(each.saturating_mul(on_node(&layout, "--mem-per-gpu")?)));
        layout = BatchLayout::from_options(&options, nodes)?;
    }
    Ok((options, layout))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the numbers of nodes and tasks, and the cores, GPUs and GiB per node.
    fn counts(line: &str) -> Result<[u64; 5], String> {
        let resources = dc_model::GresCounts::parse("gpu:4").unwrap();
        let node = NodeRow { cores: 32, memory_bytes: 256 << 30, resources, ..NodeRow::default() };
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let (_, it) = resolve_per_gpu_options(&super::super::options::parse(&words)?, &[node.clone(), node])?;
        let gpus = it.allocation.resources.get(GPU_KIND).unwrap_or(0);
        let [nodes, tasks, cores, gpus] =
            [it.allocation.nodes.nodes_min, it.tasks, it.allocation.cores, gpus].map(u64::from);
        Ok([nodes, tasks, cores, gpus, it.mem_bytes >> 30])
    }

    #[test]
    fn per_gpu_options_scale_with_gpu_count() {
        for (line, wanted) in [
            ("-G 2 --mem-per-gpu 4G", [1, 1, 1, 2, 8]),
            ("--mem 1G -N 2 --gres gpu:3 --mem-per-gpu 2G", [2, 2, 1, 3, 6]),
            ("-G 2 --mem-per-gpu 4G --mem 1G", [1, 1, 1, 2, 1]),
            ("-G 3 --ntasks-per-gpu 2 --cpus-per-gpu 4", [1, 6, 12, 3, 0]),
            ("-N 2 --gpus-per-node 2 --ntasks-per-gpu 1", [2, 4, 2, 2, 0]),
            ("-n 5 --ntasks-per-gpu 2", [1, 5, 5, 3, 0]),
        ] {
            assert_eq!(counts(line), Ok(wanted), "{line}");
        }
        for line in ["--mem-per-gpu 1G", "--ntasks-per-gpu 2", "--cpus-per-gpu 2"] {
            assert!(counts(line).unwrap_err().contains("needs GPUs"), "{line}");
        }
    }
}
