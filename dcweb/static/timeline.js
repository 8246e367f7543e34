// Attempts over time, in a row for each core.

import { get } from "./api.js";
import { css, mix, themed } from "./colors.js";
import { el, patch } from "./dom.js";
import { count, duration } from "./format.js";
import { refreshNow } from "./poll.js";
import { button, card, facts, swatch, tooltip } from "./widgets.js";

const [LABELS_WIDTH, AXIS_HEIGHT, ROWS_HEIGHT_MAX, ROW_HEIGHT_MAX] = [innerWidth < 700 ? 72 : 120, 24, 420, 22];
const COLORS = { running: "busy", done: "good", failed: "kept", "given-up": "kept" };
const LONG_TICKS_MS = [15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21600, 43200].map((seconds) => seconds * 1000);
const DAY_MS = 86_400_000;

/** A round distance between ticks. @param {number} least In ms. */
function tickStep(least) {
  const round = (value) =>
    [1, 2, 5, 10].map((digit) => digit * 10 ** Math.floor(Math.log10(value))).find((step) => step >= value);
  return least <= 10_000
    ? round(least)
    : (LONG_TICKS_MS.find((step) => step >= least) ?? DAY_MS * round(Math.max(1, least / DAY_MS)));
}

/** @param {CanvasRenderingContext2D} context */
function lostPattern(context) {
  const tile = el("canvas", { width: 6, height: 6 });
  const pen = tile.getContext("2d");
  pen.fillStyle = css(themed("bad"));
  pen.fillRect(0, 0, 6, 6);
  pen.strokeStyle = css(mix(themed("bad"), themed("hatch"), 0.6));
  pen.stroke(new Path2D("M0 6L6 0M-1 1L1 -1M5 7L7 5"));
  return context.createPattern(tile, "repeat");
}

export class Timeline {
  /** @param {string} route @param {import("./tiles.js").Tiles} tiles */
  constructor(route, tiles) {
    this.route = route;
    this.tiles = tiles;
    /** @type {import("./api.js").Row} */
    this.data = { rows: [], end_ms: 0 };
    /** @type {number[] | null} The shown range in ms, unless all is shown. */
    this.zoomed = null;
    /** @type {number[] | null} Start and end of a drag, in pixels. */
    this.drag = null;
    this.isLoaded = false;
    const help = "Timeline. Plus and minus zoom, arrow keys move, 0 shows all.";
    this.canvas = el("canvas", { id: "timeline", tabindex: 0, role: "application", "aria-label": help });
    this.note = el("p.muted");
    const tools = [
      button("Zoom in", () => this.zoom(0.5, 0)),
      button("Zoom out", () => this.zoom(2, 0)),
      button("All", () => this.show(null)),
    ];
    const legend = [
      swatch("var(--busy)", "running"),
      swatch("var(--good)", "done"),
      swatch("var(--kept)", "kept by a checkpoint"),
      swatch("var(--bad)", "lost work", true),
      el("span", {}, "▶ restart"),
    ];
    this.root = card(
      "Timeline",
      [el("span.muted.minor", {}, "Drag to zoom"), el("div.choice", {}, tools)],
      this.canvas,
      el("div.legend", {}, legend),
      this.note,
    );
    this.canvas.onpointerdown = (event) => {
      this.drag = [event.offsetX, event.offsetX];
      this.canvas.setPointerCapture(event.pointerId);
    };
    this.canvas.onpointermove = (event) => this.onMove(event);
    this.canvas.onpointerup = (event) => this.onRelease(event);
    this.canvas.onpointercancel = () => (this.drag = null);
    this.canvas.onpointerleave = () => tooltip(null);
    this.canvas.onkeydown = (event) => {
      const move = {
        "+": [0.5, 0],
        "=": [0.5, 0],
        "-": [2, 0],
        0: [Infinity, 0],
        ArrowLeft: [1, -0.25],
        ArrowRight: [1, 0.25],
      }[event.key];
      if (!move || event.ctrlKey || event.metaKey || event.altKey) return;
      event.preventDefault();
      this.zoom(move[0], move[1]);
    };
  }

