// What the page of each kind of job calls its parts, and which cards it has, in their order.

/** @typedef {{label: string, noun: string, cards: string[]}} Kind */

/** @type {Record<string, Kind>} */
const KINDS = {
  script: { label: "Batch script", noun: "subtask", cards: ["use", "steps", "output", "script"] },
  allocation: { label: "Interactive allocation", noun: "subtask", cards: ["use", "steps"] },
  array: { label: "Array", noun: "task", cards: ["map", "output", "use", "table", "steps", "timeline", "script"] },
  step: { label: "Step", noun: "task", cards: ["use", "table", "output"] },
  mpi: { label: "MPI job", noun: "rank", cards: ["use", "table", "output", "timeline"] },
  items: { label: "Items", noun: "worker", cards: ["use", "table", "timeline", "output"] },
  domain: { label: "Domain", noun: "subtask", cards: ["map", "timeline", "use", "table", "output"] },
  subtasks: { label: "Job", noun: "subtask", cards: ["map", "timeline", "use", "table", "output"] },
};

/** @param {import("./api.js").Row} job @param {import("./api.js").Row} [layout] @returns {Kind} */
export function kindOf(job, layout) {
  const kind = KINDS[job.kind] ?? KINDS.subtasks;
  // The ranks of an MPI job may share the blocks of a domain, or the lines of a list.
  if (job.kind === "mpi" && (layout?.blocks || job.subtasks > job.ranks)) return { ...KINDS.domain, label: kind.label };
  if (kind === KINDS.subtasks && job.subtasks === 1) return { ...kind, cards: ["use", "output", "timeline"] };
  return kind;
}
