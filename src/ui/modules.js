// Loads the modules that the start page does not need: on demand, and all of them soon after the first drawing.
//
// Once that is done, a restart or an upgrade of the node cannot affect the page. A browser remembers a failed import
// until the page is reloaded, so nothing is retried.

import { say } from "./dialogs.js";
import { h } from "./dom.js";
import { redraw } from "./live.js";
import { waiting } from "./parts.js";

const IMPORTS = {
  access: () => import("./access.js"),
  app: () => import("./app.js"),
  backups: () => import("./backups.js"),
  command: () => import("./command.js"),
  deploy: () => import("./deploy.js"),
  files: () => import("./files.js"),
  forms: () => import("./forms.js"),
  glance: () => import("./glance.js"),
  jobs: () => import("./jobs.js"),
  nodes: () => import("./nodes.js"),
  palette: () => import("./palette.js"),
  problems: () => import("./problems.js"),
  rebalance: () => import("./rebalance.js"),
  schedule: () => import("./schedule.js"),
  secrets: () => import("./secrets.js"),
  service: () => import("./service.js"),
  settings: () => import("./settings.js"),
  workflows: () => import("./workflows.js"),
};

/** @typedef {keyof typeof IMPORTS} Name */
/** @template {Name} N @typedef {Awaited<ReturnType<(typeof IMPORTS)[N]>>} Module */
/** @typedef {{ done: Promise<void>, module?: any, hasFailed?: boolean, isWanted?: boolean }} Load */

const FAILED = "A part of the web UI could not be loaded. The node may have been restarted or upgraded.";

/** @type {Map<Name, Load>} */
const loads = new Map();

/** @param {Name} name */
function load(name) {
  const known = loads.get(name);
  if (known) return known;
  /** @type {Load} */
  const started = {
    done: IMPORTS[name]()
      .then(
        (module) => (started.module = module),
        () => (started.hasFailed = true),
      )
      .then(() => {
        if (started.isWanted) redraw();
      }),
  };
  loads.set(name, started);
  return started;
}

export const loadAll = () => Promise.all(Object.keys(IMPORTS).map((name) => load(/** @type {Name} */ (name)).done));

/**
 * A module, if it is loaded. Otherwise the page is drawn again when it is.
 *
 * @template {Name} N
 * @param {N} name
 * @returns {Module<N> | undefined}
 */
export function loaded(name) {
  const found = load(name);
  found.isWanted = true;
  return found.module;
}

/** The time that the first drawing needs for its paint, in milliseconds. */
const PAINTED_AFTER = 60;

/** @type {number | undefined} */
let painting;
let isPainted = false;

/**
 * Like `loaded`, for content that must not delay the first drawing.
 *
 * @template {Name} N
 * @param {N} name
 * @returns {Module<N> | undefined}
 */
export function later(name) {
  painting ??= setTimeout(() => {
    isPainted = true;
    redraw();
  }, PAINTED_AFTER);
  return isPainted ? loaded(name) : undefined;
}

/** Whether a view is waiting for a module. */
export const isLoading = () => [...loads.values()].some((one) => one.isWanted && !one.module && !one.hasFailed);

/** What is shown in place of the content of a module that is not loaded. @param {Name} name */
export const placeholder = (name) =>
  load(name).hasFailed
    ? h(
        "p.panel.note.wrong",
        { role: "alert", key: "unloaded" },
        `${FAILED} `,
        h("button", { onclick: () => location.reload() }, "Reload"),
      )
    : waiting({ value: undefined, error: null });

/** The action that is waiting for its module. @type {object | null} */
let pending = null;

/**
 * Runs an action of a module, immediately if that is loaded. A later action or a navigation replaces a waiting action,
 * so a double click opens one dialog.
 *
 * @template {Name} N
 * @param {N} name
 * @param {(module: Module<N>) => unknown} action
 */
export async function using(name, action) {
  const [found, own, address] = [load(name), {}, location.hash];
  pending = own;
  if (!found.module) await found.done;
  if (pending !== own || location.hash !== address) return;
  if (found.module) action(found.module);
  else say(`${FAILED} Reload the page.`, "bad");
}

/** Opens the deploy dialog. @param {Parameters<Module<"deploy">["deploy"]>[0]} [options] */
export const deploy = (options) => using("deploy", (module) => module.deploy(options));
