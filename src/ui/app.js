// One app: everything for its daily work.

import { call, named } from "./api.js";
import { CHANGES, appHealth, interval, partHealth, serviceOf } from "./apps.js";
import { newestBackups } from "./backups.js";
import { button, say } from "./dialogs.js";
import { h, own } from "./dom.js";
import { lastLines } from "./failure.js";
import { allRoutes, siteList, sites } from "./glance.js";
import { appHistory, appRevisions, failedRevision, linesOf } from "./history.js";
import { look } from "./live.js";
import { output } from "./output.js";
import { mark, may, mayAffect, table, told, waiting, where } from "./parts.js";
import { problems } from "./problems.js";
import { commands, rollout, runInApp } from "./rollout.js";
import { list as scheduleList, schedules } from "./schedules.js";
import { variables } from "./secrets.js";
import { shell } from "./service.js";
import { watchStatus } from "./status.js";
import { trafficCharts } from "./traffic.js";
import { ago, count, exact } from "./words.js";

/**
 * @typedef {import("./types").App} App
 * @typedef {import("./types").AppPart} AppPart
 * @typedef {import("./types").AppRevision} AppRevision
 */

/** @param {string} name */
const restore = (name) => () => call("POST", `v1/apps/${named(name)}/rollback`, {});

/** @param {AppPart} part */
const specOf = (part) => serviceOf(part)?.revision.spec ?? "";

/** Whether a part runs a program. The part that holds shared volumes does not. @param {AppPart} part */
const hasProgram = (part) => Boolean(serviceOf(part)?.revision.images.length) || /^command:/m.test(specOf(part));

/** Opens a shell in an instance of a part, preferably a ready one. @param {AppPart | undefined} part @param {string} [label] */
function consoleButton(part, label) {
  const running = (part && serviceOf(part)?.instances.filter((one) => one.state === "running")) ?? [];
  const instance = running.find((one) => one.ready) ?? running[0];
  return (
    part &&
    instance &&
    mayAffect("program.exec", specOf(part)) &&
    h("button", { key: "console", "aria-label": label, onclick: () => shell(instance) }, "Console")
  );
}

/** @param {App} app */
function actions({ app: name, parts }) {
  const programs = parts
    .filter(hasProgram)
    .sort((one, other) => Number(other.name === "web") - Number(one.name === "web"));
  const runnable = programs.filter((part) => may("job.run") && mayAffect("program.exec", specOf(part)));
  const running = programs.filter((part) => part.mode === "service" && part.state !== "stopped");
  // A part that runs only once would run again.
  const lasting = running.filter((part) => !/^restart: never/m.test(specOf(part)));
  const restart = () =>
    Promise.all(lasting.map((part) => call("POST", `v1/services/${named(part.service)}/restart`, {})));
  return [
    consoleButton(running[0]),
    runnable.length > 0 && h("button", { key: "run", onclick: () => runInApp(runnable) }, "Run a command"),
    lasting.length > 0 &&
      may("service.control") &&
      button("Restart", restart, {
        label: `Restart ${name}`,
        ask: `Restart ${lasting.map((part) => `\`${part.name}\``).join(", ")}? Each replaces one instance at a time.`,
        done: `\`${name}\` is restarting`,
      }),
  ];
}

/** @param {App} app */
function deletion({ app: name, parts }) {
  const down = async () => {
    await call("DELETE", `v1/apps/${named(name)}`);
    location.hash = "#/apps";
    say(`\`${name}\` was deleted`, "good", may("service.deploy") ? restore(name) : undefined);
  };
  return (
    mayAffect("service.delete", ...parts.filter(hasProgram).map(specOf)) &&
    h(
      "p.last",
      { key: "deletion" },
      h("span.soft", null, "A deleted app can be restored for a day."),
      button("Delete app", down, {
        kind: "danger",
        ask: `Delete the app \`${name}\` with its ${count(parts.length, "part")}? They stop now. Their data is deleted after 24 hours, unless a container image has volumes.`,
        impact: { operation: "delete-app", name },
      }),
    )
  );
}

/**
 * Whether a problem is about the app, about something of its own, or about a node or the ledger on which it depends.
 * `narun status APP` has the same rule.
 *
 * @param {import("./types").Problem} problem
 * @param {App} app
 * @param {string[]} hosts
 */
function concerns({ kind, subject }, { app, parts }, hosts) {
  const [name] = subject.split(/[ /]/);
  if (kind === "ledger") return true;
  if (kind === "node")
    return parts.some((part) => serviceOf(part)?.instances.some((it) => it.wanted && it.node === name));
  if (kind === "secret") return name.startsWith(`${app}.`);
  const isPart = parts.some(({ service }) => service === name || service === name.replace(/-\d+$/, ""));
  return kind !== "workflow" && kind !== "job" && (name === app || isPart || hosts.includes(name));
}

