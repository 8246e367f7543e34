//! Chooses where this job runs among the other dcruns of the host: reads their claims, prefers cores that are
//! not in use, and claims those that the job may use. All under one lock, so that two dcruns that start
//! together choose different cores.

use crate::process_env::ProcessEnv;
use dc_host::claims::{
    CLAIM_JOB_NAME_BYTES_MAX, CpuClaimContent, CpuClaimDir, CpuClaimGuard, NeighbourClaim, core_contention,
};
use dc_job::core_pool::CpuBind;
use dc_job::job::{JobSpec, fitting_gang_ranks};
use dc_job::slots::{OrderedSubtasks, SlotAllocator, SlotAssignment};
use dc_model::job::JobRecord;
use dc_model::node::gres::GPU_KIND;
use dc_model::wire::HostGpu;
use dc_model::{CpuSet, GresDevice, JobUuid, SubtaskId};
use std::borrow::Cow;
use std::cmp::Reverse;

#[derive(Debug)]
pub(crate) struct HostClaim {
    /// The CPUs and GPUs that this job claims on the host. An unbound job lists all CPUs of the node.
    pub own_claim: CpuClaimContent,
    pub neighbours: Vec<NeighbourClaim>,
    /// How many cores the job needs although other dcruns use them.
    pub shared_cores: usize,
    /// Lines for verbose output.
    pub verbose_lines: Vec<String>,
    /// Keeps this job's CPU claim published for the whole run. `None` is not an error: the host may have no directory
    /// for claims.
    _claim: Option<CpuClaimGuard>,
}

pub(crate) fn claim(spec: &mut JobSpec, record: &JobRecord, gpus: &[HostGpu], at: &ProcessEnv) -> HostClaim {
    choose_resources(spec, record, gpus, at, true)
}

/// Chooses cores as [`claim`] would, without publishing a claim that other dcruns see.
pub(crate) fn preview_claim(
    spec: &mut JobSpec,
    record: &JobRecord,
    gpus: &[HostGpu],
    at: &ProcessEnv,
) -> HostClaim {
    choose_resources(spec, record, gpus, at, false)
}

fn choose_resources(
    spec: &mut JobSpec,
    record: &JobRecord,
    gpus: &[HostGpu],
    at: &ProcessEnv,
    writes_claim: bool,
) -> HostClaim {
    let outer = at.var("DC_JOB_UUID").and_then(|uuid| JobUuid::parse(uuid.to_str()?));
    let mut claimed = HostClaim {
        own_claim: CpuClaimContent {
            pid: std::process::id(),
            job: record.uuid,
            name: record.name.chars().take(CLAIM_JOB_NAME_BYTES_MAX).collect(),
            enclosing_jobs: outer.into_iter().collect(),
            cpus: CpuSet::new(),
            gpus: Vec::new(),
        },
        neighbours: Vec::new(),
        shared_cores: 0,
        verbose_lines: Vec::new(),
        _claim: None,
    };
    let is_bound = *spec.bind() != CpuBind::None;
    let claims = match CpuClaimDir::open_for_host() {
        Ok(claims) => claims,
        Err(error) => {
            claimed
                .verbose_lines
                .push(format!("cannot see which CPUs other dcruns of this host use: {error}"));
            return claimed;
        }
    };
    let place = dc_sys::files::escaped(claims.path());
    let turn = claims.lock();
    if !turn.is_held() {
        claimed
            .verbose_lines
            .push(format!("{place} is locked by another process; continuing without the lock"));
    }
    match claims.scan() {
        Ok(seen) => {
            claimed.neighbours = seen.neighbours;
            let foreign = seen.invalid_files.iter().take(3).map(|name| name.escape_debug().to_string());
            let foreign =
                foreign.map(|name| format!("{place}/{name} is not a valid CPU claim file; it is ignored"));
            claimed.verbose_lines.extend(foreign);
        }
        Err(error) => claimed.verbose_lines.push(format!("{place} cannot be read: {error}")),
    }
    // The outer job's claim also names its own enclosing jobs.
    if let Some(around) = claimed.neighbours.iter().find(|other| Some(other.content.job) == outer) {
        claimed.own_claim.enclosing_jobs.extend(&around.content.enclosing_jobs);
    }
    claimed.choose_gpus(spec, gpus);
    claimed.choose_cpus(spec);
    // An unbound job claims no CPUs; inside of another job it is still recorded, for jobs inside of it to
    // find.
    if writes_claim && (is_bound || outer.is_some() || !claimed.own_claim.gpus.is_empty()) {
        let cpus = if is_bound { claimed.own_claim.cpus.clone() } else { CpuSet::new() };
        match claims.publish(&CpuClaimContent { cpus, ..claimed.own_claim.clone() }) {
            Ok(claim) => claimed._claim = Some(claim),
            Err(error) => claimed
                .verbose_lines
                .push(format!("{place}: cannot record which CPUs this job uses: {error}")),
        }
    }
    claimed
}

