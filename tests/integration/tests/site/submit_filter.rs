//! The site's submit filter, through the real commands.

use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::{built_path, until, workspace_root};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};

const TABLES: &str = "lease = '60s'
[[nodes]]
name = 'n2'
features = ['new']
resources = 'gpu:a100:2'
[[queues]]
name = 'cpu'
nodes = 'n1'
[[queues]]
name = 'gpu'
nodes = 'n2'
";
/// Logs its input, and then runs the file `answer`.
const FILTER: &str = "#!/bin/sh\ncd \"${0%/*}\"; cat >>seen; . ./answer";

struct FilteredSite(OneHostCluster);

impl FilteredSite {
    fn start() -> Self {
        let mut cluster = OneHostCluster::without_nodes();
        cluster.configure(&format!("submit_filter = 'filter'\n{TABLES}"));
        for name in ["n1", "n2"] {
            cluster.spawn("dcd", &["--name", name]);
        }
        let site = Self(cluster);
        site.install(FILTER);
        site.behave(":");
        site.output(&format!(
            "{:?} {:?} slurm; dcctl reload",
            workspace_root().join("tools/slurm-links"),
            built_path("dcrun")
        ));
        until("two nodes", || (site.0.json_rows("dcinfo", &["-t", "up"], "nodes").len() == 2).then_some(()));
        site
    }

