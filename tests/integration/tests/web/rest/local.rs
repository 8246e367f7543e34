//! Jobs of one machine, without a scheduler.

use super::{MASK, WAITS, get, wait_for_value};
use dc_integration::http::WebServer;
use dc_integration::test_dir::TestDir;
use dc_integration::{RunningCommand, built_path, until};
use serde_json::json;

/// The link of a dcrun whose messages go to a pipe, and so have no token.
fn private_link(job: &RunningCommand) -> String {
    let line = job.wait_for_stderr("watch at the link in ");
    std::fs::read_to_string(line.split_once("link in ").unwrap().1.trim()).unwrap().trim().to_owned()
}

#[test]
fn the_token_is_printed_only_into_a_private_file() {
    let scratch = TestDir::new();
    for (umask, has_token) in [("077", true), ("022", false)] {
        let script = format!("chmod 755 . ..; umask {umask}; dcrun --web -n 1 true 2>{umask}; cat {umask}");
        let said = scratch.command("sh").arg("-c").arg(script).run().assert_status(0).stdout_text();
        assert!(said.contains("watch at") && said.contains("#token=") == has_token, "{said}");
    }
}

#[test]
fn dcrun_shows_its_job_with_a_restart_and_to_its_end() {
    let scratch = TestDir::new();
    scratch.write("mask.pbm", MASK);
    let kernel = format!("echo block $DC_SUBTASK; [ $DC_SUBTASK$DC_ATTEMPT != 11 ] || kill -9 $$; {WAITS}");
    let job = scratch.dcrun("--web --restarts 3 -n 4 --oversubscribe --domain mask.pbm --split 4 -o out.%T");
    let job = job.env("SECRET", "not-for-pages").shell_kernel(&kernel).start();
    let web = WebServer::from_link(&private_link(&job)).unwrap();
    job.wait_for_stderr("ssh -N -L");
    let key = format!("jobs/{}", get(&web, "info")["job"].as_str().unwrap());
    wait_for_value(&web, &format!("{key}/events"), "/subtasks/attempt", json!([1, 2, 1, 1]));
    let running = wait_for_value(&web, &format!("{key}/events"), "/subtasks/state", json!([1, 1, 1, 1]));
    assert_eq!(running["subtasks"]["lost"], json!([0, 1, 0, 0]));
    assert!(!running.to_string().contains("not-for-pages"));
    let layout = get(&web, &format!("{key}/layout"));
    assert_eq!((&layout["width"], &layout["cells"]), (&json!(4), &json!([2, 3, 3, 2])));
    let png = web.request("GET", &format!("{key}/mask.png"), "").unwrap().body;
    let mut pixels = [0; 16];
    png::Decoder::new(std::io::Cursor::new(png)).read_info().unwrap().next_frame(&mut pixels).unwrap();
    assert_eq!(pixels[..8], [255, 255, 0, 0, 255, 255, 255, 0]);
    let files = wait_for_value(&web, &format!("{key}/output"), "/files/3/bytes", 8);
    assert_eq!(get(&web, &format!("{key}/output/{}", files["files"][3]["index"]))["text"], "block 3\n");

    let usage = wait_for_value(&web, &format!("{key}/use"), "/requested/cores", 4);
    assert!(usage["series"]["memory_bytes"][0].as_u64() > Some(0), "{usage}");
    assert!(get(&web, &key)["used"]["memory_bytes"].as_u64() > Some(0));

    scratch.write("go", "");
    // Only the job's last records show its end, and its directory is removed at once.
    let ended = wait_for_value(&web, &format!("{key}/events"), "/job/state", "completed");
    assert_eq!(
        (&ended["subtasks"]["state"], &ended["job"]["report"]["restarts"]),
        (&json!([4, 4, 4, 4]), &json!(1))
    );
    assert_eq!(ended["job"]["actions"], json!([]));
    let bars = get(&web, &format!("{key}/timeline?width=20000"))["bars"].clone();
    assert!(bars["kind"] == json!([2, 1, 1, 1, 1]) && bars["lost_ms"][0].as_f64() > Some(0.0), "{bars}");
    job.finish().assert_status(0);
    until("the end of dcweb", || scratch.live_processes().is_empty().then_some(()));
    scratch.assert_no_leftovers();
}

