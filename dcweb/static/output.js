// A job's output: its files, the chosen one, and the search in it.

import { toast } from "./actions.js";
import { ApiError, get, getBlob } from "./api.js";
import { el, patch } from "./dom.js";
import { bytes, capital, plural } from "./format.js";
import { LogPart } from "./log.js";
import { refreshNow } from "./poll.js";
import { renderLine } from "./terminal.js";
import { button, card, empty, pager, searchBox } from "./widgets.js";

/** @typedef {import("./api.js").Row} Row */

const PAGE_SIZE = 20;
const baseName = (/** @type {Row} */ file) => file.path.split("/").at(-1) || `output-${file.node}`;

/** @param {Row} file @param {Row[]} all */
function fileLabel(file, all) {
  if (!file.path) return `Sent to dcrun from ${file.node}`;
  const isTwice = all.some((other) => other !== file && other.path === file.path);
  return [file.task != null && `Task ${file.task}`, baseName(file), isTwice && file.node].filter(Boolean).join(" · ");
}

export class Output {
  offset = 0;
  /** @type {Row | null} */
  file = null;
  /** @type {LogPart | null} */
  part = null;
  search = "";
  /** The search's answers so far; null while they are due. @type {{matches: Row[], next: number | null, lines: number} | null} */
  found = null;
  showsMatches = false;
  wantsMore = false;
  /** @type {number | null} */
  task = null;

  /** @param {string} route */
  constructor(route) {
    this.route = route;
    [this.files, this.tools, this.body, this.foot] = [el("div.files"), el("div"), el("div"), el("div.pager")];
    this.matches = el("div.log.matches", { "aria-label": "Matching lines" });
    this.box = searchBox("Search the output", "", (search) =>
      this.change({ search, found: null, showsMatches: search !== "" }),
    );
    this.root = card("Output", [this.files, this.box, this.tools], this.body, this.foot);
  }

  change(/** @type {Partial<Output>} */ values) {
    Object.assign(this, values);
    refreshNow();
  }

  open(/** @type {Row | null} */ file, /** @type {number | null} */ start = null) {
    if (file?.index !== this.file?.index) this.found = null;
    this.file = file;
    this.part = file && new LogPart(`${this.route}/${file.index}`, start, this.search);
  }

  async download() {
    try {
      const link = el("a", { download: baseName(this.file) });
      link.href = URL.createObjectURL(await getBlob(`${this.route}/${this.file.index}/raw`));
      link.click();
      setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
    } catch (error) {
      toast(`The download has failed: ${error.message}`, true);
    }
  }

  show(/** @type {Element} */ content) {
    if (this.body.firstChild !== content) this.body.replaceChildren(content);
  }

  draw() {
    this.part?.draw();
  }

  async showMatches() {
    const { search, file } = this;
    if (!this.found || this.wantsMore) {
      const before = this.found ?? { matches: [], next: 0, lines: 0 };
      const answer = await get(`${this.route}/${file.index}/search`, { text: search, offset: before.next });
      if (search !== this.search || file.index !== this.file?.index) return;
      const matches = answer.matches.map((it) => ({ ...it, line: it.line + before.lines }));
      this.found = { matches: [...before.matches, ...matches], next: answer.next, lines: before.lines + answer.lines };
      this.wantsMore = false;
    }
    const { matches, next } = this.found;
    const jump = (match) => {
      this.open(file, match.offset);
      this.change({ showsMatches: false });
    };
    const line = (match) =>
      el(
        "button",
        { type: "button", key: match.offset, onclick: () => jump(match) },
        el("span.muted", {}, match.line),
        el("span", {}, renderLine({ text: match.text, styles: [] }, search)),
      );
    patch(this.matches, matches.length ? matches.map(line) : el("span.muted", {}, "No line has this text."));
    this.show(this.matches);
    patch(
      this.foot,
      el(
        "span.muted.lead",
        {},
        plural(matches.length, "matching line"),
        next != null && ` in the first ${bytes(next)}`,
      ),
      button("Search again", () => this.change({ found: null })),
      next != null && button("Search on", () => this.change({ wantsMore: true })),
    );
  }

  async showPart() {
    const { part, file } = this;
    if (part.marked !== this.search) [part.marked, part.terminal.firstChanged] = [this.search, 0];
    this.show(part.root);
    await part.refresh(!file.path);
    const load = (label, wanted) => button(label, () => refreshNow(void (part.wanted = wanted)));
    const reopen = (label, start) => button(label, () => refreshNow(this.open(file, start)));
    const isWhole = part.from === 0 && part.next >= part.bytes;
    patch(
      this.foot,
      el(
        "span.muted.lead",
        {},
        [file.path ? el("code", {}, file.path) : `The copy on ${file.node}`, " · "],
        isWhole || `${bytes(part.next - part.from)} of `,
        bytes(part.bytes),
      ),
      this.search && button("Matching lines", () => this.change({ showsMatches: true })),
      part.from > 0 && [reopen("Start", 0), load("Earlier", "earlier")],
      !part.follows && [load("Later", "later"), reopen("End", null)],
    );
  }

  /** @param {Row} _job @param {number | null} task Shows only this task of an array. */
  async refresh(_job, task) {
    if (task !== this.task) Object.assign(this, { task, offset: 0, file: null });
    try {
      const answer = await get(this.route, { task, offset: this.offset, limit: PAGE_SIZE });
      const { files } = answer;
      if (!files.some((file) => file.index === this.file?.index)) this.open(files[0] ?? null);
      const choose = (event) => refreshNow(this.open(files.find((file) => String(file.index) === event.target.value)));
      const option = (file) =>
        el(
          "option",
          { key: file.index, value: file.index, selected: file.index === this.file.index && "" },
          fileLabel(file, files),
        );
      patch(
        this.files,
        files.length > 1 && el("select", { "aria-label": "File", onchange: choose }, files.map(option)),
        pager(answer, PAGE_SIZE, (offset) => this.change({ offset })),
      );
      patch(this.tools, this.file && button("Download", () => this.download()));
      this.box.hidden = !this.file;
      if (this.file) return await (this.showsMatches ? this.showMatches() : this.showPart());
      this.explain(`${capital(answer.missing ?? "none was found")}.`);
    } catch (error) {
      // A removed or unreadable file must not take the job's page with it.
      if (!(error instanceof ApiError) || error.status === 0) throw error;
      this.box.hidden = true;
      this.open(null);
      this.explain(error.message);
    }
  }

  explain(/** @type {string} */ why) {
    this.show(empty("No output", why));
    patch(this.foot);
  }
}
