//! A cluster on this host whose queue `urgent` preempts `main` without a grace, and leaves `safe` alone.

use dc_integration::small::Small;
use dc_integration::wait::within;
use dc_integration::{DEADLINE, built};
use std::fs;

const QUEUES: &str = "[[queues]]\nname = 'main'\npreempt_grace = '0s'\n[[queues]]\nname = 'safe'\n\
                      [[queues]]\nname = 'urgent'\npreempts = ['main']\n";

pub struct OneHost(pub Small);

impl OneHost {
    /// Starts the cluster. `keys` are extra lines of `[node]`.
    pub fn start(nodes: usize, cores: usize, keys: &str) -> Self {
        let mut small = Small::without_nodes();
        small.kill_dcsched();
        let config =
            fs::read_to_string(small.path("dc.toml")).unwrap().replace("core:2", &format!("core:{cores}"));
        fs::write(small.path("dc.toml"), format!("{config}retry_max = '200ms'\n{keys}\n{QUEUES}")).unwrap();
        fs::create_dir(small.path("bin")).unwrap();
        for name in ["srun", "dcrun", "dcbatch", "dcctl", "dccancel", "dcqueue", "dcacct", "dcinfo"] {
            std::os::unix::fs::symlink(built("dcrun"), small.path("bin").join(name)).unwrap();
        }
        let path = format!("{}:{}", small.path("bin").display(), std::env::var("PATH").unwrap());
        small.env.push(("PATH", path.into()));
        small.start_dcsched();
        (1..=nodes).for_each(|node| small.spawn("dcd", &["--name", &format!("n{node}")]));
        let site = Self(small);
        site.until("all nodes", || site.ask("dcinfo -h -t up -o name").lines().count() == nodes);
        site
    }

    /// Runs a dc command, asserts success, and returns its output.
    #[track_caller]
    pub fn ask(&self, line: &str) -> String {
        self.run(&line.split_whitespace().collect::<Vec<_>>())
    }

    #[track_caller]
    fn run(&self, words: &[&str]) -> String {
        let (status, out, err) = self.0.said(words[0], &words[1..]);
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
    pub fn until(&self, what: &str, mut holds: impl FnMut() -> bool) {
        let came = within(DEADLINE, || holds().then_some(()));
        assert!(came.is_some(), "{what}: not in time\n{}", self.ask("dcqueue --all"));
    }

    /// Waits for a job to end, and returns these columns of its accounting.
    #[track_caller]
    pub fn books(&self, job: &str, columns: &str) -> String {
        self.until(&format!("the end of job {job}"), || {
            !self.0.rows("dcqueue", &["-a", "-j", job], "jobs")[0]["status"].is_null()
        });
        self.ask(&format!("dcacct -nPX -j {job} -o {columns}"))
    }
}
