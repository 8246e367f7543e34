// Turns a program's output into lines as a terminal would show them: with colours, and with progress lines overwritten.

import { el } from "./dom.js";

/** A control sequence with parameters and final byte, a title or link, another escape, a control character, or text. */
const TOKEN =
  /\x1b\[([0-?]*)[ -/]*([@-~])|\x1b\][^\x07\x1b\n]*(?:\x07|\x1b\\)|\x1b[ -/]*[0-~]|([\0-\x08\n-\x1f\x7f])|([^\0-\x08\n-\x1f\x7f]+)/g;
const UNFINISHED = /\x1b(?:\[[0-?]{0,64}|\][^\x07\x1b\n]{0,2048}\x1b?)?$/;
/** The farthest that one sequence moves the cursor. */
const MOVE_MAX = 1000;
const FLAGS = { 1: "bold", 2: "faint", 3: "italic", 4: "underline", 7: "inverse" };
const CLEARED_FLAGS = { 22: ["bold", "faint"], 23: ["italic"], 24: ["underline"], 27: ["inverse"] };
const PLAIN = {};

/** @param {number} index One of a terminal's 256 colours. The first 16 follow the theme. */
function indexedColor(index) {
  if (index < 16) return `var(--ansi${index % 8})`;
  const level = (step) => (step ? 55 + 40 * step : 0);
  const cube = [36, 6, 1].map((unit) => level(Math.floor((index - 16) / unit) % 6));
  return `rgb(${(index < 232 ? cube : Array(3).fill(8 + 10 * (index - 232))).join(" ")})`;
}

/** @param {Record<string, any>} before @param {string} parameters Of the sequence that ends with `m`. */
function styleAfter(before, parameters) {
  let style = { ...before };
  const codes = parameters.replace(/:2::/g, ":2:").split(/[;:]/).map(Number);
  while (codes.length) {
    const code = codes.shift();
    const [side, digit] = [{ 3: "color", 9: "color", 4: "ground", 10: "ground" }[Math.floor(code / 10)], code % 10];
    if (code === 0) style = {};
    else if (code in FLAGS) style[FLAGS[code]] = true;
    else if (code in CLEARED_FLAGS) for (const flag of CLEARED_FLAGS[code]) delete style[flag];
    else if (side && digit === 9) delete style[side];
    else if (side && digit < 8) style[side] = indexedColor(digit);
    else if (side)
      style[side] = codes.shift() === 5 ? indexedColor(codes.shift()) : `rgb(${codes.splice(0, 3).join(" ")})`;
  }
  return Object.keys(style).length ? style : PLAIN;
}

/** @param {string} text @param {Record<string, any>} style @param {boolean} isMarked */
function styled(text, style, isMarked) {
  if (isMarked) return el("mark", {}, text);
  if (style === PLAIN) return text;
  const { color, ground, inverse } = style;
  const colors = inverse
    ? [ground ?? "var(--page)", color ?? "var(--text)"]
    : [color ?? (ground && "var(--page)"), ground];
  const flags = Object.values(FLAGS).filter((flag) => style[flag]);
  return el(
    ["span", ...flags].join("."),
    { style: { color: colors[0] ?? "", backgroundColor: colors[1] ?? "" } },
    text,
  );
}

/** @typedef {{text: string, styles: Record<string, any>[]}} Line `styles` has one for each character, up to the last styled one. */

/** @param {Line} line @param {string} [marked] Text to highlight, in any case. */
export function renderLine({ text, styles }, marked = "") {
  const isMarked = new Uint8Array(marked ? text.length : 0);
  const [lower, wanted] = marked ? [text.toLowerCase(), marked.toLowerCase()] : [];
  for (let at = 0; marked && (at = lower.indexOf(wanted, at)) >= 0; at += wanted.length)
    isMarked.fill(1, at, at + wanted.length);
  const [parts, styleAt] = [[], (at) => styles[at] ?? PLAIN];
  for (let from = 0, to = 1; from < text.length; to++) {
    if (to < text.length && styleAt(to) === styleAt(from) && isMarked[to] === isMarked[from]) continue;
    parts.push(styled(text.slice(from, to), styleAt(from), isMarked[from] === 1));
    from = to;
  }
  return parts;
}

export class Terminal {
  /** @type {Line[]} */
  lines = [{ text: "", styles: [] }];
  /** The first line that has changed since the reader last set this. */
  firstChanged = 0;
  #row = 0;
  #column = 0;
  #style = PLAIN;
  #unfinished = "";

  /** @param {string} output The next piece. It may end within a sequence. */
  write(output) {
    const text = this.#unfinished + output;
    this.#unfinished = UNFINISHED.exec(text.slice(-2100))?.[0] ?? "";
    for (const [, parameters, final, control, plain] of text
      .slice(0, text.length - this.#unfinished.length)
      .matchAll(TOKEN)) {
      if (plain) this.#print(plain);
      else if (final) this.#obey(parameters, final);
      else if (control === "\n") this.#moveTo(this.#row + 1, 0);
      else if (control === "\r") this.#column = 0;
      else if (control === "\b") this.#moveTo(this.#row, this.#column - 1);
    }
    return this;
  }

  #moveTo(/** @type {number} */ row, /** @type {number} */ column) {
    [this.#row, this.#column] = [Math.max(0, Math.min(row, this.lines.length)), Math.max(0, column)];
    this.lines[this.#row] ??= { text: "", styles: [] };
    this.firstChanged = Math.min(this.firstChanged, this.#row);
  }

  #print(/** @type {string} */ text) {
    const [line, from] = [this.lines[this.#row], this.#column];
    this.#moveTo(this.#row, from + text.length);
    if (from === line.text.length) line.text += text;
    else line.text = line.text.slice(0, from).padEnd(from) + text + line.text.slice(this.#column);
    if (this.#style === PLAIN && line.styles.length <= from) return;
    for (let at = from; at < this.#column; at++) line.styles[at] = this.#style;
  }

  #obey(/** @type {string} */ parameters, /** @type {string} */ final) {
    const [line, row, column] = [this.lines[this.#row], this.#row, this.#column];
    const steps = Math.min(MOVE_MAX, Number(parameters) || 1);
    const moves = {
      A: [row - steps, column],
      B: [row + steps, column],
      C: [row, column + steps],
      D: [row, column - steps],
      E: [row + steps, 0],
      F: [row - steps, 0],
      G: [row, steps - 1],
    };
    if (final === "m") this.#style = styleAfter(this.#style, parameters);
    else if (final in moves) this.#moveTo(...moves[final]);
    else if (final === "K" && parameters !== "1") {
      const kept = parameters === "2" ? 0 : column;
      Object.assign(line, { text: line.text.slice(0, kept), styles: line.styles.slice(0, kept) });
      this.#moveTo(row, column);
    }
  }
}
