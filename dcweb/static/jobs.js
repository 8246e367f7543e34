// The list of jobs.

import { jobButtons, jobNumber } from "./actions.js";
import { ApiError, get, queryString } from "./api.js";
import { el, patch } from "./dom.js";
import { NONE, count, date, duration, plural } from "./format.js";
import { refreshNow } from "./poll.js";
import { jobSelection } from "./selection.js";
import { coresCell, memoryCell } from "./use.js";
import { badge, card, choice, empty, meter, pager, searchBox, sortable, table, tone } from "./widgets.js";

const PAGE_SIZE = 50;
export const ACTIVE = ["waiting", "running", "suspended", "stopping", "merging"];
export const FAILED = ["failed", "timeout", "out-of-memory", "node-failed", "interrupted"];
/** Labels, values of the filter, and the states that they count. @type {[string, string, (state: string) => boolean][]} */
const GROUPS = [
  ["All", "", () => true],
  ["Running", "running,suspended,stopping,merging", (state) => ACTIVE.includes(state) && state !== "waiting"],
  ["Waiting", "waiting", (state) => state === "waiting"],
  ["Ended", "ended", (state) => !ACTIVE.includes(state)],
  ["Failed", FAILED.join(), (state) => FAILED.includes(state)],
];

const PERIODS = [
  ["", "Recent jobs"],
  ["1", "Last 24 hours"],
  ["7", "Last 7 days"],
  ["30", "Last 30 days"],
  ["365", "Last year"],
];

/** The finished part of a job, by cells if it has any. @param {import("./api.js").Row} job */
export const progress = (job) => (job.cells ? job.cells_done / job.cells : job.subtasks_done / (job.subtasks || 1));

/** @param {import("./api.js").Row} job */
export const jobBadge = (job) => badge(job.held && job.state === "waiting" ? "held" : job.state);

/** Why a job waits or has not completed, or for how long it is silent. @param {import("./api.js").Row} job */
export const causeOf = (job) =>
  (job.interactive && /^the script on \S+: exit status 1$/.test(job.reason) ? "its command has failed" : "") ||
  job.reason.replace(/^subtask 0 on (?=\S+:)/, job.subtasks === 1 ? "on " : "$&") ||
  (job.state === "timeout" && job.limit_ms ? `the limit was ${duration(job.limit_ms)}` : "") ||
  (job.state === "failed" && job.status ? `exit status ${job.status}` : "");

/** @param {import("./api.js").Row} job */
export function restartNote({ restarts, batch, subtasks }) {
  if (!restarts) return null;
  if (!batch || subtasks > 1) return plural(restarts, batch ? "task restart" : "restart");
  return restarts === 1 ? "requeued once" : `requeued ${count(restarts)} times`;
}

/** @param {import("./api.js").Row} job */
function status(job) {
  if (causeOf(job)) return el("span.muted.clipped", { title: causeOf(job) }, causeOf(job));
  if (job.subtasks > 1 && job.step == null && (job.subtasks_done > 0 || job.subtasks > job.ranks))
    return meter(progress(job), `${count(job.subtasks_done)} / ${count(job.subtasks)}`, tone(job.state));
  return el("span.muted", {}, restartNote(job));
}

/** @param {import("./api.js").Info} info @param {string} search May name a task of an array. */
function columns(info, search) {
  const [, array, task] = /^(\d+)_(\d+)$/.exec(search) ?? [];
  const name = (job) => [
    job.key === array
      ? el("a", { href: `#/jobs/${job.key}?task=${task}` }, `${job.name}, task ${task}`)
      : el("a", { href: `#/jobs/${job.key}` }, job.name || "(no name)"),
    job.parent && el("span.muted", {}, ` in\u00a0job\u00a0${job.parent}`),
    el("small.muted.phone.clipped", {}, [job.user, causeOf(job)].filter(Boolean).join(" · ")),
  ];
  const queue = (job) => (job.source === "local" ? el("span.muted", {}, "this machine") : job.queue || NONE);
  const left = (job) => (job.left_ms == null ? null : el("span.muted.wide", {}, ` + ${duration(job.left_ms)}`));
  return [
    { title: "Job", sort: "id", cell: (job) => el("span.muted", {}, jobNumber(job)) },
    { title: "Name", sort: "name", kind: "text", cell: name },
    { title: "User", sort: "user", kind: "minor", cell: (job) => job.user },
    { title: "Queue", sort: "queue", kind: "wide", cell: queue },
    { title: "State", sort: "state", cell: jobBadge },
    { title: "Progress or cause", kind: "text minor", cell: status },
    { title: "Cores", sort: "cores", kind: "number minor", cell: coresCell },
    { title: "Peak memory", sort: "peak_bytes", kind: "number minor", cell: memoryCell },
    { title: "Submitted", sort: "submitted_unix_ms", kind: "wide", cell: (job) => date(job.submitted_unix_ms) },
    { title: "Ran", sort: "ran_ms", kind: "number", cell: (job) => [duration(job.ran_ms), left(job)] },
    ...(info.can.control ? [{ title: "Actions", kind: "actions wide", cell: (job) => jobButtons(job, info) }] : []),
  ];
}