/** @param {AppRevision} failed */
function failure(failed) {
  const what = failed.current ? "has failed" : "failed and was rolled back";
  return h(
    "ul.panel.wrong",
    { key: "failure", "aria-label": "Problems of the deploy" },
    h(
      "li",
      null,
      mark(failed.current ? "bad" : "warn", "a problem"),
      h("span", null, ...told(`Revision ${failed.revision} ${what}: ${failed.failure?.reason}`)),
      lastLines(linesOf(failed)),
    ),
  );
}

/** @param {AppPart} part */
function partRow(part) {
  const [kind, word] = partHealth(part);
  const service = serviceOf(part);
  const { description } = service?.revision ?? {};
  return h(
    "tr",
    { key: part.name },
    h(
      "th",
      { scope: "row" },
      mark(kind, word),
      h("a", { href: `#/services/${named(part.service)}` }, part.name),
      description && h("small", { title: description }, description),
    ),
    h(
      "td",
      null,
      kind === "good" && part.desired > 0 ? `${part.ready} of ${part.desired} ready` : word,
      part.reasons[0] && h("small", { title: part.reasons.join("\n") }, ...told(part.reasons[0])),
    ),
    h("td", null, service && where(service)),
    h("td.num", null, consoleButton(part, `Console of ${part.name}`)),
  );
}

/** @param {App} app */
function logs({ app, parts }) {
  const instances = parts.flatMap((part) => serviceOf(part)?.instances.map((one) => one.instance) ?? []);
  return (
    may("logs.read") &&
    h(
      "section",
      { key: "logs" },
      h("h2", null, "Logs"),
      own("div", { class: "panel brief", key: app }, output, { title: app, app, instances: [...new Set(instances)] }),
    )
  );
}

/** @param {App} app */
function overview(app) {
  const services = app.parts.map((part) => part.service);
  /** @type {import("./types").Cron[]} */
  const crons = (schedules().value ?? []).filter((/** @type {any} */ cron) => services.includes(cron.service));
  const items = app.parts.filter((part) => part.mode !== "cron");
  const parts = h(
    "section",
    { key: "parts" },
    h("h2", null, "Parts"),
    table({
      id: "parts",
      items,
      empty: "Only schedules.",
      head: ["Part", "State", "Nodes", ["", "num"]],
      row: partRow,
    }),
  );
  const side = [
    crons.length > 0 && h("section", { key: "schedules" }, h("h2", null, "Schedules"), scheduleList(crons, true)),
    newestBackups(services),
  ];
  return h("div", { class: side.some(Boolean) && "two even", key: "overview" }, parts, h("div.stack", null, side));
}

/** @param {string} name */
export function detail(name) {
  const live = look(`v1/apps/${named(name)}`, { when: CHANGES, every: (app) => interval(app ? [app] : []) });
  /** @type {[App | undefined, AppRevision[], import("./types").Status | undefined]} */
  const [app, past, status] = [live.value, appHistory(name).value ?? [], watchStatus().value];
  if (!app) {
    const isGone = live.error?.status === 404 && mayAffect("service.deploy");
    return {
      title: name,
      content: [
        h("section.top", null, h("h1", null, name)),
        waiting(live),
        isGone && h("p", null, "If it was deleted within the last day: ", button("Restore", restore(name))),
      ],
    };
  }
  const { revision } = app;
  const routes = (allRoutes() ?? []).filter((route) => app.parts.some((part) => part.service === route.service));
  const [hosts, all] = [routes.map((route) => route.host), sites(routes)];
  const found = status?.problems.filter((problem) => problem.kind !== "app" && concerns(problem, app, hosts)) ?? [];
  const [health, failed] = [appHealth(app), failedRevision(past)];
  // An app whose parts are ready can still fail its requests.
  const [kind, word] = health[0] === "good" && all[0]?.state[0] === "bad" ? all[0].state : health;
  return {
    title: name,
    drop: /** @type {false} */ (false),
    content: [
      h(
        "section.top",
        null,
        h("h1", null, mark(kind, word), name),
        h("p", { title: exact(revision.at) }, `${word} · revision ${revision.revision}, ${ago(revision.at)}`),
        h("div.do", null, actions(app)),
      ),
      all.length > 0 && siteList(all),
      status && found.length > 0 && problems({ ...status, problems: found }),
      failed && failure(failed),
      app.warnings.map((warning) => h("p.warning", null, ...told(warning))),
      rollout(app),
      routes.length > 0 && trafficCharts([...new Set(routes.flatMap((route) => route.service ?? []))], past),
      overview(app),
      logs(app),
      appRevisions(name),
      commands(app),
      variables(app),
      deletion(app),
    ],
  };
}