impl HostClaim {
    /// Restricts the job to the GPUs that its ranks can use: free ones, and shared ones only if it could not run
    /// otherwise.
    fn choose_gpus(&mut self, spec: &mut JobSpec, gpus: &[HostGpu]) {
        let Some(each) = spec.options.resources.get(GPU_KIND) else { return };
        let id = |gpu: &GresDevice| &gpus[gpu.index as usize].id;
        let others = || {
            self.neighbours.iter().filter(|other| !self.own_claim.enclosing_jobs.contains(&other.content.job))
        };
        let users = |gpu: &GresDevice| others().filter(|other| other.content.gpus.contains(id(gpu))).count();
        let mut own: Vec<GresDevice> =
            spec.devices.extract_if(.., |device| device.kind == GPU_KIND).collect();
        own.retain(|gpu| spec.options.resources.accepts_device(gpu));
        own.sort_by_key(users);
        let free = own.iter().filter(|gpu| users(gpu) == 0).count() as u32;
        let ranks = free.checked_div(each).unwrap_or(0).min(spec.options.ranks).max(if spec.is_gang() {
            spec.ranks_min()
        } else {
            1
        });
        own.truncate(ranks as usize * each as usize);
        if own.len() > free as usize {
            self.verbose_lines.push("too few GPUs are free: some are shared with other dcruns; ask for fewer with --gpus, or wait for those".to_owned());
        }
        self.own_claim.gpus = own.iter().map(id).cloned().collect();
        spec.devices.extend(own);
    }

    /// Marks in the job's spec the cores that other dcruns use, so that they are avoided, and finds the CPUs that the
    /// job will use.
    fn choose_cpus(&mut self, spec: &mut JobSpec) {
        self.choose_cores(spec);
        if spec.is_gang() && fitting_gang_ranks(spec).is_none() {
            // Avoiding cores must not keep ranks from running at the same time.
            spec.core_contention.clear();
        }
    }

    fn choose_cores(&mut self, spec: &mut JobSpec) {
        let users = core_contention(&self.neighbours, &self.own_claim, &spec.topology.cores);
        if users.iter().any(|count| *count > 0) {
            spec.core_contention.clone_from(&users);
        }
        let (used, cpus) = used_cores(spec);
        let used_count = used.iter().filter(|is_used| **is_used).count();
        if *spec.bind() == CpuBind::None {
            // Unbound ranks run anywhere, so they disturb others only if too few cores are free.
            let free = users.iter().filter(|count| **count == 0).count();
            self.shared_cores = used_count.saturating_sub(free);
            self.own_claim.cpus = spec.topology.cpus();
            return;
        }
        self.shared_cores =
            used.iter().zip(&users).filter(|(is_used, count)| **is_used && **count > 0).count();
        self.own_claim.cpus = cpus;
        // Claimed cores are preferred to others, so that the claim stays true as ranks come and go.
        if used_count < used.len() {
            spec.core_contention =
                users.iter().zip(&used).map(|(count, is_used)| count * 2 + u32::from(!is_used)).collect();
        }
    }
}

/// Which cores the job uses when its widest subtasks run at once, and the CPUs that these are bound to.
fn used_cores(spec: &JobSpec) -> (Vec<bool>, CpuSet) {
    let mut subtasks: Vec<SubtaskId> = (0..).map(SubtaskId).take(spec.needs.len()).collect();
    let need = |subtask: &SubtaskId| spec.needs[subtask.index()];
    subtasks.retain(|subtask| need(subtask).cells > 0);
    let ranks = spec.options.ranks as usize;
    if subtasks.len() > ranks && ranks > 0 {
        // The subtasks that together need the most cores.
        subtasks.select_nth_unstable_by_key(ranks - 1, |subtask| {
            Reverse((need(subtask).cores, need(subtask).cells))
        });
        subtasks.truncate(ranks);
    }
    subtasks.sort_unstable_by_key(|subtask| Reverse((need(subtask).cells, need(subtask).cores)));
    // Memory is left out: it may delay subtasks, but does not change their cores.
    let mut spec = Cow::Borrowed(spec);
    if spec.needs.iter().any(|need| need.mem_bytes > 0) {
        spec.to_mut().needs.iter_mut().for_each(|need| need.mem_bytes = 0);
    }
    let spec = &*spec;
    let needs = &spec.needs;
    let mut allocator = SlotAllocator::new(spec);
    let work = OrderedSubtasks { order: &subtasks, needs };
    let mut ready = allocator.new_ready_queue();
    let part = |allocator: &SlotAllocator, place: u32| {
        let subtask = subtasks[place as usize];
        allocator.resource_class(subtask, needs[subtask.index()])
    };
    let places: Vec<u32> = (0..subtasks.len() as u32).collect();
    ready.fill(&places, |place| part(&allocator, place));
    drop(places);
    let mut used = vec![false; spec.topology.cores.len()];
    let mut cpus = CpuSet::new();
    while let Some(first) = ready.first() {
        let slot = allocator.try_assign_next(&ready, work);
        // A subtask that finds no room is left out.
        let place = match &slot {
            Some(slot) => slot.position,
            None => first,
        };
        ready.remove(place, part(&allocator, place));
        if let Some(SlotAssignment { placement, .. }) = slot {
            allocator.cores_of(&placement).for_each(|core| used[core as usize] = true);
            cpus = cpus.union(&placement.cpus);
        }
        if used.iter().all(|is_used| *is_used) || !allocator.has_free_slot() {
            break;
        }
    }
    (used, cpus)
}

#[cfg(test)]
#[path = "claim_tests.rs"]
mod tests;
