//! The submit filter's answer, and its effect on a submission or on the update of a job.

use dc_model::Subtask;
use dc_model::cluster::{
    ANNOTATION_BYTES_MAX, Change, Constraint, Hold, Licenses, MemoryRequest, PolicyChange, PolicyOptionTexts,
    ResourceRequest,
};
use dc_model::job::JobRecord;
use dc_model::node::gres::GPU_KIND;
use serde_json::{Map, Value};
use std::sync::Arc;

const SECOND_NS: u64 = 1_000_000_000;
const SETTABLE_FIELDS: &str = "queue, account, qos, reservation, constraint, licenses, comment, time_s, memory_bytes, memory_per and hold";

#[derive(Clone, PartialEq, Default, Debug)]
pub struct FilterAnswer {
    pub refusal: Option<String>,
    pub warning: Option<String>,
    /// The names of the fields to which the filter has given another value.
    changed_fields: Vec<String>,
    queue: Option<String>,
    account: Option<String>,
    policy: PolicyChange,
    comment: Option<String>,
    /// 0: no limit.
    time_s: Option<u32>,
    memory: Option<MemoryRequest>,
    held: Option<Hold>,
}

fn text_of(value: &Value) -> Result<&str, String> {
    match value {
        Value::String(text) => Ok(text),
        Value::Null => Ok(""),
        _ => Err("wanted a string".to_owned()),
    }
}

fn parse_memory(bytes: &Value, per: &Value) -> Result<MemoryRequest, String> {
    let bytes = match bytes.as_u64() {
        None if bytes.is_null() => return Ok(MemoryRequest::Default),
        None => return Err("wanted a whole number of bytes".to_owned()),
        Some(bytes) => bytes,
    };
    match text_of(per)? {
        "" | "node" | "rank" if bytes == 0 => Ok(MemoryRequest::All),
        "" | "node" | "rank" => Ok(MemoryRequest::PerNode(bytes)),
        "cpu" | "gpu" if bytes == 0 => Err("0 bytes go only with memory_per node".to_owned()),
        "cpu" => Ok(MemoryRequest::PerCpu(bytes)),
        "gpu" => Ok(MemoryRequest::PerGpu(bytes)),
        _ => Err("memory_per is node, cpu, gpu or rank".to_owned()),
    }
}

impl FilterAnswer {
    /// Parses the filter's output. `job` is the job as the filter has seen it; a field that keeps its value is no change.
    pub fn parse(output: &[u8], job: &Value) -> Result<Self, String> {
        let mut answer = Self::default();
        if output.trim_ascii().is_empty() {
            return Ok(answer);
        }
        let fields: Map<String, Value> =
            serde_json::from_slice(output).map_err(|error| format!("wanted one JSON object: {error}"))?;
        for (name, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
            match (name.as_str(), value) {
                ("refuse", Value::String(text)) => answer.refusal = Some(text.clone()),
                ("warn", Value::String(text)) if text.is_empty() => {}
                ("warn", Value::String(text)) => answer.warning = Some(text.clone()),
                ("set", Value::Object(set)) => {
                    // The filter's hold differs from the user's own, which the user could release.
                    let is_new = |(name, value): &(&String, &Value)| {
                        job.get(name) != Some(value) || *name == "hold" && **value == true
                    };
                    for (name, value) in set.iter().filter(is_new) {
                        let either = |name| set.get(name).unwrap_or(&job[name]);
                        answer
                            .set_field(name, value, [either("memory_bytes"), either("memory_per")])
                            .map_err(|why| format!("set.{name}: {why}"))?;
                        answer.changed_fields.push(name.clone());
                    }
                }
                _ => return Err(format!("{name}: wanted the strings refuse and warn, or the object set")),
            }
        }
        Ok(answer)
    }

    fn set_field(&mut self, name: &str, value: &Value, [bytes, per]: [&Value; 2]) -> Result<(), String> {
        let none = PolicyOptionTexts::default();
        let policy =
            |texts: PolicyOptionTexts<'_>| texts.parse().map(|(_, policy)| policy.unwrap_or_default());
        match name {
            "queue" => {
                let (scheduling, list) =
                    PolicyOptionTexts { queue: Some(text_of(value)?), ..none }.parse()?;
                self.queue = Some(scheduling.queue);
                self.policy.queues = Some(list.unwrap_or_default().queues.clone());
            }
            "account" => {
                self.account =
                    Some(PolicyOptionTexts { account: Some(text_of(value)?), ..none }.parse()?.0.account)
            }
            "qos" => {
                self.policy.qos =
                    Some(policy(PolicyOptionTexts { qos: Some(text_of(value)?), ..none })?.qos.clone())
            }
            "reservation" => {
                let texts = PolicyOptionTexts { reservation: Some(text_of(value)?), ..none };
                self.policy.reservation = Some(policy(texts)?.reservation.clone());
            }
            "constraint" => {
                self.policy.constraint =
                    Some(Constraint::parse(text_of(value)?).map_err(|why| why.to_string())?)
            }
            "licenses" => {
                let licenses = Licenses::parse(text_of(value)?);
                self.policy.licenses = Some(licenses.ok_or("wanted NAME[:COUNT] with commas between")?);
            }
            "comment" if text_of(value)?.len() > ANNOTATION_BYTES_MAX => {
                return Err(format!("wanted at most {ANNOTATION_BYTES_MAX} bytes"));
            }
            "comment" => self.comment = Some(text_of(value)?.to_owned()),
            "time_s" if value.is_null() => self.time_s = Some(0),
            "time_s" => {
                let seconds = value.as_u64().and_then(|seconds| seconds.try_into().ok());
                self.time_s = Some(seconds.ok_or("wanted a whole number of seconds")?);
            }
            "memory_bytes" | "memory_per" => self.memory = Some(parse_memory(bytes, per)?),
            "hold" if value.as_bool().ok_or("wanted true or false")? => self.held = Some(Hold::ByOperator),
            "hold" => self.held = Some(Hold::No),
            _ => return Err(format!("only {SETTABLE_FIELDS} can be set")),
        }
        Ok(())
    }

