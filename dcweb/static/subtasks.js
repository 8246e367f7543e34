// The table of a job's subtasks: filtered, sorted and paged in the browser.

import { el, patch } from "./dom.js";
import { NONE, capital, count, duration, percent } from "./format.js";
import { badge, button, card, choice, empty, pager, searchBox, sortable, table } from "./widgets.js";

const PAGE_SIZE = 10;

/** @param {import("./tiles.js").Tiles} tiles Each column's `sort` gives the number that it is sorted by. */
function columnsOf(tiles) {
  const number = (title, sort, format, kind = "number minor") => ({
    title,
    kind,
    sort,
    cell: (id) => format(sort(id)),
  });
  const select = (id) =>
    button(String(tiles.number(id)), () => tiles.select(id), {
      class: "link",
      "aria-label": `Select ${tiles.title(id).toLowerCase()}`,
    });
  const [column, known] = [
    (name) => (id) => tiles.columns[name][id],
    (format) => (value) => (value > 0 ? format(value) : NONE),
  ];
  return [
    { title: capital(tiles.noun), sort: (id) => id, cell: select },
    tiles.name(0) && { title: "Name", kind: "text", cell: (id) => tiles.name(id) },
    { title: "State", sort: column("state"), cell: (id) => badge(tiles.word(tiles.state(id))) },
    { title: "Cause", kind: "text minor", cell: (id) => tiles.causes.get(id), isShown: () => tiles.causes.size > 0 },
    { title: "Node", sort: column("node"), cell: (id) => tiles.node(id) || NONE },
    tiles.hasCells && number("Cells", (id) => tiles.layout.cells[id], count),
    number("Time", column("ran_ms"), duration, "number"),
    tiles.hasCells && number("Time per cell", (id) => tiles.timePerCell(id), duration),
    {
      ...number("Outside MPI", column("outside_mpi"), known(percent)),
      isShown: () => tiles.columns.outside_mpi.some((it) => it > 0),
    },
    {
      ...number("Lost attempts", column("lost"), known(count)),
      isShown: () => tiles.columns.lost.some((_, id) => tiles.wasRestarted(id)),
    },
  ].filter(Boolean);
}

/** @param {import("./tiles.js").Tiles} tiles @returns {{root: HTMLElement, draw: () => void}} */
export function subtaskTable(tiles) {
  const columns = columnsOf(tiles);
  const view = { state: "", search: "", sort: columns[0].sort, descending: false, offset: 0 };
  const change = (/** @type {Partial<typeof view>} */ values) => {
    Object.assign(view, { offset: 0 }, values);
    draw();
  };
  const [states, list] = [el("div"), el("div")];
  const root = card(
    `${capital(tiles.noun)}s`,
    [states, searchBox(tiles.name(0) ? "Number, name or node" : "Number or node", "", (search) => change({ search }))],
    list,
  );

  function matching() {
    const [{ state, search, sort }, direction] = [view, view.descending ? -1 : 1];
    const isFound = (id) =>
      !search || String(tiles.number(id)) === search || tiles.name(id).includes(search) || tiles.node(id) === search;
    const ids = [];
    for (let id = 0; id < tiles.count; id++) if ((!state || tiles.state(id) === state) && isFound(id)) ids.push(id);
    if (sort === columns[0].sort) return direction > 0 ? ids : ids.reverse();
    const values = new Float64Array(tiles.count).map((_, id) => sort(id));
    return ids.sort((a, b) => direction * (values[a] - values[b]));
  }

  function draw() {
    const counts = tiles.tally("state");
    const options = tiles.states.map((state, at) => [
      state,
      [tiles.word(state), " ", el("small", {}, count(counts[at]))],
    ]);
    const present = options.filter(([state], at) => counts[at] > 0 || state === view.state);
    patch(
      states,
      choice("State", [["", "All"], ...present], view.state, (state) => change({ state })),
    );
    const ids = matching();
    if (view.offset >= ids.length) view.offset = 0;
    const shown = ids.slice(view.offset, view.offset + PAGE_SIZE);
    const rows = table(
      sortable(
        columns.filter((it) => it.isShown?.() ?? true),
        view,
        change,
      ),
      shown,
      (id) => ({ key: id, class: id === tiles.selected && "selected" }),
    );
    const pages = pager({ offset: view.offset, total: ids.length }, PAGE_SIZE, (offset) => change({ offset }));
    patch(list, shown.length ? rows : empty(`No ${tiles.noun} matches`, "Change the filters to see more."), pages);
  }
  return { root, draw };
}
