// What a job uses against what it has requested: as cells of lists, as figures, and as a card with charts.

import { get } from "./api.js";
import { useCharts } from "./charts.js";
import { el, patch } from "./dom.js";
import { NONE, bytes, count, duration, plural } from "./format.js";
import { card, gauge, meter, stat, table } from "./widgets.js";

/** @typedef {import("./api.js").Row} Row */

const FULL = 0.9;
export const fullness = (/** @type {number} */ fraction) => (fraction >= FULL ? "bad" : "good");
const rounded = (/** @type {number} */ cores) => (cores < 10 ? cores.toFixed(1) : count(cores));

/** @param {Row} job */
export function coresCell({ requested, used, cores }) {
  const asked = requested?.cores || cores;
  if (used?.cores == null || !asked) return asked ? count(asked) : NONE;
  return gauge(used.cores / asked, rounded(used.cores), count(asked), "good");
}

/** The peak that the requested memory had to cover. @param {Row} job */
const comparedPeak = ({ requested, used }) =>
  requested?.memory_bytes && requested.memory_per !== "node" ? used?.rank_peak_bytes : used?.peak_bytes;

/** @param {Row} job */
export function memoryCell(job) {
  const [peak, limit] = [comparedPeak(job), job.requested?.memory_bytes];
  if (!peak) return limit ? [NONE, el("span.muted", {}, ` / ${bytes(limit)}`)] : NONE;
  if (!limit) return bytes(peak);
  return gauge(peak / limit, bytes(peak), bytes(limit), fullness(peak / limit));
}

/** @param {Row} job */
export function useStats(job) {
  const { requested, used, status } = job;
  const [cores, limit, peak] = [
    requested?.cores || job.cores || job.report?.cores,
    requested?.memory_bytes,
    comparedPeak(job),
  ];
  const unit =
    limit > 0 && requested.memory_per !== "node" ? ` a ${requested.memory_per}` : requested?.nodes > 1 ? " a node" : "";
  if (!used)
    return [
      cores > 0 && stat("Cores", count(cores), requested && (job.ran_ms == null ? "requested" : "allocated")),
      limit > 0 && stat("Memory", bytes(limit), `requested${unit && ` for${unit}`}`),
    ];
  const busy = (label, part, whole) =>
    stat(
      label,
      rounded(part),
      whole > 0 && `of ${count(whole)}${status == null ? "" : ", on average"}`,
      whole > 0 && meter(part / whole, "", "good"),
    );
  return [
    busy("Busy cores", used.cores, cores),
    limit > 0
      ? stat("Peak memory", bytes(peak), `of ${bytes(limit)}${unit}`, meter(peak / limit, "", fullness(peak / limit)))
      : stat("Peak memory", bytes(peak), unit ? "on a node, no limit" : "no limit"),
    used.gpus != null && busy("Busy GPUs", used.gpus, requested?.gpus),
  ];
}

const NODE_COLUMNS = [
  { title: "Node", cell: (row) => el("a", { href: `#/nodes?node=${encodeURIComponent(row.node)}` }, row.node) },
  { title: "Busy cores", kind: "number", cell: (row) => rounded(row.used.cores) },
  { title: "CPU time", kind: "number minor", cell: (row) => duration(row.used.cpu_ms) },
  { title: "Memory", kind: "number", cell: (row) => bytes(row.used.memory_bytes) },
  { title: "Peak", kind: "number", cell: (row) => bytes(row.used.peak_bytes) },
  { title: "Read", kind: "number minor", cell: (row) => bytes(row.used.read_bytes) },
  { title: "Written", kind: "number minor", cell: (row) => bytes(row.used.written_bytes) },
];

/** The charts, and the advice for the next submission. @param {string} route */
export function useCard(route) {
  const [totals, body, advice] = [el("span.muted"), el("div"), el("div")];
  const root = Object.assign(card("Use", totals, body), { hidden: true });
  async function refresh(/** @type {Row} */ job, /** @type {number | null} */ task) {
    const answer = await get(route, { task });
    const { used, series, nodes, requested } = answer;
    const options = job.status == null ? [] : (task == null ? answer : await get(route)).advice;
    const pasted = options.map((option) => option.split(" ")[0]).filter((word) => word.startsWith("--"));
    const notes = options.filter((option) => option.includes(" "));
    const asked = pasted.length ? [el("code", {}, pasted.join(" ")), ...notes.map((note) => `; ${note}`)] : notes;
    patch(
      advice,
      asked.length > 0 &&
        el("p.notice.good", { "aria-label": "Advice" }, el("strong", {}, "Next time ask for "), asked),
    );
    root.hidden = series.unix_ms.length < 2;
    if (root.hidden) return;
    const sums = used && [
      `CPU time ${duration(used.cpu_ms)}`,
      `read ${bytes(used.read_bytes)}`,
      `written ${bytes(used.written_bytes)}`,
    ];
    patch(
      totals,
      [task != null && `Task ${task}`, nodes.length > 1 && plural(nodes.length, "node"), sums]
        .flat()
        .filter(Boolean)
        .join(" · "),
    );
    patch(
      body,
      useCharts(series, { ...requested, memory_bytes: answer.memory_limit_bytes }, "allocated"),
      nodes.length > 1 &&
        el(
          "div.nodes",
          {},
          table(NODE_COLUMNS, nodes, (row) => ({ key: row.node })),
        ),
    );
  }
  return { root, advice, refresh };
}
