// The requests for the routes of some services: their figures, and charts of the last hour.

import { named } from "./api.js";
import { chart } from "./chart.js";
import { h } from "./dom.js";
import { lookIf } from "./live.js";
import { now, span } from "./words.js";

/** @typedef {import("./types").ServiceTraffic} ServiceTraffic */

const MINUTE = 60_000;
const MINUTES = 60;

/** How often the figures are requested, in milliseconds. They have no events. */
const EVERY = 5_000;

/** @param {string} service @returns {ServiceTraffic | undefined} */
export const trafficOf = (service) =>
  lookIf("service.read", `v1/services/${named(service)}/traffic`, { every: EVERY, isExtra: true }).value;

/** @param {string[]} services @param {{ revision: number, at: string }[]} deploys */
export function trafficCharts(services, deploys) {
  const all = services.flatMap((service) => trafficOf(service) ?? []);
  const start = (Math.floor(now() / MINUTE) - MINUTES + 1) * MINUTE;
  const minutes = Array.from({ length: MINUTES }, () => ({ requests: 0, errors: 0, time: 0 }));
  for (const { timestamp, requests, server_errors, latency_mean_ms } of all.flatMap((one) => one.past)) {
    const minute = minutes[(Date.parse(timestamp) - start) / MINUTE];
    if (!minute) continue;
    minute.requests += requests;
    minute.errors += server_errors;
    minute.time += requests * latency_mean_ms;
  }
  const sum = (/** @type {"requests" | "errors" | "time"} */ key) => minutes.reduce((sum, one) => sum + one[key], 0);
  const marks = deploys.map(({ revision, at }) => ({ at: Date.parse(at), text: `revision ${revision}` }));
  const bars = (/** @type {(one: (typeof minutes)[number]) => number} */ value) => ({
    points: minutes.map((one, at) => ({ at: start + at * MINUTE, value: value(one) })),
    step: MINUTE,
    marks,
  });
  const silent = [...new Set(all.flatMap((one) => one.silent.map(({ node }) => node)))];
  const known = (/** @type {string} */ text) => (all.length > 0 ? text : "");
  return h(
    "div.traffic",
    { key: "traffic" },
    h(
      "div.charts",
      null,
      chart({
        ...bars((one) => one.requests),
        title: "Requests",
        now: known(`${sum("requests").toLocaleString("en")} in the last hour`),
        format: String,
        least: 10,
      }),
      chart({
        ...bars((one) => one.errors),
        title: "Errors",
        now: known(`${sum("errors").toLocaleString("en")} in the last hour`),
        format: String,
        least: 2,
        kind: "bad",
      }),
      chart({
        ...bars((one) => one.time / Math.max(1, one.requests)),
        title: "Latency",
        now: sum("requests") ? `${span(sum("time") / sum("requests"))} on average` : "",
        format: (ms) => (ms < 1000 ? `${ms} ms` : `${ms / 1000} s`),
        least: 10,
      }),
    ),
    h("small.legend", { key: "legend" }, "Bars are minutes, and dashed lines are deploys."),
    silent.length > 0 && h("p.warning", { key: "silent" }, `The charts lack the requests of ${silent.join(", ")}.`),
  );
}
