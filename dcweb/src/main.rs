//! dcweb: a web page and a REST interface for jobs. It is an ordinary client with its user's rights.
//!
//! A request passes through `server` (connections), `guard` (token, Host, Origin, sizes) and `cache`, and is answered
//! by `routes` in a thread. The routes ask `local` for this machine's jobs and `cluster` for a scheduler's. `job` holds
//! the displayed state of one job.

mod access;
mod app;
mod assets;
mod cache;
mod cluster;
mod error;
mod export;
mod guard;
mod job;
mod job_list;
mod link_file;
mod listings;
mod local;
mod output;
mod past_jobs;
mod programs;
mod routes;
mod rows;
mod server;
mod usage;
mod watch;

use access::{ProxyUrlPattern, WebAccessPolicy, WebAccessToken};
use app::{Mode, WebApp};
use clap::Parser;
use cluster::WebSchedulerClient;
use dc_cli::CliError;
use dc_client::{SchedulerAddressSource, SchedulerTarget};
use dc_model::exit;
use dc_model::syntax::shell::quoted;
use link_file::LinkFile;
use local::LocalJobs;
use server::{WebListenAddress, WebListener};
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;

const COMMAND_NAME: &str = "dcweb";

const EXAMPLES: &str = "Examples:
  dcweb                          # prints a link to your jobs
  dcweb --job 12                 # only this job
  dcweb --listen 127.0.0.1:8080  # on a fixed port, for an ssh tunnel
  dcweb --export run.html ./job  # a job's directory as one file

See dcweb(1).";

#[derive(Debug, Parser)]
#[command(name = COMMAND_NAME, version, about = "Shows jobs on a web page, and serves a REST interface", after_help = EXAMPLES)]
struct DcwebCli {
    /// Show only the job in this directory, without a scheduler
    #[arg(conflicts_with_all = ["job", "sched", "site", "allow_submit"])]
    dir: Option<PathBuf>,
    /// Show only the cluster's job with this number
    #[arg(long, value_name = "JOB", conflicts_with_all = ["site", "allow_submit"])]
    job: Option<u64>,
    /// IP:PORT, or the path of a Unix socket; default: DC_WEB_LISTEN, or a free port of 127.0.0.1
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<WebListenAddress>,
    /// The address in the browser behind a proxy, with {host} and {port} filled in; default: DC_WEB_URL
    #[arg(long, value_name = "URL")]
    url: Option<ProxyUrlPattern>,
    /// Take the token from this file, which is made if it is missing
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Accept batch scripts
    #[arg(long)]
    allow_submit: bool,
    /// Serve the cluster's lists read-only and without a token, to a proxy that authenticates
    #[arg(long, requires = "url", conflicts_with_all = ["token_file", "allow_submit"])]
    site: bool,
    /// Write map, timeline and report of the job in DIR as one HTML file
    #[arg(long, value_name = "FILE", requires = "dir", conflicts_with_all = ["listen", "url", "token_file"])]
    export: Option<PathBuf>,
    /// The scheduler's address, instead of that in DC_SCHED or dc.toml
    #[arg(long, value_name = "ADDRESS")]
    sched: Option<String>,
    /// Print for dcrun, and end soon after standard input does
    #[arg(long, hide = true)]
    for_dcrun: bool,
    /// Only the user reads dcrun's messages
    #[arg(long, hide = true, requires = "for_dcrun")]
    print_token: bool,
}

fn main() -> ExitCode {
    // dcrun starts this program with signals blocked.
    let _ = nix::sys::signal::SigSet::all().thread_unblock();
    match dc_cli::parse_args(COMMAND_NAME, std::env::args_os()) {
        Ok(cli) => dc_cli::finish_command(COMMAND_NAME, &mut std::io::stdout(), run(cli).map(|()| exit::OK)),
        Err(status) => status,
    }
}