    /// Words to append if the scheduler refuses the job, since its user has not asked for these values.
    pub fn refusal_suffix(&self) -> String {
        match self.changed_fields.join(", ") {
            fields if fields.is_empty() => fields,
            fields => format!(" (the site's submit filter has set {fields})"),
        }
    }

    /// Changes a submitted job. Returns whether its record has changed.
    pub fn apply_to_submission(&self, request: &mut ResourceRequest, record: &mut JobRecord) -> bool {
        let is_array = record.options.array.is_some();
        let mut scheduling = request.scheduling.clone();
        self.queue.iter().for_each(|name| scheduling.queue.clone_from(name));
        self.account.iter().for_each(|name| scheduling.account.clone_from(name));
        let change = Change {
            held: self.held,
            time_limit_ns: self.time_s.filter(|_| !is_array).map(|seconds| u64::from(seconds) * SECOND_NS),
            ticket: Some(scheduling),
            policy: Some(Box::new(self.policy.clone())),
            memory: self.memory,
            ..Change::default()
        };
        change.apply(request);
        if let Some(comment) = &self.comment {
            request.annotations.get_or_insert_default().comment.clone_from(comment);
        }
        if let Some(seconds) = self.time_s.filter(|_| is_array) {
            record.options.failure.subtask_time_s = Some(seconds).filter(|seconds| *seconds > 0);
        }
        if let Some(memory) = self.memory {
            set_memory_variable(record, memory);
            match &mut request.shape {
                Some(shape) if memory.bytes().is_none() => Arc::make_mut(shape).retry_mem_permille = 0,
                Some(_) => {}
                None => set_memory_of_subtasks(record, memory),
            }
        }
        self.memory.is_some() || is_array && self.time_s.is_some()
    }

    /// Whether an update of this job could not give it the memory that the filter has set.
    pub fn sets_fixed_memory(&self, request: &ResourceRequest) -> bool {
        let has_allocations = request.has_allocations();
        self.memory.is_some() && !(request.shape.is_some() && has_allocations)
    }

    /// Adds the filter's values to the update of a job.
    pub fn apply_to_update(&self, change: &mut Change) {
        let has_policy = self.policy != PolicyChange::default();
        if has_policy || self.account.is_some() || self.memory.is_some() {
            let scheduling = change.ticket.get_or_insert_default();
            self.queue.iter().for_each(|name| scheduling.queue.clone_from(name));
            self.account.iter().for_each(|name| scheduling.account.clone_from(name));
        }
        if has_policy {
            let own = self.policy.clone();
            let asked = *change.policy.take().unwrap_or_default();
            change.policy = Some(Box::new(PolicyChange {
                constraint: own.constraint.or(asked.constraint),
                qos: own.qos.or(asked.qos),
                reservation: own.reservation.or(asked.reservation),
                licenses: own.licenses.or(asked.licenses),
                queues: own.queues.or(asked.queues),
                ..asked
            }));
        }
        change.time_limit_ns =
            self.time_s.map(|seconds| u64::from(seconds) * SECOND_NS).or(change.time_limit_ns);
        let memory = match &mut change.size {
            Some(size) => &mut size.memory,
            None => &mut change.memory,
        };
        *memory = self.memory.or(*memory);
        // An update must not lift an operator's hold.
        change.held = self.held.filter(|held| *held != Hold::No).or(change.held);
    }
}

/// Replaces the variable from which a script's srun takes its memory.
fn set_memory_variable(record: &mut JobRecord, memory: MemoryRequest) {
    const PREFIX: &str = "SLURM_MEM_PER_";
    if record.submitted_script().is_none() {
        return;
    }
    let unit = match memory {
        MemoryRequest::PerCpu(_) => "CPU",
        MemoryRequest::PerGpu(_) => "GPU",
        _ => "NODE",
    };
    record.env.retain(|variable| !variable.starts_with(PREFIX.as_bytes()));
    record.env.extend(memory.bytes().map(|bytes| format!("{PREFIX}{unit}={}", bytes >> 20).into_bytes()));
}

fn set_memory_of_subtasks(record: &mut JobRecord, memory: MemoryRequest) {
    let gpus = u64::from(record.options.resources.get(GPU_KIND).unwrap_or(0));
    let with_memory = |subtask: Subtask| {
        let mem_bytes = match memory {
            MemoryRequest::PerNode(bytes) => bytes,
            MemoryRequest::PerCpu(bytes) => bytes.saturating_mul(subtask.cores.into()),
            MemoryRequest::PerGpu(bytes) => bytes.saturating_mul(gpus),
            MemoryRequest::Default | MemoryRequest::All => 0,
        };
        Subtask { mem_bytes, ..subtask }
    };
    record.subtasks = std::mem::take(&mut record.subtasks).map(with_memory);
}
