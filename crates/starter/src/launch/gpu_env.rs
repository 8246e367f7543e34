//! The variables by which a rank selects its GPUs. A runtime counts only the cards that it can open, so numbers depend
//! on how the rank is confined.

use super::env::env_var_value;
use dc_host::cgroup::ranks::RankCgroup;
use dc_host::devices::{GPU_SELECTOR_VARIABLES, INTEL_SELECTOR_VARIABLE, gpu_selector_variable};
use dc_model::args::{encode_variable_entry, variable_value};
use dc_model::node::gres::{GPU_NUMBERS_REQUEST, gpu_indices};
use dc_model::node::tmpdir::env_value;
use dc_model::wire::{AttemptLaunch, StarterHello, StarterHost};
use std::ffi::CString;
use std::path::Path;

/// In a launch, the GPUs to which dc-exec has confined the rank. Ranks do not get it.
pub const ALLOWED_GPUS_VARIABLE: &str = "DC_ALLOWED_GPUS";
const ORDER_VARIABLE: &str = "CUDA_DEVICE_ORDER";
/// The devices through which programs reach NVIDIA's and AMD's drivers.
const DRIVER_DEVICES: [&str; 2] = ["/dev/nvidiactl", "/dev/kfd"];

/// `None`: the GPUs that the rank can open may change while it runs.
pub fn allowed_gpus_entry(gpus: Option<&[u32]>) -> Vec<u8> {
    encode_variable_entry(ALLOWED_GPUS_VARIABLE, &join(gpus.unwrap_or_default()))
}

/// Whether a rank was given GPUs, or can use those of a host that does not hide them.
pub fn may_use_gpus(hello: &StarterHello, launch: &AttemptLaunch) -> bool {
    if !gpu_indices(&launch.resources.devices).is_empty() {
        return true;
    }
    if hello.host.hides_gpus {
        return false;
    }
    let selects_some = |name: &&str| !env_value(&hello.env, name).unwrap_or_default().is_empty();
    !hello.host.gpus.is_empty()
        || GPU_SELECTOR_VARIABLES.iter().any(selects_some)
        || DRIVER_DEVICES.iter().any(|device| Path::new(device).exists())
}

fn join(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|it| it.to_string()).collect::<Vec<_>>().join(",")
}

#[derive(Debug)]
pub struct GpuEnvironment {
    pub host: StarterHost,
    /// Whether the job expects Slurm's variables.
    is_of_slurm: bool,
    /// The user's own variables of any runtime. Passed to ranks for which dc selects nothing.
    user_vars: Vec<CString>,
}

impl GpuEnvironment {
    /// Takes the user's selection out of the variables of all ranks.
    pub fn new(hello: &StarterHello, shared: &mut Vec<CString>) -> Self {
        let (name, value) = GPU_NUMBERS_REQUEST;
        let is_of_slurm = hello.options.mpi.is_step()
            || hello.host.is_script && shared.iter().any(|var| env_var_value(var, name) == Some(value));
        let selects = |var: &mut CString| {
            (hello.host.hides_gpus || !hello.host.gpus.is_empty())
                && GPU_SELECTOR_VARIABLES
                    .iter()
                    .chain([&ORDER_VARIABLE])
                    .any(|it| env_var_value(var, it).is_some())
        };
        Self { host: hello.host.clone(), is_of_slurm, user_vars: shared.extract_if(.., selects).collect() }
    }

    /// The variables of a process that runs in `group`.
    pub fn vars(&self, launch: &AttemptLaunch, group: Option<&RankCgroup>) -> Vec<CString> {
        let host = &self.host;
        let mut own = gpu_indices(&launch.resources.devices);
        own.retain(|index| matches!(host.gpus.get(*index as usize), Some(gpu) if !gpu.id.is_empty()));
        if own.is_empty() && !host.hides_gpus {
            return self.user_vars.clone();
        }
        let allowed = match variable_value(&launch.args, ALLOWED_GPUS_VARIABLE) {
            _ if matches!(group, Some(group) if group.denies_devices) => own.clone(),
            // Without its own group a task of an array is outside the one that dc-exec has made.
            Some(_) if group.is_none() && host.is_script => Vec::new(),
            Some(list) => list.split(',').filter_map(|it| it.parse().ok()).collect(),
            None => (0..host.gpus.len() as u32).collect(),
        };
        let vars = self.selection(&own, &allowed).into_iter();
        vars.filter_map(|(name, value)| CString::new(format!("{name}={value}")).ok()).collect()
    }

