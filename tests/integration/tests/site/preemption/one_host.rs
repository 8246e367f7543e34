//! A cluster on this host whose queue `urgent` preempts `main` without a grace, and leaves `safe` alone.

use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::wait::within;
use dc_integration::{DEADLINE, built_path};
use std::fs;

const QUEUES: &str = "[[queues]]\nname = 'main'\npreempt_grace = '0s'\n[[queues]]\nname = 'safe'\n\
                      [[queues]]\nname = 'urgent'\npreempts = ['main']\n";

pub struct OneHostPreemptionSite(pub OneHostCluster);

impl OneHostPreemptionSite {
    /// Starts the cluster. `keys` are extra lines of `[node]`.
    pub fn start(nodes: usize, cores: usize, keys: &str) -> Self {
        let mut cluster = OneHostCluster::without_nodes();
        cluster.kill_dcsched();
        let config =
            fs::read_to_string(cluster.path("dc.toml")).unwrap().replace("core:2", &format!("core:{cores}"));
        fs::write(cluster.path("dc.toml"), format!("{config}retry_max = '200ms'\n{keys}\n{QUEUES}")).unwrap();
        fs::create_dir(cluster.path("bin")).unwrap();
        for name in ["srun", "dcrun", "dcbatch", "dcctl", "dccancel", "dcqueue", "dcacct", "dcinfo"] {
            std::os::unix::fs::symlink(built_path("dcrun"), cluster.path("bin").join(name)).unwrap();
        }
        let path = format!("{}:{}", cluster.path("bin").display(), std::env::var("PATH").unwrap());
        cluster.env.push(("PATH", path.into()));
        cluster.start_dcsched();
        (1..=nodes).for_each(|node| cluster.spawn("dcd", &["--name", &format!("n{node}")]));
        let site = Self(cluster);
        site.wait_for("all nodes", || site.run_line("dcinfo -h -t up -o name").lines().count() == nodes);
        site
    }

    /// Runs a dc command, asserts success, and returns its output.
    #[track_caller]
    pub fn run_line(&self, line: &str) -> String {
        self.run(&line.split_whitespace().collect::<Vec<_>>())
    }

    #[track_caller]
    fn run(&self, words: &[&str]) -> String {
        let (status, out, err) = self.0.run_captured(words[0], &words[1..]);
        assert_eq!(status, 0, "{words:?}: {err}");
        out.trim().to_owned()
    }

    /// Submits a script, and returns the job id.
    #[track_caller]
    pub fn submit(&self, options: &str, script: &str) -> String {
        let words = ["dcbatch", "--parsable", "--wrap", script].into_iter().chain(options.split_whitespace());
        self.run(&words.collect::<Vec<_>>())
    }

    pub fn lines(&self, file: &str) -> Vec<String> {
        fs::read_to_string(self.0.path(file)).unwrap_or_default().lines().map(str::to_owned).collect()
    }

    pub fn touch(&self, file: &str) {
        fs::write(self.0.path(file), "").unwrap();
    }

    #[track_caller]
    pub fn wait_for(&self, what: &str, mut holds: impl FnMut() -> bool) {
        let came = within(DEADLINE, || holds().then_some(()));
        assert!(came.is_some(), "{what}: not in time\n{}", self.run_line("dcqueue --all"));
    }

    /// Waits for a job to end, and returns these columns of its accounting.
    #[track_caller]
    pub fn accounting(&self, job: &str, columns: &str) -> String {
        self.wait_for(&format!("the end of job {job}"), || {
            !self.0.json_rows("dcqueue", &["-a", "-j", job], "jobs")[0]["status"].is_null()
        });
        self.run_line(&format!("dcacct -nPX -j {job} -o {columns}"))
    }
}
