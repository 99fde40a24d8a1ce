// One schedule: its slots, its runs and their output.

import { call, named } from "./api.js";
import { appOf, partOf } from "./apps.js";
import { deploy } from "./deploy.js";
import { button, dialog } from "./dialogs.js";
import { h, own } from "./dom.js";
import { look } from "./live.js";
import { output } from "./output.js";
import { fact, kindOf, mark, may, mayAffect, spark, table, waiting } from "./parts.js";
import { CHANGES, runNow, schedules } from "./schedules.js";
import { remove, why } from "./service.js";
import { ahead, clock, exact, short, span, took } from "./words.js";

/**
 * @typedef {import("./types").Cron} Cron
 * @typedef {import("./types").CronRow} CronRow
 */

/** @param {string} name @param {CronRow} row */
export function show(name, row) {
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
