// The jobs that are ticked in a list, to cancel them together.

import { cancelJobs, jobNumber } from "./actions.js";
import { el } from "./dom.js";
import { refreshNow } from "./poll.js";
import { button } from "./widgets.js";

/** Returns a function that makes the column of ticks and the button for the jobs on display. */
export function jobSelection() {
  let keys = new Set();
  const tick = (/** @type {string} */ label, /** @type {import("./api.js").Row[]} */ jobs) => {
    const isTicked = jobs.every((job) => keys.has(job.key));
    const onchange = (event) => {
      for (const job of jobs) keys[event.target.checked ? "add" : "delete"](job.key);
      refreshNow();
    };
    // A box that was clicked ignores its attribute, so the key replaces it.
    return el("input", { type: "checkbox", "aria-label": label, key: `${isTicked}`, checked: isTicked && "", onchange });
  };
  return (/** @type {import("./api.js").Row[]} */ shown) => {
    const open = shown.filter((job) => job.actions.includes("cancel"));
    // A job that the list no longer shows must not be cancelled unseen.
    const chosen = open.filter((job) => keys.has(job.key));
    keys = new Set(chosen.map((job) => job.key));
    const column = {
      kind: "minor",
      head: open.length > 0 && tick("Select all jobs", open),
      cell: (job) => open.includes(job) && tick(`Select job ${jobNumber(job)}`, [job]),
    };
    return { column, cancel: chosen.length > 0 && button(`Cancel ${chosen.length} selected`, () => cancelJobs(chosen)) };
  };
}
