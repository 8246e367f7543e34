//! Tests of how command lines are validated into requests.

use super::run_options::parse_grace;
use super::*;
use clap::CommandFactory;
use dc_domain::{CellInterpretation, DomainSelection};
use dc_model::job::MergeKind;
use dc_model::{CpuBind, RankDistribution};
use std::time::Duration;

fn check(line: &str) -> Result<DcrunRequest, RequestError> {
    let words = std::iter::once("dcrun").chain(line.split_whitespace());
    let cli = DcrunArgs::parse_args(DcrunArgs::command(), words.map(OsString::from).collect()).unwrap();
    option_table::check_command_line(&cli)?;
    DcrunRequest::from_args(cli, None, None)
}

#[track_caller]
fn assert_refused(line: &str, start: &str) {
    let message = check(line).unwrap_err().to_string();
    assert!(message.starts_with(start), "{line}: {message}");
}

fn job(line: &str) -> NewJobRequest {
    match check(line).unwrap().task {
        DcrunTask::Run { job, .. } | DcrunTask::Plan { job, .. } => job,
        other => panic!("no job: {other:?}"),
    }
}

#[test]
fn omitted_options_have_defaults() {
    let job = job("ls -l");
    assert_eq!((job.ranks, job.options.cores, job.options.failure.restarts), (None, 1, 3));
    assert_eq!(job.kernel, ["ls", "-l"]);
    assert_eq!(job.work, SubtaskSource::Plain);
    let run_options = check("ls").unwrap().run_options;
    assert_eq!(run_options.verbosity, Verbosity::Normal);
    assert_eq!(run_options.grace(), Duration::from_secs(30));
    assert_eq!(run_options.time_limit, None);
    assert_eq!(check("-t 0 ls").unwrap().run_options.time_limit, None, "as in Slurm");
}

#[test]
fn counts_must_be_positive_integers() {
    assert_eq!(job("-n 7 -c 2 --restarts 0 k").ranks, Some(7));
    let elastic = job("-n 32-64 k");
    assert_eq!((elastic.options.ranks_min, elastic.ranks), (Some(32), Some(64)));
    for bad in ["4-2", "0-4", "2-", "2-4-6", "2-x"] {
        assert!(matches!(check(&format!("-n {bad} k")), Err(RequestError::RankRange { .. })), "{bad}");
    }
    assert_eq!(check("-n 0 k"), Err(RequestError::ZeroRanks));
    assert_eq!(check("-c 0 k"), Err(RequestError::ZeroCores));
    assert_eq!(check("--domain d --split 0 k"), Err(RequestError::ZeroBlocks));
    for bad in ["-n x k", "-n -1 k", "-n 1.5 k", "-n 99999999999999999999999 k", "-n +1 k", "-c 16777217 k"] {
        assert!(matches!(check(bad), Err(RequestError::InvalidCount { .. })), "{bad}");
    }
    assert!(matches!(check("--restarts -1 k"), Err(RequestError::InvalidRestarts { .. })));
}

