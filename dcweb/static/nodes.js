// The cluster's nodes, and the cores of the chosen one.

import { act, dialog } from "./actions.js";
import { get, queryString } from "./api.js";
import { useCharts } from "./charts.js";
import { category, css } from "./colors.js";
import { el, patch } from "./dom.js";
import { NONE, bytes, count, duration, short } from "./format.js";
import { refreshNow } from "./poll.js";
import { fullness } from "./use.js";
import { badge, button, card, choice, empty, gauge, pager, searchBox, sortable, table } from "./widgets.js";

/** @typedef {import("./api.js").Row} Row */

const PAGE_SIZE = 20;
const GROUPS = [
  ["", "All"],
  ["up", "Up"],
  ["draining,drained", "Drained"],
  ["suspect,lost", "Not answering"],
];

const routeOf = (/** @type {string} */ name) => `nodes/${encodeURIComponent(name)}`;

/** @param {Row} node */
function control({ name, state }) {
  const drain = async () => {
    const reason = el("input", { "aria-label": "Reason", placeholder: "Reason", required: true });
    const body = [el("p.muted", {}, "Running work finishes. No new work starts on the node."), reason];
    if (await dialog(`Drain ${name}?`, body, "Drain node"))
      await act(`${routeOf(name)}/drain`, { reason: reason.value });
  };
  return state.startsWith("drain")
    ? button("Resume", () => act(`${routeOf(name)}/resume`), { key: "control", "aria-label": `Resume ${name}` })
    : button("Drain", drain, { key: "control", "aria-label": `Drain ${name}` });
}

async function addNode() {
  const answer = await act("join-tokens");
  if (!answer) return;
  const advice = el("p.muted", {}, "Run this on the new node. Keep it secret: it admits a node to the cluster.");
  await dialog("Add a node", [advice, el("pre.command", { tabindex: 0 }, answer.command)]);
}

/** @param {Row} rank */
function rankLink({ job, name, user, subtask, task }) {
  const label = task == null ? `${name}, subtask ${subtask}` : `${name}, task ${task}`;
  return el("a", { href: `#/jobs/${job}${queryString({ task })}`, title: `Job ${job} of ${user}: ${label}` }, label);
}

/** @param {Row} core */
function coreBox({ core, cpus, pinned }) {
  const style = pinned.length ? { borderTopColor: css(category(Number(pinned[0].job) || 0)) } : {};
  const label = el("span.muted", {}, `core ${core} · cpu ${cpus.join(", ")}`);
  return el(
    pinned.length ? "div.core.used" : "div.core",
    { style },
    label,
    pinned.length ? pinned.map(rankLink) : el("span.muted", {}, "nothing pinned"),
  );
}

/** @param {Row} node */
function topology(node) {
  const group = (title, detail, boxes) =>
    el("div.domain", {}, el("h3", {}, title, el("span.muted", {}, detail)), el("div.cores", {}, boxes));
  const domain = (it) =>
    group(
      `NUMA domain ${it.numa}`,
      [`package ${it.package}`, it.memory_bytes > 0 && ` · ${bytes(it.memory_bytes)}`],
      it.cores.map(coreBox),
    );
  const unpinned = node.unpinned.map((rank) => el("div.core.used", {}, rankLink(rank)));
  const none = empty("No cores known", "A node reports its cores when it connects.");
  const body = [
    node.domains.length ? node.domains.map(domain) : none,
    unpinned.length > 0 && group("Not pinned", "", unpinned),
  ];
  return card(`Cores of ${node.name}`, badge(node.state), body);
}

/** @param {Row} node @param {Row} use */
function useOfNode(node, { series }) {
  const limits = { cores: node.cores, memory_bytes: node.memory_bytes, gpus: node.resources.gpu };
  return (
    series.unix_ms.length > 1 &&
    card(`Use of ${node.name}`, el("span.muted", {}, "By all its jobs"), useCharts(series, limits, "the node has"))
  );
}

