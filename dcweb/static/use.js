// What a job uses against what it has requested: as cells of lists, as figures, and as a card with charts.

import { get } from "./api.js";
import { useCharts } from "./charts.js";
import { el, patch } from "./dom.js";
import { NONE, bytes, count, duration, plural, short } from "./format.js";
import { card, gauge, meter, stat, table } from "./widgets.js";

/** @typedef {import("./api.js").Row} Row */

const FULL = 0.9;
export const fullness = (/** @type {number} */ fraction) => (fraction >= FULL ? "bad" : "good");
const rounded = (/** @type {number} */ cores) => (cores < 10 ? cores.toFixed(1) : count(cores));

/** @param {Row} job */
export function coresCell({ requested, used, cores }) {
  const asked = cores || requested?.cores;
  if (used?.cores == null || !asked) return asked ? count(asked) : NONE;
  return gauge(used.cores / asked, rounded(used.cores), count(asked), "good");
}

/** @param {Row} job */
export function memoryCell({ requested, used }) {
  const [peak, limit] = [used?.peak_bytes, requested?.node_memory_bytes];
  if (!peak || !limit) return bytes(peak || limit || null);
  return gauge(peak / limit, bytes(peak), bytes(limit), fullness(peak / limit));
}

/** @param {Row} job */
export function useStats({ requested, used, status, cores: held, report }) {
  const [cores, limit] = [held || requested?.cores || report?.cores, requested?.node_memory_bytes];
  const bar = (part, whole, color) => whole > 0 && meter(part / whole, "", color);
  const when = status == null ? "" : " on average";
  if (!used)
    return [
      stat("Cores", count(cores || null), status == null && !held && cores > 0 && "requested"),
      limit > 0 && stat("Memory", bytes(limit), "requested"),
    ];
  return [
    stat(
      "Busy cores",
      used.cores == null ? NONE : rounded(used.cores),
      cores > 0 && `of ${count(cores)}${when}`,
      bar(used.cores, cores, "good"),
    ),
    stat(
      "Peak memory",
      bytes(used.peak_bytes || null),
      [limit > 0 ? `of ${bytes(limit)}` : "no limit", requested?.nodes > 1 && " on a node"],
      bar(used.peak_bytes, limit, fullness(used.peak_bytes / limit)),
    ),
    requested?.gpus > 0 &&
      used.gpus != null &&
      stat("Busy GPUs", rounded(used.gpus), `of ${requested.gpus}${when}`, bar(used.gpus, requested.gpus, "good")),
  ];
}

const NODE_COLUMNS = [
  { title: "Node", cell: (row) => el("a", { href: `#/nodes?node=${encodeURIComponent(row.node)}` }, row.node) },
  { title: "Busy cores", kind: "number", cell: (row) => short(row.cores) },
  { title: "CPU time", kind: "number minor", cell: (row) => duration(row.cpu_ms) },
  { title: "Memory", kind: "number", cell: (row) => bytes(row.memory_bytes) },
  { title: "Peak", kind: "number", cell: (row) => bytes(row.peak_bytes) },
  { title: "Read", kind: "number minor", cell: (row) => bytes(row.read_bytes) },
  { title: "Written", kind: "number minor", cell: (row) => bytes(row.written_bytes) },
];

/** The charts, and the advice for the next submission. @param {string} route */
export function useCard(route) {
  const [totals, body, advice] = [el("span.muted"), el("div"), el("div")];
  const root = Object.assign(card("Use", totals, body), { hidden: true });
  async function refresh(/** @type {Row} */ job, /** @type {number | null} */ task) {
    const answer = job.source === "cluster" ? await get(route, { task }) : { advice: [] };
    const { used, series, nodes, requested } = answer;
    const lines = (task == null || job.status == null ? answer : await get(route)).advice.map((line) =>
      el("p", {}, line),
    );
    patch(
      advice,
      job.status != null &&
        lines.length > 0 &&
        el("div.notice.good", { "aria-label": "Advice" }, el("strong", {}, "Next time"), lines),
    );
    root.hidden = !(series?.unix_ms.length > 1);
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
      useCharts(series, requested ?? {}, "requested"),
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
