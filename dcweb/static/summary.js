// The head of a job's page, and the cards of facts beside it.

import { jobButtons, jobNumber } from "./actions.js";
import { el } from "./dom.js";
import { bytes, capital, count, date, duration, percent, plural, short } from "./format.js";
import { ACTIVE, causeOf, jobBadge, progress, restartNote } from "./jobs.js";
import { fullness, useStats } from "./use.js";
import { card, facts, meter, stat, tone } from "./widgets.js";

/** @typedef {import("./api.js").Row} Row */
/** @typedef {import("./tiles.js").Tiles} Tiles */

const ENDS = {
  failed: "The job failed",
  cancelled: "The job was cancelled",
  timeout: "The job reached its time limit",
  "out-of-memory": "The job ran out of memory",
  "node-failed": "A node of the job failed",
  preempted: "The job was preempted",
  interrupted: "The job was interrupted",
};

/** @param {Row} job */
function cause(job, /** @type {string} */ noun) {
  let [title, color] = [ENDS[job.state], tone(job.state)];
  if (job.state === "waiting") [title, color] = ["The job waits", "busy"];
  if (job.state === "running" && job.reason.includes("silent for ")) [title, color] = ["The job may hang", "busy"];
  const why = causeOf(job).replace(/^subtask(?= \d)/, noun);
  const more = job.explanation?.replace(job.reason, "").trim();
  return (
    title &&
    el(
      `div.notice.${color}`,
      { "aria-label": "Cause" },
      el("strong", {}, title),
      el("p", {}, why),
      more && el("pre.muted", {}, more),
    )
  );
}

/** @param {Row} job */
function timeStat({ ran_ms, limit_ms, kind, batch, restarts }) {
  if (ran_ms == null) return limit_ms && stat("Time", duration(limit_ms), "requested");
  if (kind === "array") return stat("Ran", duration(ran_ms), limit_ms && `limit ${duration(limit_ms)} a task`);
  if (batch && restarts > 0)
    return stat("Ran", duration(ran_ms), ["in all runs", limit_ms && `, limit ${duration(limit_ms)} each`]);
  const fraction = ran_ms / limit_ms;
  return stat(
    "Ran",
    duration(ran_ms),
    limit_ms ? `of ${duration(limit_ms)}` : "no limit",
    limit_ms && meter(fraction, "", fullness(fraction)),
  );
}

/** The figures that tell how far a job of this kind is. @param {Row} job @param {string} noun @param {Tiles} [tiles] */
function progressStats(job, noun, tiles) {
  const inState = (state) => tiles.tally("state")[tiles.states.indexOf(state)];
  const bar = meter(progress(job), "", job.state === "running" ? "busy" : "good");
  const nodes = job.nodes || job.requested?.nodes;
  const onNodes = nodes > 0 && `on ${plural(nodes, "node")}`;
  if (["script", "allocation"].includes(job.kind)) return [];
  if (noun === "rank" || job.kind === "step") return stat(`${capital(noun)}s`, count(job.subtasks), onNodes);
  if (noun === "worker") {
    const working = tiles && job.status == null ? inState("computing") : job.ranks;
    return stat("Workers", count(working), onNodes);
  }
  if (noun === "task") {
    return [
      stat("Tasks completed", count(job.subtasks_done), `of ${count(job.subtasks)}`, bar),
      tiles &&
        stat(
          "Tasks failed",
          count(inState("failed")),
          ["computing", "waiting", "cancelled"]
            .filter((state) => inState(state) > 0)
            .map((state) => `${count(inState(state))} ${tiles.word(state)}`)
            .join(", "),
        ),
    ];
  }
  if (job.subtasks === 1 && job.cells <= 1) return [];
  return [
    stat("Progress", percent(progress(job)), job.cells > job.subtasks && `of ${plural(job.cells, "cell")}`, bar),
    stat("Subtasks done", count(job.subtasks_done), `of ${count(job.subtasks)}`),
  ];
}

/** @param {Row} job @param {import("./api.js").Info} info @param {import("./kinds.js").Kind} kind @param {Tiles} [tiles] */
export function summary(job, info, kind, tiles) {
  const parent = job.parent && [
    " of ",
    info.job ? `job ${job.parent}` : el("a", { href: `#/jobs/${job.parent}` }, `job ${job.parent}`),
  ];
  const what = job.step ? `Step ${job.step}` : kind.label !== "Job" && kind.label;
  const title = [
    el("h1", {}, job.name || "(no name)"),
    jobBadge(job),
    job.restarts > 0 && el("span.badge.busy", {}, restartNote(job)),
    el("span.muted", {}, `Job ${jobNumber(job)}`, (what || parent) && [" · ", what || "Part", parent]),
  ];
  const last =
    job.status != null
      ? stat("Exit status", job.status, job.ended_unix_ms && `at ${date(job.ended_unix_ms)}`)
      : job.left_ms != null && !job.batch && stat("Time left", duration(job.left_ms), "estimated");
  return [
    el("div.title", {}, title, el("div.buttons", {}, jobButtons(job, info))),
    cause(job, kind.noun),
    el("div.stats", {}, progressStats(job, kind.noun, tiles), useStats(job), timeStat(job), last),
  ];
}

