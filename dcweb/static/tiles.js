// The subtasks of one job, as columns, and the selected one. Map, timeline and table show them.

import { el } from "./dom.js";
import { count, duration, percent } from "./format.js";
import { badge, facts } from "./widgets.js";

/** @typedef {import("./api.js").Row} Row */

const COLUMNS = ["state", "node", "attempt", "lost", "ran_ms", "cells_done"];

export class Tiles {
  /** @param {Row} layout @param {() => void} onSelect */
  constructor(layout, onSelect) {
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
  }

  /** @param {Row} events @returns {boolean} Whether a subtask changed. */
  apply({ cursor, whole, states, nodes, subtasks }) {
    this.cursor = cursor;
    this.nodes = nodes;
    this.states = states.map((state) => (state === "split" ? "waiting" : state));
    for (const name of COLUMNS) {
      if (whole) this.columns[name] = subtasks[name];
      else subtasks.id.forEach((id, at) => (this.columns[name][id] = subtasks[name][at]));
    }
    return whole || subtasks.id.length > 0;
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
    return this.layout.names?.[id] ?? "";
  }

  /** In ms; -1 until the subtask is computed. @param {number} id */
  timePerCell(id) {
    const [ran, cells, state] = [this.columns.ran_ms[id], this.layout.cells[id], this.state(id)];
    return ran < 0 || !cells || state === "computing" || state === "waiting" || state === "failed" ? -1 : ran / cells;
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
      el("div.bar", {}, el("strong", {}, `Subtask ${id}`), badge(this.state(id))),
      facts([
        ["Name", this.name(id)],
        ["Cells", count(cells)],
        ["Done", this.state(id) === "computing" && cells_done[id] > 0 && percent(cells_done[id] / cells)],
        ["Block", block && `x ${block[0]}–${block[2] - 1}, y ${block[1]}–${block[3] - 1}`],
        ["Node", this.node(id)],
        ["Time", known(ran_ms[id])],
        ["Per cell", known(this.timePerCell(id))],
        ["Attempt", lost[id] > 0 && `${attempt[id]} (${lost[id]} lost)`],
      ]),
    ];
  }
}
