// A chart over time, with axes: a line, or a bar for each step.

import { h } from "./dom.js";

/** The size of the drawing, which is stretched to its frame. */
const [WIDTH, HEIGHT] = [100, 100];

/** The smallest of 1, 2 and 5 times a power of ten that is at least `value`. @param {number} value */
function rounded(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 2, 5].find((step) => step * power >= value) ?? 10);
}

/** The same in the unit in which a size is shown. @param {number} bytes */
export function roundedSize(bytes) {
  const unit = 1024 ** Math.floor(Math.log2(Math.max(bytes, 1)) / 10);
  return rounded(Math.max(bytes, 1) / unit) * unit;
}

/**
 * @param {object} chart
 * @param {string} chart.title
 * @param {string} chart.now the current value
 * @param {{ at: number, value: number }[]} chart.points oldest first, with Unix times in milliseconds
 * @param {(value: number) => string} chart.format
 * @param {number} [chart.top] the end of the value axis; by default a round number, and at least `least`
 * @param {number} [chart.least]
 * @param {number} [chart.step] the time that each point covers, if they are drawn as bars
 * @param {{ at: number, text: string }[]} [chart.marks] moments to mark
 * @param {string} [chart.kind] a class for the colour
 */
export function chart({ title, now, points, format, top, least = 1, step = 0, marks = [], kind }) {
  const values = points.map((point) => point.value);
  const end = top || rounded(Math.max(least, ...values));
  const [from, to] = [points[0]?.at ?? 0, (points.at(-1)?.at ?? 0) + step];
  const x = (/** @type {number} */ at) => (((at - from) / (to - from)) * WIDTH).toFixed(2);
  const y = (/** @type {number} */ value) => (HEIGHT - Math.min(1, value / end) * HEIGHT).toFixed(2);
  // A single error among thousands must be visible.
  const bar = (/** @type {{ at: number, value: number }} */ { at, value }) =>
    value > 0 ? `M${x(at)} ${HEIGHT}V${y(Math.max(value, end / 40))}H${x(at + 0.8 * step)}V${HEIGHT}Z` : "";
  const line = () => `M${points.map(({ at, value }) => `${x(at)} ${y(value)}`).join("L")}`;
  const marked = marks.filter(({ at }) => at >= from && at <= to);
  const time = (/** @type {number} */ at) =>
    new Date(at).toLocaleTimeString("en-GB").slice(0, to - from < 300_000 ? 8 : 5);
  const most = format(Number(Math.max(0, ...values).toPrecision(3)));
  const named = (/** @type {{ at: number, text: string }} */ { at, text }) => `${text} at ${time(at)}`;
  const label = [`${title} from ${time(from)} to ${time(to)}: at most ${most}`, ...marked.map(named)].join("; ");
  const ticks = (/** @type {string} */ axis, /** @type {string[]} */ texts) =>
    h("div", { class: axis, "aria-hidden": "true" }, ...texts.map((text) => h("span", null, text)));
  return h(
    "figure.chart.panel",
    { key: title, class: kind },
    h("figcaption", null, `${title} `, h("b", null, now)),
    ticks("values", [end, end / 2, 0].map(format)),
    h(
      "svg",
      {
        viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
        role: "img",
        "aria-label": to > from ? label : `${title}: no history yet`,
        preserveAspectRatio: "none",
      },
      h("path", { class: "grid", d: `M0 0H${WIDTH}M0 ${HEIGHT / 2}H${WIDTH}M0 0V${HEIGHT}H${WIDTH}` }),
      to > from && h("path", step ? { class: "bars", d: points.map(bar).join("") } : { d: line() }),
      marked.map((one) => h("path", { class: "mark", d: `M${x(one.at)} -6V${HEIGHT}` }, h("title", null, named(one)))),
    ),
    ticks("times", to > from ? [from, (from + to) / 2, to].map(time) : ["No history yet"]),
  );
}