/** @param {URLSearchParams} address The filters, which are kept in the address. @returns {import("./widgets.js").Page} */
export function jobsPage(address) {
  const filter = Object.fromEntries(
    ["state", "search", "user", "queue", "days", "sort", "descending", "offset"].map((name) => [
      name,
      address.get(name) ?? "",
    ]),
  );
  /** The later pages keep the order of the first, so that none skips a job. */
  let listing = null;
  const change = (/** @type {import("./api.js").Query} */ values) => {
    Object.assign(filter, { offset: "" }, values);
    if (!filter.offset) listing = null;
    history.replaceState(null, "", `#/jobs${queryString(filter)}`);
    refreshNow();
  };
  const box = (label, name) => searchBox(label, filter[name], (value) => change({ [name]: value }));
  const [groups, periods, list] = [el("div"), el("div"), el("div")];
  const select = jobSelection();
  const selected = el("div");
  const root = card(
    "Jobs",
    [selected, groups, periods, box("Name or number", "search"), box("User", "user"), box("Queue", "queue")],
    list,
  );

  async function refresh(/** @type {import("./api.js").Info} */ info) {
    const asked = queryString(filter);
    const ask = (listing) => get("jobs", { ...filter, listing, limit: PAGE_SIZE });
    const answer = await ask(filter.offset ? listing : null).catch((error) => {
      if (error instanceof ApiError && error.status === 404) return ask(null);
      if (error instanceof ApiError && error.status === 409)
        return { counts: {}, jobs: [], offset: 0, total: 0, refusal: error.message };
      throw error;
    });
    if (asked !== queryString(filter)) return;
    listing = answer.listing;
    const period = ([value, label]) => el("option", { value, selected: value === filter.days && "" }, label);
    const onchange = (event) => change({ days: event.target.value });
    patch(periods, info.cluster && el("select", { "aria-label": "Ended jobs", onchange }, PERIODS.map(period)));
    const total = (has) =>
      Object.entries(answer.counts).reduce((sum, [state, jobs]) => sum + (has(state) ? jobs : 0), 0);
    const options = GROUPS.map(([label, value, has]) => [value, [label, " ", el("small", {}, count(total(has)))]]);
    patch(
      groups,
      choice("State", options, filter.state, (state) => change({ state })),
    );
    const none = Object.values(filter).some(Boolean)
      ? empty("No job matches", answer.refusal ?? "Change the filters or the period to see more.")
      : empty(
          "No jobs",
          "Jobs appear here when they are started with ",
          el("code", {}, "dcrun"),
          " or ",
          el("code", {}, "dcbatch"),
          ".",
        );
    const sort = ({ sort, descending }) => change({ sort, descending: descending ? "true" : "" });
    const shown = sortable(columns(info, filter.search), filter, sort);
    if (info.can.control) {
      const selection = select(answer.jobs);
      shown.push(selection.column);
      patch(selected, selection.cancel);
    }
    const rows = answer.jobs.length ? table(shown, answer.jobs, (job) => ({ key: job.key })) : none;
    patch(
      list,
      rows,
      pager(answer, PAGE_SIZE, (offset) => change({ offset: offset || "" })),
    );
    return answer.stale;
  }
  return { root, refresh };
}
