// Times, sizes and numbers, for people.

const MINUTE = 60_000;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;

/** How far the node's clock is ahead of the browser's, in milliseconds. */
let difference_ms = 0;

/** What people's clocks are off by without any harm: the node tells whole seconds. */
const HARMLESS = 2_000;

/** The node has told its time. @param {string | null} date */
export function hear(date) {
  const difference = date ? Date.parse(date) - Date.now() : 0;
  difference_ms = Math.abs(difference) > HARMLESS ? difference : 0;
}

/** The present time by the clock of the node, whose moments are shown. */
export const now = () => Date.now() + difference_ms;

/** How long something takes: `0.3 s`, `3 min 12 s`. @param {number} ms */
export function span(ms) {
  const seconds = Math.max(0, ms) / 1000;
  if (seconds < 0.1) return `${Math.round(Math.max(0, ms))} ms`;
  if (seconds < 10) return `${seconds.toFixed(1)} s`;
  if (seconds < 60) return `${Math.round(seconds)} s`;
  const [days, hours] = [Math.floor(ms / DAY), Math.floor(ms / HOUR)];
  const minutes = Math.floor(ms / MINUTE);
  if (days > 0) return `${days} d ${hours % 24} h`;
  if (hours > 0) return `${hours} h ${minutes % 60} min`;
  return `${minutes} min ${Math.floor(seconds % 60)} s`;
}

/** A time in one word: `42 s`, `5 min`, `7 h`. @param {number} ms */
function rough(ms) {
  if (ms < MINUTE) return `${Math.round(ms / 1000)} s`;
  if (ms < HOUR) return `${Math.round(ms / MINUTE)} min`;
  if (ms < 2 * DAY) return `${Math.round(ms / HOUR)} h`;
  return `${Math.round(ms / DAY)} d`;
}

/** @param {string | null | undefined} moment */
export function ago(moment) {
  if (!moment) return "";
  const ms = now() - Date.parse(moment);
  return ms < 1500 ? "now" : `${rough(ms)} ago`;
}

/** @param {string | null | undefined} moment */
export function ahead(moment) {
  if (!moment) return "";
  const ms = Date.parse(moment) - now();
  return ms <= 0 ? "now" : `in ${rough(ms)}`;
}

// Dates and numbers are formatted without `Intl`, whose first use delays the first drawing.

/** @param {number[]} parts @param {string} separator */
const joined = (parts, separator) => parts.map((part) => String(part).padStart(2, "0")).join(separator);

/** @param {Date} date */
const dayOf = (date) => joined([date.getFullYear(), date.getMonth() + 1, date.getDate()], "-");

/** @param {Date} date */
const timeOf = (date) => joined([date.getHours(), date.getMinutes(), date.getSeconds()], ":");

/** A moment by the browser's clock: the time today, with the date before. @param {string} moment */
export function clock(moment) {
  const date = new Date(moment);
  return dayOf(date) === dayOf(new Date()) ? timeOf(date) : `${dayOf(date)} ${timeOf(date)}`;
}

/** @param {string | null | undefined} moment */
export const exact = (moment) => (moment ? `${dayOf(new Date(moment))} ${timeOf(new Date(moment))} (${moment})` : "");

/** @param {number | null | undefined} bytes */
export function size(bytes) {
  if (bytes === null || bytes === undefined) return "–";
  let [number, unit] = [bytes, 0];
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  while (number >= 1023.5 && unit < units.length - 1) [number, unit] = [number / 1024, unit + 1];
  return `${unit === 0 || number >= 99.5 ? Math.round(number) : number.toFixed(1)} ${units[unit]}`;
}

/** `1 node`, `2 nodes`. @param {number} number @param {string} noun */
export const count = (number, noun) =>
  `${String(number).replace(/\B(?=(\d{3})+$)/g, ",")} ${noun}${number === 1 ? "" : "s"}`;

/** The first digits of a long identifier. @param {string} id */
export const short = (id) => id.slice(0, 10);

/** Time taken, from its start to its end or to now. @param {string | null} from @param {string | null} to */
export const took = (from, to) => (from ? span((to ? Date.parse(to) : now()) - Date.parse(from)) : "");
