// The subtasks of one job, as columns, and the selected one. Map, timeline and table show them.

import { el } from "./dom.js";
import { capital, count, duration, percent } from "./format.js";
import { badge, facts } from "./widgets.js";

/** @typedef {import("./api.js").Row} Row */

const COLUMNS = ["state", "node", "attempt", "lost", "ran_ms", "cells_done", "rank", "outside_mpi"];

export class Tiles {
  /** @param {Row} layout @param {string} noun What the job's kind calls a subtask. @param {() => void} onSelect */
  constructor(layout, noun, onSelect) {
    this.noun = noun;
    /** Whether subtasks differ in more than their number, so that their cells mean something. */
    this.hasCells = layout.cells.some((cells) => cells > 1);
    /** @type {Map<number, string>} Why subtasks have failed. */
    this.causes = new Map();
    this.layout = layout;
    this.onSelect = onSelect;
    /** @type {number} */
    this.count = layout.count;
    /** @type {Record<string, number[]>} */
    this.columns = {};
    /** @type {string[]} */
    this.states = [];
    /** @type {string[]} */
    this.nodes = [];
    /** @type {string | null} */
    this.cursor = null;
    this.selected = -1;
    this.hasEnded = false;
    this.isStep = false;
  }

  /** @param {Row} events @returns {boolean} Whether a subtask changed. */
  apply({ cursor, whole, states, nodes, causes, subtasks, job }) {
    const hadEnded = this.hasEnded;
    this.hasEnded = job.status != null;
    this.isStep = job.kind === "step";
    this.cursor = cursor;
    this.nodes = nodes;
    this.states = states.map((state) => (state === "split" ? "waiting" : state));
    if (this.layout.tasks) this.states.push("cancelled");
    for (const name of COLUMNS) {
      if (whole) this.columns[name] = subtasks[name];
      else subtasks.id.forEach((id, at) => (this.columns[name][id] = subtasks[name][at]));
    }
    subtasks.cause.forEach((cause, at) => {
      const id = whole ? at : subtasks.id[at];
      const isCancelled = this.layout.tasks && causes[cause] === "cancelled";
      if (isCancelled) this.columns.state[id] = states.length;
      if (cause < 0 || isCancelled) this.causes.delete(id);
      else this.causes.set(id, causes[cause]);
    });
    return whole || subtasks.id.length > 0 || hadEnded !== this.hasEnded;
  }

  /** Subtasks that the layout or the events lack are not shown. @param {Row} layout */
  setLayout(layout) {
    this.layout = layout;
    this.count = Math.min(layout.count, this.columns.state.length);
  }

  /** @param {number} id -1 for none. */
  select(id) {
    this.selected = id;
    this.onSelect();
  }

  /** The number by which users know a subtask: in an array, the task's index. @param {number} id */
  number(id) {
    return this.layout.tasks?.[id] ?? id;
  }

  /** @returns {number | null} */
  selectedTask() {
    return this.layout.tasks?.[this.selected] ?? null;
  }

  /** @param {number} id */
  title(id) {
    return `${capital(this.noun)} ${this.number(id)}`;
  }

  /** A state in the words of the job's kind. @param {string} state */
  word(state) {
    if (state === "waiting" && this.hasEnded) {
      // Tasks and ranks that start together count as done only if all succeed.
      if (this.isStep || this.noun === "rank") return this.nodes.length ? "ended" : "not started";
      return this.noun === "worker" ? "stopped" : "not done";
    }
    return state === "computing" && this.noun !== "subtask" ? "running" : state;
  }

  /** @param {number} id */
  state(id) {
    return this.states[this.columns.state[id]];
  }

  /** @param {number} id */
  node(id) {
    return this.nodes[this.columns.node[id]] ?? "";
  }

  /** @param {number} id @returns {string} */
  name(id) {
    return (!this.layout.tasks && this.layout.names?.[id]) || "";
  }

  /** Whether a subtask has lost an attempt besides the one with which it ended. @param {number} id */
  wasRestarted(id) {
    const state = this.state(id);
    const isLastLost = ["failed", "cancelled"].includes(state) || (this.hasEnded && state === "waiting");
    return this.columns.lost[id] > Number(isLastLost);
  }

  /** In ms; -1 until the subtask is computed. @param {number} id */
  timePerCell(id) {
    const [ran, cells, state] = [this.columns.ran_ms[id], this.layout.cells[id], this.state(id)];
    return ran < 0 || !cells || ["computing", "waiting", "failed", "cancelled"].includes(state) ? -1 : ran / cells;
  }

  /** The number of subtasks for each value of a column. @param {"state" | "node"} column */
  tally(column) {
    const counts = (column === "state" ? this.states : this.nodes).map(() => 0);
    for (const value of this.columns[column]) if (value >= 0) counts[value]++;
    return counts;
  }

  /** @param {number} id */
  describe(id) {
    const { attempt, lost, ran_ms, cells_done } = this.columns;
    const [cells, block] = [this.layout.cells[id], this.layout.blocks?.slice(4 * id, 4 * id + 4)];
    const known = (ms) => ms >= 0 && duration(ms);
    return [
      el("div.bar", {}, el("strong", {}, this.title(id)), badge(this.word(this.state(id)))),
      facts([
        ["Name", this.name(id)],
        ["Cause", this.causes.get(id)],
        ["Cells", this.hasCells && count(cells)],
        ["Done", this.state(id) === "computing" && cells_done[id] > 0 && percent(cells_done[id] / cells)],
        ["Block", block && `x ${block[0]}–${block[2] - 1}, y ${block[1]}–${block[3] - 1}`],
        ["Node", this.node(id)],
        ["Rank", this.noun === "subtask" && this.columns.rank[id] >= 0 && this.columns.rank[id]],
        ["Time", known(ran_ms[id])],
        ["Per cell", this.hasCells && known(this.timePerCell(id))],
        ["Attempt", this.wasRestarted(id) && `${attempt[id]} (${lost[id]} lost)`],
      ]),
    ];
  }
}
