//! dcweb: the time until a page has the data of 100,000 subtasks and of a queue of 100,000 jobs, the time until it sees a
//! change, and the launch rate with 50 viewers beside that without any. The browser's drawing is not included.

use crate::daemon::BenchCluster;
use crate::error::BenchError;
use crate::runner::{self, RunningCommand};
use crate::statistics::SortedSample;
use crate::submitter::BenchSubmitter;
use crate::target::BenchTarget;
use crate::{BenchSettings, table};
use dc_integration::http::WebServer;
use dc_model::cluster::Hold;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

const MANY: u64 = 100_000;
/// Launches of the watched job: enough for five requests from each viewer.
const LAUNCHES: u64 = 8_000;
const VIEWERS: u32 = 50;
/// How often a page polls.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(600);
/// Timeout for a job to appear in the job list.
const VISIBLE_TIMEOUT: Duration = Duration::from_secs(60);

const SUBTASK_VIEW_TARGET: BenchTarget = BenchTarget::at_most("first view of all subtasks, s", 1.0);
const QUEUE_VIEW_TARGET: BenchTarget = BenchTarget::at_most("first view of the queue, s", 1.0);
const CHANGE_DELAY_TARGET: BenchTarget = BenchTarget::at_most("a change is visible, at worst, s", 2.0);
const VIEWER_COST_TARGET: BenchTarget = BenchTarget::at_most("50 viewers cost the launch rate, %", 5.0);

fn start_dcweb(cluster: &BenchCluster) -> Result<WebServer, BenchError> {
    WebServer::start(&mut cluster.command("dcweb")?).map_err(BenchError::io("start", Path::new("dcweb")))
}

fn fetch(web: &WebServer, route: &str) -> Result<dc_integration::http::HttpResponse, BenchError> {
    let answer = web.request("GET", route, "").map_err(BenchError::io("ask", Path::new("dcweb")))?;
    if answer.status != 200 {
        let (how, words) = (format!("refuses {route}"), answer.json().to_string());
        return Err(BenchError::Failed { program: "dcweb".into(), how, words });
    }
    Ok(answer)
}

fn dcrun(
    cluster: &BenchCluster,
    subtasks: u64,
    options: &[&str],
) -> Result<std::process::Command, BenchError> {
    let list = cluster.socket().with_file_name("list");
    let text: String = (0..subtasks).map(|number| format!("s{number} 1\n")).collect();
    std::fs::write(&list, text).map_err(BenchError::io("write", &list))?;
    let mut command = cluster.command("dcrun")?;
    command.args(options).args(["-q", "--subtasks"]).arg(list).arg("/bin/true").stdout(Stdio::null());
    Ok(command)
}

/// Times these requests against a freshly started dcweb.
fn first_view(cluster: &BenchCluster, routes: &[String], repeats: usize) -> Result<SortedSample, BenchError> {
    let once = |_| {
        let (web, started_at) = (start_dcweb(cluster)?, Instant::now());
        routes.iter().try_for_each(|route| fetch(&web, route).map(|answer| drop(answer.json())))?;
        Ok(started_at.elapsed().as_secs_f64())
    };
    Ok(SortedSample::new((0..repeats).map(once).collect::<Result<_, BenchError>>()?))
}

/// Asks for a list of jobs until `find` finds something in its rows.
fn await_jobs<T>(web: &WebServer, state: &str, find: impl Fn(&Value) -> Option<T>) -> Result<T, BenchError> {
    let started_at = Instant::now();
    loop {
        let list = fetch(web, &format!("jobs?state={state}"))?.json();
        if let Some(found) = find(&list["jobs"]) {
            return Ok(found);
        }
        if started_at.elapsed() > VISIBLE_TIMEOUT {
            let how = format!("does not show the expected {state} job");
            return Err(BenchError::Failed {
                program: "dcweb".into(),
                how,
                words: list["counts"].to_string(),
            });
        }
        sleep(Duration::from_millis(20));
    }
}

/// The time from a command's change of a job until the list has it, and the longest wait for a page's next request.
fn time_change(cluster: &BenchCluster, id: usize) -> Result<f64, BenchError> {
    let web = start_dcweb(cluster)?;
    let await_held =
        |held: bool| await_jobs(&web, "waiting", |jobs| (jobs[id - 1]["held"] == held).then_some(()));
    await_held(true)?;
    runner::took(
        cluster.command("dcctl")?.args(["release", &id.to_string()]).stdout(Stdio::null()),
        DEADLINE,
    )?;
    let started_at = Instant::now();
    await_held(false)?;
    Ok((started_at.elapsed() + POLL_INTERVAL).as_secs_f64())
}

