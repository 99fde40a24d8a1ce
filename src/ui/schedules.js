// Schedules: when they are due, and what became of their runs.

import { call, named } from "./api.js";
import { appOf, partOf } from "./apps.js";
import { deploy } from "./deploy.js";
import { button, dialog } from "./dialogs.js";
import { h, own } from "./dom.js";
import { look, lookIf } from "./live.js";
import { output } from "./output.js";
import { fact, kindOf, mark, may, mayAffect, runs, spark, table, waiting } from "./parts.js";
import { remove, why } from "./service.js";
import { ahead, clock, count, exact, short, span, took } from "./words.js";

/**
 * @typedef {import("./types").Cron} Cron
 * @typedef {import("./types").CronRow} CronRow
 */

const CHANGES = /^(revision|service|slot|run)-/;
const RUNS_SHOWN = 12;

export const schedules = () => lookIf("service.read", `v1/cron?runs=${RUNS_SHOWN}`, { when: CHANGES });

/** @param {Cron} cron */
const last = (cron) => cron.rows?.find((row) => row.run_id);

/** @param {Cron} cron */
function state(cron) {
  if (cron.suspended) return mark("off", "paused");
  const ended = cron.rows?.find((row) => row.ended_at || !row.run_id);
  const kind = ended ? kindOf(ended.status) : "good";
  return mark(kind === "off" ? "good" : kind, ended?.status ?? "due");
}

/** @param {Cron[]} all @param {boolean} [isBrief] */
export function list(all, isBrief = false) {
  return table({
    id: "schedules",
    items: all,
    empty: "No schedules yet.",
    head: [
      "Schedule",
      ...(isBrief ? [] : [/** @type {[string, string]} */ (["Due", "wide"])]),
      "Last runs",
      ["Next", "num"],
      ...(isBrief ? [] : [/** @type {[string, string]} */ (["", "num wide"])]),
    ],
    row: (cron) =>
      h(
        "tr",
        { key: cron.service },
        h("th", { scope: "row" }, state(cron), h("a", { href: `#/schedules/${named(cron.service)}` }, cron.service)),
        !isBrief && h("td.wide", null, h("code", null, cron.cron_schedule), h("small", null, cron.timezone)),
        h("td", null, cron.rows ? runs(cron.rows) : h("span.soft", null, "unknown")),
        h("td.num.soft", { title: exact(cron.next[0]) }, cron.suspended ? "paused" : ahead(cron.next[0])),
        !isBrief &&
          h(
            "td.num.wide",
            null,
            h(
              "span.buttons",
              null,
              last(cron) &&
                may("logs.read") &&
                h(
                  "button",
                  {
                    "aria-label": `Output of ${cron.service}`,
                    onclick: () => show(cron.service, /** @type {CronRow} */ (last(cron))),
                  },
                  "Output",
                ),
              may("schedule.run") &&
                button("Run now", runNow(cron.service), {
                  label: `Run now: ${cron.service}`,
                  done: `Requested a run of \`${cron.service}\``,
                }),
            ),
          ),
      ),
  });
}

/** @param {string} name */
const runNow = (name) => () => call("POST", `v1/cron/${named(name)}/run`, {});

export function page() {
  const live = schedules();
  return {
    title: "Schedules",
    drop: mayAffect("service.deploy") && ((/** @type {File[]} */ files) => deploy({ isCron: true, files })),
    content: [
      h(
        "section.top",
        null,
        h("h1", null, "Schedules"),
        h("p", null, live.value ? count(live.value.length, "schedule") : ""),
        h(
          "div.do",
          null,
          mayAffect("service.deploy") &&
            h("button.primary", { onclick: () => deploy({ isCron: true }) }, "New schedule"),
        ),
      ),
      live.value ? list(live.value) : waiting(live),
    ],
  };
}

/** @param {string} name @param {CronRow} row */
function show(name, row) {
  const run = /** @type {string} */ (row.run_id);
  dialog(`${name}, ${clock(row.scheduled_at)}`, () => [
    own("div", { class: "panel large" }, output, {
      title: `${name} ${short(run)}`,
      app: name,
      run,
      isOver: row.ended_at !== null,
    }),
  ]);
}