    fn selection(&self, own: &[u32], allowed: &[u32]) -> Vec<(&'static str, String)> {
        let host = &self.host;
        let gpus = || own.iter().map(|index| &host.gpus[*index as usize]);
        let of_user = |name| self.user_vars.iter().find_map(|var| env_var_value(var, name));
        let lacks_uuid = gpus().any(|gpu| gpu.is_known_by_number());
        let wants_numbers = lacks_uuid || self.is_of_slurm && !host.prefers_gpu_uuids && !own.is_empty();
        let numbers = if wants_numbers { self.numbers(own, allowed) } else { None };
        let list = match numbers.as_ref() {
            Some(numbers) => join(numbers),
            None => join(gpus().map(|gpu| &gpu.id)),
        };
        let mut vars = vec![(gpu_selector_variable(host.are_gpus_amd), list.clone())];
        // CUDA's own order is by speed.
        let order = if numbers.is_some() && !host.are_gpus_amd { Some("PCI_BUS_ID") } else { None };
        vars.extend(order.or(of_user(ORDER_VARIABLE)).map(|it| (ORDER_VARIABLE, it.to_owned())));
        if self.is_of_slurm && (numbers.is_some() || lacks_uuid) {
            // AMD's runtime applies these on top of its own variable.
            let list = if host.are_gpus_amd { join(0..own.len()) } else { list.clone() };
            vars.extend(
                [gpu_selector_variable(!host.are_gpus_amd), "GPU_DEVICE_ORDINAL"]
                    .map(|it| (it, list.clone())),
            );
        }
        if !own.is_empty() && !host.are_gpus_amd {
            // Intel's cards are known by number only.
            let outer = of_user(INTEL_SELECTOR_VARIABLE).map(|mask| mask.split(',').collect::<Vec<_>>());
            let outer = outer.filter(|all| all.len() == host.gpus.len());
            let mask = outer.map(|all| join(own.iter().map(|index| all[*index as usize])));
            match mask {
                Some(mask) => vars.push((INTEL_SELECTOR_VARIABLE, mask)),
                None if lacks_uuid => vars.push((INTEL_SELECTOR_VARIABLE, list)),
                None => {}
            }
        }
        vars
    }

    /// The numbers of `own` for a process that can open `allowed`; `None` if they are not certain.
    fn numbers(&self, own: &[u32], allowed: &[u32]) -> Option<Vec<u32>> {
        let number = |index: u32| self.host.gpu_details.get(index as usize)?.number;
        let all = || (0..).zip(&self.host.gpus);
        if all().any(|(index, gpu)| allowed.contains(&index) && gpu.id.starts_with("MIG-")) {
            return None;
        }
        let denied =
            all().filter(|(index, _)| !allowed.contains(index)).filter_map(|(index, _)| number(index));
        let denied: std::collections::BTreeSet<u32> = denied.collect();
        let among_allowed = |index: &u32| {
            let number = number(*index).filter(|_| allowed.contains(index))?;
            Some(number - denied.range(..number).count() as u32)
        };
        own.iter().map(among_allowed).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::wire::{HostGpu, HostGpuDetails};

    #[test]
    fn numbers_count_the_cards_that_can_be_opened() {
        let cards = [("GPU-b", 2), ("GPU-c", 3), ("MIG-x", 1), ("MIG-y", 1), ("GPU-a", 0)];
        let host = StarterHost {
            gpus: cards.map(|it| HostGpu { id: it.0.into(), device_number: None }).into(),
            gpu_details: cards
                .map(|it| HostGpuDetails { number: Some(it.1), capabilities: Vec::new() })
                .into(),
            ..StarterHost::default()
        };
        let mut env = GpuEnvironment { host, is_of_slurm: true, user_vars: Vec::new() };
        let rows: [(&[u32], &[u32], &str); 5] = [
            (&[1], &[1], "0"),
            (&[0, 1], &[0, 1, 4], "1,2"),
            (&[3], &[3], "MIG-y"),
            (&[1], &[1, 2], "GPU-c"),
            (&[1], &[], "GPU-c"),
        ];
        for (own, allowed, wanted) in rows {
            assert_eq!(env.selection(own, allowed)[0].1, wanted, "{own:?} of {allowed:?}");
        }
        env.host.are_gpus_amd = true;
        let wanted =
            [("ROCR_VISIBLE_DEVICES", "1"), ("CUDA_VISIBLE_DEVICES", "0"), ("GPU_DEVICE_ORDINAL", "0")];
        assert_eq!(env.selection(&[1], &[0, 1]), wanted.map(|(name, value)| (name, value.to_owned())));
    }
}
