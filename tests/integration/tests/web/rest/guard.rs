//! Token, Host, Origin, sizes, and the modes that need care.

use super::{get, routes};
use dc_integration::http::{WebServer, send_request};
use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::{built_path, until};
use std::fs::{self, Permissions};
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

#[test]
fn every_route_needs_token_host_and_origin_and_is_bounded() {
    let cluster = OneHostCluster::without_nodes();
    let web = WebServer::start(&mut cluster.command("dcweb", &[])).unwrap();
    let mut slow = std::net::TcpStream::connect(&web.address).unwrap();
    slow.write_all(b"GET / HTTP/1.1\r\nHo").unwrap();

    let (host, token) =
        (format!("Host: {}\r\n", web.address), format!("Authorization: Bearer {}\r\n", web.token));
    let refusals = [
        (host.clone(), 401, "unauthorized"),
        (format!("{host}X-DC-Token: {}\r\n", &web.token[1..]), 401, "unauthorized"),
        (format!("{host}Cookie: token={}\r\n", web.token), 401, "unauthorized"),
        (format!("Host: other.example\r\n{token}"), 403, "forbidden"),
        (format!("Host: localhost.other.example\r\n{token}"), 403, "forbidden"),
        (format!("{host}{token}Origin: http://other.example\r\n"), 403, "forbidden"),
        (format!("{host}{token}Origin: http://127.0.0.1:1\r\n"), 403, "forbidden"),
        (format!("{host}{token}Origin: null\r\n"), 403, "forbidden"),
    ];
    let all = routes(&web);
    assert!(all.len() > 25);
    for path in all.iter().map(|(_, path)| path.replace(['{', '}'], "")).chain(["/none".to_owned()]) {
        for method in ["GET", "POST", "DELETE", "OPTIONS"] {
            for (headers, status, code) in &refusals {
                let answer = web.send(&format!("{method} /api/v1{path}"), headers, "").unwrap();
                assert_eq!(
                    (answer.status, &answer.json()["error"]["code"]),
                    (*status, &(*code).into()),
                    "{method} {path}"
                );
                assert!(!answer.head.contains("access-control"));
            }
        }
    }
    let tunnelled = web.send(
        "GET /api/v1/info",
        &format!("Host: localhost:9\r\nOrigin: http://localhost:9\r\n{token}"),
        "",
    );
    assert!(tunnelled.is_ok_and(|answer| answer.status == 200 && answer.head.contains("script-src 'self';")));

    let long = format!("{{\"script\":\"{}\"}}", "x".repeat(1 << 20));
    for (method, route, body, status) in [
        ("POST", "jobs", long.as_str(), 413),
        ("POST", "jobs", r#"{"script":"true"}"#, 403),
        ("POST", "jobs", "{", 400),
        ("GET", "jobs?limit=1001", "", 400),
        ("GET", "jobs?state=asleep", "", 400),
        ("GET", "jobs?colour=red", "", 400),
        ("GET", "jobs/1/timeline?from_ms=NaN", "", 400),
        ("GET", "jobs/1/output/..%2Fjob", "", 400),
        ("GET", "jobs/1", "", 404),
        ("PUT", "jobs", "", 405),
    ] {
        let answer = web.request(method, route, body).unwrap();
        assert_eq!(answer.status, status, "{route}");
        assert!(answer.json()["error"]["message"].as_str().is_some_and(|text| text.len() > 10), "{route}");
    }
    assert_eq!(web.send("GET /", &format!("{host}X: {}\r\n", "x".repeat(70_000)), "").unwrap().status, 431);
    slow.set_read_timeout(Some(dc_integration::DEADLINE)).unwrap();
    slow.read_to_end(&mut Vec::new()).unwrap();
    assert_eq!(get(&web, "info")["can"]["submit"], false);
}

#[test]
fn dcweb_refuses_unsafe_options() {
    let cluster = OneHostCluster::without_nodes();
    fs::write(cluster.path("open"), "a".repeat(64)).unwrap();
    fs::set_permissions(cluster.path("open"), Permissions::from_mode(0o644)).unwrap();
    for (line, cause) in [
        ("--listen 0.0.0.0:0", "open to other hosts"),
        ("--token-file open", "mode 0600"),
        ("--site --url http://site.example", "Unix socket"),
        ("--site --url http://site.example --listen ./web", "scheduler's user"),
        ("missing", "cannot show the job"),
    ] {
        let (status, out, err) = cluster.run_captured("dcweb", &line.split(' ').collect::<Vec<_>>());
        assert!(status == 125 && out.is_empty() && err.contains(cause), "{line}: {err}");
    }
}

#[test]
fn site_mode_is_read_only_and_served_below_its_prefix() {
    if !nix::unistd::geteuid().is_root() {
        return dc_test_support::skip!("a site's dcweb needs a second user, and so root");
    }
    let mut cluster = OneHostCluster::without_nodes();
    cluster.kill_dcsched();
    cluster.configure("users = \"everyone\"");
    fs::set_permissions(cluster.path(""), Permissions::from_mode(0o755)).unwrap();
    cluster.start_dcsched();
    assert_eq!(cluster.run_captured("dcbatch", &["--parsable", "-H", "--wrap", "true secret"]).1, "1\n");
    let home = tempfile::tempdir().unwrap();
    fs::set_permissions(home.path(), Permissions::from_mode(0o777)).unwrap();
    let (program, socket) = (home.path().join("dcweb"), home.path().join("socket"));
    assert!(Command::new("cp").arg(built_path("dcweb")).arg(&program).status().unwrap().success());
    let mut command = Command::new(program);
    command
        .args(["--site", "--url", "https://site.example/a/dc", "--listen"])
        .arg(&socket)
        .arg("--sched")
        .arg(cluster.path("socket"));
    command.env_clear().env("HOME", home.path()).current_dir(home.path()).stdout(Stdio::null());
    let mut child = command.uid(54321).gid(54321).spawn().unwrap();
    let checks = std::panic::catch_unwind(|| {
        until("the socket", || UnixStream::connect(&socket).ok());
        assert_eq!(fs::metadata(&socket).unwrap().permissions().mode() & 0o777, 0o660);
        let ask = |line| {
            send_request(UnixStream::connect(&socket).unwrap(), line, "Host: site.example\r\n", "").unwrap()
        };
        for line in ["GET /a/dc/api/v1/jobs", "GET /api/v1/jobs"] {
            let list = ask(line).json();
            assert_eq!(
                (&list["jobs"][0]["key"], &list["jobs"][0]["viewable"]),
                (&"1".into(), &false.into()),
                "{list}"
            );
        }
        for line in [
            "POST /a/dc/api/v1/jobs/1/cancel",
            "GET /a/dc/api/v1/jobs/1/layout",
            "GET /a/dc/api/v1/jobs/1/output",
        ] {
            assert_eq!(ask(line).status, 403, "{line}");
        }
        for line in ["GET /api/v1/jobs/1", "GET /api/v1/jobs/1/history"] {
            let job = ask(line).json();
            assert!(
                job["kind"] == "script"
                    && job["working_directory"].is_null()
                    && !job.to_string().contains("secret"),
                "{job}"
            );
        }
        assert!(ask("GET /a/dc").head.contains("location: /a/dc/"));
    });
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(checks.is_ok());
}
