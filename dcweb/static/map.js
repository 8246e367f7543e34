// The domain with a tile for each subtask. A raster holds each pixel's subtask, for drawing, pointer and keys alike.

import { COLORINGS } from "./colorings.js";
import { css, mix, pixel, themed } from "./colors.js";
import { el, patch } from "./dom.js";
import { count } from "./format.js";
import { card, choice, swatch, tooltip } from "./widgets.js";

const HEIGHT_MAX = 520;
const GRID_TILE_MAX = innerWidth < 700 ? 40 : 56;
/** Smaller tiles have no border. */
const BORDERED_MIN = 6;
const STEPS = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] };
/** Bits of a pixel's kind. */
const [BORDER, MASKED, HATCH] = [1, 2, 4];

/** The size in CSS pixels, and the blocks in cells. Subtasks without blocks make a grid. */
function geometry(/** @type {import("./api.js").Row} */ layout, /** @type {number} */ room) {
  let { width, height, blocks } = layout;
  if (!blocks) {
    width = Math.max(1, Math.ceil(Math.sqrt((layout.count * room) / HEIGHT_MAX)), Math.floor(room / GRID_TILE_MAX));
    height = Math.max(1, Math.ceil(layout.count / width));
    blocks = new Int32Array(4 * layout.count);
    for (let id = 0; id < layout.count; id++) {
      blocks[4 * id + 2] = (blocks[4 * id] = id % width) + 1;
      blocks[4 * id + 3] = (blocks[4 * id + 1] = Math.floor(id / width)) + 1;
    }
  }
  const scale = Math.min(room / width, HEIGHT_MAX / height);
  return { width, height, blocks, size: [width, height].map((cells) => Math.max(40, Math.floor(cells * scale))) };
}

export class DomainMap {
  /** @param {import("./tiles.js").Tiles} tiles @param {CanvasImageSource | null} mask */
  constructor(tiles, mask) {
    this.tiles = tiles;
    this.mask = mask;
    this.coloring = "State";
    this.room = 0;
    this.owners = new Int32Array();
    this.kinds = new Uint8Array();
    this.boxes = new Int32Array();
    /** @type {number[] | null} The point that the tooltip describes, in pixels of the canvas. */
    this.point = null;
    this.canvas = el("canvas", {
      id: "map",
      tabindex: 0,
      role: "application",
      "aria-label": "Map of subtasks. Arrow keys select one.",
    });
    this.tools = el("div");
    this.legend = el("div.legend");
    this.frame = el("div", {}, this.canvas);
    const { width, height } = tiles.layout;
    const size = width && el("span.muted", {}, `${count(width)} × ${count(height)} cells`);
    this.root = card(tiles.noun === "task" ? "Map of tasks" : "Map", [size, this.tools], this.frame, this.legend);

    const pointOf = (event) => [event.offsetX, event.offsetY].map((at) => Math.floor(at * devicePixelRatio));
    this.canvas.onpointermove = (event) => this.pointAt(pointOf(event));
    this.canvas.onpointerleave = this.canvas.onblur = () => this.pointAt(null);
    this.canvas.onclick = (event) => tiles.select(this.ownerAt(pointOf(event)));
    this.canvas.onkeydown = (event) => this.onKey(event);
  }

  /** @param {number[]} point @returns {number} -1 if no tile is there. */
  ownerAt([x, y]) {
    return x >= 0 && x < this.canvas.width ? (this.owners[y * this.canvas.width + x] ?? -1) : -1;
  }

  /** @param {number[] | null} point */
  pointAt(point) {
    this.point = point;
    const id = point ? this.ownerAt(point) : -1;
    tooltip(id >= 0 && this.tiles.describe(id), this.canvas, ...(point ?? []).map((at) => at / devicePixelRatio));
  }

  /** @param {number} id */
  middleOf(id) {
    return [0, 1].map((axis) => (this.boxes[4 * id + axis] + this.boxes[4 * id + axis + 2] - 1) >> 1);
  }

  /** @param {KeyboardEvent} event */
  onKey(event) {
    if (event.key === "Escape") {
      this.pointAt(null);
      this.tiles.select(-1);
    }
    const [step, from] = [STEPS[event.key], this.tiles.selected];
    if (!step || event.altKey || this.tiles.count === 0) return;
    event.preventDefault();
    let to = Math.max(0, from);
    if (from >= 0) {
      let [x, y] = this.middleOf(from);
      for (
        ;
        to === from && x >= 0 && y >= 0 && x < this.canvas.width && y < this.canvas.height;
        x += step[0], y += step[1]
      ) {
        if (this.ownerAt([x, y]) >= 0) to = this.ownerAt([x, y]);
      }
    }
    this.point = this.middleOf(to);
    this.tiles.select(to);
  }

