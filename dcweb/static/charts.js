// Charts of use over time, for a job or a node.

import { el } from "./dom.js";
import { bytes, clock, short } from "./format.js";
import { facts, tooltip } from "./widgets.js";

/** @typedef {import("./api.js").Row} Row */
/** @typedef {{title: string, lines: string[][], format: (value: number) => string, limit?: number | null, isBinary?: boolean}} Chart
 *   `lines` are fields of the series with their labels. */

/** A limit above this many times the highest value would flatten the chart, and is only named. */
const LIMIT_RATIO_MAX = 12;

/** The top of an axis, whose half is a round number too. @param {number} most @param {boolean} [isBinary] */
function axisTop(most, isBinary) {
  const unit = isBinary ? 1024 ** Math.floor(Math.log2(most) / 10) : 1;
  const decade = unit * 10 ** Math.floor(Math.log10(most / unit));
  const top = [1, 2, 3, 4, 6, 8, 10].map((digit) => digit * decade).find((it) => it >= most) ?? most;
  return isBinary && top === 1000 * unit ? 1024 * unit : top;
}

/** Outlines in a box of 100 by 100, one for each run of intervals with a value. @param {(number | null)[]} values */
function outlines(values, /** @type {number} */ top) {
  const [runs, x] = [[], (at) => ((100 * at) / values.length).toFixed(2)];
  values.forEach((value, at) => {
    if (value == null) return;
    const y = (100 - (100 * value) / top).toFixed(2);
    if (values[at - 1] == null) runs.push({ from: x(at), path: `M${x(at)} ${y}` });
    runs.at(-1).path += `L${x(at + 0.5)} ${y}${values[at + 1] == null ? `H${x(at + 1)}` : ""}`;
  });
  return runs;
}

/** @param {Row} series @param {Chart} chart @param {string} limitName */
function figure(series, { title, lines, format, limit, isBinary }, limitName) {
  const most = Math.max(...lines.flatMap(([field]) => series[field]), isBinary ? 1024 : 0.1);
  const showsLimit = limit > 0 && limit <= Math.max(1, most * LIMIT_RATIO_MAX);
  // Rates are a little above the limit at times.
  const top = showsLimit && most <= limit * 1.1 ? limit : axisTop(most, isBinary);
  const shapes = lines.map(([field], at) =>
    outlines(series[field], top).map(({ from, path }) => [
      el(`path.area.line${at}`, { d: `${path}V100H${from}z` }),
      el(`path.line${at}`, { d: path }),
    ]),
  );
  const times = series.unix_ms;
  const onpointermove = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    const [x, y] = [event.clientX - box.left, event.clientY - box.top];
    const at = Math.max(0, Math.min(times.length - 1, Math.floor((x / box.width) * times.length)));
    const values = lines.map(([field, label]) => [
      label,
      series[field][at] == null ? "not measured" : format(series[field][at]),
    ]);
    tooltip([el("strong", {}, clock(times[at], 0)), facts(values)], event.currentTarget, x, y);
  };
  const rule = (value, name) => el(`path.${name}`, { d: `M0 ${100 - (100 * value) / top}H100` });
  const end = times.at(-1) + series.step_ms;
  const keys = lines.length > 1 ? lines.map(([, label], at) => el(`span.key.line${at}`, {}, label)) : [];
  return el(
    "figure",
    { key: title },
    el(
      "figcaption",
      {},
      el("h3", {}, title),
      keys,
      limit > 0 && el(showsLimit ? "span.key.limit" : "span", {}, `${limitName} ${format(limit)}`),
    ),
    el(
      "div.scale",
      {},
      [top, top / 2, 0].map((value) => el("span", {}, value ? format(value) : "0")),
    ),
    el(
      "svg",
      {
        viewBox: "0 0 100 100",
        preserveAspectRatio: "none",
        role: "img",
        "aria-label": `${title}, at most ${format(most)}`,
        onpointermove,
        onpointerleave: () => tooltip(null),
      },
      [0, top / 2, top].map((value) => rule(value, "rule")),
      shapes,
      showsLimit && rule(limit, "limit"),
    ),
    el(
      "div.ends",
      {},
      [times[0], end].map((ms) => el("span", {}, clock(ms, end - times[0]))),
    ),
  );
}

/** @param {Row} series @param {Row} limits Cores, memory and GPUs. @param {string} limitName What the limits are. */
export function useCharts(series, limits, limitName) {
  const has = (field) => series[field].some(Boolean);
  const hasGpus = has("gpus") || has("gpu_bytes");
  /** @type {(Chart | false)[]} */
  const charts = [
    { title: "Busy cores", lines: [["cores", "Cores"]], format: short, limit: limits.cores },
    { title: "Memory", lines: [["memory_bytes", "Memory"]], format: bytes, limit: limits.memory_bytes, isBinary: true },
    hasGpus && { title: "Busy GPUs", lines: [["gpus", "GPUs"]], format: short, limit: limits.gpus },
    hasGpus && { title: "GPU memory", lines: [["gpu_bytes", "Memory"]], format: bytes, isBinary: true },
    {
      title: "I/O per second",
      lines: [
        ["read_bytes_per_s", "read"],
        ["written_bytes_per_s", "written"],
      ],
      format: bytes,
      isBinary: true,
    },
  ];
  return el(
    "div.charts",
    {},
    charts.map((chart) => chart && figure(series, chart, limitName)),
  );
}
