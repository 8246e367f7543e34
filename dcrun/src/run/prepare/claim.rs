//! Chooses where this job runs among the other dcruns of the host: reads their claims, prefers cores that are
//! not in use, and claims those that the job may use. All under one lock, so that two dcruns that start
//! together choose different cores.

use super::Surroundings;
use dc_host::claims::{Claim, Claims, NAME_BYTES_MAX, Neighbour, Says, crowd};
use dc_model::job::JobRecord;
use dc_model::resources::GPU;
use dc_model::wire::Gpu;
use dc_model::{CpuSet, Device, JobUuid, SubtaskId};
use dcsched_core::job::{JobSpec, gang_ranks};
use dcsched_core::place::Bind;
use dcsched_core::seats::{Seat, Seats, Work};
use std::cmp::Reverse;

#[derive(Debug)]
pub struct Claimed {
    /// This job's claim. An unbound job lists all CPUs of the node.
    pub says: Says,
    pub neighbours: Vec<Neighbour>,
    /// How many cores the job needs although others use them.
    pub shared_cores: usize,
    /// Lines for verbose output.
    pub details: Vec<String>,
    /// Held for the whole run. `None` is no error: the host may have no place for claims.
    _claim: Option<Claim>,
}

pub fn claim(spec: &mut JobSpec, record: &JobRecord, gpus: &[Gpu], at: &Surroundings) -> Claimed {
    settle(spec, record, gpus, at, true)
}

/// Chooses cores as [`claim`] would, without claiming them.
pub fn look(spec: &mut JobSpec, record: &JobRecord, gpus: &[Gpu], at: &Surroundings) -> Claimed {
    settle(spec, record, gpus, at, false)
}

fn settle(spec: &mut JobSpec, record: &JobRecord, gpus: &[Gpu], at: &Surroundings, keeps: bool) -> Claimed {
    let outer = at.var("DC_JOB_UUID").and_then(|uuid| JobUuid::parse(uuid.to_str()?));
    let mut claimed = Claimed {
        says: Says {
            pid: std::process::id(),
            job: record.uuid,
            name: record.name.chars().take(NAME_BYTES_MAX).collect(),
            within: outer.into_iter().collect(),
            cpus: CpuSet::new(),
            gpus: Vec::new(),
        },
        neighbours: Vec::new(),
        shared_cores: 0,
        details: Vec::new(),
        _claim: None,
    };
    let is_bound = *spec.bind() != Bind::None;
    let claims = match Claims::of_host() {
        Ok(claims) => claims,
        Err(error) => {
            claimed.details.push(format!("cannot see which CPUs other dcruns of this host use: {error}"));
            return claimed;
        }
    };
    let place = dc_sys::files::shown(claims.path());
    let turn = claims.turn();
    if !turn.is_had() {
        claimed.details.push(format!("{place} is locked by another process; continuing without the lock"));
    }
    match claims.look() {
        Ok(seen) => {
            claimed.neighbours = seen.neighbours;
            let foreign = seen.foreign.iter().take(3).map(|name| name.escape_debug().to_string());
            let foreign =
                foreign.map(|name| format!("{place}/{name} is not a valid CPU claim file; it is ignored"));
            claimed.details.extend(foreign);
        }
        Err(error) => claimed.details.push(format!("{place} cannot be read: {error}")),
    }
    // The outer job's claim also names its own enclosing jobs.
    if let Some(around) = claimed.neighbours.iter().find(|other| Some(other.says.job) == outer) {
        claimed.says.within.extend(&around.says.within);
    }
    claimed.choose_gpus(spec, gpus);
    claimed.choose(spec);
    // An unbound job claims no CPUs; inside of another job it is still recorded, for jobs inside of it to
    // find.
    if keeps && (is_bound || outer.is_some() || !claimed.says.gpus.is_empty()) {
        let cpus = if is_bound { claimed.says.cpus.clone() } else { CpuSet::new() };
        match claims.claim(&Says { cpus, ..claimed.says.clone() }) {
            Ok(claim) => claimed._claim = Some(claim),
            Err(error) => {
                claimed.details.push(format!("{place}: cannot record which CPUs this job uses: {error}"))
            }
        }
    }
    claimed
}

