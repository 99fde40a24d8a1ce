// Apps: the list, and the state of an app and its parts.

import { named } from "./api.js";
import { h } from "./dom.js";
import { lookIf } from "./live.js";
import { SEVERITY, health, mark, table, told, waiting } from "./parts.js";
import { services, summaryCell } from "./services.js";
import { count } from "./words.js";

/**
 * @typedef {import("./types").App} App
 * @typedef {import("./types").AppPart} AppPart
 * @typedef {import("./types").Service} Service
 * @typedef {import("./parts.js").Kind} Kind
 */

export const CHANGES = /^(app|revision|service|instance|node|run)-/;

/** The polling interval, in milliseconds. No event reports that an instance has become ready. @param {App[]} all */
export const interval = (all) => (all.some((app) => app.revision.outcome === "rolling-out") ? 1_000 : 15_000);

export const apps = () => lookIf("service.read", "v1/apps", { when: CHANGES, every: (all) => interval(all ?? []) });

/** The name of the app that a service or schedule belongs to. @param {string} name @returns {string | undefined} */
export const appOf = (name) =>
  apps().value?.find((/** @type {App} */ app) => app.parts.some((part) => part.service === name))?.app;

/** Says which app a service or schedule belongs to. @param {string | undefined} app */
export const partOf = (app) =>
  app &&
  h(
    "p.soft",
    { key: "app" },
    "Part of the app ",
    h("a.link", { href: `#/apps/${named(app)}` }, app),
    ...told(", which is updated with `narun up` and rolled back as a whole."),
  );

/** @param {AppPart} part @returns {Service | undefined} */
export const serviceOf = (part) => services().value?.find((/** @type {Service} */ one) => one.service === part.service);

/** @type {Record<string, Kind | undefined>} */
const PART_KINDS = { ready: "good", waiting: "busy", "rolling-out": "busy", stopped: "off" };

/** The state of a part. One that counts as ready or rolling out may have crashing instances. @param {AppPart} part @returns {[Kind, string]} */
export function partHealth(part) {
  const service = part.mode === "service" && ["ready", "rolling-out"].includes(part.state) && serviceOf(part);
  const [kind, word] = service ? health(service) : [];
  if (word && (kind === "bad" || kind === "warn")) return [kind, word];
  return [PART_KINDS[part.state] ?? "bad", part.state.replace("-", " ")];
}

/** The state of an app: that of its rollout, or else of its worst part. @param {App} app @returns {[Kind, string]} */
export function appHealth({ revision, parts }) {
  if (revision.outcome === "failed") return ["bad", "failed"];
  if (revision.outcome === "rolling-out") return ["busy", revision.like ? "rolling back" : "rolling out"];
  const states = parts.map((part) => ({ part, state: partHealth(part) }));
  const [worst] = states.sort((one, other) => SEVERITY.indexOf(one.state[0]) - SEVERITY.indexOf(other.state[0]));
  if (!worst) return ["off", "empty"];
  const [kind, word] = worst.state;
  return [kind, kind === "good" || kind === "off" ? word : `${worst.part.name}: ${word}`];
}

/** @param {App} app */
export const readyParts = (app) =>
  app.parts.filter((part) => part.state === "ready" && partHealth(part)[0] !== "bad").length;

/** @param {App[]} all */
export const list = (all) =>
  table({
    id: "apps",
    items: all,
    empty: "No apps yet. Deploy one with `narun up`.",
    head: ["App", "State", "Parts ready", ["Revision", "wide"]],
    row: (app) => {
      const [kind, word] = appHealth(app);
      return h(
        "tr",
        { key: app.app },
        h("th", { scope: "row" }, mark(kind, word), h("a", { href: `#/apps/${named(app.app)}` }, app.app)),
        h("td", null, word),
        h("td.line", null, `${readyParts(app)} of ${app.parts.length}`),
        summaryCell(app.revision),
      );
    },
  });

export function page() {
  const live = apps();
  return {
    title: "Apps",
    content: [
      h("section.top", null, h("h1", null, "Apps"), h("p", null, live.value ? count(live.value.length, "app") : "")),
      live.value ? list(live.value) : waiting(live),
    ],
  };
}
