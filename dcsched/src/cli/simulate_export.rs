//! `dcsched simulate` with an export of sacct: the waits that were, beside those under one or two dc.toml.

use super::{CliError, state_paths};
use dc_cli::zone::local_zone;
use dc_model::exit;
use dc_sys::files::escaped;
use dcsched::sim::sacct::{SacctExport, SiteNodes, WaitReport, parse_date, parse_node_list, replay_export};
use std::io::{BufRead, Write};
use std::path::{Path, PathBuf};

#[derive(clap::Args, PartialEq, Eq, Default, Debug)]
pub struct ExportReplayArgs {
    /// With sacct's export: a second dc.toml, whose waits are shown too
    #[arg(long, value_name = "FILE")]
    compare: Option<PathBuf>,
    /// With sacct's export: the nodes, from scontrol show nodes, sinfo -N or dcinfo --json
    #[arg(long, value_name = "FILE")]
    nodes: Option<PathBuf>,
    /// With sacct's export: jobs that started before this time keep their start [default: the first end of a job]
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// With sacct's export: print one JSON document
    #[arg(long)]
    json: bool,
}

fn in_file(path: &Path) -> impl Fn(String) -> CliError {
    move |why| CliError::message(format!("{}: {why}", escaped(path)))
}

pub fn run(
    args: &ExportReplayArgs,
    config: Option<&Path>,
    (path, input): (&Path, impl BufRead),
    out: &mut dyn Write,
) -> Result<u8, CliError> {
    let zone = &local_zone();
    let from = args.from.as_deref().map(|given| {
        parse_date(given, zone, 0).ok().flatten().ok_or_else(|| {
            CliError::message(format!(
                "--from {}: wanted a time such as 2026-03-01 or 2026-03-01T14:30",
                escaped(given)
            ))
        })
    });
    let from = from.transpose()?;
    let listed = args.nodes.as_deref().map(|path| {
        let text =
            std::fs::File::open(path).map_err(|error| error.to_string()).and_then(super::simulate::read_text);
        text.and_then(|text| parse_node_list(&text)).map_err(in_file(path))
    });
    let listed = listed.transpose()?.unwrap_or_default();
    let mut sites = Vec::new();
    for named in [config].into_iter().chain(args.compare.as_deref().map(Some)) {
        let config = state_paths::load_config(named)?;
        let name = named.or(config.file.as_deref()).unwrap_or("dc".as_ref()).to_owned();
        let nodes = SiteNodes::new(&config, &listed).map_err(|why| match config.file {
            Some(_) => in_file(&name)(why),
            None => CliError::message(why),
        })?;
        sites.push((name, nodes, config));
    }
    let mut export = SacctExport::read(input, zone).map_err(in_file(path))?;
    from.into_iter().try_for_each(|from| export.set_start(from)).map_err(in_file(path))?;
    let export = &export;
    let replays = std::thread::scope(|scope| {
        let threads: Vec<_> = (sites.iter())
            .map(|(name, nodes, config)| {
                scope.spawn(move || {
                    (name.to_string_lossy().into_owned(), replay_export(export, config, nodes, zone))
                })
            })
            .collect();
        threads
            .into_iter()
            .map(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect::<Vec<_>>()
    });
    let report = WaitReport::new(export, &replays);
    if args.json {
        writeln!(out, "{}", report.to_json())?;
    } else {
        out.write_all(report.to_text(zone).as_bytes())?;
    }
    Ok(exit::OK)
}
