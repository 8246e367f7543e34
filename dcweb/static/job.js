// The page of one job. Its kind chooses the cards.

import { act, dialog, jobNumber } from "./actions.js";
import { ApiError, get, getImage, isExport, queryString } from "./api.js";
import { el, patch } from "./dom.js";
import { percent } from "./format.js";
import { ACTIVE, progress } from "./jobs.js";
import { kindOf } from "./kinds.js";
import { DomainMap } from "./map.js";
import { Output } from "./output.js";
import { refreshNow } from "./poll.js";
import { scriptCard, stepsCard } from "./script.js";
import { spread } from "./spread.js";
import { subtaskTable } from "./subtasks.js";
import { factCards, summary } from "./summary.js";
import { Tiles } from "./tiles.js";
import { Timeline } from "./timeline.js";
import { useCard } from "./use.js";
import { button, card, empty } from "./widgets.js";

/** @typedef {import("./api.js").Row} Row */
/** @typedef {import("./api.js").Info} Info */

/** The page goes on without a card that takes longer, such as the output on a silent node. */
const CARD_WAIT_MS = 1500;

/** A card that gets no answer keeps what it shows. @param {{refresh: Function, isBusy?: boolean}} part */
async function refreshCard(part, /** @type {Row} */ job, /** @type {number | null} */ task) {
  if (part.isBusy) return;
  part.isBusy = true;
  await part.refresh(job, task).catch((error) => error instanceof ApiError || reportError(error));
  part.isBusy = false;
}

/** @param {string} route @param {number} task */
async function cancelTask(route, task) {
  const warning = el("p.muted", {}, "The task ends. The other tasks go on.");
  if (await dialog(`Cancel task ${task}?`, warning, "Cancel task")) await act(`${route}/cancel?task=${task}`);
}

/** The task that the address names, or the one for which an ended array has failed. @param {Tiles} tiles @param {string | null} named */
function firstShownTask(tiles, named) {
  const isMeant = (task, id) => (named ? String(task) === named : tiles.hasEnded && tiles.state(id) === "failed");
  return tiles.layout.tasks?.findIndex(isMeant) ?? -1;
}

/** The cards that show a job's subtasks, which only its owner sees. @param {string} route @param {Info} info */
async function openSubtasks(route, info, /** @type {() => void} */ onSelect) {
  const planned = get(`${route}/layout`);
  const masked = planned.then((layout) => (layout.mask ? getImage(`${route}/mask.png`) : null));
  const [layout, mask, first] = await Promise.all([planned, masked, get(`${route}/events`)]);
  const kind = kindOf(first.job, layout);
  const tiles = new Tiles(layout, kind.noun, onSelect);
  tiles.apply(first);
  tiles.setLayout(layout);
  const [map, timeline, table] = [
    new DomainMap(tiles, mask),
    new Timeline(`${route}/timeline`, tiles),
    subtaskTable(tiles),
  ];
  const inspector = el("section.card", { id: "inspector" });

  function drawTiles() {
    map.draw();
    table.draw();
    const [id, task] = [tiles.selected, tiles.selectedTask()];
    const isActive = task != null && info.can.control && ["computing", "waiting"].includes(tiles.state(id));
    const buttons = [
      isActive && button(`Cancel task ${task}`, () => cancelTask(route, task)),
      button("Clear selection", () => tiles.select(-1)),
    ];
    inspector.hidden = id < 0 && !kind.cards.includes("map");
    patch(inspector, id < 0 ? spread(tiles) : [tiles.describe(id), el("div.pager", {}, buttons)]);
  }

  function draw() {
    drawTiles();
    timeline.draw();
  }

  let unread = first;
  /** @returns {Promise<Row>} The newest events. */
  async function refresh() {
    const events = unread ?? (await get(`${route}/events`, { after: tiles.cursor }));
    const hasChanged = !unread && tiles.apply(events);
    unread = null;
    // With --split dynamic a job gains subtasks.
    const hasGrown = tiles.count < tiles.columns.state.length;
    if (hasGrown) tiles.setLayout(await get(`${route}/layout`));
    if (hasChanged || hasGrown) drawTiles();
    if (kind.cards.includes("timeline")) await timeline.refresh(hasChanged);
    return events;
  }
  return { cards: { map, timeline, table }, tiles, inspector, draw, refresh };
}

