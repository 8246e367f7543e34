//! dcweb with third-party programs, which tools/rest-tools provides.

use super::{get, submit_blocks};
use dc_integration::http::{WebServer, send_request};
use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::until;
use std::os::unix::net::UnixStream;
use std::process::Command;

#[test]
#[ignore = "needs schemathesis, and takes a minute"]
fn responses_match_the_openapi_description() {
    let cluster = OneHostCluster::start();
    submit_blocks(&cluster, &["-o", "out"]);
    // Without --allow-submit: random options of dcbatch would name random files.
    let web = WebServer::start(&mut cluster.command("dcweb", &[])).unwrap();
    let mut command = Command::new("schemathesis");
    command.args([
        "run",
        &format!("http://{}/api/v1/openapi.json", web.address),
        "--max-examples",
        "25",
        "--seed",
        "1",
    ]);
    command.args(["-H", &format!("Authorization: Bearer {}", web.token), "--checks", "all"]);
    // The description cannot say which words are states or signals, so it allows requests that are refused.
    command.args(["--exclude-checks", "positive_data_acceptance", "--phases", "examples,coverage,fuzzing"]);
    let done = command.env("no_proxy", "*").current_dir(cluster.path("")).output().unwrap();
    let said = String::from_utf8_lossy(&done.stdout);
    assert!(done.status.success(), "{said}{}", String::from_utf8_lossy(&done.stderr));
    println!(
        "trust: schemathesis: {}",
        said.lines().find(|line| line.contains(" generated, ")).unwrap().trim()
    );
}

#[test]
fn nginx_proxies_dcweb_with_kept_or_stripped_prefix() {
    if Command::new("nginx").arg("-v").output().is_err() {
        return dc_test_support::skip!("nginx is not installed: apt-get install nginx-light");
    }
    let cluster = OneHostCluster::without_nodes();
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let mut web = WebServer::start(
        &mut cluster.command("dcweb", &["--listen", &port.to_string(), "--url", "http://site.example/a/dc"]),
    )
    .unwrap();
    web.address = port.to_string();
    assert_eq!(get(&web, "openapi.json")["servers"][0]["url"], "/a/dc/api/v1");
    let dir = cluster.path("").display().to_string();
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {dir};"))
        .concat();
    let config = format!(
        "daemon off; master_process off; pid {dir}pid; events {{}} http {{ access_log off; {temporary}
         server {{ listen unix:{dir}keeps; location /a/dc/ {{ proxy_pass http://{port}; proxy_set_header Host $http_host; }} }}
         server {{ listen unix:{dir}removes; location /a/dc/ {{ proxy_pass http://{port}/; }} }} }}"
    );
    std::fs::write(cluster.path("nginx.conf"), config).unwrap();
    let mut nginx =
        Command::new("nginx").args(["-e", "stderr", "-c"]).arg(cluster.path("nginx.conf")).spawn().unwrap();
    let mut statuses = Vec::new();
    let token = format!("X-DC-Token: {}\r\n", web.token);
    for socket in ["keeps", "removes"] {
        for (line, headers) in [
            ("GET /a/dc/", String::new()),
            ("GET /a/dc/main.js", String::new()),
            ("GET /a/dc/api/v1/jobs", String::new()),
            ("GET /a/dc/api/v1/jobs", token.clone()),
            ("POST /a/dc/api/v1/jobs/1/cancel", format!("{token}Origin: http://site.example\r\n")),
            ("POST /a/dc/api/v1/jobs/1/cancel", format!("{token}Origin: http://other.example\r\n")),
        ] {
            let stream = until("nginx", || UnixStream::connect(cluster.path(socket)).ok());
            statuses.push(
                send_request(stream, line, &format!("Host: site.example\r\n{headers}"), "")
                    .map_or(0, |it| it.status),
            );
        }
    }
    nginx.kill().unwrap();
    nginx.wait().unwrap();
    assert_eq!(statuses, [200, 200, 401, 200, 404, 403].repeat(2));
    println!("trust: nginx: {} requests", statuses.len());
}
