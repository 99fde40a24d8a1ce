// What several views share: permissions, states, charts and long tables.

import { h } from "./dom.js";
import { clock, count, exact, now, span } from "./words.js";

/**
 * @typedef {import("./dom.js").View} View
 * @typedef {import("./dom.js").Given} Given
 * @typedef {import("./types").Action} Action
 * @typedef {import("./types").Service} Service
 * @typedef {import("./types").CronRow} CronRow
 * @typedef {import("./types").Session} Session
 * @typedef {"good" | "warn" | "bad" | "off" | "busy"} Kind
 */

/** What the user may do. @type {{ session: Session | null }} */
export const me = { session: null };

/** Whether the session may take at least one of the actions. @param {...Action} actions */
export const may = (...actions) => actions.some((action) => me.session?.actions.includes(action));

/**
 * Whether the session may take an action that defines or enters a program, or that destroys a program's data. The node
 * also checks privileged settings and other users of the data, so it may still refuse the request.
 *
 * @param {Action} action
 * @param {...string} specs the specifications of the affected programs, as the node formats them
 */
export function mayAffect(action, ...specs) {
  if (!me.session || !may(action)) return false;
  const { role, run_as: users } = me.session;
  const userOf = (/** @type {string} */ spec) => /^user: (["']?)(.*)\1$/m.exec(spec)?.[2] ?? "";
  return role === "admin" || (users.length > 0 && specs.every((spec) => users.includes(userOf(spec))));
}

/**
 * The actions that open the views of each section: its list, an object, and a part of the object. Any one action is
 * sufficient. The last entry also applies to longer addresses.
 *
 * @type {Record<string, Action[][]>}
 */
const VIEWS = {
  "": [["cluster.read"]],
  apps: [["service.read"]],
  services: [["service.read"], ["service.read", "service.deploy", "service.control"]],
  schedules: [["service.read"], ["service.read", "service.deploy", "service.control"]],
  workflows: [
    ["workflow.read", "workflow.approve"],
    ["workflow.read"],
    ["workflow.read", "workflow.approve", "workflow.run", "workflow.control", "logs.read"],
  ],
  jobs: [["job.read"], ["job.read", "job.run", "job.control", "logs.read"]],
  nodes: [["cluster.read"]],
  secrets: [["secret.list"]],
  backups: [["service.read", "backup.manage"]],
  files: [["file.list", "state.list"]],
  events: [["events.read"]],
  settings: [["cluster.read", "settings.manage", "notify.manage"]],
  access: [["token.manage", "ticket.manage", "audit.read"]],
};

/** Whether the session may open the view at an address. @param {string} address such as `#/services/web` */
export function mayOpen(address) {
  const [section, ...rest] = address.slice("#/".length).split("/");
  const views = VIEWS[section];
  return may(...views[Math.min(rest.filter(Boolean).length, views.length - 1)]);
}

/** The sections that the session may open, in the order of the navigation. */
export const sections = () =>
  Object.keys(VIEWS)
    .map((section) => ({
      section,
      name: section ? section[0].toUpperCase() + section.slice(1) : "Now",
      address: `#/${section}`,
    }))
    .filter(({ address }) => mayOpen(address));

/** A link to a view, or only its content if the session may not open the view. @param {string} address @param {Given} content */
export const linkTo = (address, content) => (mayOpen(address) ? h("a", { href: address }, content) : content);

/** The name patterns that the session is limited to; empty means all names. */
export const scope = () => me.session?.scope ?? [];

/** Whether a name is in the session's scope, by the rule of `Grant::covers`. @param {string} name */
export function isInScope(name) {
  const matches = (/** @type {string} */ pattern) => {
    const expression = new RegExp(`^${pattern.replace(/[\\^$.+?()[\]{}|]/g, "\\$&").replace(/\*+/g, ".*")}$`);
    return expression.test(name) || expression.test(name.split(".")[0]);
  };
  return scope().length === 0 || scope().some(matches);
}

/** Suggests a name in the session's scope: `shop-*` turns `command` into `shop-command`. @param {string} name */
export const nameInScope = (name) =>
  isInScope(name)
    ? name
    : scope()[0]
        .replace("*", () => name)
        .replaceAll("*", "");

/** The help text of a field for a name; undefined if the session has no scope. */
export const scopeHelp = () => (scope().length > 0 ? `Must match \`${scope().join("` or `")}\`.` : undefined);

/** A state: a shape and a colour, with its word for those who see neither. @param {Kind} kind @param {string} word */
export const mark = (kind, word) => h("span", { class: `s ${kind}`, role: "img", "aria-label": word, title: word });

/** @param {string} state @returns {Kind} */
export function kindOf(state) {
  if (["running", "alive", "succeeded", "success", "ready", "finished"].includes(state)) return "good";
  if (
    [
      "failed",
      "failure",
      "crash-loop",
      "down",
      "lost",
      "dead",
      "timed-out",
      "timeout",
      "failure-to-start",
      "failure_to_start",
      "failure_to_retry",
      "launcher_failure",
      "unreachable",
      "missed",
    ].includes(state)
  )
    return "bad";
  if (["stopped", "cancelled", "suspended", "paused", "caught-up", "aborted", "replaced", "unknown"].includes(state))
    return "off";
  if (["queued", "pending", "fetching", "starting", "stopping", "retrying"].includes(state)) return "busy";
  return "warn";
}

/** The kinds of states, worst first. @type {Kind[]} */
export const SEVERITY = ["bad", "warn", "busy", "good", "off"];

/** How long a restarted instance must run before its last failure stops counting, in milliseconds. */
const RECOVERED_AFTER = 5 * 60_000;

/** How long an instance may fail its health check before that stops counting as a normal start, in milliseconds. */
const HEALTHY_WITHIN = 60_000;

/** The state of an instance. One that keeps crashing is `running` for most of the time. @param {import("./types").Instance} one @returns {[Kind, string]} */
export function condition(one) {
  if (one.pending?.cannot_start) return ["bad", "cannot be updated"];
  if (one.state === "finished" && !one.ready) return ["bad", "failed"];
  if (one.state !== "running" && one.state !== "starting") return [kindOf(one.state), one.state];
  const age = (/** @type {string | null} */ time) => (time ? now() - Date.parse(time) : 0);
  if (one.restarts > 0 && one.exit && one.exit.code !== 0 && age(one.exit.at) < RECOVERED_AFTER)
    return ["warn", "restarted after a failure"];
  if (one.state === "starting" || one.ready) return [kindOf(one.state), one.state];
  return one.unhealthy && age(one.started_at) > HEALTHY_WITHIN ? ["warn", "unhealthy"] : ["busy", "not ready"];
}

/** How a service is, in a word. @param {Service} service @returns {[Kind, string]} */
export function health(service) {
  if (service.revision.stopped) return ["off", "stopped"];
  const desired = service.placements.reduce((sum, place) => sum + (place.in_spec ? place.desired : 0), 0);
  const wanted = service.instances.filter((one) => one.wanted);
  const states = wanted.map(condition);
  const failing = states.find(([kind]) => kind === "bad") ?? states.find(([kind]) => kind === "warn");
  if (failing) return failing;
  const ready = wanted.filter((one) => one.ready && (one.state === "running" || one.state === "finished")).length;
  if (ready < desired) return ["busy", `${ready} of ${desired} ready`];
  return wanted.some((one) => !one.current) ? ["busy", "rolling out"] : ["good", "ready"];
}

/** Where a service runs: a square for each instance, grouped by node. @param {Service} service */
export function where(service) {
  /** @type {Map<string, import("./types").Instance[]>} */
  const nodes = new Map();
  for (const one of service.instances) nodes.set(one.node, [...(nodes.get(one.node) ?? []), one]);
  const homeless = service.placements.filter((place) => !place.node).reduce((sum, place) => sum + place.desired, 0);
  const shown = [...nodes].slice(0, 6);
  return h(
    "span.where",
    null,
    ...shown.map(([node, all]) =>
      h(
        "span",
        { key: node, title: all.map((one) => `${one.instance}: ${condition(one)[1]}`).join("\n") },
        `${node} `,
        ...all.slice(0, 12).map((one) => h("i", { class: condition(one)[0], key: one.instance })),
        all.length > 12 && ` +${all.length - 12}`,
        h("span.unseen", null, ` ${count(all.filter((one) => one.state === "running").length, "instance")} running`),
      ),
    ),
    nodes.size > 6 && h("span", null, `+${nodes.size - 6} nodes`),
    homeless > 0 && h("span.warning", null, `${homeless} without a node`),
  );
}

/** The last runs: height is duration, colour is result, a gap is a due time without a run. @param {CronRow[]} rows newest first */
export function runs(rows) {
  const times = rows.map((row) =>
    row.started_at && row.ended_at ? Date.parse(row.ended_at) - Date.parse(row.started_at) : 0,
  );
  const most = Math.max(1, ...times);
  const told = rows.length > 0 ? `Last runs, newest first: ${rows.map((row) => row.status).join(", ")}` : "No runs yet";
  return h(
    "span.runs",
    { role: "img", "aria-label": told },
    ...rows
      .map((row, at) => {
        const height = row.run_id ? `${4 + Math.round((14 * times[at]) / most)}px` : "3px";
        const text = `${exact(row.scheduled_at)}: ${row.status}${times[at] ? `, ${span(times[at])}` : ""}`;
        return h("i", {
          class: row.run_id ? kindOf(row.status) : "none",
          style: { height },
          title: text,
          key: row.scheduled_at + (row.run_id ?? "") + (row.node ?? ""),
        });
      })
      .reverse(),
  );
}

const [WIDTH, HEIGHT] = [84, 20];

/** A small chart. @param {number[]} values @param {string} label @param {number} [most] */
export function spark(values, label, most = 0) {
  const top = Math.max(most, ...values, Number.MIN_VALUE);
  const step = WIDTH / Math.max(1, values.length - 1);
  const points = values.map(
    (value, at) => `${(at * step).toFixed(1)} ${(HEIGHT - 1 - (value / top) * (HEIGHT - 2)).toFixed(1)}`,
  );
  return h(
    "svg",
    {
      class: "spark",
      viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
      role: "img",
      "aria-label": label,
      preserveAspectRatio: "none",
    },
    h("title", null, label),
    values.length > 1 && h("path", { d: `M${points.join("L")}` }),
  );
}

/** Rows of long tables have one height, so that only those in sight have to be in the page. */
const ROW_HEIGHT = 39;
const ROWS_MORE = 10;
const ALL_BELOW = 80;

/**
 * A table, of whatever length.
 *
 * @template T
 * @param {{ id: string, head: (string | [string, string])[], items: T[], row: (item: T) => View, empty: string, total?: number }} table
 */
export function table({ id, head, items, row, empty, total = items.length }) {
  if (items.length === 0) return h("p.empty", null, ...told(empty));
  const element = document.getElementById(id);
  const top = element ? -element.getBoundingClientRect().top : 0;
  const isLong = items.length > ALL_BELOW;
  const first = isLong ? Math.max(0, Math.min(items.length - 1, Math.floor(top / ROW_HEIGHT)) - ROWS_MORE) : 0;
  const last = isLong ? first + Math.ceil(innerHeight / ROW_HEIGHT) + 2 * ROWS_MORE : items.length;
  const gap = (/** @type {string} */ key, /** @type {number} */ rows) =>
    rows > 0 &&
    h("tr", { key, "aria-hidden": "true", class: "gap" }, h("td", { style: { height: `${rows * ROW_HEIGHT}px` } }));
  // What is wider than the screen is scrolled by keyboard, too: by its buttons, or by itself.
  const hasActions = head.some((name) => name[0] === "");
  const scroll = hasActions ? null : { tabindex: 0, role: "region", "aria-label": id };
  return h(
    "div.panel.scroll",
    scroll,
    h(
      "table",
      { id, class: isLong ? "long" : "", "aria-rowcount": isLong ? total + 1 : null },
      h(
        "thead",
        null,
        h(
          "tr",
          null,
          ...head.map((given) => {
            const [name, kind] = typeof given === "string" ? [given] : given;
            return h("th", { scope: "col", class: kind }, name || h("span.unseen", null, "Actions"));
          }),
        ),
      ),
      h(
        "tbody",
        null,
        gap("before", first),
        ...items.slice(first, last).map((item, at) => {
          const view = row(item);
          if (isLong) view.props["aria-rowindex"] = first + at + 2;
          // A narrow screen shows the name of the column in each cell.
          view.children.forEach((cell, column) => {
            if (typeof cell === "object" && !cell.props.colspan)
              cell.props["data-label"] = [head[column]].flat()[0] || null;
          });
          return view;
        }),
        gap("after", items.length - last),
      ),
    ),
  );
}

const MOMENT = /(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?Z)/;

/** A text of narun's: commands stand between back quotes, and moments are in UTC. @param {string | null | undefined} text @returns {Given[]} */
export const told = (text) =>
  (text ?? "").split("`").flatMap((part, at) => {
    if (at % 2 === 1) return [h("code", null, part)];
    return part
      .split(MOMENT)
      .map((piece, at) => (at % 2 === 1 ? h("time", { title: exact(piece) }, clock(piece)) : piece));
  });

/** What is shown while an answer is on its way, or in its place. @param {{ value: any, error: import("./api.js").Refused | null }} live */
export function waiting(live) {
  if (live.error)
    return h("p.empty", { role: "alert" }, ...told([live.error.message, live.error.hint].filter(Boolean).join(". ")));
  return h("p.empty", { "aria-busy": "true" }, "Loading");
}

/** @param {string} name @param {string} value */
export const fact = (name, value, title = "") =>
  value ? h("div", null, h("dt", null, name), h("dd", { title }, value)) : null;
