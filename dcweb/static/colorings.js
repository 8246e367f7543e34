// The three ways to colour the map, each with its legend.

import { CATEGORY_COUNT, RAMP, category, css, ramp, themed } from "./colors.js";
import { el } from "./dom.js";
import { count, duration } from "./format.js";
import { swatch, tone } from "./widgets.js";

/** @typedef {import("./tiles.js").Tiles} Tiles */
/** @typedef {{palette: number[][], index: (id: number) => number, legend: import("./dom.js").Child}} Coloring
 *   `index` is a subtask's place in the palette, or -1 if it has no value. */

const RAMP_STEPS = 64;
/** This share of the times at each end is off the scale, so that a few outliers do not flatten it. */
const OUTLIERS = 0.02;

const counted = (label, number) => [label, el("b", {}, count(number))];

/** @param {Tiles} tiles @returns {Coloring} */
function byState(tiles) {
  const palette = tiles.states.map((state) => themed(state === "cancelled" ? "muted" : tone(state)));
  const legend = tiles
    .tally("state")
    .map((number, at) => swatch(css(palette[at]), counted(tiles.word(tiles.states[at]), number)));
  const isPossible = (_, at) => tiles.noun === "subtask" || !["computed", "merging"].includes(tiles.states[at]);
  return { palette, legend: legend.filter(isPossible), index: (id) => tiles.columns.state[id] };
}

/** @param {Tiles} tiles @returns {Coloring} */
function byNode(tiles) {
  const palette = tiles.nodes.map((_, at) => category(at));
  const named = tiles.tally("node").slice(0, CATEGORY_COUNT);
  const more = tiles.nodes.length - named.length;
  const legend = [
    named.map((number, at) => swatch(css(palette[at]), counted(tiles.nodes[at], number))),
    more > 0 && el("span", {}, `colours repeat for ${count(more)} more`),
    swatch(css(themed("idle")), "no node"),
  ];
  return { palette, legend, index: (id) => tiles.columns.node[id] };
}

/** @param {Tiles} tiles @returns {Coloring} */
function byTime(tiles) {
  const times = new Float64Array(tiles.count).map((_, id) => tiles.timePerCell(id));
  const known = times.filter((time) => time > 0).sort();
  const skipped = Math.floor(known.length * OUTLIERS);
  const [low, high] = [known[skipped], known[known.length - 1 - skipped]];
  const fraction = (time) => (high > low ? Math.min(1, Math.max(0, Math.log(time / low) / Math.log(high / low))) : 0.5);
  const scale = el("i.ramp", { style: { backgroundImage: `linear-gradient(to right, ${RAMP.map(css).join()})` } });
  return {
    palette: Array.from({ length: RAMP_STEPS + 1 }, (_, step) => ramp(step / RAMP_STEPS)),
    index: (id) => (times[id] < 0 ? -1 : Math.round(fraction(times[id]) * RAMP_STEPS)),
    legend: [
      known.length > 0 &&
        el(
          "span.swatch",
          {},
          `≤ ${duration(low)}`,
          scale,
          `≥ ${duration(high)}${tiles.hasCells ? " a cell" : ""} (logarithmic)`,
        ),
      swatch(css(themed("idle")), "not measured"),
    ],
  };
}

/** @type {Record<string, (tiles: Tiles) => Coloring>} */
export const COLORINGS = { State: byState, Node: byNode, "Time per cell": byTime };