#[test]
fn a_users_job_is_signalled_cancelled_resumed_and_exported() {
    let scratch = TestDir::new();
    let server = scratch.command(built_path("dcweb")).start();
    let web = WebServer::from_link(&server.wait_for_stdout("#token=")).unwrap();
    let cursor = get(&web, "events")["cursor"].as_str().unwrap().to_owned();
    let kernel = format!("trap 'echo signalled >>$NOTES' USR1; echo ready >>$NOTES; {WAITS} # </script><b>");
    let job = scratch.dcrun("-n 1 -J tide --spool job").shell_kernel(&kernel).start();
    let listed = wait_for_value(&web, "jobs?search=TID&state=active", "/jobs/0/state", "running");
    let key = format!("jobs/{}", listed["jobs"][0]["key"].as_str().unwrap());
    wait_for_value(&web, &format!("events?after={cursor}"), "/events/0/state", "running");
    let _ = scratch.wait_for_logged("ready", 1);
    let post =
        |action: &str, body: &str| web.request("POST", &format!("{key}/{action}"), body).unwrap().status;
    assert_eq!(post("signal", r#"{"signal":"USR1"}"#), 200);
    let _ = scratch.wait_for_logged("signalled", 1);
    assert_eq!(
        (post("signal", r#"{"signal":"KILL"}"#), post("hold", ""), post("cancel", "")),
        (409, 409, 200)
    );
    job.finish().assert_status(143);
    wait_for_value(&web, &key, "/state", "interrupted");
    assert_eq!(post("cancel", ""), 409);

    scratch.command(built_path("dcweb")).args("--export job.html job").run().assert_status(0);
    let page = std::fs::read_to_string(scratch.path("job.html")).unwrap();
    assert!(
        page.contains(r"\u003c/script>\u003cb>")
            && !page.contains("</script><b>")
            && !page.contains("src=\"main.js")
    );

    let job = scratch.dcrun("--resume job").start();
    wait_for_value(&web, &format!("{key}/events"), "/subtasks/attempt/0", 2);
    scratch.write("go", "");
    job.finish().assert_status(0);
    // The success comes from the log: the journal was removed without its last records.
    assert_eq!(wait_for_value(&web, &key, "/state", "completed")["subtasks_done"], 1);
    let kernel = "echo $DC_SUBTASK; [ $DC_SUBTASK = 0 ] || exit 5";
    scratch.dcrun("-n 2 -J low -o ebb.%T").shell_kernel(kernel).run().assert_status(5);
    // This server has never seen the job's directory.
    let later = scratch.command(built_path("dcweb")).start();
    let listed = get(&WebServer::from_link(&later.wait_for_stdout("#token=")).unwrap(), "jobs?search=low");
    later.signal(nix::sys::signal::Signal::SIGTERM);
    later.finish().assert_status(0);
    let job = &listed["jobs"][0];
    assert_eq!(json!([job["status"], job["reason"]]), json!([5, "subtask 1: exit status 5"]));
    let route = format!("jobs/{}/output/2", listed["jobs"][0]["key"].as_str().unwrap());
    wait_for_value(&web, &route, "/text", "1\n");
    server.signal(nix::sys::signal::Signal::SIGTERM);
    server.finish().assert_status(0);
}

#[test]
fn dcruns_page_takes_its_proxy_from_the_environment() {
    let scratch = TestDir::new();
    let job = scratch
        .dcrun("--web -n 1")
        .env("DC_WEB_URL", "https://hpc.example/proxy/{port}")
        .shell_kernel(WAITS)
        .start();
    let link = private_link(&job);
    assert!(link.starts_with("https://hpc.example/proxy/"), "{link}");
    let (port, token) = link.split_once("/proxy/").unwrap().1.split_once('/').unwrap();
    let web = WebServer::from_link(&format!("http://127.0.0.1:{port}/{token}")).unwrap();
    let stream = std::net::TcpStream::connect(&web.address).unwrap();
    let headers =
        format!("Host: hpc.example\r\nOrigin: https://hpc.example\r\nX-DC-Token: {}\r\n", web.token);
    let answer =
        dc_integration::http::send_request(stream, &format!("GET /proxy/{port}/api/v1/info"), &headers, "");
    scratch.write("go", "");
    job.finish().assert_status(0);
    until("the end of dcweb", || scratch.live_processes().is_empty().then_some(()));
    assert_eq!(answer.unwrap().json()["mode"], "job");
}
