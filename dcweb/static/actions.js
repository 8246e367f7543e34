// Requests that change something: confirmation, request and outcome.

import { post } from "./api.js";
import { byId, el, patch } from "./dom.js";
import { plural } from "./format.js";
import { refreshNow } from "./poll.js";
import { button } from "./widgets.js";

const TOAST_MS = 6000;
const LABELS = { hold: "Hold", release: "Release", requeue: "Requeue", rerun: "Rerun", cancel: "Cancel" };
const WARNINGS = {
  cancel: "The job ends, and its processes are stopped.",
  requeue: "The job goes back into the queue.",
  rerun: "A new job runs what has failed or is new, with today's script and table.",
};
let toastTimer;

/** Errors stay until they are dismissed. @param {string} message @param {boolean} isError */
export function toast(message, isError) {
  const clear = () => patch(byId("toast"));
  patch(byId("toast"), el(isError ? "div.error" : "div", {}, el("span", {}, message), button("Dismiss", clear)));
  clearTimeout(toastTimer);
  if (!isError) toastTimer = setTimeout(clear, TOAST_MS);
}

/**
 * A modal dialog.
 * @param {string} title @param {import("./dom.js").Child} body @param {string} [confirm] The confirming button's label.
 * @returns {Promise<boolean>} Whether the user confirmed.
 */
export function dialog(title, body, confirm) {
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    box.close("yes");
  };
  const buttons = el(
    "div.buttons",
    {},
    button("Close", () => box.close()),
    confirm && el("button.primary", {}, confirm),
  );
  const box = el("dialog", { "aria-label": title }, el("form", { onsubmit }, el("h2", {}, title), body, buttons));
  document.body.append(box);
  box.showModal();
  return new Promise((resolve) => {
    box.onclose = () => {
      box.remove();
      resolve(box.returnValue === "yes");
    };
  });
}

/** @param {string} route @param {object} [body] @returns {Promise<import("./api.js").Row | null>} Null on failure. */
export async function act(route, body) {
  try {
    const answer = await post(route, body);
    if (answer.message) toast(answer.message, false);
    return answer;
  } catch (error) {
    toast(error.message, true);
    return null;
  } finally {
    refreshNow();
  }
}

/** @param {import("./api.js").Row} job */
export const jobNumber = (job) => String(job.id ?? job.key.slice(-8));

/** Cancels jobs after one confirmation. @param {import("./api.js").Row[]} jobs */
export async function cancelJobs(jobs) {
  const title = `Cancel ${plural(jobs.length, "job")}`;
  const names = jobs.map((job) => `${jobNumber(job)} (${job.name})`).join(", ");
  if (!(await dialog(`${title}?`, el("p", {}, names), title))) return;
  const errors = [];
  // Later jobs go first, so that none starts on the cores of an earlier one.
  for (const job of [...jobs].sort((a, b) => (b.id ?? 0) - (a.id ?? 0)))
    await post(`jobs/${job.key}/cancel`).catch((error) => errors.push(error.message));
  toast([`${plural(jobs.length - errors.length, "job")} cancelled`, ...errors].join("; "), errors.length > 0);
  refreshNow();
}

/** @param {import("./api.js").Row} job @param {import("./api.js").Info} info */
export function jobButtons(job, info) {
  const offered = Object.keys(LABELS).filter((action) => info.can.control && job.actions.includes(action));
  return offered.map((action) => {
    const title = `${LABELS[action]} job ${jobNumber(job)}`;
    const run = async () => {
      const body = [el("p", {}, el("strong", {}, job.name), ` of ${job.user}`), el("p.muted", {}, WARNINGS[action])];
      if (!WARNINGS[action] || (await dialog(`${title}?`, body, `${LABELS[action]} job`)))
        await act(`jobs/${job.key}/${action}`);
    };
    return button(LABELS[action], run, { "aria-label": title });
  });
}
