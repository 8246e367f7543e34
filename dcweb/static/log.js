// A part of one output file on the screen. It grows at its end while it follows the file, and at both ends on request.

import { get } from "./api.js";
import { el } from "./dom.js";
import { Terminal, renderLine } from "./terminal.js";

const PIECE_BYTES = 32 << 10;
/** A followed part starts anew at the file's end once it is this long. */
const [PART_BYTES_MAX, PART_LINES_MAX] = [4 << 20, 20_000];
/** Progress lines fill many bytes and few lines: earlier pieces are loaded until there are this many. */
const LINES_MIN = 40;

export class LogPart {
  /** @param {string} route Of the file. @param {number | null} start The first byte to show; null follows the end.
   *  @param {string} marked Text to highlight. */
  constructor(route, start, marked) {
    Object.assign(this, { route, marked, follows: start === null, from: start, next: start, bytes: 0, text: "" });
    this.terminal = new Terminal();
    this.root = el("pre.log", { id: "output", tabindex: 0, "aria-label": "Output" });
    /** The distance of the view from the part's end, while that is to be restored. @type {number | null} */
    this.anchor = this.follows ? 0 : null;
    /** @type {"earlier" | "later" | null} */
    this.wanted = this.follows ? null : "later";
  }

  async refresh(/** @type {boolean} */ isReplaced) {
    const { root, wanted } = this;
    const below = root.scrollHeight - root.scrollTop - root.clientHeight;
    if (root.clientHeight && (wanted === "earlier" || (this.follows && below < 4))) this.anchor ??= below;
    this.wanted = null;
    if (wanted === "earlier") await this.#loadEarlier();
    else if (this.follows) await this.#follow(isReplaced, below < 4);
    else if (wanted) this.#append(await this.#read(this.next));
    this.draw();
  }

  async #read(/** @type {number | null} */ offset, limit = PIECE_BYTES) {
    const piece = await get(this.route, { offset, limit });
    this.bytes = piece.bytes;
    return piece;
  }

  /** @param {boolean} isReplaced Whether the file's content may change in place. @param {boolean} isAtEnd */
  async #follow(isReplaced, isAtEnd) {
    const isLong = this.next - this.from > PART_BYTES_MAX || this.terminal.lines.length > PART_LINES_MAX;
    if (isLong && !isAtEnd) return void (this.follows = false);
    if (this.from !== null && !isReplaced && !isLong) {
      const piece = await this.#read(this.next, 32 * PIECE_BYTES);
      if (piece.offset === this.next && piece.bytes - piece.next < PIECE_BYTES) return this.#append(piece);
    }
    const piece = await this.#read(null);
    if (piece.text === this.text) return void ([this.from, this.next] = [piece.offset, piece.next]);
    this.next = piece.next;
    this.#restart(piece.offset, piece.text);
    while (this.from > 0 && this.terminal.lines.length < LINES_MIN && this.next - this.from < PART_BYTES_MAX / 2)
      await this.#loadEarlier(Math.min(1 << 20, this.next - this.from));
  }

  async #loadEarlier(limit = PIECE_BYTES) {
    const piece = await this.#read(Math.max(0, this.from - limit), Math.min(limit, this.from));
    this.#restart(piece.offset, piece.text + this.text);
  }

  #restart(/** @type {number} */ from, /** @type {string} */ text) {
    Object.assign(this, { from, text });
    // A part that begins within a line may begin within a character or a sequence.
    const whole = from > 0 && this.follows ? text.slice(text.search(/[\r\n]/) + 1) : text;
    this.terminal = new Terminal().write(whole);
  }

  #append(/** @type {import("./api.js").Row} */ piece) {
    this.next = piece.next;
    this.text += piece.text;
    this.terminal.write(piece.text);
    this.follows ||= piece.next >= piece.bytes;
  }

  draw() {
    const { root, terminal } = this;
    const lines = terminal.lines.at(-1).text ? terminal.lines : terminal.lines.slice(0, -1);
    while (root.children.length > Math.min(terminal.firstChanged, lines.length)) root.lastChild.remove();
    for (const line of lines.slice(root.children.length)) root.append(el("div", {}, renderLine(line, this.marked)));
    terminal.firstChanged = Infinity;
    // Only an element in the document scrolls.
    if (this.anchor === null || !root.clientHeight) return;
    root.scrollTop = root.scrollHeight - root.clientHeight - this.anchor;
    this.anchor = null;
  }
}
