// Parts that several pages share.

import { byId, el, patch } from "./dom.js";
import { count, percent } from "./format.js";

/** @typedef {import("./dom.js").Child} Child */
/** @typedef {{root: HTMLElement, refresh: (info: import("./api.js").Info) => Promise<string | null | void>,
 *   hasEnded?: () => boolean}} Page
 *   `refresh` gives the reason why its data is old, if it is. */

const TONES = {
  busy: ["running", "computing", "stopping", "draining", "suspect", "rebooting"],
  good: ["completed", "up"],
  computed: ["computed"],
  merging: ["merging"],
  bad: ["failed", "timeout", "out-of-memory", "node-failed", "interrupted", "lost", "down"],
};

/** The name of a state's colour in style.css. @param {string} state */
export const tone = (state) => Object.keys(TONES).find((name) => TONES[name].includes(state)) ?? "idle";

/** @param {string} state */
export const badge = (state) => el(`span.badge.${tone(state)}`, {}, state);

/** @param {string} label @param {() => void} onclick @param {Record<string, any>} [attributes] */
export const button = (label, onclick, attributes = {}) =>
  el("button", { type: "button", key: label, onclick, ...attributes }, label);

/** @param {number} fraction @param {Child} [label] @param {string} [color] A tone. */
export function meter(fraction, label = percent(fraction), color = "good") {
  const bar = el(`span.${color}`, { style: { width: `${Math.min(1, fraction || 0) * 100}%` } });
  return el("span.meter", {}, el("span.track", { "aria-hidden": "true" }, bar), el("span", {}, label));
}

/** A part and its whole in a table, above a thin bar. @param {number} fraction @param {string} part @param {string} whole @param {string} color */
export const gauge = (fraction, part, whole, color) =>
  el("span.gauge", {}, meter(fraction, [part, el("span.muted", {}, ` / ${whole}`)], color));

/** @param {string} label @param {Child} value @param {Child} [detail] @param {Child} [bar] */
export const stat = (label, value, detail, bar) =>
  el(
    "div.stat",
    { key: label },
    el("span.muted", {}, label),
    el("strong", {}, value),
    el("span.muted", {}, detail),
    bar,
  );

/** @param {Child[][]} pairs Names and values. Those without a value are left out. @param {string} [style] A class. */
export function facts(pairs, style) {
  const given = pairs.filter(([, value]) => value || value === 0);
  return el(
    "dl",
    { class: style },
    given.map(([name, value]) => [el("dt", {}, name), el("dd", {}, value)]),
  );
}

/** @param {string} title @param {Child} tools @param {...Child} body */
export const card = (title, tools, ...body) =>
  el("section.card", { "aria-label": title }, el("div.bar", {}, el("h2", {}, title), tools), body);

/** @param {string} title @param {...Child} advice */
export const empty = (title, ...advice) => el("div.empty", {}, el("strong", {}, title), el("p", {}, advice));

/** @param {string} color In CSS. @param {Child} label @param {boolean} [isHatched] */
export const swatch = (color, label, isHatched = false) =>
  el("span.swatch", {}, el(isHatched ? "i.hatched" : "i", { style: { backgroundColor: color } }), label);

/**
 * Buttons of which one is pressed.
 * @param {string} name @param {Child[][]} options Values and labels.
 * @param {string} chosen @param {(value: string) => void} choose
 */
export function choice(name, options, chosen, choose) {
  const option = ([value, label]) =>
    el(
      "button",
      { type: "button", key: value, "aria-pressed": String(value === chosen), onclick: () => choose(value) },
      label,
    );
  return el("div.choice", { role: "group", "aria-label": name }, options.map(option));
}

/** @param {string} label @param {string} value @param {(value: string) => void} change */
export const searchBox = (label, value, change) =>
  el("input", {
    type: "search",
    placeholder: label,
    "aria-label": label,
    value,
    oninput: (event) => change(event.target.value.trim()),
  });

/**
 * A column's `kind` has "number", "text" (which wraps) or "actions"; a phone lacks "minor" ones, a tablet also "wide" ones.
 * @template T
 * @param {{title: string, cell: (row: T) => Child, head?: Child, kind?: string, sorted?: string | null}[]} columns
 * @param {T[]} rows @param {(row: T) => Record<string, any>} [attributes] Of a row, such as its key.
 */
export function table(columns, rows, attributes = () => ({})) {
  const head = columns.map((it) =>
    el("th", { scope: "col", class: it.kind, "aria-sort": it.sorted }, it.head ?? it.title),
  );
  const line = (row) =>
    el(
      "tr",
      attributes(row),
      columns.map((it) => el("td", { class: it.kind }, it.cell(row))),
    );
  return el(
    "div.scroll",
    { key: "table" },
    el("table", {}, el("thead", {}, el("tr", {}, head)), el("tbody", {}, rows.map(line))),
  );
}

/**
 * Gives the columns that have a `sort` a button in their head. Numbers start with the largest.
 * @param {Record<string, any>[]} columns @param {{sort: any, descending: any}} order
 * @param {(order: {sort: any, descending: boolean}) => void} change
 */
export function sortable(columns, { sort, descending }, change) {
  return columns.map((column) => {
    if (!column.sort) return column;
    const isSorted = column.sort === sort;
    const next = { sort: column.sort, descending: isSorted ? !descending : /number/.test(column.kind) };
    const sorted = isSorted ? (descending ? "descending" : "ascending") : null;
    return { ...column, sorted, head: button(column.title, () => change(next)) };
  });
}

/** @param {{offset: number, total: number}} list @param {number} size @param {(offset: number) => void} go */
export function pager({ offset, total }, size, go) {
  if (total <= size && offset === 0) return null;
  const last = Math.max(0, Math.ceil(total / size) - 1) * size;
  const to = (label, target) => button(label, () => go(target), { "aria-disabled": String(target === offset) });
  const range = `${count(Math.min(total, offset + 1))}–${count(Math.min(total, offset + size))} of ${count(total)}`;
  const back = [to("First", 0), to("Previous", Math.min(last, Math.max(0, offset - size)))];
  return el(
    "div.pager",
    { key: "pager" },
    el("span.muted", {}, range),
    back,
    to("Next", Math.min(last, offset + size)),
    to("Last", last),
  );
}

/**
 * Shows the tooltip near a point of an element, or hides it.
 * @param {Child} content @param {Element} [over] @param {number} [x] @param {number} [y]
 */
export function tooltip(content, over, x = 0, y = 0) {
  const tip = byId("tooltip");
  tip.hidden = !content;
  if (!content || !over) return;
  patch(tip, content);
  const { left, top } = over.getBoundingClientRect();
  const place = (at, size, room) => `${Math.max(4, at + 14 + size < room ? at + 14 : at - 14 - size)}px`;
  tip.style.left = place(left + x, tip.offsetWidth, innerWidth - 16);
  tip.style.top = place(top + y, tip.offsetHeight, innerHeight);
}