/** @param {string} key @param {URLSearchParams} address May name a task of an array. @returns {import("./widgets.js").Page} */
export function jobPage(key, address) {
  const route = `jobs/${key}`;
  const [head, main, facts] = [el("div.stack"), el("div.stack"), el("div.stack")];
  const [use, output] = [useCard(`${route}/use`), new Output(`${route}/output`)];
  const side = el("aside.stack", {}, facts);
  const root = el("div.stack", {}, head, use.advice, el("div.split", {}, main, side));
  /** @type {Awaited<ReturnType<typeof openSubtasks>> | null} */
  let subtasks = null;
  /** The cards that fetch their own data. @type {Record<string, {root: HTMLElement, refresh: Function}> | null} */
  let fetching = null;
  let noRecords = null;
  let hasEnded = false;
  root.addEventListener("redraw", () => [subtasks, output].forEach((it) => it?.draw()));

  function onSelect() {
    subtasks.draw();
    if (!subtasks.tiles.layout.tasks) return;
    history.replaceState(null, "", `#/${route}${queryString({ task: subtasks.tiles.selectedTask() })}`);
    refreshNow();
  }

  /** @param {Info} info @returns {Promise<Row>} */
  async function load(info) {
    const job = subtasks ? null : await get(route);
    try {
      if (job?.viewable) {
        subtasks = await openSubtasks(route, info, onSelect);
        subtasks.tiles.selected = firstShownTask(subtasks.tiles, address.get("task"));
        side.prepend(subtasks.inspector);
      }
      return (await subtasks?.refresh()) ?? { job };
    } catch (error) {
      // The job may outlast its records, as when its directory is removed.
      if (!(error instanceof ApiError) || ![404, 409].includes(error.status)) throw error;
      return { job: job ?? (await get(route)) };
    }
  }

  /** @param {Row} job @param {string[]} names */
  function arrange(job, names) {
    const why =
      job.source === "local" || job.viewable
        ? "The job's records are gone."
        : "They are shown to the job's user, in a dcweb of their own.";
    noRecords ??= card(
      "Details of the run",
      null,
      empty(fetching.output ? "No subtasks" : "No subtasks or output", why),
    );
    const all = { ...fetching, ...subtasks?.cards };
    const cards = [...names.map((name) => all[name]?.root), !subtasks && !job.interactive && noRecords].filter(Boolean);
    if (cards.length === main.children.length && cards.every((it, at) => it === main.children[at])) return;
    main.replaceChildren(...cards);
    root.dispatchEvent(new Event("redraw"));
  }

  async function refresh(/** @type {Info} */ info) {
    const { job, stale } = await load(info);
    hasEnded = !ACTIVE.includes(job.state);
    const kind = kindOf(job, subtasks?.tiles.layout);
    const isCounted = job.state === "running" && kind.cards.includes("map");
    document.title = `${isCounted ? percent(progress(job)) : job.state} · ${job.name || jobNumber(job)} · dc`;
    patch(head, summary(job, info, kind, subtasks?.tiles));
    patch(facts, factCards(job));
    fetching ??= isExport ? {} : { use, steps: stepsCard(`${route}/steps`, !info.job) };
    if ((subtasks || job.source === "local") && !isExport && !fetching.output)
      Object.assign(fetching, { output, script: scriptCard(`${route}/history`) });
    const task = subtasks?.tiles.selectedTask() ?? null;
    const refreshed = kind.cards.map((name) => fetching[name] && refreshCard(fetching[name], job, task));
    await Promise.race([Promise.all(refreshed), new Promise((resolve) => setTimeout(resolve, CARD_WAIT_MS))]);
    arrange(job, kind.cards);
    return stale;
  }
  return { root, refresh, hasEnded: () => hasEnded };
}