  rasterize() {
    const { width, height, blocks, size } = geometry(this.tiles.layout, this.frame.clientWidth);
    const [across, down] = size.map((length) => Math.round(length * devicePixelRatio));
    Object.assign(this.canvas, { width: across, height: down }).style.width = `${size[0]}px`;
    const [owners, kinds] = [new Int32Array(across * down).fill(-1), new Uint8Array(across * down)];
    const boxes = new Int32Array(blocks.length);
    for (let id = 0, at = 0; id < this.tiles.count; id++, at += 4) {
      const x0 = (boxes[at] = Math.floor((blocks[at] * across) / width));
      const y0 = (boxes[at + 1] = Math.floor((blocks[at + 1] * down) / height));
      const x1 = (boxes[at + 2] = Math.max(x0 + 1, Math.floor((blocks[at + 2] * across) / width)));
      const y1 = (boxes[at + 3] = Math.max(y0 + 1, Math.floor((blocks[at + 3] * down) / height)));
      for (let y = y0; y < y1; y++) owners.fill(id, y * across + x0, y * across + x1);
      if (Math.min(x1 - x0, y1 - y0) < BORDERED_MIN) continue;
      for (let y = y0; y < y1; y++) kinds[y * across + x1 - 1] = BORDER;
      kinds.fill(BORDER, (y1 - 1) * across + x0, (y1 - 1) * across + x1);
    }
    if (this.mask) {
      const context = this.context();
      context.drawImage(this.mask, 0, 0, across, down);
      const grey = context.getImageData(0, 0, across, down).data;
      for (let at = 0; at < kinds.length; at++) if (grey[4 * at] < 128) kinds[at] |= MASKED;
    }
    const stripe = Math.round(2 * devicePixelRatio);
    for (let y = 0; y < down; y++)
      for (let x = 0; x < across; x++) if ((x + y) % (4 * stripe) < stripe) kinds[y * across + x] |= HATCH;
    Object.assign(this, { owners, kinds, boxes });
  }

  /** @returns {CanvasRenderingContext2D} */
  context() {
    return this.canvas.getContext("2d", { willReadFrequently: true });
  }

  /** @param {import("./colorings.js").Coloring} coloring */
  paint({ palette, index }) {
    const { tiles, owners, kinds, canvas } = this;
    const [surface, land, ink] = [themed("surface"), themed("land"), themed("hatch")];
    const shade = (color, kind) => {
      if (kind & MASKED) return kind & BORDER ? mix(land, themed("muted"), 0.18) : land;
      return kind & BORDER ? mix(color, surface, 0.75) : kind & HATCH ? mix(color, ink, 0.6) : color;
    };
    // Eight kinds of pixel for each colour: outside the tiles, without a value, then the palette.
    const shades = Uint32Array.from(
      [surface, themed("idle"), ...palette].flatMap((color) =>
        [0, 1, 2, 3, 4, 5, 6, 7].map((kind) => pixel(shade(color, kind))),
      ),
    );
    const [rows, allowed] = [new Int32Array(tiles.count + 1), new Uint8Array(tiles.count + 1).fill(BORDER | MASKED)];
    for (let id = 0; id < tiles.count; id++) {
      rows[id + 1] = 8 * (index(id) + 2);
      if (tiles.wasRestarted(id)) allowed[id + 1] |= HATCH;
    }
    const image = new ImageData(canvas.width, canvas.height);
    const pixels = new Uint32Array(image.data.buffer);
    for (let at = 0; at < pixels.length; at++)
      pixels[at] = shades[rows[owners[at] + 1] + (kinds[at] & allowed[owners[at] + 1])];
    const context = this.context();
    context.putImageData(image, 0, 0);
    if (!tiles.layout.blocks) this.paintNumbers((id) => palette[index(id)] ?? themed("idle"));
    if (tiles.selected < 0) return;
    const [x0, y0, x1, y1] = this.boxes.subarray(4 * tiles.selected);
    for (const [color, width] of Object.entries({ surface: 5, text: 2 })) {
      Object.assign(context, { strokeStyle: css(themed(color)), lineWidth: width * devicePixelRatio });
      context.strokeRect(x0, y0, x1 - x0, y1 - y0);
    }
  }

  /** Writes into the tiles of a grid their numbers, if those fit. @param {(id: number) => number[]} colorOf */
  paintNumbers(colorOf) {
    const [{ tiles, boxes }, context] = [this, this.context()];
    const font = `500 ${12 * devicePixelRatio}px ${getComputedStyle(this.canvas).fontFamily}`;
    Object.assign(context, { font, textAlign: "center", textBaseline: "middle" });
    if (context.measureText(`${tiles.number(tiles.count - 1)}0`).width > boxes[2] - boxes[0]) return;
    for (let id = 0; id < tiles.count; id++) {
      const [red, green, blue] = colorOf(id);
      context.fillStyle = 0.3 * red + 0.6 * green + 0.1 * blue > 145 ? "#101820" : "#ffffff";
      context.fillText(tiles.number(id), ...this.middleOf(id));
    }
  }

  draw() {
    const room = this.frame.clientWidth * devicePixelRatio;
    if (room === 0) return;
    if (room !== this.room) this.rasterize();
    this.room = room;
    const coloring = COLORINGS[this.coloring](this.tiles);
    this.paint(coloring);
    const choose = (name) => {
      this.coloring = name;
      this.draw();
    };
    patch(
      this.tools,
      choice(
        "Colour by",
        Object.keys(COLORINGS).map((name) => [name, this.tiles.hasCells ? name : name.replace(" per cell", "")]),
        this.coloring,
        choose,
      ),
    );
    const restarted = this.tiles.columns.lost.reduce((sum, _, id) => sum + Number(this.tiles.wasRestarted(id)), 0);
    const hatched = restarted > 0 && swatch("var(--idle)", ["lost an attempt", el("b", {}, count(restarted))], true);
    patch(this.legend, coloring.legend, hatched);
    if (this.point) this.pointAt(this.point);
  }
}
