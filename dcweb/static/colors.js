// Colours for canvases. Those of states are in style.css. All are chosen for colour-blind readers.

/** @typedef {number[]} Rgb */

/** Okabe and Ito's palette, then Tol's indigo, wine and olive. */
const CATEGORIES = [
  "#0072b2",
  "#e69f00",
  "#009e73",
  "#cc79a7",
  "#56b4e9",
  "#d55e00",
  "#f0e442",
  "#5544aa",
  "#882255",
  "#999933",
];
export const CATEGORY_COUNT = CATEGORIES.length;

/** @param {string} hex As #rrggbb. @returns {Rgb} */
const parse = (hex) => [1, 3, 5].map((at) => parseInt(hex.slice(at, at + 2), 16));

/** Samples of viridis. */
export const RAMP = ["#440154", "#414487", "#2a788e", "#22a884", "#7ad151", "#fde725"].map(parse);

/** @param {string} name A variable of style.css, without its dashes. */
export const themed = (name) => parse(getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim());

/** @param {number} index */
export const category = (index) => parse(CATEGORIES[index % CATEGORY_COUNT]);

/** @param {Rgb} from @param {Rgb} to @param {number} fraction @returns {Rgb} */
export const mix = (from, to, fraction) => from.map((value, at) => Math.round(value + (to[at] - value) * fraction));

/** @param {number} fraction From 0 to 1. */
export function ramp(fraction) {
  const at = fraction * (RAMP.length - 1);
  const below = Math.min(RAMP.length - 2, Math.floor(at));
  return mix(RAMP[below], RAMP[below + 1], at - below);
}

/** @param {Rgb} color */
export const css = (color) => `rgb(${color.join(" ")})`;

/** An opaque pixel of ImageData as one little-endian word. @param {Rgb} color */
export const pixel = (color) => (0xff000000 | (color[2] << 16) | (color[1] << 8) | color[0]) >>> 0;
