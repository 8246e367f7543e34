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
