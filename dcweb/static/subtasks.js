// The table of a job's subtasks: filtered, sorted and paged in the browser.

import { el, patch } from "./dom.js";
import { NONE, count, duration } from "./format.js";
import { badge, button, card, choice, empty, pager, searchBox, table } from "./widgets.js";

const PAGE_SIZE = 15;

/** @param {import("./tiles.js").Tiles} tiles Each column's `value` is what it is sorted by. */
function columnsOf(tiles) {
  const number = (title, value, format) => ({ title, kind: "number", value, cell: (id) => format(value(id)) });
  const select = (id) =>
    button(String(id), () => tiles.select(id), { class: "link", "aria-label": `Select subtask ${id}` });
  return [
    { title: "Subtask", value: (id) => id, cell: select },
    ...(tiles.layout.names ? [{ title: "Name", kind: "text", cell: (id) => tiles.name(id) }] : []),
    { title: "State", value: (id) => tiles.columns.state[id], cell: (id) => badge(tiles.state(id)) },
    { title: "Node", value: (id) => tiles.columns.node[id], cell: (id) => tiles.node(id) || NONE },
    number("Cells", (id) => tiles.layout.cells[id], count),
    number("Time", (id) => tiles.columns.ran_ms[id], duration),
    number("Time per cell", (id) => tiles.timePerCell(id), duration),
    number(
      "Lost attempts",
      (id) => tiles.columns.lost[id],
      (lost) => (lost ? count(lost) : NONE),
    ),
  ];
}

/** @param {import("./tiles.js").Tiles} tiles @returns {{root: HTMLElement, draw: () => void}} */
export function subtaskTable(tiles) {
  const columns = columnsOf(tiles);
  const view = { state: "", search: "", sort: columns[0], direction: 1, offset: 0 };
  const change = (/** @type {Partial<typeof view>} */ values) => {
    Object.assign(view, { offset: 0 }, values);
    draw();
  };
  const [states, list] = [el("div"), el("div")];
  const root = card("Subtasks", [states, searchBox("Number, name or node", "", (search) => change({ search }))], list);

  function matching() {
    const { state, search, sort, direction } = view;
    const isFound = (id) =>
      !search || String(id) === search || tiles.name(id).includes(search) || tiles.node(id) === search;
    const ids = [];
    for (let id = 0; id < tiles.count; id++) if ((!state || tiles.state(id) === state) && isFound(id)) ids.push(id);
    if (sort === columns[0]) return direction > 0 ? ids : ids.reverse();
    const values = new Float64Array(tiles.count).map((_, id) => sort.value(id));
    return ids.sort((a, b) => direction * (values[a] - values[b]));
  }

  function sortable(column) {
    if (!column.value) return column;
    const isSorted = column === view.sort;
    const head = button(column.title, () => change({ sort: column, direction: isSorted ? -view.direction : -1 }));
    return { ...column, head, sorted: isSorted ? (view.direction > 0 ? "ascending" : "descending") : null };
  }

  function draw() {
    const counts = tiles.tally("state");
    const options = tiles.states.map((state, at) => [state, [state, " ", el("small", {}, count(counts[at]))]]);
    const present = options.filter(([state], at) => counts[at] > 0 || state === view.state);
    patch(
      states,
      choice("State", [["", "All"], ...present], view.state, (state) => change({ state })),
    );
    const ids = matching();
    if (view.offset >= ids.length) view.offset = 0;
    const shown = ids.slice(view.offset, view.offset + PAGE_SIZE);
    const rows = table(columns.map(sortable), shown, (id) => ({ key: id, class: id === tiles.selected && "selected" }));
    const pages = pager({ offset: view.offset, total: ids.length }, PAGE_SIZE, (offset) => change({ offset }));
    patch(list, shown.length ? rows : empty("No subtask matches", "Change the filters to see more."), pages);
  }
  return { root, draw };
}
