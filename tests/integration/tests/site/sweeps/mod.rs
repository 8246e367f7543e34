//! Sweeps, their reruns and detached merges: on one machine, on a personal queue and on a cluster.

mod detached;
mod lost_output;
mod output;
mod random_edits;
mod rerun;
mod sources;
mod steps;

use dc_integration::{FinishedCommand, OneHostCluster, TestCommand, TestDir};

/// Logs its value in `ran`, and fails while the file `bad-VALUE` exists.
const MODEL: &str = "#!/bin/sh\necho $1 >>ran; [ ! -e bad-$1 ] && echo y=$(($1 * 2))\n";
/// Prints the file of its row, and fails if that is bad.
const FILES: &str = "echo 1 >a; echo 2 >b; echo bad >c; printf '%s\\n' file a b c >files.csv
    printf '#!/bin/sh\\necho ${1#*=} >>ran; grep -v bad ${1#*=}' >show; chmod +x show";
const MERGED: &str = "-n 1 --keep-going --subtasks files.csv --result stdout --merge concat:all";

/// A user's directory, and where that user's jobs go.
struct Desk {
    cluster: Option<OneHostCluster>,
    has_queue: bool,
    dir: TestDir,
}

impl Desk {
    fn on_one_machine() -> Self {
        let desk = Self { cluster: None, has_queue: false, dir: TestDir::new() };
        desk.dir.write("model", MODEL);
        desk.output("chmod +x model; printf '%s\\n' x 1 2 3 >runs.csv");
        desk
    }

    fn with_personal_queue() -> Self {
        let mut desk = Self::on_one_machine();
        desk.has_queue = true;
        desk.output("dcctl personal start");
        desk
    }

    fn on_cluster() -> Self {
        let mut desk = Self::on_one_machine();
        desk.cluster = Some(OneHostCluster::start());
        desk
    }

    fn command(&self, script: &str) -> TestCommand {
        let command = self.dir.command("sh").arg("-ec").arg(script);
        let command =
            command.env("SWEEP", "--keep-going --subtasks runs.csv --merge table:out.csv ./model {x}");
        match &self.cluster {
            Some(cluster) => command.env("DC_CONFIG", cluster.path("dc.toml")),
            None => command,
        }
    }

    #[track_caller]
    fn run(&self, script: &str, status: i32) -> FinishedCommand {
        self.command(script).run().assert_status(status)
    }

    /// The words that a script prints.
    #[track_caller]
    fn output(&self, script: &str) -> String {
        Vec::from_iter(self.run(script, 0).stdout_text().split_whitespace()).join(" ")
    }

    /// The values that were computed since the last call.
    fn take_computed(&self) -> String {
        self.output("touch ran; sort -n ran; rm ran")
    }
}

impl Drop for Desk {
    fn drop(&mut self) {
        if self.has_queue {
            let _ = self.command("dcctl personal stop --force").run();
        }
    }
}
