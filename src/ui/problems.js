// Problems, each with its remedy and the last lines of the process that caused it.

import { ask, call, named, query } from "./api.js";
import { button } from "./dialogs.js";
import { h } from "./dom.js";
import { history, lastLines } from "./failure.js";
import { appHistory, failedRevision, linesOf } from "./history.js";
import { redraw } from "./live.js";
import { linkTo, mark, may, mayAffect, told } from "./parts.js";
import { restore } from "./transfers.js";

/**
 * @typedef {import("./types").Status} Status
 * @typedef {import("./types").Problem} Problem
 * @typedef {import("./types").LogLine} LogLine
 */

/** Maximum number of problems listed. */
const PROBLEMS_SHOWN = 50;

/** How many of the last lines of a failed process are shown. */
const LINES_SHOWN = 5;

/** The last lines of each instance that has a problem. @type {Map<string, { at: number, lines: string[] }>} */
const tails = new Map();
const LINES_EVERY = 10_000;

/** The last lines of an instance's last run, from its log. @param {string} instance @param {string} node */
function tail(instance, node) {
  const key = `${instance} ${node}`;
  const known = tails.get(key);
  if (!known || Date.now() - known.at > LINES_EVERY) {
    tails.set(key, { at: Date.now(), lines: known?.lines ?? [] });
    const take = (/** @type {string} */ text) => {
      /** @type {LogLine[]} */
      const all = text
        .split("\n")
        .filter(Boolean)
        .map((line) => JSON.parse(line))
        .filter((line) => line.kind === "line" && line.stream !== "narun");
      const lines = all.filter((line) => line.run_id === all.at(-1)?.run_id).map((line) => line.message);
      tails.set(key, { at: Date.now(), lines });
      redraw();
    };
    ask("GET", `v1/logs?${query({ instance, node, tail: LINES_SHOWN })}`)
      .then((response) => response.text())
      .then(take, () => {});
  }
  return tails.get(key)?.lines;
}

/**
 * The last lines of the process that caused a problem. The newest lines of a service may be those of a healthy instance.
 *
 * @param {Problem} problem
 * @param {string} name of the service or app
 * @param {string} [instance]
 * @param {string} [node]
 */
function linesFor({ kind, code }, name, instance, node) {
  if (!may("logs.read")) return undefined;
  if (kind === "app") return may("service.read") ? linesOf(failedRevision(appHistory(name).value ?? [])) : undefined;
  const isUndone = code === "update-rolled-back";
  if (!isUndone && !instance) return undefined;
  const live = history(name);
  if (!live.value && !live.error && may("service.read")) return undefined;
  /** @type {import("./types").Revision[]} */
  const line = (live.value ?? []).filter((/** @type {{ status: string }} */ one) => one.status !== "superseded");
  const failure = line[isUndone ? 1 : 0]?.failure;
  if (failure && (isUndone || (failure.instance ?? instance) === instance)) return failure.lines;
  return instance && node ? tail(instance, node) : undefined;
}

/** The problems to list. If a node is down, its other problems are details of that. @param {Problem[]} problems */
function grouped(problems) {
  const isDown = (/** @type {Problem} */ one) => one.code === "node-down";
  const down = new Set(problems.filter(isDown).map((one) => one.subject));
  const isDetail = (/** @type {Problem} */ one) => one.kind === "node" && down.has(one.subject) && !isDown(one);
  const details = problems.filter(isDetail);
  return problems
    .filter((one) => !isDetail(one))
    .map((problem) => ({
      problem,
      details: details.filter((one) => isDown(problem) && one.subject === problem.subject),
    }));
}

/** @param {{ problem: Problem, details: Problem[] }} group @param {Status} all */
function shown({ problem, details }, all) {
  const { subject, message, hint } = problem;
  // An instance is named with its node; `InstanceSubject` in src/core/reason.rs defines the format.
  const [, instance, on] = /^(\S+-\d+) on (\S+)$/.exec(subject) ?? [];
  const name = instance ? instance.slice(0, instance.lastIndexOf("-")) : subject;
  const isApp = problem.kind === "app";
  const service = all.services.find((one) => !isApp && one.service === name);
  const node = all.nodes.find((one) => !isApp && one.name === subject);
  const page = service ? (service.mode === "cron" ? "schedules" : "services") : node ? "nodes" : isApp && "apps";
  const post =
    (/** @type {string} */ path, /** @type {unknown} */ body = {}) =>
    () =>
      call("POST", path, body);
  const remedy = () => {
    if (["update-rolled-back", "connect-failing", "no-ingress", "route-conflict"].includes(problem.code)) return null;
    if (["volume-unreachable", "volume-missing"].includes(problem.code)) {
      const onclick = () => restore({ id: null, instance: subject });
      return (
        mayAffect("volume.write") &&
        h("button", { type: "button", "aria-label": `Restore ${subject}`, onclick }, "Restore")
      );
    }
    if (instance)
      return (
        may("service.control") &&
        button("Restart", post(`v1/instances/${named(instance)}/restart`, { node: on }), {
          label: `Restart ${instance}`,
          done: `\`${instance}\` is restarting`,
        })
      );
    if (service?.mode === "cron")
      return (
        may("schedule.run") &&
        button("Run now", post(`v1/cron/${named(name)}/run`), {
          label: `Run now: ${name}`,
          done: `Requested a run of \`${name}\``,
        })
      );
    if (service)
      return (
        may("service.control") &&
        button("Restart", post(`v1/services/${named(name)}/restart`), {
          label: `Restart ${name}`,
          done: `\`${name}\` is restarting`,
        })
      );
    if (node && !node.drain)
      return (
        may("node.control") &&
        button("Drain", post(`v1/nodes/${named(name)}/drain`), {
          label: `Drain ${name}`,
          done: `\`${name}\` is being drained`,
          ask: `Drain \`${name}\`? It receives no new work until you uncordon it.`,
          impact: { operation: "drain", name },
        })
      );
    return null;
  };
  return h(
    "li",
    { key: `${subject} ${message}` },
    mark(node && node.status !== "down" ? "warn" : "bad", "a problem"),
    h(
      "span",
      null,
      page ? linkTo(`#/${page}/${named(name)}`, h("b", null, subject)) : h("b", null, subject),
      " ",
      ...told(message),
    ),
    remedy() || h("span"),
    lastLines(linesFor(problem, name, instance, on)?.slice(-LINES_SHOWN)),
    details.map((one) => h("small", null, ...told(one.message))),
    hint && h("small", null, ...told(hint)),
  );
}

/** @param {Status} all */
export const problems = (all) =>
  h(
    "ul.panel.wrong",
    { "aria-label": "Problems" },
    ...grouped(all.problems)
      .slice(0, PROBLEMS_SHOWN)
      .map((group) => shown(group, all)),
  );
