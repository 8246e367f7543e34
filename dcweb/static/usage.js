// Usage, shares, queues and recurring jobs.

import { ApiError, get } from "./api.js";
import { el, patch } from "./dom.js";
import { NONE, bytes, count, date, duration, plural, short } from "./format.js";
import { refreshNow } from "./poll.js";
import { card, choice, empty, meter, pager, sortable, table } from "./widgets.js";

const PAGE_SIZE = 25;
const number = (title, field, format = count, kind = "minor") => ({
  title,
  sort: field,
  kind: `number ${kind}`,
  cell: (row) => format(row[field]),
});
const text = (title, field, kind = "") => ({
  title,
  sort: field,
  kind: `text ${kind}`,
  cell: (row) => row[field] || NONE,
});

/**
 * A card with a paged list.
 * @param {string} title @param {string} route Also the list's field in the answer. @param {string} advice Shown if it is empty.
 * @param {(rows: import("./api.js").Row[]) => any[]} columns
 * @param {Record<string, string[][]>} [choices] For each query parameter its values and labels; the first is the default.
 * @returns {import("./widgets.js").Page}
 */
function listCard(title, route, advice, columns, choices = {}) {
  const query = {
    offset: 0,
    ...Object.fromEntries(Object.entries(choices).map(([name, options]) => [name, options[0][0]])),
  };
  const change = (/** @type {import("./api.js").Query} */ values) => {
    Object.assign(query, { offset: 0 }, values);
    refreshNow();
  };
  const [tools, list] = [el("div.buttons"), el("div")];
  async function refresh() {
    patch(
      tools,
      Object.entries(choices).map(([name, options]) =>
        choice(name, options, query[name], (value) => change({ [name]: value })),
      ),
    );
    try {
      const answer = await get(route, { ...query, limit: PAGE_SIZE });
      const rows = answer[route].length
        ? table(sortable(columns(answer[route]), query, change), answer[route])
        : empty("Nothing to show", advice);
      patch(
        list,
        rows,
        pager(answer, PAGE_SIZE, (offset) => change({ offset })),
      );
    } catch (error) {
      if (!(error instanceof ApiError) || ![403, 409].includes(error.status)) throw error;
      patch(list, empty("Not available", error.message));
    }
  }
  return { root: card(title, tools, list), refresh };
}

/** @param {import("./api.js").Row[]} rows */
function usageColumns(rows) {
  const most = Math.max(...rows.map((row) => row.core_ms));
  return [
    text("Name", "name"),
    { title: "Core time", sort: "core_ms", cell: (row) => meter(row.core_ms / most, duration(row.core_ms)) },
    number("CPU time", "cpu_ms", duration),
    number("Jobs", "jobs", count, ""),
    number("Failed", "failed"),
    number("Cells", "cells", count, "wide"),
    number("Restarts", "restarts", count, "wide"),
    number("Lost work", "lost_ms", duration),
    number("Saved by placement", "saved_ms", duration),
    number("Peak memory", "peak_bytes", bytes),
  ];
}

const shareColumns = () => [
  text("Account", "account"),
  text("Part of", "parent", "minor"),
  text("User", "user"),
  number("Shares", "shares"),
  {
    title: "Fair-share factor",
    sort: "factor",
    cell: (row) => (row.factor == null ? NONE : meter(row.factor, row.factor.toFixed(2))),
  },
  number("Recent core-hours", "recent", short),
  number("All core-hours", "total", short),
  {
    title: "Budget",
    sort: "budget",
    kind: "minor",
    cell: (row) =>
      row.budget == null ? NONE : meter(row.used / row.budget, `${short(row.budget)} core-hours`, "busy"),
  },
];

const queueColumns = () => [
  {
    title: "Queue",
    sort: "name",
    cell: (row) => el("a", { href: `#/jobs?queue=${encodeURIComponent(row.name)}` }, row.name || "(default)"),
  },
  {
    title: "Nodes",
    sort: "nodes",
    kind: "text",
    cell: (row) => (row.nodes.length > 4 ? plural(row.nodes.length, "node") : row.nodes.join(", ") || NONE),
  },
  {
    title: "Open",
    sort: "opens_ms",
    kind: "minor",
    cell: (row) => (row.state !== "up" ? row.state : row.opens_ms ? `in ${duration(row.opens_ms)}` : "now"),
  },
  number("Priority", "priority"),
  number("Jobs", "jobs", count, ""),
  number("Cores", "cores"),
  number("Default time", "time_ms", duration),
  number("Longest time", "time_max_ms", duration),
];

const recurringColumns = () => [
  text("Name", "name"),
  text("User", "user", "minor"),
  { title: "Schedule", cell: (row) => el("code", {}, row.schedule) },
  text("Time zone", "zone", "minor"),
  { title: "Next, in your time", sort: "next_unix_ms", cell: (row) => date(row.next_unix_ms) },
  {
    title: "Last job",
    sort: "last",
    kind: "minor",
    cell: (row) => (row.last == null ? NONE : el("a", { href: `#/jobs/${row.last}` }, row.last)),
  },
  text("Note", "note", "minor"),
];

/** @returns {import("./widgets.js").Page} */
export function usagePage() {
  const by = ["user", "account", "queue", "kernel", "month"].map((name) => [name, `By ${name}`]);
  const days = [
    ["30", "30 days"],
    ["90", "90 days"],
    ["365", "Year"],
  ];
  const cards = [
    listCard("Usage", "usage", "No job has ended in this period.", usageColumns, { by, days }),
    listCard("Shares", "shares", "Shares appear when accounts are configured or jobs have run.", shareColumns),
    listCard("Queues", "queues", "No queues are configured.", queueColumns),
  ];
  const refresh = async (info) => void (await Promise.all(cards.map((it) => it.refresh(info))));
  return {
    root: el(
      "div.stack",
      {},
      cards.map((it) => it.root),
    ),
    refresh,
  };
}

export const recurringPage = () =>
  listCard("Recurring jobs", "recurring", "Jobs that dccron starts on a schedule appear here.", recurringColumns);
