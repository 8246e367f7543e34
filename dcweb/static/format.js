// Numbers and times as text.

export const NONE = "–";
const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const DATE = new Intl.DateTimeFormat("en-GB", { month: "short", day: "numeric", hour: "2-digit", minute: "2-digit" });

/** @param {number | null} value */
export const count = (value) => (value == null ? NONE : WHOLE.format(value));

/** @param {number} value @param {string} noun */
export const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/** Three significant digits. @param {number | null} value */
export const short = (value) => (value == null ? NONE : value >= 1000 ? count(value) : String(+value.toPrecision(3)));

/** Rounded down, so that 100 % means all. @param {number} fraction */
export const percent = (fraction) => `${Math.floor(fraction * 100 + 1e-9)} %`;

/** @param {number | null} unixMs */
export const date = (unixMs) => (unixMs == null ? NONE : DATE.format(unixMs));

/** The time of day, as exact as a chart of this length needs it. @param {number} unixMs @param {number} spanMs */
export const clock = (unixMs, spanMs) =>
  spanMs > 12 * 3600e3
    ? date(unixMs)
    : new Date(unixMs).toLocaleTimeString("en-GB", { timeStyle: spanMs > 600e3 ? "short" : "medium" });

/** @param {string} word */
export const capital = (word) => word[0].toUpperCase() + word.slice(1);

/** @param {number | null} ms Negative if unknown. */
export function duration(ms) {
  if (ms == null || !(ms >= 0)) return NONE;
  if (ms === 0) return "0 s";
  if (ms < 1e-3) return `${short(ms * 1e6)} ns`;
  if (ms < 1) return `${short(ms * 1e3)} µs`;
  if (ms < 1000) return `${short(ms)} ms`;
  if (ms < 60e3) return `${short(ms / 1000)} s`;
  const seconds = Math.round(ms / 1000);
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  const both = (large, unit, small, smallUnit) => `${count(large)} ${unit}${small ? ` ${small} ${smallUnit}` : ""}`;
  if (hours === 0) return both(minutes, "min", seconds % 60, "s");
  return hours < 48 ? both(hours, "h", minutes % 60, "min") : both(Math.floor(hours / 24), "d", hours % 24, "h");
}

/** @param {number | null} value */
export function bytes(value) {
  if (value == null) return NONE;
  const power = Math.min(5, Math.floor(Math.log2(Math.max(1, value)) / 10));
  return `${short(value / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}