impl Claimed {
    /// Restricts the job to the GPUs that its ranks can use: free ones, and shared ones only if it could not run
    /// otherwise.
    fn choose_gpus(&mut self, spec: &mut JobSpec, gpus: &[Gpu]) {
        let Some(each) = spec.options.resources.get(GPU) else { return };
        let id = |gpu: &Device| &gpus[gpu.index as usize].id;
        let others = || self.neighbours.iter().filter(|other| !self.says.within.contains(&other.says.job));
        let users = |gpu: &Device| others().filter(|other| other.says.gpus.contains(id(gpu))).count();
        let mut own: Vec<Device> = spec.devices.extract_if(.., |device| device.kind == GPU).collect();
        own.retain(|gpu| spec.options.resources.wants(gpu));
        own.sort_by_key(users);
        let free = own.iter().filter(|gpu| users(gpu) == 0).count() as u32;
        let ranks = free.checked_div(each).unwrap_or(0).min(spec.options.ranks).max(if spec.is_gang() {
            spec.ranks_min()
        } else {
            1
        });
        own.truncate(ranks as usize * each as usize);
        if own.len() > free as usize {
            self.details.push("too few GPUs are free: some are shared with other dcruns".to_owned());
        }
        self.says.gpus = own.iter().map(id).cloned().collect();
        spec.devices.extend(own);
    }

    /// Marks the cores to avoid in the spec, and finds the CPUs that the job will use.
    fn choose(&mut self, spec: &mut JobSpec) {
        self.choose_cores(spec);
        if spec.is_gang() && gang_ranks(spec).is_none() {
            // Avoiding cores must not keep ranks from running at the same time.
            spec.crowd.clear();
        }
    }

    fn choose_cores(&mut self, spec: &mut JobSpec) {
        let users = crowd(&self.neighbours, &self.says, &spec.topology.cores);
        if users.iter().any(|count| *count > 0) {
            spec.crowd.clone_from(&users);
        }
        let (used, cpus) = used_cores(spec);
        let used_count = used.iter().filter(|is_used| **is_used).count();
        if *spec.bind() == Bind::None {
            // Unbound ranks run anywhere, so they disturb others only if too few cores are free.
            let free = users.iter().filter(|count| **count == 0).count();
            self.shared_cores = used_count.saturating_sub(free);
            self.says.cpus = spec.topology.cpus();
            return;
        }
        self.shared_cores =
            used.iter().zip(&users).filter(|(is_used, count)| **is_used && **count > 0).count();
        self.says.cpus = cpus;
        // Claimed cores are preferred to others, so that the claim stays true as ranks come and go.
        if used_count < used.len() {
            spec.crowd =
                users.iter().zip(&used).map(|(count, is_used)| count * 2 + u32::from(!is_used)).collect();
        }
    }
}

/// Which cores the job uses when its widest subtasks run at once, and the CPUs that these are bound to.
fn used_cores(spec: &JobSpec) -> (Vec<bool>, CpuSet) {
    let mut subtasks: Vec<SubtaskId> = (0..).map(SubtaskId).take(spec.needs.len()).collect();
    let need = |subtask: &SubtaskId| spec.needs[subtask.index()];
    subtasks.retain(|subtask| need(subtask).cells > 0);
    let lanes = spec.options.ranks as usize;
    if subtasks.len() > lanes && lanes > 0 {
        // The subtasks that together need the most cores.
        subtasks.select_nth_unstable_by_key(lanes - 1, |subtask| {
            Reverse((need(subtask).cores, need(subtask).cells))
        });
        subtasks.truncate(lanes);
    }
    subtasks.sort_unstable_by_key(|subtask| Reverse((need(subtask).cells, need(subtask).cores)));
    // Memory is left out: it may delay subtasks, but does not change their cores.
    let without_memory = spec.needs.iter().any(|need| need.mem_bytes > 0).then(|| {
        let mut spec = spec.clone();
        spec.needs.iter_mut().for_each(|need| need.mem_bytes = 0);
        spec
    });
    let spec = without_memory.as_ref().unwrap_or(spec);
    let needs = &spec.needs;
    let mut seats = Seats::new(spec);
    let work = Work { order: &subtasks, needs };
    let mut ready = seats.ready();
    let part = |seats: &Seats, place: u32| {
        let subtask = subtasks[place as usize];
        seats.class(subtask, needs[subtask.index()])
    };
    let places: Vec<u32> = (0..subtasks.len() as u32).collect();
    ready.fill(&places, |place| part(&seats, place));
    drop(places);
    let mut used = vec![false; spec.topology.cores.len()];
    let mut cpus = CpuSet::new();
    while let Some(first) = ready.first() {
        let seat = seats.try_seat(&ready, work);
        // A subtask that finds no room is left out.
        let place = seat.as_ref().map_or(first, |seat| seat.place);
        ready.remove(place, part(&seats, place));
        if let Some(Seat { placement, .. }) = seat {
            seats.cores_of(&placement).for_each(|core| used[core as usize] = true);
            cpus = cpus.or(&placement.cpus);
        }
        if used.iter().all(|is_used| *is_used) || !seats.any_free() {
            break;
        }
    }
    (used, cpus)
}

#[cfg(test)]
#[path = "claim_tests.rs"]
mod tests;