/// Polls as a job's page does, until the job is over.
fn simulate_viewer(web: &WebServer, key: &str, is_over: &AtomicBool) -> Result<(), BenchError> {
    let mut cursor = String::new();
    fetch(web, &format!("jobs/{key}/layout"))?;
    while !is_over.load(Ordering::Relaxed) {
        // Parsing the columns is the work of a viewer's own computer.
        let body = fetch(web, &format!("jobs/{key}/events?after={cursor}"))?.body;
        cursor = String::from_utf8_lossy(&body[..body.len().min(100)])
            .split('"')
            .nth(3)
            .unwrap_or_default()
            .to_owned();
        for route in ["info".to_owned(), format!("jobs/{key}/timeline"), format!("jobs/{key}/subtasks")] {
            fetch(web, &route)?;
        }
        sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Measures a cluster job's launches per second, with this many viewers.
fn launch_rate(cluster: &BenchCluster, launches: u64, viewers: u32) -> Result<f64, BenchError> {
    let (web, is_over) = (start_dcweb(cluster)?, AtomicBool::new(false));
    let job = RunningCommand::start(&mut dcrun(cluster, launches, &[])?)?;
    let key = await_jobs(&web, "active", |jobs| jobs[0]["key"].as_str().map(str::to_owned))?;
    std::thread::scope(|scope| {
        let (web, key, is_over) = (&web, &key, &is_over);
        let viewer = |number| {
            scope.spawn(move || {
                sleep(POLL_INTERVAL * number / VIEWERS);
                simulate_viewer(web, key, is_over)
            })
        };
        let threads: Vec<_> = (0..viewers).map(viewer).collect();
        let took = job.took(DEADLINE);
        is_over.store(true, Ordering::Relaxed);
        threads.into_iter().filter_map(|thread| thread.join().ok()).collect::<Result<(), _>>()?;
        Ok(launches as f64 / took?.as_secs_f64())
    })
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let (many, launches) = if settings.quick { (MANY / 10, LAUNCHES / 4) } else { (MANY, LAUNCHES) };
    let repeats = settings.repeats(3);
    println!("dcweb with {many} subtasks, {many} jobs, and a job of {launches} launches:");
    let empty = BenchCluster::start(settings, 0, 1, 30)?;
    runner::took(&mut dcrun(&empty, many, &["--local", "--keep"])?, DEADLINE)?;
    let key = fetch(&start_dcweb(&empty)?, "jobs")?.json()["jobs"][0]["key"]
        .as_str()
        .unwrap_or_default()
        .to_owned();
    let routes =
        ["", "/layout", "/events", "/timeline", "/subtasks"].map(|route| format!("jobs/{key}{route}"));
    let subtasks = first_view(&empty, &routes, repeats)?;

    let queued = BenchCluster::start(settings, 0, 1, 30)?;
    let mut submitter = BenchSubmitter::connect(&queued.socket())?;
    submitter.wants.waits.held = Hold::ByUser;
    submitter.submit(0..many, 256)?;
    let jobs = first_view(&queued, &["info".to_owned(), "jobs".to_owned()], repeats)?;
    let changes =
        SortedSample::new((1..=repeats).map(|id| time_change(&queued, id)).collect::<Result<_, _>>()?);
    drop((empty, submitter, queued));

    let cores = std::thread::available_parallelism().map_or(1, |count| count.get() as u32);
    let cluster = BenchCluster::start(settings, 1, cores, 30)?;
    let (mut alone, mut watched) = (Vec::new(), Vec::new());
    for _ in 0..repeats {
        alone.push(launch_rate(&cluster, launches, 0)?);
        watched.push(launch_rate(&cluster, launches, VIEWERS)?);
    }
    let (alone, watched) = (SortedSample::new(alone), SortedSample::new(watched));
    let rows = [
        ("first view of subtasks, s", subtasks.shown(2)),
        ("first view of jobs, s", jobs.shown(2)),
        ("a change in that queue, s", changes.shown(2)),
        ("launches a second, no viewer", alone.shown(0)),
        ("launches a second, 50 viewers", watched.shown(0)),
    ];
    table::print(&["", "median (range)"], &rows.map(|(name, value)| vec![name.to_owned(), value]));
    let targets = [
        SUBTASK_VIEW_TARGET.check_and_print(subtasks.median(), 2),
        QUEUE_VIEW_TARGET.check_and_print(jobs.median(), 2),
        CHANGE_DELAY_TARGET.check_and_print(changes.max(), 2),
        VIEWER_COST_TARGET.check_and_print(100.0 * (1.0 - watched.median() / alone.median()), 1),
    ];
    Ok(json!({ "targets": targets, "count": many, "alone": alone.to_json(), "watched": watched.to_json() }))
}