/** @param {URLSearchParams} address May name the chosen node. @returns {import("./widgets.js").Page} */
export function nodesPage(address) {
  let chosen = address.get("node") ?? "";
  const filter = { state: "", search: chosen, sort: "name", descending: false, offset: 0 };
  const change = (/** @type {Partial<typeof filter>} */ values) => {
    Object.assign(filter, { offset: 0 }, values);
    refreshNow();
  };
  const choose = (/** @type {string} */ name) => {
    chosen = name;
    refreshNow();
  };
  const [groups, add, list, cores] = [el("div"), el("div"), el("div"), el("div.stack")];
  const root = el(
    "div.stack",
    {},
    card("Nodes", [groups, searchBox("Name", chosen, (search) => change({ search })), add], list),
    cores,
  );
  const resources = (node) =>
    Object.entries(node.resources)
      .map(([name, all]) => `${name} ${node.resources_used[name] ?? 0} / ${all}`)
      .join(", ");
  const memory = ({ memory_bytes: all, memory_resident_bytes: held }) =>
    all && held != null ? gauge(held / all, bytes(held), bytes(all), fullness(held / all)) : bytes(all || null);
  const columns = [
    { title: "Node", sort: "name", cell: (node) => button(node.name, () => choose(node.name), { class: "link" }) },
    {
      title: "State",
      sort: "state",
      kind: "text",
      cell: (node) => [badge(node.state), " ", el("span.muted", {}, node.reason)],
    },
    { title: "Address", kind: "text wide", cell: (node) => node.address || NONE },
    {
      title: "Cores allocated",
      sort: "cores_used",
      kind: "number",
      cell: (node) => gauge(node.cores_used / node.cores, count(node.cores_used), count(node.cores), "busy"),
    },
    {
      title: "Busy cores",
      sort: "cores_busy",
      kind: "number minor",
      cell: (node) => (node.cores_busy == null ? NONE : node.cores_busy.toFixed(1)),
    },
    { title: "Memory in use", sort: "memory_resident_bytes", kind: "number minor", cell: memory },
    { title: "Resources", kind: "minor", cell: (node) => resources(node) || NONE },
    { title: "Load", sort: "load", kind: "number minor", cell: (node) => short(node.load) },
    { title: "Subtasks done", sort: "subtasks_done", kind: "number wide", cell: (node) => count(node.subtasks_done) },
    { title: "Heartbeats", sort: "heartbeats", kind: "number wide", cell: (node) => count(node.heartbeats) },
    {
      title: "Last heard",
      sort: "silent_ms",
      kind: "number wide",
      cell: (node) => (node.heartbeats && node.silent_ms != null ? `${duration(node.silent_ms)} ago` : NONE),
    },
  ];

  async function refresh(/** @type {import("./api.js").Info} */ info) {
    const answer = await get("nodes", { ...filter, limit: PAGE_SIZE });
    const shown = answer.nodes.find((node) => node.name === chosen) ?? answer.nodes[0];
    const [detail, use] = shown ? await Promise.all([get(routeOf(shown.name)), get(`${routeOf(shown.name)}/use`)]) : [];
    patch(
      groups,
      choice("State", GROUPS, filter.state, (state) => change({ state })),
    );
    patch(add, info.can.operate && button("Add a node", addNode, { class: "primary" }));
    const all = info.can.operate ? [...columns, { title: "Actions", kind: "actions", cell: control }] : columns;
    const rows = table(sortable(all, filter, change), answer.nodes, (node) => ({
      key: node.name,
      class: node === shown && "selected",
    }));
    const none = empty(
      "No nodes",
      filter.state || filter.search
        ? "Change the filters to see more."
        : "Nodes appear here when they join the cluster.",
    );
    patch(
      list,
      shown ? rows : none,
      pager(answer, PAGE_SIZE, (offset) => change({ offset })),
    );
    patch(cores, detail && [useOfNode(detail, use), topology(detail)]);
    return answer.stale;
  }
  return { root, refresh };
}