#[test]
fn domain_split_and_merge_options_are_parsed() {
    let domain = |meaning, split| SubtaskSource::Domain {
        file: "d".into(),
        meaning,
        selection: DomainSelection::default(),
        split,
    };
    assert_eq!(job("--domain d --split 9 k").work, domain(CellInterpretation::Auto, DomainSplit::Blocks(9)));
    assert_eq!(
        job("--domain mask:d --split auto k").work,
        domain(CellInterpretation::Mask, DomainSplit::Auto)
    );
    let tiles = DomainSplit::Tiles { width: 30, height: 20 };
    assert_eq!(job("--domain weights:d --split 30x20 k").work, domain(CellInterpretation::Weights, tiles));
    for bad in ["0x5", "5x0", "5x", "x5", "5x5x5", "5x-1", "5X5", "2147483648x1"] {
        let bad = format!("--domain d --split {bad} k");
        assert!(check(&bad).is_err(), "{bad}");
    }
    assert_eq!(check("--domain mask: k"), Err(RequestError::NoDomainFile { prefix: "mask:" }));
    let merge = job("--domain d --merge grid:a:b.npy --fill -1.5 k").options.merges;
    assert_eq!(merge, [MergeTarget::new(MergeKind::Grid, "a:b.npy")]);
    let several = job("--domain d --merge grid:a.raw --merge grid:a.pgm --merge exec:sort/ k").options.merges;
    let kinds: Vec<_> = several.iter().map(|merge| merge.kind).collect();
    assert_eq!(kinds, [MergeKind::GridRaw, MergeKind::GridPgm, MergeKind::Exec]);
    assert_eq!(
        check("--merge concat:x --merge exec:x --merge concat:x k"),
        Err(RequestError::MergeTwice { file: "x".into() })
    );
    assert_eq!(check("--merge grid:x k"), Err(RequestError::GridWithoutDomain));
    assert_eq!(job("--merge concat:- k").options.merges[0].path, std::path::Path::new("/dev/stdout"));
    assert!(matches!(check("--domain d --merge grid:x.grib k"), Err(RequestError::MergeFormat { .. })));
    let named = |given: &str| job(&format!("--domain d --merge grid:{given} k")).options.merges.remove(0);
    let netcdf = |path: &str| MergeTarget::new(MergeKind::GridNetCdf, path);
    assert_eq!(named("a:x.NC"), netcdf("a:x.NC"));
    assert_eq!(named("a:x.nc:sst"), MergeTarget { variable: Some("sst".to_owned()), ..netcdf("a:x.nc") });
    assert_eq!(named("x.nc:b.npy"), MergeTarget::new(MergeKind::Grid, "x.nc:b.npy"));
    let merges = job("--merge table:- --merge sum:a --merge mean:b.npy --merge min:c.raw --merge max:d k")
        .options
        .merges;
    let kinds: Vec<_> = merges.iter().map(|merge| merge.kind).collect();
    assert_eq!(kinds, [MergeKind::Table, MergeKind::Sum, MergeKind::Mean, MergeKind::Min, MergeKind::Max]);
    for (bad, formats) in [("table:x.xlsx", ".csv or .tsv"), ("sum:x.nc", ".npy"), ("max:x.pgm", ".raw")] {
        let error = check(&format!("--merge {bad} k")).unwrap_err().to_string();
        assert!(error.contains(bad) && error.contains(formats), "{error}");
    }
    assert_eq!(check("--partial k"), Err(RequestError::PartialWithoutMerge));
    assert!(job("--partial --merge concat:x k").options.failure.keep_going);
    assert_refused("--fill 1 k", "--fill needs --domain");
    assert_eq!(check("--domain d --merge concat:x --fill 1 k"), Err(RequestError::FillWithoutGrid));
    assert!(matches!(check("--domain d --fill x k"), Err(RequestError::Fill { .. })));
    for bad in
        ["--merge x k", "--merge add:x k", "--merge concat: k", "--merge concat:d/ k", "--merge exec: k"]
    {
        assert!(matches!(check(bad), Err(RequestError::MergeKind { .. })), "{bad}");
    }
}

#[test]
fn a_plan_needs_no_kernel_and_a_run_does() {
    assert_eq!(check("-n 3"), Err(RequestError::NoKernel));
    assert!(job("--plan -n 3").kernel.is_empty());
    assert_refused("--plan --keep", "--keep does not work with --plan");
}

#[test]
fn resume_rejects_options_fixed_at_start() {
    let request = check("--resume d -t 5 -q -l --json --fill 0 --force --keep").unwrap();
    assert_eq!(
        request.task,
        DcrunTask::ResumeNamed { word: "d".into(), force: true, merges: vec![], detach: false }
    );
    assert_eq!(request.run_options.time_limit, Some(Duration::from_secs(300)));
    assert_refused("--resume d k", "a program does not work with --resume");
    assert_refused("--resume d --plan", "--plan does not work with --resume");
    assert_eq!(check("--resume d -n 4").unwrap().run_options.resumed_ranks, Some((None, 4)));
    assert_refused("--resume d --bind none", "--bind does not work with --resume");
}

