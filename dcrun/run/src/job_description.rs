//! What a report says about a job besides its figures: command, directory, nodes and output.

use crate::history::LoggedJob;
use dc_client::log::{OutputNames, OutputStream, OutputWriter, StreamDestination};
use dc_model::cluster::RunId;
use dc_model::cluster::query::history::JobHistory;
use dc_model::job::JobRecord;
use dc_model::syntax::escape::escape_controls;
use dc_model::{Rank, SubtaskId};

/// The longest command in a line of the report, in characters.
const COMMAND_CHARS_MAX: usize = 400;

/// A part is `None` if it is not known, or if the user may not see it.
#[derive(Default, Debug)]
pub(crate) struct JobDescription {
    pub command: Option<String>,
    pub directory: Option<String>,
    pub nodes: Option<String>,
    /// Standard output and standard error.
    pub streams: Option<[StreamDestination; 2]>,
}

fn first_writer<'a>(host: &'a str, user: &'a str) -> OutputWriter<'a> {
    OutputWriter { subtask: SubtaskId(0), task: None, rank: Rank(0), host, node_index: 0, user }
}

fn destinations(names: &OutputNames, first: &OutputWriter<'_>, has_others: bool) -> [StreamDestination; 2] {
    [OutputStream::Stdout, OutputStream::Stderr].map(|stream| names.destination(stream, first, has_others))
}

fn local_destinations(names: &OutputNames, host: &str, has_others: bool) -> [StreamDestination; 2] {
    let user = dc_client::user_name(nix::unistd::geteuid());
    destinations(names, &first_writer(host, &user), has_others)
}

impl JobDescription {
    /// Describes a job from its directory. `host` is that of its last run, or empty.
    pub(crate) fn of_directory(record: &JobRecord, host: &str, logged: Option<&LoggedJob>) -> Self {
        // The log also has the files that the shell has redirected dcrun to.
        let names = match logged.and_then(|logged| logged.output.clone()) {
            Some(names) => *names,
            None => OutputNames::new(record, None, 0),
        };
        let host = match logged {
            Some(logged) if host.is_empty() => &logged.host,
            _ => host,
        };
        Self {
            command: Some(record.command_line("")),
            directory: Some(record.work_dir()),
            nodes: if host.is_empty() { None } else { Some(host.to_owned()) },
            streams: Some(local_destinations(&names, host, record.subtasks.len() > 1)),
        }
    }

    /// Describes a job of which only the job log knows.
    pub(crate) fn of_logged_job(job: &LoggedJob) -> Self {
        let mut description = Self {
            command: Some(job.command.clone()),
            directory: job.origin.as_ref().map(|origin| origin.cwd.to_string_lossy().into_owned()),
            ..Self::default()
        };
        if job.id.is_some() {
            return description;
        }
        description.nodes = Some(job.host.clone());
        let has_others = matches!(job.progress, Some(progress) if progress.total > 1);
        description.streams = Some(match &job.output {
            Some(names) => local_destinations(names, &job.host, has_others),
            None => [(); 2].map(|()| StreamDestination { file: None, description: "in no file".to_owned() }),
        });
        description
    }

    pub(crate) fn of_history(history: &JobHistory) -> Self {
        let entry = &history.entry;
        let mut description = Self::default();
        if !entry.nodelist.is_empty() {
            description.nodes = Some(entry.nodelist.clone());
        }
        let Some(request) = &history.request else { return description };
        let Some(records) = &history.records else { return description };
        let Ok(record) = dc_spool::job::decode(&records.job_record) else { return description };
        let noted_command = match &request.annotations {
            Some(annotations) => annotations.command.as_str(),
            None => "",
        };
        if request.is_interactive() || record.is_placeholder() {
            // The record is that of the placeholder script.
            description.command = Some(match noted_command {
                "" => format!("{} (interactive)", entry.name),
                command => command.to_owned(),
            });
            // The history of an earlier release has the placeholder's own directory.
            description.directory = Some(record.work_dir()).filter(|directory| directory != "/");
            let to_terminal =
                StreamDestination { file: None, description: "to its salloc or srun".to_owned() };
            description.streams = Some([to_terminal.clone(), to_terminal]);
            return description;
        }
        description.command = Some(record.command_line(noted_command));
        description.directory = Some(record.work_dir());

        let step = match &request.step {
            Some(step) => step.number,
            None => 0,
        };
        let hosts = dc_model::syntax::hostlist::parse(&entry.nodelist, 1 << 20).unwrap_or_default();
        let host = match hosts.first() {
            _ if !entry.batch_host.is_empty() => &entry.batch_host,
            Some(host) => host,
            None => "%N",
        };
        let mut first = first_writer(host, &entry.user);
        let own_task = RunId::of_entry(entry).task;
        first.task = own_task;
        if let Some(array) = record.options.array.as_ref().filter(|_| own_task.is_none()) {
            first.task = array.indices().next();
        }
        let first_task_number = history.request.as_ref().map_or(0, |request| request.first_task_number);
        let names = OutputNames::new(&record, Some(entry.id), step).with_first_task_number(first_task_number);
        description.streams = Some(destinations(&names, &first, own_task.is_none() && entry.subtasks > 1));
        description
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(command) = &self.command {
            let shown: String = command.chars().take(COMMAND_CHARS_MAX).collect();
            let rest = if shown.len() < command.len() { " …" } else { "" };
            lines.push(format!("command: {shown}{rest}"));
        }
        if let Some(directory) = &self.directory {
            lines.push(format!("directory: {directory}"));
        }
        if let Some(nodes) = &self.nodes {
            lines.push(format!("nodes: {nodes}"));
        }
        if let Some([stdout, stderr]) = &self.streams {
            lines.push(format!("output: {}", stdout.description));
            if stderr != stdout {
                lines.push(format!("errors: {}", stderr.description));
            }
        }
        lines.iter().map(|line| escape_controls(line).to_string()).collect()
    }

    pub(crate) fn to_json(&self) -> serde_json::Value {
        let file = |index: usize| self.streams.as_ref().and_then(|streams| streams[index].file.as_ref());
        serde_json::json!({
            "command": self.command,
            "directory": self.directory,
            "nodes": self.nodes,
            "stdout": file(0),
            "stderr": file(1),
        })
    }
}
