// The cluster's nodes, and the cores of the chosen one.

import { act, dialog } from "./actions.js";
import { get } from "./api.js";
import { category, css } from "./colors.js";
import { el, patch } from "./dom.js";
import { NONE, bytes, count, duration, short } from "./format.js";
import { refreshNow } from "./poll.js";
import { badge, button, card, choice, empty, meter, pager, searchBox, table } from "./widgets.js";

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
const rankLink = (rank) =>
  el(
    "a",
    { href: `#/jobs/${rank.job}`, title: `Job ${rank.job} of ${rank.user}: ${rank.name}, subtask ${rank.subtask}` },
    `${rank.name}, subtask ${rank.subtask}`,
  );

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

/** @returns {import("./widgets.js").Page} */
export function nodesPage() {
  const filter = { state: "", search: "", offset: 0 };
  let chosen = "";
  const change = (/** @type {Partial<typeof filter>} */ values) => {
    Object.assign(filter, { offset: 0 }, values);
    refreshNow();
  };
  const choose = (/** @type {string} */ name) => {
    chosen = name;
    refreshNow();
  };
  const [groups, add, list, cores] = [el("div"), el("div"), el("div"), el("div")];
  const root = el(
    "div.stack",
    {},
    card("Nodes", [groups, searchBox("Name", "", (search) => change({ search })), add], list),
    cores,
  );
  const resources = (node) =>
    Object.entries(node.resources)
      .map(([name, all]) => `${name} ${node.resources_used[name] ?? 0} / ${all}`)
      .join(", ");
  const columns = [
    { title: "Node", cell: (node) => button(node.name, () => choose(node.name), { class: "link" }) },
    { title: "State", kind: "text", cell: (node) => [badge(node.state), " ", el("span.muted", {}, node.reason)] },
    { title: "Address", cell: (node) => node.address || NONE },
    {
      title: "Cores in use",
      cell: (node) => meter(node.cores_used / node.cores, `${node.cores_used} / ${node.cores}`, "busy"),
    },
    { title: "Memory", kind: "number", cell: (node) => bytes(node.memory_bytes || null) },
    { title: "Resources", cell: (node) => resources(node) || NONE },
    { title: "Load", kind: "number", cell: (node) => short(node.load) },
    { title: "Subtasks done", kind: "number", cell: (node) => count(node.subtasks_done) },
    { title: "Heartbeats", kind: "number", cell: (node) => count(node.heartbeats) },
    {
      title: "Last heard",
      kind: "number",
      cell: (node) => (node.heartbeats && node.silent_ms != null ? `${duration(node.silent_ms)} ago` : NONE),
    },
  ];

  async function refresh(/** @type {import("./api.js").Info} */ info) {
    const answer = await get("nodes", { ...filter, limit: PAGE_SIZE });
    const shown = answer.nodes.find((node) => node.name === chosen) ?? answer.nodes[0];
    const detail = shown && (await get(routeOf(shown.name)));
    patch(
      groups,
      choice("State", GROUPS, filter.state, (state) => change({ state })),
    );
    patch(add, info.can.operate && button("Add a node", addNode, { class: "primary" }));
    const all = info.can.operate ? [...columns, { title: "Actions", kind: "actions", cell: control }] : columns;
    const rows = table(all, answer.nodes, (node) => ({ key: node.name, class: node === shown && "selected" }));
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
    patch(cores, detail && topology(detail));
    return answer.stale;
  }
  return { root, refresh };
}
