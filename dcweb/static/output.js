// A job's output files, and a part of the chosen one.

import { ApiError, get } from "./api.js";
import { el, patch } from "./dom.js";
import { bytes, count } from "./format.js";
import { refreshNow } from "./poll.js";
import { button, card, empty, pager, table } from "./widgets.js";

const PAGE_SIZE = 5;
const PART_BYTES = 65536;

/** @param {string} route @returns {{root: HTMLElement, refresh: () => Promise<void>}} */
export function outputFiles(route) {
  /** `index` null is the first file; `from` null follows the file's end. */
  const view = { offset: 0, index: null, from: null };
  let hasMoved = true;
  const change = (/** @type {Partial<typeof view>} */ values) => {
    Object.assign(view, values);
    hasMoved = true;
    refreshNow();
  };
  const [list, tools, text] = [
    el("div"),
    el("div.pager"),
    el("pre", { id: "output", tabindex: 0, "aria-label": "Output" }),
  ];
  const columns = [
    {
      title: "File",
      kind: "text",
      cell: (file) => button(file.path, () => change({ index: file.index, from: null }), { class: "link" }),
    },
    { title: "Stream", cell: (file) => file.stream },
    { title: "Subtask", kind: "number", cell: (file) => count(file.subtask) },
    { title: "Size", kind: "number", cell: (file) => bytes(file.bytes) },
  ];

  async function showPart(/** @type {number} */ index) {
    const part = await get(`${route}/${index}`, { offset: view.from, limit: PART_BYTES });
    const isAtEnd = text.scrollTop + text.clientHeight >= text.scrollHeight - 4;
    patch(text, part.text);
    if (hasMoved || (isAtEnd && view.from === null)) text.scrollTop = view.from === null ? text.scrollHeight : 0;
    hasMoved = text.clientHeight === 0;
    const to = (label, from) => button(label, () => change({ from }));
    const moves = [
      to("Start", 0),
      to("Earlier", Math.max(0, part.offset - PART_BYTES)),
      to("Later", part.next < part.bytes ? part.next : null),
      to("Follow the end", null),
    ];
    const range = el("span.muted", {}, `Bytes ${count(part.offset)}–${count(part.next)} of ${count(part.bytes)}`);
    patch(tools, (part.offset > 0 || part.next < part.bytes) && [range, moves]);
  }

  async function refresh() {
    try {
      const answer = await get(route, { offset: view.offset, limit: PAGE_SIZE });
      const index = view.index ?? answer.files[0]?.index;
      const rows = table(columns, answer.files, (file) => ({
        key: file.index,
        class: file.index === index && "selected",
      }));
      const none = empty("No output files", "Output that goes to a terminal or pipe is not shown here.");
      patch(
        list,
        answer.total ? rows : none,
        pager(answer, PAGE_SIZE, (offset) => change({ offset, index: null, from: null })),
      );
      text.hidden = index === undefined;
      if (index !== undefined) await showPart(index);
    } catch (error) {
      // A removed or unreadable file must not take the job's page with it.
      if (!(error instanceof ApiError) || error.status === 0) throw error;
      patch(tools, el("span.muted", {}, error.message));
      patch(text);
      view.index = null;
    }
  }
  return { root: card("Output", null, list, text, tools), refresh };
}
