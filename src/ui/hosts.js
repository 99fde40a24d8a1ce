// The current usage of hosts, and the nodes that have departed.

import { query } from "./api.js";
import { chart } from "./chart.js";
import { h } from "./dom.js";
import { look } from "./live.js";
import { fact, mark, table } from "./parts.js";
import { ago, exact, now, size } from "./words.js";

/**
 * @typedef {import("./types").Host} Host
 * @typedef {import("./types").HostUsage} HostUsage
 * @typedef {{ at: number, cpu: number, memory: number, load: number }} Sample
 */

/** How often usage is requested, in milliseconds, and how many responses are kept for charts. */
const EVERY = 5_000;
const SAMPLES_MAX = 120;

/** @param {number | null | undefined} value */
const percent = (value) => (typeof value === "number" ? `${Math.round(value)} %` : "");

/** @param {number | null} used @param {number | null} total */
const share = (used, total) => (used !== null && total ? percent((used * 100) / total) : "");

/** The headings of `usageCells`. @type {[string, string][]} */
export const USAGE_HEAD = [
  ["CPU", "num"],
  ["Memory", "num"],
  ["Disk", "num wide"],
  ["Load", "num wide"],
];

/** Returns a function that gives the cells of a node. */
export function usageCells() {
  /** @type {Host[]} */
  const hosts = look("v1/hosts", { every: EVERY, isExtra: true }).value ?? [];
  return (/** @type {string} */ name) => {
    const usage = hosts.find((host) => host.node === name)?.usage;
    return [
      h("td.num", null, percent(usage?.cpu_percent)),
      h("td.num", null, usage ? share(usage.memory_used_bytes, usage.memory_bytes) : ""),
      h("td.num.wide", null, usage ? share(usage.disk_used_bytes, usage.disk_bytes) : ""),
      h("td.num.wide", null, usage?.load[0].toFixed(2) ?? ""),
    ];
  };
}

/** The charts of a host: the node's minutes, followed by what this page has seen since. @param {string} name */
export function hostCharts(name) {
  const take = (/** @type {Host[]} */ [host], /** @type {{ samples: Sample[] } | undefined} */ before) => {
    const usage = host?.usage;
    const sample = usage && {
      at: now(),
      cpu: usage.cpu_percent ?? 0,
      memory: usage.memory_used_bytes,
      load: usage.load[0],
    };
    return { ...host, samples: [...(before?.samples ?? []), ...(sample ? [sample] : [])].slice(-SAMPLES_MAX) };
  };
  /** @type {(Host & { samples: Sample[] }) | undefined} */
  const host = look(`v1/hosts?${query({ node: name, past: true })}`, { every: EVERY, isExtra: true, take }).value;
  if (!host?.usage) return host?.error && h("p.soft", null, `No usage: ${host.error}.`);
  const { usage, samples } = host;
  const minutes = (usage.past ?? []).map((one) => ({
    at: Date.parse(one.timestamp),
    cpu: one.cpu_percent,
    memory: one.memory_used_bytes,
    load: one.load,
  }));
  const all = [...minutes.filter((one) => one.at < samples[0].at), ...samples];
  const points = (/** @type {"cpu" | "memory" | "load"} */ key) => all.map((one) => ({ at: one.at, value: one[key] }));
  const load = usage.load.map((one) => one.toFixed(2)).join(", ");
  return [
    h(
      "div.charts",
      null,
      chart({ title: "CPU", now: percent(usage.cpu_percent), points: points("cpu"), format: percent, top: 100 }),
      chart({
        title: "Memory",
        now: size(usage.memory_used_bytes),
        points: points("memory"),
        format: size,
        top: usage.memory_bytes,
      }),
      chart({ title: "Load", now: load, points: points("load"), format: String }),
    ),
    usage.disk_bytes !== null &&
      h(
        "dl.facts",
        { key: "disk" },
        fact("Disk of the data directory", `${size(usage.disk_used_bytes)} of ${size(usage.disk_bytes)}`),
      ),
  ];
}

/** The nodes that have left within the last day. */
export function departed() {
  /** @type {import("./types").DepartedNode[]} */
  const all = look("v1/departed-nodes", { when: /^node-/, isExtra: true }).value ?? [];
  const row = (/** @type {import("./types").DepartedNode} */ node) =>
    h(
      "tr",
      { key: node.key },
      h("th", { scope: "row" }, mark("off", node.status), node.name),
      h("td", { title: exact(node.since) }, node.status, h("small", null, ago(node.since))),
      h("td.soft", null, node.removed_by ?? ""),
    );
  return (
    all.length > 0 && [
      h("h2", null, "Departed"),
      table({ id: "departed", items: all, empty: "", head: ["Node", "State", "Removed on"], row }),
    ]
  );
}
