// A line chart over time, with axes.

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
 */
export function chart({ title, now, points, format, top, least = 1 }) {
  const values = points.map((point) => point.value);
  const end = top || rounded(Math.max(least, ...values));
  const [from, to] = [points[0]?.at ?? 0, points.at(-1)?.at ?? 0];
  const place = (/** @type {{ at: number, value: number }} */ { at, value }) =>
    `${(((at - from) / (to - from)) * WIDTH).toFixed(2)} ${(HEIGHT - Math.min(1, value / end) * HEIGHT).toFixed(2)}`;
  const time = (/** @type {number} */ at) =>
    new Date(at).toLocaleTimeString("en-GB").slice(0, to - from < 300_000 ? 8 : 5);
  const label = `${title} from ${time(from)} to ${time(to)}: at most ${format(Math.max(0, ...values))}`;
  const ticks = (/** @type {string} */ axis, /** @type {string[]} */ texts) =>
    h("div", { class: axis, "aria-hidden": "true" }, ...texts.map((text) => h("span", null, text)));
  return h(
    "figure.chart.panel",
    { key: title },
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
      to > from && h("path", { d: `M${points.map(place).join("L")}` }),
    ),
    ticks("times", to > from ? [from, (from + to) / 2, to].map(time) : ["No history yet"]),
  );
}
