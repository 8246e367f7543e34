// The list of jobs.

import { jobButtons, jobNumber } from "./actions.js";
import { get, queryString } from "./api.js";
import { el, patch } from "./dom.js";
import { NONE, count, date, duration } from "./format.js";
import { refreshNow } from "./poll.js";
import { badge, card, choice, empty, meter, pager, searchBox, table, tone } from "./widgets.js";

const PAGE_SIZE = 50;
export const ACTIVE = ["waiting", "running", "stopping", "merging"];
const FAILED = ["failed", "timeout", "out-of-memory", "node-failed", "interrupted"];
/** Labels, values of the filter, and the states that they count. @type {[string, string, (state: string) => boolean][]} */
const GROUPS = [
  ["All", "", () => true],
  ["Running", "running,stopping,merging", (state) => ACTIVE.includes(state) && state !== "waiting"],
  ["Waiting", "waiting", (state) => state === "waiting"],
  ["Ended", "ended", (state) => !ACTIVE.includes(state)],
  ["Failed", FAILED.join(), (state) => FAILED.includes(state)],
];

/** The finished part of a job, by cells if it has any. @param {import("./api.js").Row} job */
export const progress = (job) => (job.cells ? job.cells_done / job.cells : job.subtasks_done / (job.subtasks || 1));

/** @param {import("./api.js").Row} job */
export const jobBadge = (job) => badge(job.held && job.state === "waiting" ? "held" : job.state);

/** @param {import("./api.js").Info} info */
function columns(info) {
  const status = (job) =>
    job.state === "waiting" ? el("span.muted", {}, job.reason) : meter(progress(job), undefined, tone(job.state));
  return [
    { title: "Job", cell: (job) => el("span.muted", {}, jobNumber(job)) },
    { title: "Name", kind: "text", cell: (job) => el("a", { href: `#/jobs/${job.key}` }, job.name || "(no name)") },
    { title: "User", cell: (job) => job.user },
    {
      title: "Queue",
      cell: (job) => (job.source === "local" ? el("span.muted", {}, "this machine") : job.queue || NONE),
    },
    { title: "State", cell: jobBadge },
    { title: "Progress, or why it waits", kind: "text", cell: status },
    { title: "Subtasks", kind: "number", cell: (job) => `${count(job.subtasks_done)} / ${count(job.subtasks)}` },
    { title: "Cores", kind: "number", cell: (job) => (job.cores ? count(job.cores) : NONE) },
    { title: "Submitted", cell: (job) => date(job.submitted_unix_ms) },
    { title: "Ran", kind: "number", cell: (job) => duration(job.ran_ms) },
    { title: "Left", kind: "number", cell: (job) => duration(job.left_ms) },
    ...(info.can.control ? [{ title: "Actions", kind: "actions", cell: (job) => jobButtons(job, info) }] : []),
  ];
}

/** @param {URLSearchParams} address The filters, which are kept in the address. @returns {import("./widgets.js").Page} */
export function jobsPage(address) {
  const filter = Object.fromEntries(
    ["state", "search", "user", "queue", "offset"].map((name) => [name, address.get(name) ?? ""]),
  );
  const change = (/** @type {import("./api.js").Query} */ values) => {
    Object.assign(filter, { offset: "" }, values);
    history.replaceState(null, "", `#/jobs${queryString(filter)}`);
    refreshNow();
  };
  const box = (label, name) => searchBox(label, filter[name], (value) => change({ [name]: value }));
  const [groups, list] = [el("div"), el("div")];
  const root = card(
    "Jobs",
    [groups, box("Name or number", "search"), box("User", "user"), box("Queue", "queue")],
    list,
  );

  async function refresh(/** @type {import("./api.js").Info} */ info) {
    const answer = await get("jobs", { ...filter, limit: PAGE_SIZE });
    const total = (has) =>
      Object.entries(answer.counts).reduce((sum, [state, jobs]) => sum + (has(state) ? jobs : 0), 0);
    const options = GROUPS.map(([label, value, has]) => [value, [label, " ", el("small", {}, count(total(has)))]]);
    patch(
      groups,
      choice("State", options, filter.state, (state) => change({ state })),
    );
    const none = Object.values(filter).some(Boolean)
      ? empty("No job matches", "Change the filters to see more.")
      : empty(
          "No jobs",
          "Jobs appear here when they are started with ",
          el("code", {}, "dcrun"),
          " or ",
          el("code", {}, "dcbatch"),
          ".",
        );
    const rows = answer.jobs.length ? table(columns(info), answer.jobs, (job) => ({ key: job.key })) : none;
    patch(
      list,
      rows,
      pager(answer, PAGE_SIZE, (offset) => change({ offset: offset || "" })),
    );
    return answer.stale;
  }
  return { root, refresh };
}
