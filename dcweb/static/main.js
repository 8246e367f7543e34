// The frame of all pages: routes, theme, and the state of the connection.

import { ApiError, Stored, get, isExport, takeToken } from "./api.js";
import { byId, el, patch } from "./dom.js";
import { capital } from "./format.js";
import { jobPage } from "./job.js";
import { jobsPage } from "./jobs.js";
import { nodesPage } from "./nodes.js";
import { poll, refreshNow } from "./poll.js";
import { recurringPage, usagePage } from "./usage.js";
import { empty, tooltip } from "./widgets.js";

/** @typedef {import("./api.js").Info} Info */

const CLUSTER_PAGES = { nodes: nodesPage, usage: usagePage, recurring: recurringPage };
const REFUSALS = { 400: "Not a valid address", 403: "Not allowed", 404: "Not found" };
const [PAUSE_MS, HIDDEN_PAUSE_MS] = [1000, 5000];
const theme = new Stored("localStorage", "dc-theme");
const systemIsDark = matchMedia("(prefers-color-scheme: dark)");

/** @type {import("./widgets.js").Page | null} */
let page = null;
let isOneJob = false;

function applyTheme() {
  const isDark = theme.value ? theme.value === "dark" : systemIsDark.matches;
  document.documentElement.dataset.theme = isDark ? "dark" : "light";
  byId("theme").textContent = isDark ? "Light" : "Dark";
  byId("theme").setAttribute("aria-label", `Use the ${isDark ? "light" : "dark"} theme`);
  byId("theme").onclick = () => {
    theme.set(isDark ? "light" : "dark");
    applyTheme();
  };
  dispatchEvent(new Event("resize"));
}

/** @param {Info} info */
function openPage(info) {
  const [path, search] = location.hash.split("?");
  const [, section, key] = path.split("/");
  const pages = info.job ? [] : ["jobs", ...(info.cluster ? Object.keys(CLUSTER_PAGES) : [])];
  const current = pages.includes(section) ? section : "jobs";
  const link = (name) => el("a", { href: `#/${name}`, "aria-current": name === current && "page" }, capital(name));
  patch(byId("nav"), pages.map(link));
  document.title = `${capital(current)} · dc`;
  const address = new URLSearchParams(search);
  if (info.job) return jobPage(info.job, address);
  if (current !== "jobs") return CLUSTER_PAGES[current](address);
  return section === "jobs" && /^[\w-]+$/.test(key ?? "") ? jobPage(key, address) : jobsPage(address);
}

/** @param {string} label @param {string} tone @param {string} [problem] */
function showConnection(label, tone, problem) {
  patch(byId("connection"), el(`span.badge.${tone}`, {}, label));
  patch(byId("banner"), problem && el("p", {}, problem));
}

/** @param {ApiError} error */
function showFailure({ status, message }) {
  const instead = (title, advice) => patch(byId("page"), el("div.card", { key: "failure" }, empty(title, advice)));
  if (status === 401) {
    showConnection("no access", "bad");
    instead(
      "This page needs its link",
      "Open the whole link that dcweb printed, including #token=. A restarted dcweb has a new link.",
    );
    page = null;
  } else if (status in REFUSALS) {
    showConnection("live", "good");
    instead(REFUSALS[status], message);
    page = null;
  } else if (status === 0 && isOneJob && page?.hasEnded?.()) {
    showConnection("final state", "idle");
  } else {
    const hasData = page?.root.isConnected;
    if (status === 0 && isOneJob) message += ": it ends with its dcrun";
    if (status === 0) document.title = "disconnected · dc";
    showConnection(
      status === 0 ? "disconnected" : "out of date",
      "bad",
      `${message}. Trying again${hasData ? "; this is the last known state" : ""}.`,
    );
    if (!hasData) instead("No data", "This page fills in when there is an answer.");
  }
}

async function refresh() {
  let asked = page;
  try {
    /** @type {Info} */
    const info = await get("info");
    isOneJob = info.job !== null;
    patch(
      byId("where"),
      info.mode === "site" ? info.host : `${info.user}@${info.host}`,
      info.cluster && ` · cluster ${info.cluster.name}`,
    );
    asked = page ??= openPage(info);
    if (document.title === "disconnected · dc") document.title = "dc";
    const stale = await asked.refresh(info);
    if (asked !== page) return;
    if (!asked.root.isConnected) {
      byId("page").replaceChildren(asked.root);
      byId("page").focus({ preventScroll: true });
      scrollTo(0, 0);
      // Canvases have a size only in the document.
      dispatchEvent(new Event("resize"));
    }
    const problem =
      stale || (info.cluster?.connected === false && (info.cluster.error ?? "The scheduler does not answer"));
    if (problem) showConnection("out of date", "bad", `${problem}. Trying again; this is the last known state.`);
    else showConnection(isExport ? "saved copy" : "live", isExport ? "idle" : "good");
  } catch (error) {
    if (!(error instanceof ApiError)) reportError(error);
    if (asked === page) showFailure(error);
  }
}

addEventListener("hashchange", () => {
  takeToken();
  tooltip(null);
  page = null;
  refreshNow();
});
addEventListener("resize", () => page?.root.dispatchEvent(new Event("redraw")));
addEventListener("scroll", () => tooltip(null));
systemIsDark.addEventListener("change", applyTheme);
takeToken();
applyTheme();
// The dcweb of `dcrun --web` outlives its job only by seconds, so a hidden tab asks it as often as a visible one.
poll(refresh, () => (isExport ? null : document.hidden && !isOneJob ? HIDDEN_PAUSE_MS : PAUSE_MS));
