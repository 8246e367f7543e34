//! Tests of whole files: their meaning, and the exact error messages. Each case in `tests/mistakes.txt` is `=== title`,
//! the file, `---`, and the messages; DC_REWRITE=1 rewrites them.

use crate::*;
use dc_net::PeerName;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

fn user_dirs() -> UserDirs {
    UserDirs::from_variables(|name| (name == "HOME").then(|| "/home/ann".into()))
}

fn parse_at(path: &str, text: &str) -> Result<SiteConfig, ConfigError> {
    SiteConfig::parse(Path::new(path), text.as_bytes(), &user_dirs())
}

fn parse(text: &str) -> SiteConfig {
    parse_at("/p/dc.toml", text).unwrap_or_else(|error| panic!("{error}"))
}

fn name(text: &str) -> PeerName {
    PeerName::parse(text).unwrap()
}

#[test]
fn the_scheduler_may_have_several_addresses() {
    let parse = |list: &str| {
        let text = format!("[scheduler]\nsocket = \"/s\"\naddress = {list}\n");
        SiteConfig::parse(Path::new("/p/dc.toml"), text.as_bytes(), &UserDirs::default())
    };
    let config = parse(r#"["a:1", "b:2"]"#).unwrap();
    let node = config.node_settings(&dc_net::PeerName::parse("n").unwrap(), "host").unwrap();
    assert_eq!(
        [&node.schedulers, &config.client.schedulers].map(|it| crate::format_endpoints(it)),
        ["a:1,b:2", "/s,a:1,b:2"]
    );
    let entry = config.entries.iter().find(|entry| entry.name() == "scheduler.address").unwrap();
    assert_eq!(entry.value, r#"["a:1", "b:2"]"#);
    for (bad, why) in [
        ("[]", "wanted 1 to 16"),
        (r#"["a:1", "a:1"]"#, "twice"),
        (r#""a:1,b:2""#, "a list"),
        ("[[]]", "a list"),
    ] {
        assert!(parse(bad).unwrap_err().to_string().contains(why), "{bad}");
    }
}

#[test]
fn config_errors_match_golden_messages() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/mistakes.txt");
    let golden = std::fs::read_to_string(&path).unwrap();
    let (head, cases) = golden.split_once("=== ").unwrap();
    let mut out = head.to_owned();
    for case in cases.split("\n=== ") {
        let (title, rest) = case.split_once('\n').unwrap();
        let (file, _) = rest.split_once("---\n").unwrap_or((rest, ""));
        let said = match parse_at("dc.toml", file) {
            Ok(_) => "nothing is wrong".to_owned(),
            Err(error) => error.to_string(),
        };
        let _ = write!(out, "=== {title}\n{file}---\n{said}\n\n");
    }
    let out = out.trim_end().to_owned() + "\n";
    if std::env::var_os("DC_REWRITE").is_some() {
        std::fs::write(&path, out).unwrap();
    } else {
        assert!(out == golden, "{}: DC_REWRITE=1 writes what is said now:\n{out}", path.display());
    }
}

#[test]
fn every_setting_has_default_without_file() {
    let config = SiteConfig::default_for(&user_dirs());
    assert!(!config.has_scheduler && config.file.is_none());
    assert_eq!(config.scheduler.state, Path::new("/home/ann/.local/state/dc/scheduler"));
    assert_eq!(config.scheduler.socket, Path::new("/home/ann/.local/state/dc/scheduler/socket"));
    assert_eq!(config.scheduler.lease, Duration::from_secs(60));
    assert_eq!(config.client.key, Path::new("/home/ann/.local/state/dc/client/key"));
    assert_eq!(config.client.schedulers, [ServiceEndpoint::Unix(config.scheduler.socket.clone())]);
    let node = config.node_settings(&name("n1"), "host").unwrap();
    assert_eq!(node.state, Path::new("/home/ann/.local/state/dc/node-n1"));
    assert_eq!(node.spool, Path::new("/home/ann/.local/state/dc/node-n1/jobs"));
    assert_eq!(
        (node.schedulers, node.advertised_host),
        (config.client.schedulers.clone(), "host".to_owned())
    );
    assert!(config.entries.iter().all(|entry| entry.line.is_none()));
    // Defaults also exist for a process without a home directory.
    let without_home = SiteConfig::default_for(&UserDirs::default());
    assert_eq!(without_home.scheduler.socket, Path::new("/run/dc/socket"));
}

#[test]
fn system_file_uses_system_directories() {
    let config = parse_at(SYSTEM_CONFIG_FILE, "[scheduler]\n").unwrap();
    assert_eq!(config.scheduler.state, Path::new("/var/lib/dc/scheduler"));
    assert_eq!(config.scheduler.socket, Path::new("/run/dc/socket"));
    assert_eq!(config.node_settings(&name("n1"), "h").unwrap().state, Path::new("/var/lib/dc/node"));
    assert_eq!(config.client.key, Path::new("/home/ann/.local/state/dc/client/key"), "each user's own");
}

const FULL_CONFIG: &str = r#"
[cluster]
name = "ocean"
[scheduler]
listen = "*:7700"
address = "head:7700"
state = "sched"
lease = "1500ms"
jobs_max = 1_000
submit_bytes_max = "1M"
ended_jobs_keep = "0s"
users = "everyone"
[node]
listen = "*:7701"
address = "%n.cluster"
state = "/scratch/dc/%n"
cpus = "0-3"
memory = "8G"
[[nodes]]
name = "n[1-2]"
speed = 2.5
memory = "all"
partner = "n3"
[[nodes]]
name = "n3"
topology = "synthetic: pack:2 core:4 pu:1"
kill = "cgroup2"
address = "[fd00::3]:9"
scheduler = "./s"
[checkpoints]
keep = "shared"
shared_dir = "/shared/ck"
[streams]
buffer = "1M"
relay = "head:7702"
[client]
connect_timeout = "3s"
"#;

#[test]
fn full_config_file_is_parsed() {
    let config = parse(FULL_CONFIG);
    assert!(config.has_scheduler);
    assert_eq!(config.scheduler.state, Path::new("/p/sched"));
    assert_eq!(config.scheduler.peers, Path::new("/p/sched/peers"));
    assert_eq!(config.scheduler.lease, Duration::from_millis(1500));
    assert_eq!((config.scheduler.jobs_max, config.scheduler.submit_bytes_max), (1000, 1 << 20));
    assert_eq!(config.scheduler.users, SocketUsers::Everyone);
    assert_eq!(config.client.schedulers.len(), 2);
    assert_eq!(config.checkpoints.shared_dir, Some(PathBuf::from("/shared/ck")));
    let n1 = config.node_settings(&name("n1"), "host1").unwrap();
    assert_eq!(
        (n1.speed_permille, n1.memory_bytes, &n1.partner),
        (2500, None, &PartnerSetting::Named(name("n3")))
    );
    assert_eq!((n1.advertised_host.as_str(), n1.advertised_port), ("n1.cluster", None));
    assert_eq!(n1.state, Path::new("/scratch/dc/n1"));
    assert_eq!(n1.key, Path::new("/scratch/dc/n1/key"));
    assert_eq!(n1.cpus.as_ref().map(ToString::to_string).as_deref(), Some("0-3"));
    assert_eq!(crate::format_endpoints(&n1.schedulers), "head:7700");
    let n3 = config.node_settings(&name("n3"), "host3").unwrap();
    assert_eq!(n3.topology, TopologySetting::Synthetic("pack:2 core:4 pu:1".to_owned()));
    assert_eq!((n3.advertised_host.as_str(), n3.advertised_port), ("fd00::3", Some(9)));
    assert_eq!(n3.schedulers, [ServiceEndpoint::Unix("/p/s".into())]);
    assert_eq!((n3.kill, n3.memory_bytes), (KillSetting::Cgroup2, Some(8 << 30)));
    // A node that is not listed in the file has the defaults.
    let other = config.node_settings(&name("x"), "hx").unwrap();
    assert_eq!((other.speed_permille, other.advertised_host.as_str()), (0, "x.cluster"));
    assert_eq!(config.node_names().map(PeerName::as_str).collect::<Vec<_>>(), ["n1", "n2", "n3"]);
}

/// The printed settings are a file with the same meaning.
#[test]
fn printed_config_parses_to_same_settings() {
    let config = parse(FULL_CONFIG);
    let text = config.to_toml(None);
    let again = parse(&text);
    assert_eq!(again.entries, config.entries);
    assert_eq!((&again.scheduler, &again.streams), (&config.scheduler, &config.streams));
    assert_eq!(again.checkpoints, config.checkpoints);
    assert!(
        text.contains("lease = \"1500ms\" # line 8\n") && text.contains("# [[nodes]]: 3 named: n1, n2, n3\n"),
        "{text}"
    );
    assert!(text.contains("client_lost = \"1m\" # default\n"), "{text}");
    // For a node: its effective settings, from whichever table.
    let node = config.node_settings(&name("n1"), "h").unwrap();
    let text = config.to_toml(Some(&node));
    assert!(text.contains("[[nodes]]\nname = \"n1\"\n") && text.contains("speed = 2.5\n"), "{text}");
    assert_eq!(parse(&text).node_settings(&name("n1"), "h").unwrap().entries, node.entries);
}

#[test]
fn every_key_is_read_and_its_default_accepted() {
    for key in keys::ALL_CONFIG_KEYS.iter().chain(keys::REPEATED_TABLE_KEYS) {
        let default = key.default_text();
        let (table, name) = (key.table(), key.name());
        let is_list = [
            "provider",
            "queues",
            "accounts",
            "users",
            "qos",
            "licenses",
            "switches",
            "reservations",
            "maintenance",
        ]
        .contains(&table);
        if is_list || table == "failover" {
            let title = if is_list { format!("[{table}]") } else { table.to_owned() };
            // These tables need several keys to be valid; the error shows that this one is read.
            let wrong_value = if default == "false" { "1" } else { "true" };
            let error_with = |line| {
                parse_at("/p", &format!("[{title}]\n{name} = {wrong_value}\n{line}")).unwrap_err().to_string()
            };
            let error = Some(error_with("")).filter(|it| !it.contains("another `kind`"));
            let error = error.unwrap_or_else(|| error_with("kind = 'command'"));
            assert!(error.contains(&format!("{table}.{name}: wanted")), "{error}");
            continue;
        }
        // If the default is described in words, use some valid value.
        let value = match name {
            _ if default.starts_with('"') || default.parse::<f64>().is_ok() => {
                default.split(';').next().unwrap()
            }
            "features" | "health_mounts" | "gpus_excluded" => "[]",
            _ if default == "{}" => "{ cores = 1 }",
            "health_resume" => "false",
            "metrics" => "\"[::1]:1\"",
            "listen" => "\"*:1\"",
            _ => "\"h:1\"",
        };
        let more = if (table, name) == ("scheduler", "listen") { "address = \"h:1\"\n" } else { "" };
        let text = format!("[{table}]\n{more}{name} = {value}\n");
        let config = parse(&text);
        let entry = config.entries.iter().find(|entry| entry.name() == format!("{table}.{name}"));
        assert!(entry.is_some(), "{table}.{name} is in the list and is not read");
        let wrong = format!("[{table}]\n{more}{name} = [true]\n");
        assert!(
            parse_at("/p", &wrong).unwrap_err().to_string().contains(&format!("{table}.{name}: wanted")),
            "{wrong}"
        );
        if table == "node" {
            parse(&text.replace("[node]", "[[nodes]]\nname = \"a\""));
        }
    }
}

#[test]
fn diff_separates_reloadable_and_restart_keys() {
    let old = parse(FULL_CONFIG);
    assert!(ConfigDiff::between(&old.entries, &parse(FULL_CONFIG).entries).is_empty());
    let new = FULL_CONFIG
        .replace("lease = \"1500ms\"", "lease = \"2s\"\nclient_lost=\"60s\"")
        .replace("users = \"everyone\"", "users = \"own\"")
        .replace("speed = 2.5", "speed = 2.0")
        .replace("cpus = \"0-3\"", "cpus = \"0-7\"")
        .replace("kill = \"cgroup2\"", "memory = \"1G\"");
    let new = parse(&new);
    let changed = ConfigDiff::between(&old.entries, &new.entries);
    assert_eq!(changed.live, ["scheduler.lease"]);
    assert_eq!(changed.needs_restart, ["node.cpus", "scheduler.users"]);
    // The settings as seen by one node.
    let node = |config: &SiteConfig| config.node_settings(&name("n3"), "h").unwrap().entries;
    let seen = ConfigDiff::between(&node(&old), &node(&new));
    assert_eq!(
        (seen.live, seen.needs_restart),
        (vec!["node.memory".to_owned()], vec!["node.cpus".into(), "node.kill".into()])
    );
}

#[test]
fn config_file_search_order() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().join("home");
    let of = |named: Option<&Path>| UserDirs {
        config_home: Some(home.clone()),
        state_home: None,
        config_override: named.map(Path::to_owned),
    };
    let file = home.join("dc/dc.toml");
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    let none = find_config_file(&of(None)).unwrap();
    assert!(none.is_none() || none.as_deref() == Some(Path::new(SYSTEM_CONFIG_FILE)), "{none:?}");
    std::fs::write(&file, "[scheduler]\nlease = \"9s\"\n").unwrap();
    assert_eq!(find_config_file(&of(None)).unwrap(), Some(file.clone()));
    assert_eq!(load(&of(None)).unwrap().scheduler.lease, Duration::from_secs(9));
    // If a file is named explicitly, no other is used, even if it is missing.
    let missing = dir.path().join("missing");
    let error = load(&of(Some(&missing))).unwrap_err().to_string();
    assert!(error.contains("missing: ") && error.contains("No such file"), "{error}");
    assert!(load(&of(Some(dir.path()))).unwrap_err().to_string().contains("not a regular file"));
    // A file that everybody can write is not trusted.
    let mut mode = std::fs::metadata(&file).unwrap().permissions();
    std::os::unix::fs::PermissionsExt::set_mode(&mut mode, 0o666);
    std::fs::set_permissions(&file, mode).unwrap();
    assert!(find_config_file(&of(None)).unwrap_err().to_string().contains("chmod o-w"));
}

#[test]
fn oversized_file_is_rejected_and_errors_are_capped() {
    let long = vec![b'#'; CONFIG_FILE_BYTES_MAX as usize + 1];
    let error = SiteConfig::parse(Path::new("/p"), &long, &user_dirs()).unwrap_err();
    assert!(matches!(error, ConfigError::TooLarge { .. }));
    // Only the first of many problems are reported, with the number of the others.
    let many = parse_at(
        "/p",
        &format!("[scheduler]\n{}", (0..1000).map(|i| format!("x{i} = 1\n")).collect::<String>()),
    );
    let message = many.unwrap_err().to_string();
    assert_eq!(message.lines().count(), 21);
    assert!(message.contains("and 180 more"), "{message}");
}
