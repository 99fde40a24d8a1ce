// Schedules: when they are due, and what became of their runs.

import { call, named } from "./api.js";
import { button } from "./dialogs.js";
import { h } from "./dom.js";
import { lookIf } from "./live.js";
import { deploy, using } from "./modules.js";
import { kindOf, mark, may, mayAffect, runs, table, waiting } from "./parts.js";
import { ago, ahead, count, exact } from "./words.js";

/**
 * @typedef {import("./types").Cron} Cron
 * @typedef {import("./types").CronRow} CronRow
 */

export const CHANGES = /^(revision|service|slot|run)-/;
const RUNS_SHOWN = 12;

export const schedules = () => lookIf("service.read", `v1/cron?runs=${RUNS_SHOWN}`, { when: CHANGES });

/** @param {Cron} cron */
const last = (cron) => cron.rows?.find((row) => row.run_id);

/** @param {Cron} cron */
function lastRun(cron) {
  const run = last(cron);
  return run && h("small", { title: exact(run.scheduled_at) }, `${run.status}, ${ago(run.scheduled_at)}`);
}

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
        h("td", null, cron.rows ? runs(cron.rows) : h("span.soft", null, "unknown"), lastRun(cron)),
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
                    onclick: () =>
                      using("schedule", (it) => it.show(cron.service, /** @type {CronRow} */ (last(cron)))),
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
export const runNow = (name) => () => call("POST", `v1/cron/${named(name)}/run`, {});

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
