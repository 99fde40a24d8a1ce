// The first page: whether anything is wrong, and what to do about it.

import { named } from "./api.js";
import { apps, list as appList } from "./apps.js";
import { h } from "./dom.js";
import { kind, words } from "./events.js";
import { events, look } from "./live.js";
import { deploy, later, loaded, placeholder, using } from "./modules.js";
import { mark, may, mayAffect, mayOpen, told, waiting } from "./parts.js";
import { list as scheduleList, schedules } from "./schedules.js";
import { list as serviceList, services, sorted } from "./services.js";
import { watchStatus } from "./status.js";
import { clock, count, exact, short } from "./words.js";

/** @typedef {import("./types").Status} Status */

/** How many things each list shows here, and how many events. */
const SHOWN = 12;
const EVENTS_SHOWN = 8;

/** Runs of workflows that wait for an answer. */
function questions() {
  if (!mayOpen("#/workflows")) return null;
  /** @type {import("./types").WorkflowRun[]} */
  const runs = look(`v1/workflow-runs?state=waiting&limit=${SHOWN}`, { when: /^workflow-/, isExtra: true }).value ?? [];
  return (
    runs.length > 0 &&
    h(
      "ul.panel",
      { "aria-label": "Pending approvals" },
      ...runs.map(({ run_id, workflow, question }) =>
        h(
          "li",
          { key: run_id },
          mark("warn", "needs approval"),
          h("span", null, h("b", null, `${workflow}: `), `${question}`),
          h(
            "a.button",
            { href: `#/workflows/${named(workflow)}/${run_id}`, "aria-label": `Review ${workflow}` },
            "Review",
          ),
        ),
      ),
    )
  );
}

/** Whether an event is worth a line here: what happens all the time, as it should, is not. @param {import("./types").Happening} event */
const isChange = ({ type, state }) =>
  !/^(slot-claimed|instance-|token-|ticket-|revision-(accepted|rolling))/.test(type) &&
  !(/^(run|job)-/.test(type) && state === "succeeded");

/** The latest changes. What happens again and again takes one line. */
function changes() {
  /** @type {{ event: import("./types").Happening, times: number }[]} */
  const found = [];
  for (const event of events.filter(isChange)) {
    const same = found.find((one) => one.event.message === event.message);
    if (same) same.times += 1;
    else if (found.length < EVENTS_SHOWN) found.push({ event, times: 1 });
  }
  return found;
}

/** What the whole page says in a sentence. @param {Status} all */
function sentence(all) {
  const wrong = new Set(all.problems.map((problem) => problem.subject)).size;
  if (wrong > 0) return wrong === 1 ? "One item needs attention" : `${wrong} items need attention`;
  return all.services.length === 0 ? "Nothing is deployed yet" : "All is well";
}

/** What an empty cluster shows in place of its lists. */
const firstStep = () =>
  h(
    "section.panel.first",
    { key: "first" },
    h("h2", null, "Deploy your first app"),
    h("p", null, "Run these commands in the folder of your project:"),
    h("pre.command", { tabindex: 0 }, "narun init --host shop.example.com\nnarun up"),
    h("p.soft", null, ...told("`init` writes a `narun.yaml`. A Compose file or a Procfile needs only `narun up`.")),
  );

export function page() {
  // All are asked for at once.
  const [live, found, due, deployed] = [watchStatus(), services(), schedules(), apps()];
  /** @type {Status | undefined} */
  const all = live.value;
  if (!all) return { title: "Now", content: [h("section.top", null, h("h1", null, "Now")), waiting(live)] };
  const [latest, isEmpty] = [changes(), all.services.length === 0];
  const crons = all.services.filter((one) => one.mode === "cron").length;
  const running = sorted(found.value ?? []);
  const more = (/** @type {number} */ number, /** @type {string} */ page) =>
    number > SHOWN && h("p.more", null, h("a", { href: `#/${page}` }, `All ${number}`));
  return {
    title: "Now",
    content: [
      h(
        "section.top",
        null,
        h("h1", null, sentence(all)),
        h(
          "p",
          null,
          [
            count(all.nodes.length, "node"),
            count(all.services.length - crons, "service"),
            count(crons, "schedule"),
          ].join(", "),
          ` · served by ${all.node}`,
        ),
        h(
          "div.do",
          null,
          mayAffect("job.run") &&
            h("button", { onclick: () => using("command", (it) => it.runCommand()) }, "Run a command"),
          mayAffect("service.deploy") &&
            h("button", { class: !isEmpty && "primary", onclick: () => deploy() }, "Deploy"),
        ),
      ),
      !isEmpty && may("service.read") && h("div.glance", { key: "glance" }, later("glance")?.glance()),
      questions(),
      all.problems.length > 0 && (loaded("problems")?.problems(all) ?? placeholder("problems")),
      h(
        "div.two",
        null,
        isEmpty && firstStep(),
        !isEmpty &&
          may("service.read") &&
          h(
            "section",
            null,
            deployed.value?.length > 0 && [
              h("h2", { key: "apps" }, "Apps"),
              appList(deployed.value.slice(0, SHOWN)),
              more(deployed.value.length, "apps"),
            ],
            h("h2", { class: deployed.value?.length > 0 && "next" }, "Services"),
            found.value ? serviceList(running.slice(0, SHOWN)) : waiting(found),
            more(running.length, "services"),
          ),
        h(
          "section",
          null,
          !isEmpty &&
            may("service.read") && [
              h("h2", null, "Schedules"),
              due.value ? scheduleList(due.value.slice(0, SHOWN), true) : waiting(due),
              more(due.value?.length ?? 0, "schedules"),
            ],
          all.leftover_runs.length > 0 && [
            h("h2.next", null, "Still running, although lost or deleted"),
            h(
              "ul.panel",
              null,
              ...all.leftover_runs.map(({ service, run_id, node }) =>
                h("li", { key: run_id }, `${service}: run ${short(run_id)} on ${node}`),
              ),
            ),
          ],
          may("events.read") && [
            h("h2", { class: !isEmpty && may("service.read") && "next" }, "Latest changes"),
            h(
              "ul.panel.log",
              null,
              ...latest.map(({ event, times }) =>
                h(
                  "li",
                  { key: event.id },
                  h("time", { title: exact(event.timestamp) }, clock(event.timestamp).slice(0, -3)),
                  mark(kind(event), event.type),
                  h("span", null, ...words(event), times > 1 && h("span.soft", null, `, ${times} times`)),
                ),
              ),
              latest.length === 0 && h("li", null, "No changes in the last day."),
            ),
          ],
        ),
      ),
    ],
  };
}
