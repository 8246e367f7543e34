// A job's output: its files, the chosen one, and the search in it.

import { toast } from "./actions.js";
import { ApiError, get, getBlob } from "./api.js";
import { el, patch } from "./dom.js";
import { bytes, capital, date, plural } from "./format.js";
import { FAILED } from "./jobs.js";
import { LogPart } from "./log.js";
import { refreshNow } from "./poll.js";
import { renderLine } from "./terminal.js";
import { button, card, empty, pager, searchBox } from "./widgets.js";

/** @typedef {import("./api.js").Row} Row */

const PAGE_SIZE = 20;
/** Clocks differ, and a file may get its last lines a little after the job's end. */
const LATE_WRITE_MS = 60_000;
const baseName = (/** @type {Row} */ file) => file.path.split("/").at(-1) || `output-${file.node}`;

/** @param {Row} file @param {Row[]} all */
function fileLabel(file, all) {
  if (!file.path) return `Sent to dcrun from ${file.node}`;
  const isTwice = all.some((other) => other !== file && other.path === file.path);
  const stream = file.stream === "stderr" && "standard error";
  return [file.task != null && `Task ${file.task}`, baseName(file), stream, isTwice && file.node]
    .filter(Boolean)
    .join(" · ");
}

/** @param {Row} file */
const fileName = (file) => (file.path ? el("code", {}, file.path) : `the copy on ${file.node}`);

/** @param {Row} job @param {Row} [file] */
function lateWriteNotice(job, file) {
  if (job.status == null || !job.ended_unix_ms || !(file?.modified_unix_ms > job.ended_unix_ms + LATE_WRITE_MS)) return;
  const when = date(file.modified_unix_ms);
  return el(
    "p.notice.busy",
    {},
    `This file was changed at ${when}, after the job's end: another job may have written it.`,
  );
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
  /** Whether the user has chosen the file. */
  isChosen = false;

  /** @param {string} route */
  constructor(route) {
    this.route = route;
    [this.files, this.tools, this.body, this.foot] = [el("div.files"), el("div"), el("div"), el("div.pager")];
    this.notice = el("div");
    this.matches = el("div.log.matches", { "aria-label": "Matching lines" });
    this.box = searchBox("Search the output", "", (search) =>
      this.change({ search, found: null, showsMatches: search !== "" }),
    );
    this.root = card("Output", [this.files, this.box, this.tools], this.notice, this.body, this.foot);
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
    patch(
      this.matches,
      matches.length ? matches.map(line) : el("span.muted", {}, "No line of this file has the text."),
    );
    this.show(this.matches);
    patch(
      this.foot,
      el(
        "span.muted.lead",
        {},
        plural(matches.length, "matching line"),
        next == null ? " in " : ` in the first ${bytes(next)} of `,
        fileName(file),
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

  /** @param {Row} job @param {number | null} task Shows only this task of an array. */
  async refresh(job, task) {
    if (task !== this.task) Object.assign(this, { task, offset: 0, file: null, isChosen: false });
    try {
      const answer = await get(this.route, { task, offset: this.offset, limit: PAGE_SIZE });
      const { files } = answer;
      const current = () => files.find((file) => file.index === this.file?.index);
      const errors = FAILED.includes(job.state) && files.find((file) => file.stream === "stderr" && file.bytes > 0);
      const isKept = current() && (this.isChosen || this.search || !errors || errors === current());
      if (!isKept) this.open(errors || (files[0] ?? null));
      patch(this.notice, lateWriteNotice(job, current()));
      const choose = (event) => {
        this.open(files.find((file) => String(file.index) === event.target.value));
        this.change({ isChosen: true });
      };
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
      // Once the user has chosen an option, the attribute `selected` has no effect.
      if (files.length > 1) this.files.firstChild.value = this.file.index;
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
    patch(this.notice);
    patch(this.foot);
  }
}
