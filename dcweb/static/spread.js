// How a job's work is spread: a histogram of the subtasks' times, and the nodes with most subtasks.

import { category, css } from "./colors.js";
import { el } from "./dom.js";
import { capital, count, duration, plural } from "./format.js";

const BINS = 20;
const NODES_MAX = 4;

/** @param {import("./tiles.js").Tiles} tiles */
function histogram(tiles) {
  const times = tiles.columns.ran_ms.filter((_, id) => tiles.timePerCell(id) >= 0);
  if (times.length === 0) return el("p.muted", {}, `No ${tiles.noun} has been measured.`);
  const longest = times.reduce((a, b) => Math.max(a, b));
  const bins = Array(BINS).fill(0);
  for (const time of times) bins[Math.min(BINS - 1, Math.floor((time / longest) * BINS) || 0)]++;
  const most = Math.max(...bins);
  const column = (number, at) => {
    const title = `${plural(number, tiles.noun)} up to ${duration((longest * (at + 1)) / BINS)}`;
    return el("i", { title, style: { height: number ? `max(2px, ${(100 * number) / most}%)` : "0" } });
  };
  return [
    el("div.histogram", { role: "img", "aria-label": `Histogram up to ${duration(longest)}` }, bins.map(column)),
    el("div.ends.muted", {}, el("span", {}, "0"), el("span", {}, duration(longest))),
  ];
}

/** @param {import("./tiles.js").Tiles} tiles */
function busiestNodes(tiles) {
  const used = [...tiles.tally("node").entries()].filter(([, number]) => number > 0).sort((a, b) => b[1] - a[1]);
  if (used.length < 2) return null;
  const line = ([node, number]) => {
    const style = { width: `${(100 * number) / used[0][1]}%`, backgroundColor: css(category(node)) };
    return [
      el("span", {}, tiles.nodes[node]),
      el("span.track", {}, el("span", { style })),
      el("span", {}, count(number)),
    ];
  };
  const rest = used.length > NODES_MAX && el("span.muted", {}, `${NODES_MAX} of ${count(used.length)}`);
  return [
    el("h3", {}, `${capital(tiles.noun)}s by node`, rest),
    el("div.ranking", {}, used.slice(0, NODES_MAX).map(line)),
  ];
}

/** @param {import("./tiles.js").Tiles} tiles */
export const spread = (tiles) => [
  el("div.bar", {}, el("h2", {}, `Time per ${tiles.noun}`)),
  histogram(tiles),
  busiestNodes(tiles),
];
