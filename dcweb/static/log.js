// A part of one output file on the screen. It grows at its end while it follows the file, and at both ends on request.

import { get } from "./api.js";
import { el } from "./dom.js";
import { Terminal, renderLine } from "./terminal.js";

const PIECE_BYTES = 32 << 10;
/** A followed part starts anew at the file's end once it is this long. */
const [PART_BYTES_MAX, PART_LINES_MAX] = [4 << 20, 20_000];
/** Progress lines fill many bytes and few lines: earlier pieces are loaded until there are this many. */
const LINES_MIN = 40;
/** A part begins after its first line break, unless that is this far in. Such lines are wrapped on a phone too. */
const LONG_LINE_CHARS = 1000;

export class LogPart {
  /** @param {string} route Of the file. @param {number | null} start The first byte to show; null follows the end.
   *  @param {string} marked Text to highlight. */
  constructor(route, start, marked) {
    Object.assign(this, { route, marked, follows: start === null, from: start, next: start, bytes: 0, text: "" });
    /** What the file was like at the part's two ends: a piece with other marks is of a rewritten file. */
    this.marks = { from: null, next: null };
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
    else if (wanted) await this.#loadLater();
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
      if (this.#isNext(piece) && piece.bytes - piece.next < PIECE_BYTES) return this.#append(piece);
    }
    await this.#loadEnd();
    while (this.from > 0 && !this.#fillsView() && this.next - this.from < PART_BYTES_MAX / 2)
      if (!(await this.#loadEarlier(Math.min(1 << 20, this.next - this.from)))) break;
  }

  #fillsView() {
    const { lines } = this.terminal;
    return lines.length >= LINES_MIN || lines.reduce((sum, line) => sum + line.text.length, 0) > PIECE_BYTES / 2;
  }

  #isNext(/** @type {import("./api.js").Row} */ piece) {
    return this.marks.next === null || (piece.offset === this.next && piece.offset_mark === this.marks.next);
  }

  /** Replaces the part with the file's end. */
  async #loadEnd() {
    const piece = await this.#read(null);
    Object.assign(this, { follows: true, next: piece.next, marks: { from: piece.offset_mark, next: piece.next_mark } });
    if (piece.text === this.text) this.from = piece.offset;
    else this.#restart(piece.offset, piece.text);
  }

  async #loadLater() {
    const piece = await this.#read(this.next);
    if (this.#isNext(piece)) this.#append(piece);
    else await this.#loadEnd();
  }

  /** @returns {Promise<boolean>} False if the file was rewritten, and its end is shown instead. */
  async #loadEarlier(limit = PIECE_BYTES) {
    const piece = await this.#read(Math.max(0, this.from - limit), Math.min(limit, this.from));
    // A piece ends a little early if the part begins within a character.
    const mark = piece.next === this.from ? piece.next_mark : (await this.#read(this.from, 0)).offset_mark;
    const isSameFile = mark === this.marks.from;
    if (isSameFile) {
      this.marks.from = piece.offset_mark;
      this.#restart(piece.offset, piece.text + this.text);
    } else await this.#loadEnd();
    return isSameFile;
  }

  #restart(/** @type {number} */ from, /** @type {string} */ text) {
    Object.assign(this, { from, text });
    // A part that begins within a line may begin within a character or a sequence.
    const firstBreak = text.slice(0, LONG_LINE_CHARS).search(/[\r\n]/);
    const whole = () => (firstBreak < 0 ? text.replace(/^\ufffd*/, "…") : text.slice(firstBreak + 1));
    this.terminal = new Terminal().write(from > 0 && this.follows ? whole() : text);
  }

  #append(/** @type {import("./api.js").Row} */ piece) {
    this.next = piece.next;
    this.marks = { from: this.marks.from ?? piece.offset_mark, next: piece.next_mark };
    this.text += piece.text;
    this.terminal.write(piece.text);
    this.follows ||= piece.next >= piece.bytes;
  }

  draw() {
    const { root, terminal } = this;
    const lines = terminal.lines.at(-1).text ? terminal.lines : terminal.lines.slice(0, -1);
    while (root.children.length > Math.min(terminal.firstChanged, lines.length)) root.lastChild.remove();
    for (const line of lines.slice(root.children.length))
      root.append(el(line.text.length > LONG_LINE_CHARS ? "div.long" : "div", {}, renderLine(line, this.marked)));
    if (this.marks.next !== null)
      root.dataset.blank = this.bytes ? "Nothing here is visible text." : "This file is empty.";
    terminal.firstChanged = Infinity;
    // Only an element in the document scrolls.
    if (this.anchor === null || !root.clientHeight) return;
    root.scrollTop = root.scrollHeight - root.clientHeight - this.anchor;
    this.anchor = null;
  }
}
