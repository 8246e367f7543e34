//! dcweb: the time until a page has the data of 100,000 subtasks and of a queue of 100,000 jobs, the time until it sees a
//! change, and the launch rate with 50 viewers beside that without any. The browser's drawing is not included.

use crate::daemon::Cluster;
use crate::error::BenchError;
use crate::runner::{self, Running};
use crate::statistics::Sample;
use crate::submitter::Submitter;
use crate::target::Target;
use crate::{Setting, table};
use dc_integration::http::Web;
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
const POLL: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(600);
/// Timeout for a job to appear in the job list.
const VISIBLE: Duration = Duration::from_secs(60);

const SUBTASKS: Target = Target::at_most("first view of all subtasks, s", 1.0);
const JOBS: Target = Target::at_most("first view of the queue, s", 1.0);
const CHANGE: Target = Target::at_most("a change is visible, at worst, s", 2.0);
const COST: Target = Target::at_most("50 viewers cost the launch rate, %", 5.0);

fn serve(cluster: &Cluster) -> Result<Web, BenchError> {
    Web::start(&mut cluster.command("dcweb")?).map_err(BenchError::io("start", Path::new("dcweb")))
}

fn fetch(web: &Web, route: &str) -> Result<dc_integration::http::Answer, BenchError> {
    let answer = web.ask("GET", route, "").map_err(BenchError::io("ask", Path::new("dcweb")))?;
    if answer.status != 200 {
        let (how, words) = (format!("refuses {route}"), answer.json().to_string());
        return Err(BenchError::Failed { program: "dcweb".into(), how, words });
    }
    Ok(answer)
}

fn dcrun(cluster: &Cluster, subtasks: u64, options: &[&str]) -> Result<std::process::Command, BenchError> {
    let list = cluster.socket().with_file_name("list");
    let text: String = (0..subtasks).map(|number| format!("s{number} 1\n")).collect();
    std::fs::write(&list, text).map_err(BenchError::io("write", &list))?;
    let mut command = cluster.command("dcrun")?;
    command.args(options).args(["-q", "--subtasks"]).arg(list).arg("/bin/true").stdout(Stdio::null());
    Ok(command)
}

/// Times these requests against a freshly started dcweb.
fn first_view(cluster: &Cluster, routes: &[String], repeats: usize) -> Result<Sample, BenchError> {
    let once = |_| {
        let (web, began) = (serve(cluster)?, Instant::now());
        routes.iter().try_for_each(|route| fetch(&web, route).map(|answer| drop(answer.json())))?;
        Ok(began.elapsed().as_secs_f64())
    };
    Ok(Sample::new((0..repeats).map(once).collect::<Result<_, BenchError>>()?))
}

/// Asks for a list of jobs until `find` finds something in its rows.
fn await_jobs<T>(web: &Web, state: &str, find: impl Fn(&Value) -> Option<T>) -> Result<T, BenchError> {
    let began = Instant::now();
    loop {
        let list = fetch(web, &format!("jobs?state={state}"))?.json();
        if let Some(found) = find(&list["jobs"]) {
            return Ok(found);
        }
        if began.elapsed() > VISIBLE {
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
fn change(cluster: &Cluster, id: usize) -> Result<f64, BenchError> {
    let web = serve(cluster)?;
    let await_held =
        |held: bool| await_jobs(&web, "waiting", |jobs| (jobs[id - 1]["held"] == held).then_some(()));
    await_held(true)?;
    runner::took(
        cluster.command("dcctl")?.args(["release", &id.to_string()]).stdout(Stdio::null()),
        DEADLINE,
    )?;
    let began = Instant::now();
    await_held(false)?;
    Ok((began.elapsed() + POLL).as_secs_f64())
}

/// Polls as a job's page does, until the job is over.
fn view(web: &Web, key: &str, is_over: &AtomicBool) -> Result<(), BenchError> {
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
        sleep(POLL);
    }
    Ok(())
}

/// Measures a cluster job's launches per second, with this many viewers.
fn rate(cluster: &Cluster, launches: u64, viewers: u32) -> Result<f64, BenchError> {
    let (web, is_over) = (serve(cluster)?, AtomicBool::new(false));
    let job = Running::start(&mut dcrun(cluster, launches, &[])?)?;
    let key = await_jobs(&web, "active", |jobs| jobs[0]["key"].as_str().map(str::to_owned))?;
    std::thread::scope(|scope| {
        let (web, key, is_over) = (&web, &key, &is_over);
        let viewer = |number| {
            scope.spawn(move || {
                sleep(POLL * number / VIEWERS);
                view(web, key, is_over)
            })
        };
        let threads: Vec<_> = (0..viewers).map(viewer).collect();
        let took = job.took(DEADLINE);
        is_over.store(true, Ordering::Relaxed);
        threads.into_iter().filter_map(|thread| thread.join().ok()).collect::<Result<(), _>>()?;
        Ok(launches as f64 / took?.as_secs_f64())
    })
}

pub fn measure(setting: &Setting) -> Result<Value, BenchError> {
    let (many, launches) = if setting.quick { (MANY / 10, LAUNCHES / 4) } else { (MANY, LAUNCHES) };
    let repeats = setting.repeats(3);
    println!("dcweb with {many} subtasks, {many} jobs, and a job of {launches} launches:");
    let empty = Cluster::start(setting, 0, 1, 30)?;
    runner::took(&mut dcrun(&empty, many, &["--local", "--keep"])?, DEADLINE)?;
    let key =
        fetch(&serve(&empty)?, "jobs")?.json()["jobs"][0]["key"].as_str().unwrap_or_default().to_owned();
    let routes =
        ["", "/layout", "/events", "/timeline", "/subtasks"].map(|route| format!("jobs/{key}{route}"));
    let subtasks = first_view(&empty, &routes, repeats)?;

    let queued = Cluster::start(setting, 0, 1, 30)?;
    let mut submitter = Submitter::connect(&queued.socket())?;
    submitter.wants.waits.held = Hold::ByUser;
    submitter.submit(0..many, 256)?;
    let jobs = first_view(&queued, &["info".to_owned(), "jobs".to_owned()], repeats)?;
    let changes = Sample::new((1..=repeats).map(|id| change(&queued, id)).collect::<Result<_, _>>()?);
    drop((empty, submitter, queued));

    let cores = std::thread::available_parallelism().map_or(1, |count| count.get() as u32);
    let cluster = Cluster::start(setting, 1, cores, 30)?;
    let (mut alone, mut watched) = (Vec::new(), Vec::new());
    for _ in 0..repeats {
        alone.push(rate(&cluster, launches, 0)?);
        watched.push(rate(&cluster, launches, VIEWERS)?);
    }
    let (alone, watched) = (Sample::new(alone), Sample::new(watched));
    let rows = [
        ("first view of subtasks, s", subtasks.shown(2)),
        ("first view of jobs, s", jobs.shown(2)),
        ("a change in that queue, s", changes.shown(2)),
        ("launches a second, no viewer", alone.shown(0)),
        ("launches a second, 50 viewers", watched.shown(0)),
    ];
    table::print(&["", "median (range)"], &rows.map(|(name, value)| vec![name.to_owned(), value]));
    let targets = [
        SUBTASKS.judge(subtasks.median(), 2),
        JOBS.judge(jobs.median(), 2),
        CHANGE.judge(changes.max(), 2),
        COST.judge(100.0 * (1.0 - watched.median() / alone.median()), 1),
    ];
    Ok(json!({ "targets": targets, "count": many, "alone": alone.to_json(), "watched": watched.to_json() }))
}