#[test]
fn report_rejects_run_options() {
    assert_eq!(check("--report d --json -v").unwrap().task, DcrunTask::Report { spool: Some("d".into()) });
    assert_eq!(check("--report --json").unwrap().task, DcrunTask::Report { spool: None });
    assert_eq!(check("--list -v").unwrap().task, DcrunTask::List);
    for (other, name) in
        [("k", "a program"), ("--resume d", "--resume"), ("--plan", "--plan"), ("-n 4", "-n")]
    {
        assert_refused(&format!("--report d {other}"), &format!("{name} does not work with --report"));
    }
}

#[test]
fn placement_options_follow_slurm_syntax() {
    use dc_model::CpuSet;
    let plain = job("k");
    assert_eq!((plain.options.bind, plain.options.bind_verbose), (None, false));
    assert_eq!(
        (plain.options.distribution, plain.memory),
        (RankDistribution::Cost, SubtaskMemory::PerSubtask(0))
    );
    let said = job("--cpu-bind=verbose,map_cpu:2,0 -m block:cyclic --mem 4G k");
    let entries = vec![CpuSet::from_iter([2]), CpuSet::from_iter([0])];
    assert_eq!((said.options.bind, said.options.bind_verbose), (Some(CpuBind::Fixed(entries)), true));
    assert_eq!(
        (said.options.distribution, said.memory),
        (RankDistribution::Cyclic, SubtaskMemory::PerSubtask(4 << 30))
    );
    assert_eq!(job("--mem-per-cpu 512 k").memory.bytes_for(3), Some(1536 << 20));
    assert_eq!(job("--mem-per-cpu 8388608T k").memory.bytes_for(3), None);
    let error_text = |line: &str| check(line).unwrap_err().to_string();
    assert!(error_text("--bind cpu k").starts_with("--bind cpu: give core, numa"));
    assert!(error_text("-m plane=4 k").contains("--bind map_cpu"));
    assert_eq!(
        error_text("--mem -1 k"),
        "--mem -1: wanted a whole number of megabytes, or one with K, M, G or T"
    );
    for (option, line) in [("-m", "-m block"), ("--mem", "--mem 1G"), ("--mem-per-cpu", "--mem-per-cpu 1G")] {
        assert_refused(&format!("--resume d {line}"), &format!("{option} does not work with --resume"));
    }
}

#[test]
fn job_name_must_be_valid_directory_name() {
    assert_eq!(job("-J a.b k").name.as_deref(), Some("a.b"));
    for bad in ["-J a/b k", "-J .. k", "-J ä k"] {
        assert!(matches!(check(bad), Err(RequestError::Name { .. })), "{bad}");
    }
}

#[test]
fn grace_period_is_parsed_as_seconds() {
    let grace = |text: &str| parse_grace(OsStr::new(text));
    assert_eq!(grace("0.5"), Ok(Duration::from_millis(500)));
    assert_eq!(grace("0"), Ok(Duration::ZERO));
    for bad in ["", "x", "-1", "inf", "NaN", "86401"] {
        assert!(grace(bad).is_err(), "{bad}");
    }
}

#[test]
fn srun_failure_options_are_parsed() {
    assert!(
        !job("-K ls").options.failure.keep_going
            && !job("-K=1 ls").options.failure.keep_going
            && !job("ls").options.failure.keep_going
    );
    assert!(
        job("--kill-on-bad-exit=0 ls").options.failure.keep_going
            && job("-K=0 --keep-going ls").options.failure.keep_going
    );
    assert_eq!(job("--max-restarts 7 ls").options.failure.restarts, 7);
    for (line, wanted) in [
        ("-K 1 ls", RequestError::KillValueSeparated { word: "1".to_owned() }),
        ("-K=2 ls", RequestError::InvalidKillValue { given: "2".to_owned() }),
        ("-K --keep-going ls", RequestError::KillAndKeepGoing),
        ("--signal USR1 ls", RequestError::SignalWithoutLimit),
        ("--signal USR1@60 -t 1 ls", RequestError::SignalBeforeStart { seconds: 60 }),
    ] {
        assert_eq!(check(line), Err(wanted), "{line}");
    }
}