const code = (/** @type {string | null} */ text) => text && el("code", {}, text);

const number = (/** @type {number} */ value) => value > 0 && count(value);

/** Nodes, cores and GPUs are those of the request only until the job starts. @param {Row} job */
function requestCard({ requested: it, kind, batch, limit_ms, ran_ms, ranks, queue, account }) {
  const least = ran_ms == null ? it : {};
  const pairs = [
    [{ step: "Tasks", items: "Workers" }[kind] ?? "Ranks", !batch && number(ranks)],
    ["Nodes, at least", number(least.nodes)],
    ["Cores, at least", number(least.cores)],
    [
      it.memory_per === "node" && it.nodes <= 1 ? "Memory" : `Memory of a ${it.memory_per}`,
      it.memory_bytes > 0 && bytes(it.memory_bytes),
    ],
    ["GPUs", number(least.gpus)],
    [kind === "array" ? "Time of a task" : "Time", limit_ms && duration(limit_ms)],
    ["Tasks at a time", kind === "array" && number(ranks)],
    ["Queue", queue],
    ["Account", account],
  ];
  return pairs.some(([, value]) => value) && card("Request", null, facts(pairs));
}

/** @param {Row} job */
function allocatedCard({ requested: it, status, source }) {
  const isPeak = status != null || source === "local";
  const pairs = [
    [isPeak ? "Nodes used" : "Nodes", source !== "local" && number(it.nodes)],
    [isPeak ? "Most cores at a time" : "Cores", number(it.cores)],
    [isPeak ? "Most GPUs at a time" : "GPUs", number(it.gpus)],
  ];
  return pairs.some(([, value]) => value) && card("Allocated", null, facts(pairs));
}

/** @param {Row} items */
const itemsCard = (items) =>
  card(
    "Items",
    null,
    items.total > 0 && meter(items.answered / items.total, `${count(items.answered)} / ${count(items.total)}`),
    facts([
      ["Answered", items.answered == null ? "unknown here" : count(items.answered)],
      ["Set aside", items.set_aside > 0 && count(items.set_aside)],
      ["Order", items.ordered ? "as read" : "as answered"],
      ["Set aside after", plural(items.deaths_max, "lost worker")],
    ]),
    facts(
      [
        ["Read from", code(items.input) ?? "standard input"],
        ["Answers go to", code(items.output) ?? "standard output"],
      ],
      "long",
    ),
  );

/** @param {Row} job */
function detailsCard(job) {
  const when = (ms) => ms != null && date(ms);
  const pairs = [
    ["User", job.user],
    ["Nodes", job.node_list],
    ["Ranks", !job.requested && !job.batch && number(job.ranks)],
    ["Submitted", when(job.submitted_unix_ms)],
    ["Started", when(job.started_unix_ms)],
    ["Ended", when(job.ended_unix_ms)],
  ];
  const long = [
    ["Command", job.command],
    ["Working directory", job.working_directory],
    ["Directory", job.directory],
  ];
  return card(
    "Details",
    null,
    facts(pairs),
    facts(
      long.map(([name, text]) => [name, code(text)]),
      "long",
    ),
  );
}

/** @param {Row} report */
function reportCard(report) {
  const time = (ns) => ns != null && duration(ns / 1e6);
  const { slowest } = report;
  const pairs = [
    ["Wall time", time(report.wall_ns)],
    ["Predicted", time(report.predicted_ns)],
    ["Core time", time(report.core_ns)],
    ["Efficiency", report.efficiency != null && percent(report.efficiency)],
    ["Balance of cells", report.balance != null && short(report.balance)],
    ["Balance of time", report.balance_time != null && short(report.balance_time)],
    ["Runs", report.runs > 1 && report.runs],
    ["Restarts", count(report.restarts)],
    ["Lost work", report.attempts_lost > 0 && `${time(report.lost_ns)} in ${plural(report.attempts_lost, "attempt")}`],
    ["Slowest", slowest && `subtask ${slowest.name || slowest.subtask}, ${time(slowest.ran_ns)}`],
  ];
  return card("Report", null, facts(pairs));
}

/** @param {Row} job */
export const factCards = (job) => [
  job.items && itemsCard(job.items),
  job.report && !ACTIVE.includes(job.state) && reportCard(job.report),
  job.requested && requestCard(job),
  job.requested && job.ran_ms != null && job.state !== "waiting" && allocatedCard(job),
  detailsCard(job),
];
