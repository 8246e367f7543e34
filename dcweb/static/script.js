// The cards that only a batch script has: its steps and its text.

import { get } from "./api.js";
import { el, patch } from "./dom.js";
import { count, date, duration } from "./format.js";
import { causeOf } from "./jobs.js";
import { refreshNow } from "./poll.js";
import { coresCell, memoryCell } from "./use.js";
import { badge, card, pager, table } from "./widgets.js";

const PAGE_SIZE = 10;

const stepCause = (step) => causeOf(step).replace(/^subtask(?= \d)/, step.step ? "task" : "$&");

/** @param {string} route @param {boolean} hasLinks Whether this dcweb shows other jobs. */
export function stepsCard(route, hasLinks) {
  let offset = 0;
  const list = el("div");
  const root = Object.assign(card("Steps", null, list), { hidden: true });
  root.classList.add("steps");
  const columns = [
    { title: "Step", cell: (step) => el("span.muted", {}, step.step ?? `job ${step.key}`) },
    {
      title: "Name",
      kind: "text",
      cell: (step) => (hasLinks ? el("a", { href: `#/jobs/${step.key}` }, step.name) : step.name),
    },
    { title: "State", cell: (step) => badge(step.state) },
    { title: "Cause", kind: "text minor", cell: (step) => el("span.muted", {}, stepCause(step)) },
    { title: "Tasks", kind: "number minor", cell: (step) => count(step.subtasks) },
    { title: "Busy cores", kind: "number minor", cell: coresCell },
    { title: "Peak memory", kind: "number minor", cell: memoryCell },
    { title: "Started", kind: "wide", cell: (step) => date(step.started_unix_ms) },
    { title: "Ran", kind: "number", cell: (step) => duration(step.ran_ms) },
  ];
  async function refresh() {
    const answer = await get(route, { offset, limit: PAGE_SIZE });
    root.hidden = answer.total === 0;
    const pages = pager(answer, PAGE_SIZE, (to) => refreshNow(void (offset = to)));
    patch(
      list,
      table(columns, answer.steps, (step) => ({ key: step.key })),
      pages,
    );
  }
  return { root, refresh };
}

/** @param {string} route */
export function scriptCard(route) {
  const text = el("pre.log", { tabindex: 0 });
  const root = Object.assign(card("Script", null, text), { hidden: true });
  let isLoaded = false;
  async function refresh() {
    if (isLoaded) return;
    const { script, command } = await get(route);
    isLoaded = true;
    // The details already have the one line of --wrap.
    root.hidden = !script || (script.trim() === command && !command.includes("\n"));
    const isComment = (line) => /^\s*#(?!SBATCH|DC)/.test(line);
    patch(
      text,
      script
        ?.trimEnd()
        .split("\n")
        .map((line) => el(isComment(line) ? "div.muted" : "div", {}, line)),
    );
  }
  return { root, refresh };
}