/** @param {string} name */
export function detail(name) {
  const service = look(`v1/services/${named(name)}`, { when: CHANGES, of: name });
  const live = may("service.read", "schedule.run")
    ? look(`v1/cron/${named(name)}/history?limit=200`, { when: CHANGES, of: name })
    : null;
  if (!service.value) return { title: name, content: [h("section.top", null, h("h1", null, name)), waiting(service)] };
  const { revision } = /** @type {import("./types").Service} */ (service.value);
  const app = appOf(name);
  const mayDeploy = !app && mayAffect("service.deploy", revision.spec);
  const act = (/** @type {string} */ verb) => () => call("POST", `v1/cron/${named(name)}/${verb}`, {});
  /** @type {CronRow[]} */
  const rows = live?.value?.rows ?? [];
  const begun = rows
    .filter((row) => row.started_at && row.trigger === "slot")
    .slice(0, 60)
    .reverse();
  const late = begun.map((row) => Date.parse(/** @type {string} */ (row.started_at)) - Date.parse(row.scheduled_at));
  const { next: [next = null] = [], timezone: zone = "" } =
    schedules().value?.find((/** @type {Cron} */ one) => one.service === name) ?? {};
  const holder = live?.value?.jobs
    .map((/** @type {any} */ job) => job.holder)
    .filter(Boolean)
    .join(", ");
  return {
    title: name,
    drop: mayDeploy && ((/** @type {File[]} */ files) => deploy({ service: service.value, files })),
    content: [
      h(
        "section.top",
        null,
        h("h1", null, mark(revision.suspended ? "off" : "good", revision.suspended ? "paused" : "due"), name),
        h("p", null, h("code", null, revision.cron_schedule), revision.suspended ? " · paused" : ""),
        h(
          "div.do",
          null,
          may("schedule.run") &&
            button("Run now", runNow(name), { kind: "primary", done: `Requested a run of \`${name}\`` }),
          may("service.control") &&
            (revision.suspended
              ? button("Resume", act("resume"), { done: `\`${name}\` is resumed` })
              : button("Pause", act("pause"), { done: `\`${name}\` is paused` })),
          mayDeploy && h("button", { onclick: () => deploy({ service: service.value }) }, "Deploy"),
          mayAffect("service.delete", revision.spec) &&
            button("Delete", remove(name, "schedules"), {
              kind: "danger",
              ask: `Delete the schedule \`${name}\`?`,
              impact: { operation: "delete-service", name },
            }),
        ),
      ),
      revision.description && h("p.description", { key: "description" }, revision.description),
      partOf(app),
      why(name, CHANGES),
      h(
        "dl.facts",
        null,
        late.length > 0 &&
          h(
            "div",
            null,
            h("dt", null, "Start delay"),
            h(
              "dd",
              null,
              span(late[late.length - 1]),
              spark(late, `Start delay of the last ${late.length} runs; the maximum is ${span(Math.max(...late))}`),
            ),
          ),
        fact("Next", ahead(next), exact(next)),
        fact("Time zone", zone),
        fact("Lease holder", holder, "The node that decides the next slot"),
        fact("Tag", revision.tag),
      ),
      live?.value
        ? table({
            id: "slots",
            items: rows,
            empty: "No runs have been due yet.",
            head: ["Due", "Result", ["Node", "wide"], ["Duration", "num"], ["Delay", "num wide"], ["", "num"]],
            row: (row) =>
              h(
                "tr",
                { key: `${row.scheduled_at} ${row.run_id ?? ""} ${row.node ?? ""}` },
                h(
                  "th",
                  { scope: "row", title: exact(row.scheduled_at) },
                  mark(kindOf(row.status), row.status),
                  clock(row.scheduled_at),
                  row.count > 1 && h("small", null, `and ${row.count - 1} more, up to ${clock(row.last_scheduled_at)}`),
                ),
                h(
                  "td",
                  { title: row.error ?? "" },
                  row.trigger === "asked" ? `${row.status}, manual` : row.status,
                  row.error
                    ? h("small", null, row.error)
                    : row.status === "failure" && h("small", null, `exited with code ${row.exit_code}`),
                ),
                h("td.wide.soft", null, row.node ?? ""),
                h("td.num", null, took(row.started_at, row.ended_at)),
                h(
                  "td.num.wide",
                  null,
                  row.started_at && row.trigger === "slot"
                    ? span(Date.parse(row.started_at) - Date.parse(row.scheduled_at))
                    : "",
                ),
                h(
                  "td.num",
                  null,
                  row.run_id &&
                    may("logs.read") &&
                    h(
                      "button",
                      {
                        "aria-label": `Output of the run at ${clock(row.scheduled_at)}`,
                        onclick: () => show(name, row),
                      },
                      "Output",
                    ),
                ),
              ),
          })
        : live && waiting(live),
      h("details.panel", null, h("summary", null, "Specification"), h("pre", { tabindex: 0 }, revision.spec)),
    ],
  };
}