fn run(cli: DcwebCli) -> Result<(), CliError> {
    if let Some(file) = &cli.export {
        return export::export_job_page(&build_app(&cli)?, file);
    }
    let listen = option_or_variable(cli.listen.clone(), "DC_WEB_LISTEN")?.unwrap_or_default();
    let url = option_or_variable(cli.url.clone(), "DC_WEB_URL")?;
    check_listen_address(&listen, cli.site, url.is_some())?;
    let app = build_app(&cli)?;
    let token =
        if cli.site { None } else { Some(WebAccessToken::load_or_generate(cli.token_file.as_deref())?) };
    let listener = WebListener::bind(&listen, cli.site)?;
    let url = url.map(|url| url.expand(&app.host, &listener.address)).transpose();
    let url = url.map_err(|why| CliError::message(format!("--url: {why}")))?;
    let access = WebAccessPolicy { token, url, address: listener.address.clone() };
    let (mut link, tunnel) = access.link_and_tunnel_hint(&app.user, &app.host);
    let may_print_token = if cli.for_dcrun { cli.print_token } else { link_file::may_print_token() };
    let is_withheld = access.token.is_some() && !may_print_token;
    let kept_link = if is_withheld { Some(LinkFile::write(&link, &app.host)?) } else { None };
    if let Some(file) = &kept_link {
        link = format!("the link in {}", quoted(file.path()));
    }
    let announce = || {
        if cli.for_dcrun {
            return writeln!(std::io::stderr(), "watch at {link}\n{}\n", tunnel.unwrap_or_default());
        }
        tunnel.iter().for_each(|line| dc_cli::print_error_line(COMMAND_NAME, line));
        writeln!(std::io::stdout(), "{link}")
    };
    Ok(server::serve(listener, routes::router(app, access), cli.for_dcrun, announce)?)
}

/// Returns an option's value, or else that of its variable. Only variables reach the dcweb of `dcrun --web`.
fn option_or_variable<T: FromStr<Err = &'static str>>(
    given: Option<T>,
    name: &str,
) -> Result<Option<T>, CliError> {
    let Some(value) = std::env::var_os(name).filter(|value| given.is_none() && !value.is_empty()) else {
        return Ok(given);
    };
    value
        .to_string_lossy()
        .parse()
        .map(Some)
        .map_err(|why| CliError::message(format!("{name}={}: {why}", quoted(&value))))
}

fn check_listen_address(listen: &WebListenAddress, is_site: bool, has_proxy: bool) -> Result<(), CliError> {
    match listen {
        WebListenAddress::Tcp(_) if is_site => Err(CliError::message(
            "--site has no token, so it needs a Unix socket that only the proxy can open: --listen PATH",
        )),
        WebListenAddress::Tcp(address) if !address.ip().is_loopback() => {
            if !has_proxy {
                return Err(CliError::message(format!(
                    "--listen {address} is open to other hosts: name the proxy with --url or DC_WEB_URL, or keep the default and use ssh -L"
                )));
            }
            let warning = format!(
                "the way from the proxy to {address} is not encrypted, and other applications under the proxy's host name \
                 can read this page's token"
            );
            dc_cli::print_error_line(COMMAND_NAME, &warning);
            Ok(())
        }
        _ => Ok(()),
    }
}

fn build_app(cli: &DcwebCli) -> Result<WebApp, CliError> {
    if let Some(dir) = &cli.dir {
        let (locals, key) = LocalJobs::from_directory(dir)?;
        let mode = if cli.export.is_some() { Mode::Export } else { Mode::Job };
        return Ok(WebApp::new(mode, Some(key), locals, None, false));
    }
    let named = match &cli.sched {
        Some(address) => SchedulerAddressSource::FromOption(address),
        None => SchedulerAddressSource::FromEnvOrConfig,
    };
    let user_dirs = dc_config::UserDirs::from_environment();
    let cwd = std::env::current_dir().unwrap_or_default();
    let target = SchedulerTarget::find(named, &user_dirs, |name| std::env::var_os(name), &cwd)?;
    let cluster = target.map(|target| WebSchedulerClient::new(target, cli.site));
    if cluster.is_none() && (cli.site || cli.allow_submit || cli.job.is_some()) {
        return Err(CliError::message(
            "--site, --job and --allow-submit need a scheduler: name one with --sched, DC_SCHED or dc.toml",
        ));
    }
    if cli.site {
        cluster.iter().try_for_each(WebSchedulerClient::check_unprivileged)?;
        return Ok(WebApp::new(Mode::Site, None, LocalJobs::default(), cluster, false));
    }
    let Some(id) = cli.job else {
        return Ok(WebApp::new(Mode::User, None, LocalJobs::from_job_log(), cluster, cli.allow_submit));
    };
    let app = WebApp::new(Mode::Job, Some(id.to_string()), LocalJobs::default(), cluster, false);
    // Start watching at once: a private scheduler exits with its job.
    app.job_view(&id.to_string())?;
    Ok(app)
}

/// Locks a mutex, ignoring poisoning by a panic in another request.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

fn now_unix_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}
