// One job: summary, map, timeline, subtasks and output.

import { jobButtons, jobNumber } from "./actions.js";
import { ApiError, get, getImage, isExport } from "./api.js";
import { el, patch } from "./dom.js";
import { count, date, duration, percent, plural, short } from "./format.js";
import { ACTIVE, jobBadge, progress } from "./jobs.js";
import { DomainMap } from "./map.js";
import { outputFiles } from "./output.js";
import { spread } from "./spread.js";
import { subtaskTable } from "./subtasks.js";
import { Tiles } from "./tiles.js";
import { Timeline } from "./timeline.js";
import { button, card, empty, facts, meter, stat, tone } from "./widgets.js";

/** @typedef {import("./api.js").Row} Row */

/** @param {Row} job @param {import("./api.js").Info} info */
function summary(job, info) {
  const why = job.state === "waiting" && (job.explanation || job.reason);
  const title = [el("h1", {}, job.name || "(no name)"), el("span.muted", {}, `job ${jobNumber(job)}`), jobBadge(job)];
  return [
    el("div.title", {}, title, el("div.buttons", {}, jobButtons(job, info))),
    why && el("p.notice", {}, why),
    el("div.stats", {}, [
      stat("Progress", percent(progress(job)), meter(progress(job), "", tone(job.state))),
      stat("Subtasks done", count(job.subtasks_done), `of ${count(job.subtasks)}`),
      stat("Cells done", count(job.cells_done), `of ${count(job.cells)}`),
      stat("Cores", count(job.cores || job.report?.cores || null), job.nodes > 0 && `on ${plural(job.nodes, "node")}`),
      stat("Ran", duration(job.ran_ms), job.limit_ms != null && `limit ${duration(job.limit_ms)}`),
      job.status == null
        ? stat("Time left", duration(job.left_ms), job.left_ms != null && "estimated")
        : stat("Exit status", job.status),
    ]),
  ];
}

/** @param {Row} job */
function details(job) {
  const pairs = [
    ["Command", job.command && el("code", {}, job.command)],
    ["Directory", job.directory && el("code", {}, job.directory)],
    ["User", job.user],
    ["Queue", job.queue],
    ["Account", job.account],
    ["Submitted", job.submitted_unix_ms != null && date(job.submitted_unix_ms)],
    ["Ranks", count(job.ranks)],
  ];
  return card("Details", null, facts(pairs));
}

/** @param {Row} report */
function reportCard(report) {
  const time = (ns) => ns != null && duration(ns / 1e6);
  const { slowest } = report;
  const pairs = [
    ["Wall time", time(report.wall_ns)],
    ["Predicted", time(report.predicted_ns)],
    ["Core time", time(report.core_ns)],
    ["Efficiency", report.efficiency != null && percent(report.efficiency)],
    ["Balance of cells", report.balance != null && short(report.balance)],
    ["Balance of time", report.balance_time != null && short(report.balance_time)],
    ["Runs", report.runs > 1 && report.runs],
    ["Restarts", count(report.restarts)],
    ["Lost work", report.attempts_lost > 0 && `${time(report.lost_ns)} in ${plural(report.attempts_lost, "attempt")}`],
    ["Slowest", slowest && `subtask ${slowest.name || slowest.subtask}, ${time(slowest.ran_ns)}`],
  ];
  return card("Report", null, facts(pairs));
}

/** The parts that only a job's owner sees. @param {string} route */
async function openViews(route) {
  const planned = get(`${route}/layout`);
  const masked = planned.then((layout) => (layout.mask ? getImage(`${route}/mask.png`) : null));
  const [layout, mask, first] = await Promise.all([planned, masked, get(`${route}/events`)]);
  const tiles = new Tiles(layout, draw);
  tiles.apply(first);
  tiles.setLayout(layout);
  const map = new DomainMap(tiles, mask);
  const [timeline, subtasks] = [new Timeline(`${route}/timeline`, tiles), subtaskTable(tiles)];
  const output = isExport ? null : outputFiles(`${route}/output`);
  const inspector = el("section.card", { id: "inspector" });

  function drawTiles() {
    map.draw();
    subtasks.draw();
    const clear = el(
      "div.pager",
      {},
      button("Clear selection", () => tiles.select(-1)),
    );
    patch(inspector, tiles.selected < 0 ? spread(tiles) : [tiles.describe(tiles.selected), clear]);
  }

  function draw() {
    drawTiles();
    timeline.draw();
  }

  /** @param {boolean} isFirst @returns {Promise<Row>} The newest events. */
  async function refresh(isFirst) {
    const events = isFirst ? first : await get(`${route}/events`, { after: tiles.cursor });
    const hasChanged = !isFirst && tiles.apply(events);
    // With --split dynamic a job gains subtasks.
    const hasGrown = tiles.count < tiles.columns.state.length;
    if (hasGrown) tiles.setLayout(await get(`${route}/layout`));
    if (hasChanged || hasGrown) drawTiles();
    await Promise.all([timeline.refresh(hasChanged), output?.refresh()]);
    return events;
  }
  const cards = [map, timeline, subtasks, output].filter(Boolean).map((part) => part.root);
  return { cards, inspector, draw, refresh };
}

/** @param {string} key @returns {import("./widgets.js").Page} */
export function jobPage(key) {
  const route = `jobs/${key}`;
  const [head, main, cards] = [el("div.stack"), el("div.stack"), el("div.stack")];
  const side = el("aside.stack", {}, cards);
  const root = el("div.stack", {}, head, el("div.split", {}, main, side));
  /** @type {Awaited<ReturnType<typeof openViews>> | null} */
  let views = null;
  root.addEventListener("redraw", () => views?.draw());

  async function load() {
    if (views) {
      try {
        return await views.refresh(false);
      } catch (error) {
        // The job may outlast its map, as when its directory is removed.
        if (!(error instanceof ApiError) || error.status !== 404) throw error;
        return { job: await get(route) };
      }
    }
    const job = await get(route);
    if (!job.viewable) {
      const why = "Map, timeline and output are shown to the job's user, while its records exist.";
      patch(main, el("div.card", {}, empty("No map of this job", why)));
      return { job };
    }
    const opened = await openViews(route);
    const events = await opened.refresh(true);
    views = opened;
    main.replaceChildren(...views.cards);
    side.prepend(views.inspector);
    if (root.isConnected) views.draw();
    return events;
  }

  async function refresh(/** @type {import("./api.js").Info} */ info) {
    const { job, stale } = await load();
    document.title = `${percent(progress(job))} ${job.name} · dc`;
    patch(head, summary(job, info));
    patch(cards, job.report && !ACTIVE.includes(job.state) && reportCard(job.report), details(job));
    return stale;
  }
  return { root, refresh };
}