  /** @param {boolean} hasChanged Whether the job has. */
  async refresh(hasChanged) {
    if (this.isLoaded && !hasChanged) return;
    const range = this.zoomed;
    this.isLoaded = false;
    this.data = await get(this.route, {
      from_ms: range?.[0],
      to_ms: range?.[1],
      width: Math.max(600, this.canvas.clientWidth || innerWidth),
    });
    this.isLoaded = range === this.zoomed;
    this.draw();
  }

  range() {
    return this.zoomed ?? [0, Math.max(this.data.end_ms, 1e-3)];
  }

  /** @param {number[] | null} range */
  show(range) {
    this.zoomed = range;
    this.isLoaded = false;
    this.draw();
    refreshNow();
  }

  /** @param {number} factor Of the range's length. @param {number} shift In lengths. */
  zoom(factor, shift) {
    const [[from, to], end] = [this.range(), this.data.end_ms];
    const length = Math.max(0.01, (to - from) * factor);
    const start = Math.min(end - length, Math.max(0, (from + to - length) / 2 + shift * length));
    this.show(length >= end ? null : [start, start + length]);
  }

  /** @param {number} x */
  timeAt(x) {
    const [from, to] = this.range();
    return from + Math.min(1, Math.max(0, (x - LABELS_WIDTH) / (this.canvas.clientWidth - LABELS_WIDTH))) * (to - from);
  }

  rowHeight() {
    return Math.min(ROW_HEIGHT_MAX, ROWS_HEIGHT_MAX / this.data.rows.length);
  }

  /** @param {PointerEvent} event @returns {number} -1 if no bar is there. */
  barAt({ offsetX, offsetY }) {
    const { bars } = this.data;
    if (!bars || offsetX < LABELS_WIDTH) return -1;
    const [row, early, late] = [
      Math.floor(offsetY / this.rowHeight()),
      this.timeAt(offsetX - 1),
      this.timeAt(offsetX + 1),
    ];
    return bars.row.findLastIndex((its, at) => its === row && bars.start_ms[at] <= late && bars.end_ms[at] >= early);
  }

  /** @param {PointerEvent} event */
  onMove(event) {
    if (this.drag) {
      this.drag[1] = event.offsetX;
      this.draw();
    }
    const [{ bars, rows, kinds }, at] = [this.data, this.drag ? -1 : this.barAt(event)];
    if (at < 0) return tooltip(null);
    const title =
      bars.subtask[at] < 0
        ? `${count(bars.count[at])} attempts`
        : `${this.tiles.title(bars.subtask[at])}, attempt ${bars.attempt[at]}`;
    const details = facts([
      ["State", kinds[bars.kind[at]]],
      ["Where", rows[bars.row[at]].label],
      ["Start", duration(bars.start_ms[at])],
      ["Time", duration(bars.end_ms[at] - bars.start_ms[at])],
      ["Lost work", bars.lost_ms[at] > 0 && duration(bars.lost_ms[at])],
    ]);
    tooltip([el("strong", {}, title), details], this.canvas, event.offsetX, event.offsetY);
  }

  /** @param {PointerEvent} event */
  onRelease(event) {
    if (!this.drag) return;
    const [left, right] = this.drag.sort((a, b) => a - b);
    this.drag = null;
    if (right - left > 4 && this.timeAt(right) - this.timeAt(left) > 0.01)
      this.show([this.timeAt(left), this.timeAt(right)]);
    else this.tiles.select(this.data.bars?.subtask[this.barAt(event)] ?? -1);
  }

  draw() {
    const { canvas, data } = this;
    const notes = [
      data.rows.length === 0 && "No attempts to show. ",
      data.partial && "Some attempts are missing: their records were not kept.",
    ];
    patch(this.note, notes);
    canvas.hidden = data.rows.length === 0;
    const [width, bottom] = [canvas.clientWidth, this.rowHeight() * data.rows.length];
    if (width <= LABELS_WIDTH) return;
    Object.assign(canvas, { width: width * devicePixelRatio, height: (bottom + AXIS_HEIGHT) * devicePixelRatio });
    const context = canvas.getContext("2d");
    context.scale(devicePixelRatio, devicePixelRatio);
    Object.assign(context, { font: `11px ${getComputedStyle(canvas).fontFamily}`, textBaseline: "middle" });
    const [from, to] = this.range();
    const xOf = (ms) => LABELS_WIDTH + ((ms - from) / (to - from)) * (width - LABELS_WIDTH);
    this.drawAxes(context, xOf, width, bottom);
    context.beginPath();
    context.rect(LABELS_WIDTH, 0, width, bottom);
    context.clip();
    this.drawBars(context, xOf, width);
    context.fillStyle = context.strokeStyle = css(themed("text"));
    context.setLineDash([4, 3]);
    for (const x of data.runs_ms.map(xOf)) {
      context.stroke(new Path2D(`M${x} 0V${bottom}`));
      context.fillText("resumed", x + 4, 8);
    }
    context.globalAlpha = 0.2;
    if (this.drag) context.fillRect(this.drag[0], 0, this.drag[1] - this.drag[0], bottom);
  }

