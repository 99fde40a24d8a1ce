// Services: what runs where.

import { named } from "./api.js";
import { h } from "./dom.js";
import { lookIf, redraw } from "./live.js";
import { deploy, using } from "./modules.js";
import { SEVERITY, health, mark, may, mayAffect, spark, table, waiting, where } from "./parts.js";
import { ago, count, exact, size } from "./words.js";

/**
 * @typedef {import("./types").Service} Service
 * @typedef {import("./types").ServiceUsage} ServiceUsage
 * @typedef {{ at: number, cpu: number, memory: number }} Sample
 */

export const CHANGES = /^(revision|service|instance|node)-/;

/** How often usage is asked for, and how many answers are kept for charts. */
const USAGE_EVERY = 5_000;
const USAGE_IN_LISTS_EVERY = 20_000;
const SAMPLES_MAX = 120;
const MINUTE_US = 60_000_000;

export const services = () => lookIf("service.read", "v1/services", { when: CHANGES });

/** Usage with its past: the last hour by minutes, or what the page has seen itself while the service is new. @param {string} name */
export function usage(name, every = USAGE_EVERY) {
  return lookIf("service.read", `v1/services/${named(name)}/usage`, {
    every,
    isExtra: true,
    take: (/** @type {ServiceUsage} */ now, before) => {
      const sum = (/** @type {"cpu_us" | "memory"} */ key) =>
        now.instances.reduce((all, one) => all + (one[key] ?? 0), 0);
      const runs = now.instances.map((one) => one.run).join();
      const [at, cpu] = [performance.now(), sum("cpu_us")];
      /** @type {Sample[]} */
      const samples = before?.samples ?? [];
      // The time of other processes says nothing of these.
      const used = before?.runs === runs ? Math.max(0, cpu - before.cpu) / 1000 / (at - before.at) : null;
      const next =
        used === null
          ? samples
          : [...samples, { at: Date.now(), cpu: used, memory: sum("memory") }].slice(-SAMPLES_MAX);
      const hour = (now.past ?? []).map((one) => ({
        at: Date.parse(one.timestamp),
        cpu: one.cpu_us / MINUTE_US,
        memory: one.memory,
      }));
      const chart = hour.length > 2 ? hour : next;
      return { ...now, at, cpu, runs, memory: sum("memory"), used, samples: next, chart };
    },
  });
}

/** @param {number} used of one processor */
export const percent = (used) => `${(100 * used).toFixed(used < 0.1 ? 1 : 0)} %`;

/** A revision's number, tag and age, on one line. @param {{ revision: number, tag: string, at: string }} revision */
export const summaryCell = ({ revision, tag, at }) =>
  h("td.wide.soft.line", { title: exact(at) }, `${revision} · `, h("span.tag", { title: tag }, tag), ` · ${ago(at)}`);

/** @param {Service[]} all */
export function list(all) {
  return table({
    id: "services",
    items: all,
    empty: filter.text
      ? "No matching services."
      : `No services yet.${mayAffect("service.deploy") ? " Drop a program on this page to deploy it." : ""}`,
    head: ["Service", "Nodes", ["Revision", "wide"], ["CPU", "num wide"], ["Memory", "num wide"], ["", "num"]],
    row: (service) => {
      const [kind, word] = health(service);
      const { revision } = service;
      const used = kind === "off" ? null : usage(service.service, USAGE_IN_LISTS_EVERY).value;
      return h(
        "tr",
        { key: service.service },
        h(
          "th",
          { scope: "row" },
          mark(kind, word),
          h("a", { href: `#/services/${named(service.service)}` }, service.service),
          revision.description && h("small", { title: revision.description }, revision.description),
        ),
        h("td", null, revision.stopped ? h("span.soft", null, "stopped") : where(service)),
        summaryCell(revision),
        h(
          "td.wide.num",
          null,
          used?.chart.length > 1
            ? spark(
                used.chart.map((/** @type {Sample} */ one) => one.cpu),
                `CPU: ${percent(used.used ?? 0)}`,
              )
            : used?.used != null && percent(used.used),
        ),
        h("td.wide.num", null, used && size(used.memory)),
        h(
          "td.num",
          null,
          may("logs.read") &&
            h(
              "a.button",
              { href: `#/services/${named(service.service)}`, "aria-label": `Output of ${service.service}` },
              "Output",
            ),
        ),
      );
    },
  });
}

const filter = { text: "" };

/** The services, without cron specs. What is not well comes first. @param {Service[]} all */
export function sorted(all) {
  const place = (/** @type {Service} */ one) => SEVERITY.indexOf(health(one)[0]);
  return all.filter((one) => one.revision.mode !== "cron").sort((one, other) => place(one) - place(other));
}

export function page() {
  const live = services();
  const fits = (/** @type {Service} */ one) =>
    one.service.includes(filter.text) || one.instances.some((instance) => instance.node === filter.text);
  const all = sorted(live.value ?? []).filter(fits);
  return {
    title: "Services",
    content: [
      h(
        "section.top",
        null,
        h("h1", null, "Services"),
        h("p", null, live.value ? count(all.length, "service") : ""),
        h(
          "div.do",
          null,
          h("input", {
            type: "search",
            "aria-label": "Search the services",
            placeholder: "Name or node",
            ".value": filter.text,
            oninput: (/** @type {any} */ event) => {
              filter.text = event.target.value.trim();
              redraw();
            },
          }),
          may("service.control") &&
            h("button", { onclick: () => using("rebalance", (it) => it.rebalance()) }, "Rebalance"),
          mayAffect("service.deploy") && h("button.primary", { onclick: () => deploy() }, "Deploy"),
        ),
      ),
      live.value ? list(all) : waiting(live),
    ],
  };
}
