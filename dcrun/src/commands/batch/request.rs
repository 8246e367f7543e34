//! Turns a script and its options into the job that dcbatch, sbatch or dccron submits.

use super::array::Tasks;
use super::layout::Layout;
use super::options::Options;
use super::script::Script;
use super::{per_gpu, record};
use crate::commands::{Failed, begin};
use dc_model::cluster::{Hold, NodeRow, Notes, Waits, Wants};
use dc_model::job::{InputFrom, JobRecord, OpenMode, RunInputs, Source};
use dc_model::pattern::Pattern;
use dc_model::tmpdir::KEEP;
use dc_sys::files::shown;
use jiff::Zoned;
use std::ffi::OsString;

pub struct Request {
    pub record: JobRecord,
    pub wants: Wants,
    pub layout: Layout,
    pub array: Option<Tasks>,
}

impl Request {
    pub fn new(
        script: &Script,
        args: &[OsString],
        options: &Options,
        nodes: &[NodeRow],
        mut from: record::From,
    ) -> Result<Self, Failed> {
        let (ticket, policy) =
            options.policy.read(options.queue.as_deref(), options.account.as_deref()).map_err(Failed::own)?;
        let waits = waits(options).map_err(Failed::own)?;
        let array = options.array.as_deref().map(Tasks::read).transpose().map_err(Failed::own)?;
        let (options, layout) = per_gpu::layout(options, nodes).map_err(Failed::own)?;
        forget_outer_job(&mut from.vars, &options);
        let keeps_tmpdir = exports_tmpdir(&from.vars, &options);
        let (mut record, mut inputs) = record::make(script, args, &options, &layout, array.as_ref(), &from)?;
        record.options.failure.warning = options.signal;
        record.options.node.open_mode = options.open_mode.or(options.is_slurm.then_some(OpenMode::Truncate));
        record.options.node.one_thread = options.wants_one_thread();
        for (name, value) in
            step_defaults(&options).into_iter().chain([(KEEP, keeps_tmpdir.then(|| "1".into()))])
        {
            let Some(value) = value else { continue };
            let name = format!("{name}=").into_bytes();
            record.env.retain(|var| !var.starts_with(&name));
            record.env.push([name, value.into_bytes()].concat());
        }
        if let Some(given) = options.input.as_deref().filter(|given| *given != "/dev/null") {
            let wrong = |error| Failed::own(format!("-i {}: {error}", shown(given)));
            Pattern::parse(given.as_bytes()).map_err(wrong)?;
            record.options.streams.stdin = InputFrom::File(given.into());
            let RunInputs { stdin, user, .. } = dc_client::run_inputs(&record, Source::File(given.into()));
            inputs = RunInputs { stdin, user, ..inputs };
        }
        let wants = Wants {
            detached: true,
            no_requeue: options.no_requeue,
            no_kill: options.no_kill == Some(true),
            ticket,
            policy,
            inputs: inputs.encode(),
            waits,
            notes: notes(script, &options),
            ..layout.request(array.as_ref())
        };
        Ok(Self { record, wants, layout, array })
    }
}

fn waits(options: &Options) -> Result<Waits, String> {
    let read = |given: &str| Waits::parse(given).map_err(|error| format!("-d {}: {error}", shown(given)));
    let begin = options.begin.as_deref().map(|given| begin::parse(given, &Zoned::now()));
    Ok(Waits {
        begin_ns: begin.transpose()?,
        held: if options.hold { Hold::ByUser } else { Hold::No },
        stays: options.kill_on_invalid_dep.as_deref() == Some("no"),
        ..options.dependency.as_deref().map(read).transpose()?.unwrap_or_default()
    })
}

fn notes(script: &Script, options: &Options) -> Option<Box<Notes>> {
    let notes = Notes {
        comment: options.comment.clone().unwrap_or_default(),
        wckey: options.wckey.clone().unwrap_or_default(),
        command: script.path.clone(),
        mail_user: options.mail_user.clone().unwrap_or_default(),
        mail_on: options.mail_type.unwrap_or_default(),
    };
    (notes != Notes::default()).then(|| Box::new(notes))
}

/// Returns the variables through which srun inherits the script's options.
fn step_defaults(options: &Options) -> [(&'static str, Option<String>); 10] {
    let megabytes = |given: &String| Some((dc_model::size::parse(given).ok()? >> 20).to_string());
    [
        (dc_model::slurm::NO_KILL, options.no_kill.filter(|is_on| *is_on).map(|_| "1".to_owned())),
        ("SLURM_HINT", options.hint.clone()),
        ("SLURM_THREADS_PER_CORE", options.threads_per_core.clone()),
        ("SLURM_NTASKS_PER_CORE", options.ntasks_per_core.clone()),
        ("SLURM_DISTRIBUTION", options.distribution.clone()),
        ("SLURM_GPU_BIND", options.gpu_bind.clone()),
        ("SLURM_NTASKS_PER_GPU", options.ntasks_per_gpu.map(|count| count.to_string())),
        ("SLURM_CPUS_PER_GPU", options.cpus_per_gpu.map(|count| count.to_string())),
        ("SLURM_MEM_PER_GPU", options.mem_per_gpu.as_ref().and_then(megabytes)),
        ("SLURM_OPEN_MODE", options.open_mode.map(|mode| mode.word()[..1].to_owned())),
    ]
}

/// Whether `--export` sets TMPDIR. sbatch has already applied that option, and left it in `SLURM_EXPORT_ENV`.
fn exports_tmpdir(vars: &[(OsString, OsString)], options: &Options) -> bool {
    let applied =
        vars.iter().find(|(name, _)| name == "SLURM_EXPORT_ENV").and_then(|(_, list)| list.to_str());
    options
        .export
        .as_deref()
        .or(applied)
        .is_some_and(|list| list.split(',').any(|item| item.starts_with("TMPDIR=")))
}

/// Removes the variables that describe the job from which this one is submitted.
fn forget_outer_job(vars: &mut Vec<(OsString, OsString)>, options: &Options) {
    if vars.iter().any(|(name, _)| name == "DC_JOB_ID") {
        let outer = step_defaults(options).map(|(name, _)| name);
        vars.retain(|(name, _)| !outer.iter().chain(&["SLURM_RESTART_COUNT"]).any(|outer| name == outer));
    }
}