    fn install(&self, text: &str) {
        fs::write(self.0.path("filter"), text).unwrap();
        fs::set_permissions(self.0.path("filter"), fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn behave(&self, shell_code: &str) {
        fs::write(self.0.path("answer"), shell_code).unwrap();
    }

    fn answer(&self, answer: &Value) {
        self.behave(&format!("printf %s '{answer}'"));
    }

    fn seen(&self) -> Vec<Value> {
        let text = fs::read_to_string(self.0.path("seen")).unwrap_or_default();
        text.lines().map_while(|line| serde_json::from_str(line).ok()).collect()
    }

    fn spawn(&self, script: &str) -> Child {
        let path = format!(
            "{}:{}:/usr/bin:/bin",
            self.0.path("slurm").display(),
            built_path("dcrun").parent().unwrap().display()
        );
        let mut shell = Command::new("sh");
        shell
            .args(["-c", &format!("exec 2>&1; {script}")])
            .current_dir(self.0.path(""))
            .env_clear()
            .env("PATH", path);
        shell.env("DC_CONFIG", self.0.path("dc.toml")).env("XDG_STATE_HOME", self.0.path("state"));
        shell.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap()
    }

    /// Returns the output of a shell command that succeeds.
    #[track_caller]
    fn output(&self, script: &str) -> String {
        let ended = self.spawn(script).wait_with_output().unwrap();
        let text = String::from_utf8(ended.stdout).unwrap();
        assert!(ended.status.success(), "{script}: {text}");
        text.trim().to_owned()
    }

    #[track_caller]
    fn assert_refused(&self, script: &str, words: &str) {
        let text = self.output(&format!("! {script}"));
        assert!(text.contains(words) && text.lines().count() == 1, "{script}: {text}");
    }
}

#[track_caller]
fn assert_fields(found: &Value, wanted: &Value) {
    wanted
        .as_object()
        .unwrap()
        .iter()
        .for_each(|(name, value)| assert_eq!(&found[name], value, "{name} of {found}"));
}

#[test]
fn every_way_in_is_filtered_and_steps_are_not() {
    let site = FilteredSite::start();
    site.output("sbatch -W -o /dev/null --wrap 'srun true && dcrun true'");
    assert_eq!(site.seen().len(), 1);
    site.answer(&json!({"refuse": "ask\nAda\u{1b}[2J"}));
    for command in [
        "sbatch -H -p gpu -A sea -J it -t 5 -n 2 --mem-per-cpu 1M --gres gpu:a100:2 -C new -a 1-6%2 --wrap 'echo $x'",
        "dcbatch --test-only --wrap true",
        "salloc true",
        "srun true",
        "dcrun -n 2 --mem 1M echo a",
    ] {
        site.assert_refused(command, "submit filter: ask Ada [2J");
    }
    let seen = site.seen();
    assert_fields(&seen[1], &json!({"v": 1, "action": "submit", "user": site.output("id -un")}));
    assert!(seen[1]["groups"].as_array().unwrap().contains(&site.output("id -gn").into()));
    let job = json!({
        "kind": "batch", "name": "it", "queue": "gpu", "account": "sea", "qos": null, "time_s": 300, "hold": true,
        "nodes": 1, "tasks": 2, "cpus": 2, "memory_bytes": 1 << 20, "memory_per": "cpu", "gpus": 2, "gres": {"gpu:a100": 2},
        "constraint": "new", "array": {"tasks": 6, "throttle": 2},
    });
    assert_fields(&seen[1]["job"], &job);
    assert!(seen[1]["job"]["script"].as_str().unwrap().contains("echo $x"));
    assert_eq!((&seen[2]["action"], &seen[4]["job"]["kind"]), (&json!("test"), &json!("interactive")));
    assert_fields(
        &seen[5]["job"],
        &json!({"kind": "dcrun", "command": ["echo", "a"], "tasks": 2, "memory_per": "rank"}),
    );
    let page = fs::read_to_string(workspace_root().join("man/dc-submit-filter.7")).unwrap();
    let documented: Vec<_> =
        page.lines().filter(|it| it.starts_with(".It Cm")).flat_map(str::split_whitespace).collect();
    for name in [&seen[1], &seen[1]["job"]].into_iter().flat_map(|it| it.as_object().unwrap().keys()) {
        assert!(documented.contains(&name.as_str()), "{name}");
    }

    site.output("echo '@every 1s touch ran' | dccron -");
    until("the refusal of a run", || site.output("dcqueue --cron").contains("ask Ada").then_some(()));
    assert!(!site.0.path("ran").exists() && site.seen()[6]["action"] == "cron");
    site.answer(&json!({"set": {"queue": "gpu"}}));
    until("a run in the filter's queue", || {
        site.output("sacct -nX -r gpu -o jobid").lines().next().map(drop)
    });
}

#[test]
fn the_filter_changes_jobs_and_warns() {
    let site = FilteredSite::start();
    let set = json!({
        "queue": "gpu", "account": "sea", "qos": "low", "time_s": 120, "memory_bytes": 64 << 20, "memory_per": "node",
        "constraint": "new", "comment": "seen", "hold": true,
    });
    site.answer(&json!({"warn": "moved", "set": set}));
    for (id, options) in [(1, "-H"), (2, "-a 1-2")] {
        let script = "srun printenv SLURM_MEM_PER_NODE";
        let text =
            site.output(&format!("sbatch -t 99 --mem-per-cpu 1G -o out{id} {options} --wrap '{script}'"));
        assert!(text.contains("moved"), "{text}");
        let listed = site.output(&format!("squeue -h -j {id} -o '%P %a %q %l %m %f %k %r'"));
        assert_eq!(listed, "gpu sea low 2:00 64M new seen JobHeldAdmin");
    }
    site.output("scontrol release 1");
    until("the job's output", || fs::read_to_string(site.0.path("out1")).ok().filter(|it| it == "64\n"));
    assert!(site.output("sbatch --test-only --wrap true").contains("moved"));
    site.answer(&json!({"warn": "moved", "set": {"queue": "gpu", "memory_bytes": 64 << 20}}));
    let text = site.output("dcrun printenv DC_NODELIST");
    assert!(text.contains("moved") && text.contains("n2"), "{text}");
    site.answer(&json!({"set": {"queue": "gone"}}));
    site.assert_refused("sbatch --wrap true", "(the site's submit filter has set queue)");
}

#[test]
fn updates_pass_the_filter() {
    let site = FilteredSite::start();
    site.output("sbatch -H -t 5 --wrap true; sbatch -H -t 5 -a 1-2 --wrap true");
    site.behave(r#"if tail -n 1 seen | grep -q '"id":2'; then echo '{"refuse": "no"}'; fi"#);
    site.assert_refused(
        "dcctl update 1,2 time=99 queue=gpu",
        "job 2: refused by the site's submit filter: no",
    );
    site.assert_refused("scontrol update job=2 TimeLimit=99", "submit filter: no");
    for seen in &site.seen()[2..4] {
        assert_fields(&seen["before"], &json!({"time_s": 300, "queue": "cpu"}));
        assert_fields(&seen["job"], &json!({"time_s": 5940, "queue": "gpu"}));
    }
    let list = || site.output("squeue -h -S i -o '%P %l %f'");
    assert_eq!(list(), "cpu 5:00 (null)\ncpu 5:00 (null)");
    site.answer(&json!({"warn": "cut", "set": {"time_s": 600, "constraint": "new"}}));
    assert!(site.output("dcctl update 1,2 time=99 queue=gpu").contains("job 2: cut"));
    assert_eq!(list(), "gpu 10:00 new\ngpu 10:00 new");
    assert!(site.output("scontrol update job=1 TimeLimit=99 2>&1").contains("Warning: job 1: cut"));
    site.answer(&json!({"set": {"time_s": 60}}));
    site.assert_refused("dcctl update 2 throttle=1", "(the site's submit filter has set time_s)");
    site.answer(&json!({"set": {"memory_bytes": 64 << 20}}));
    assert!(site.output("dcctl update 1 name=other; squeue -h -j 1 -o '%j %m'").ends_with("other 64M"));
    site.assert_refused("dcctl update 2 name=other", "wants other memory");
    assert_eq!(site.output("srun --mem 1G printenv SLURM_MEM_PER_NODE"), "64");
    assert!(site.output("dcctl update 1 mem=1G; squeue -h -j 1 -o %m").ends_with("64M"));
    site.behave(r#"if tail -n 1 seen | grep -q '"throttle":1'; then echo '{"refuse": "too few"}'; fi"#);
    site.assert_refused("dcctl update 2 throttle=1", "too few");
    site.behave("exit 1");
    site.output("dcctl release 1");
}

#[test]
fn a_broken_filter_refuses_until_it_is_removed() {
    let site = FilteredSite::start();
    for (code, why) in [
        ("exit 3", "filter ended with status 3"),
        ("echo yes", "wanted one JSON object"),
        ("yes", "has written more than"),
        (r#"echo '{"refuze": "x"}'"#, "refuze: wanted the strings refuse and warn"),
        (r#"echo '{"set": {"time_s": "1h"}}'"#, "set.time_s: wanted a whole number"),
        (r#"echo '{"set": {"cpus": 9}}'"#, "set.cpus: only queue"),
    ] {
        site.behave(code);
        site.assert_refused("dcbatch --wrap true", why);
    }
    site.0.configure(&format!("submit_filter = 'filter'\nsubmit_filter_timeout = '200ms'\n{TABLES}"));
    site.behave("sleep 600");
    site.output("dcctl reload");
    site.assert_refused("dcbatch --wrap true", "was killed after 200ms");
    fs::remove_file(site.0.path("filter")).unwrap();
    site.assert_refused("dcbatch --wrap true", "cannot run");
    assert!(site.0.dcsched_log().contains("the submit filter has failed"));
    site.0.configure(TABLES);
    assert_eq!(site.output("dcctl reload >/dev/null; sbatch --parsable -H --wrap true"), "1");
}

#[test]
fn submissions_keep_their_order_and_outlive_the_scheduler() {
    let mut site = FilteredSite::start();
    site.behave("while [ ! -e go ] && [ -e answer ]; do sleep 0.05; done");
    let submit = "dcbatch --parsable -H --wrap true -J";
    let first = site.spawn(&format!("{submit} first --once key"));
    until("the filter's start", || (site.seen().len() == 1).then_some(()));
    assert_eq!(site.output("squeue -h"), "");
    site.0.kill_dcsched();
    site.0.start_dcsched();
    until("the repeated request", || (site.seen().len() == 2).then_some(()));
    let second = site.spawn(&format!("{submit} second"));
    fs::write(site.0.path("go"), "").unwrap();
    assert_eq!([first, second].map(|it| it.wait_with_output().unwrap().stdout), [b"1\n", b"2\n"]);
    site.behave("exit 1");
    assert_eq!(site.output(&format!("{submit} first --once key")), "1");
}

#[test]
fn the_manuals_example_works() {
    let site = FilteredSite::start();
    let page = fs::read_to_string(workspace_root().join("man/dc-submit-filter.7")).unwrap();
    site.install(page.split(".Bd -literal\n").nth(1).unwrap().split(".Ed").next().unwrap());
    let text = site.output("srun --gpus 1 squeue -h -o '%P %l'");
    assert!(text.contains("two hours") && text.ends_with("gpu 2:00:00"), "{text}");
    assert!(site.output("dcrun --gpus 1 printenv DC_NODELIST").contains("n2"));
}