  /** @param {CanvasRenderingContext2D} context @param {(ms: number) => number} xOf @param {number} width @param {number} bottom */
  drawAxes(context, xOf, width, bottom) {
    const [[from, to], height, line, muted] = [
      this.range(),
      this.rowHeight(),
      css(themed("line")),
      css(themed("muted")),
    ];
    const step = tickStep(((to - from) * 110) / (width - LABELS_WIDTH));
    // Far from the start, three digits cannot tell ticks apart.
    const label = (ms) => (step < 1000 && ms >= 1000 ? `${+(ms / 1000).toFixed(6)} s` : duration(ms));
    for (let tick = Math.ceil(from / step); tick * step <= to; tick++) {
      const [x, text] = [Math.round(xOf(tick * step)), label(tick * step)];
      context.fillStyle = line;
      context.fillRect(x, 0, 1, bottom + 4);
      context.fillStyle = muted;
      const length = context.measureText(text).width;
      context.fillText(text, Math.min(width - length, x - length / 2), bottom + 15);
    }
    context.fillStyle = muted;
    for (let row = Math.floor(5 / height); row < this.data.rows.length; row += Math.ceil(14 / height)) {
      context.fillText(this.data.rows[row].label, 0, (row + 0.5) * height, LABELS_WIDTH - 8);
    }
  }

  /** @param {CanvasRenderingContext2D} context @param {(ms: number) => number} xOf @param {number} width */
  drawBars(context, xOf, width) {
    const [{ bars, kinds }, pitch] = [this.data, this.rowHeight()];
    const height = pitch >= 5 ? pitch - Math.min(3, pitch / 5) : Math.max(1, pitch);
    const [fills, lost] = [kinds.map((kind) => css(themed(COLORS[kind] ?? "idle"))), lostPattern(context)];
    const marks = [];
    bars.row.forEach((row, at) => {
      const [start, end] = [xOf(bars.start_ms[at]), xOf(bars.end_ms[at])];
      if (end < LABELS_WIDTH || start > width) return;
      const [left, right, top] = [
        Math.max(0, start),
        Math.min(width + 2, end - start > 3 ? end - 1 : Math.max(end, start + 1)),
        row * pitch,
      ];
      context.fillStyle = fills[bars.kind[at]];
      context.fillRect(left, top, right - left, height);
      const isSelected = bars.subtask[at] >= 0 && bars.subtask[at] === this.tiles.selected;
      if (bars.lost_ms[at] > 0 || bars.attempt[at] > 1 || isSelected) marks.push({ at, left, right, top, isSelected });
    });
    // Last, so that no neighbour covers them.
    const [text, surface] = [css(themed("text")), css(themed("surface"))];
    for (const { at, left, right, top, isSelected } of marks) {
      if (bars.lost_ms[at] > 0) {
        const from = Math.min(right - 2, Math.max(left, xOf(bars.end_ms[at] - bars.lost_ms[at])));
        context.fillStyle = lost;
        context.fillRect(from, top, right - from, Math.max(4, height));
      }
      if (bars.attempt[at] > 1) {
        const arrow = new Path2D(`M${left} ${top + height / 2 - 5}l8 5l-8 5z`);
        Object.assign(context, { fillStyle: text, strokeStyle: surface, lineWidth: 2 });
        context.stroke(arrow);
        context.fill(arrow);
      }
      Object.assign(context, { strokeStyle: text, lineWidth: 2 });
      if (isSelected) context.strokeRect(left, top, right - left, height);
    }
    context.lineWidth = 1;
  }
}
