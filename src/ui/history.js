// The revisions of an app: their commits, differences and outcomes, and rollbacks.

import { call, named, query } from "./api.js";
import { changes } from "./compare.js";
import { act, confirmed, dialog, say } from "./dialogs.js";
import { h } from "./dom.js";
import { history, showOutput } from "./failure.js";
import { look, redraw } from "./live.js";
import { mark, may, mayAffect, table, told, waiting } from "./parts.js";
import { authorCell, shortCommit, whole } from "./revisions.js";

/**
 * @typedef {import("./types").AppRevision} AppRevision
 * @typedef {import("./types").AppRevised} AppRevised
 * @typedef {import("./types").Revision} Revision
 */

/** How many revisions are listed at first. */
const SHOWN = 5;

/** The apps whose revisions are all listed. @type {Set<string>} */
const expanded = new Set();

/** The revisions of an app, newest first. @param {string} name */
export const appHistory = (name) => look(`v1/apps/${named(name)}/history`, { when: /^app-/ });

/** The revision that has failed: the current one, or the one that it has undone. @param {AppRevision[]} all newest first */
export function failedRevision(all) {
  const [current, previous] = all.filter((one) => one.outcome !== "superseded");
  if (current?.failure) return current;
  return previous?.outcome === "rolled-back" ? previous : undefined;
}

/** The last lines of the process that made a revision fail. @param {AppRevision | undefined} failed */
export function linesOf(failed) {
  if (!failed?.failure || !may("logs.read")) return undefined;
  const { service, revision } = failed.failure;
  /** @type {Revision[]} */
  const all = history(service).value ?? [];
  return all.find((one) => one.revision === revision)?.failure?.lines;
}

/** Shows what a rollback would do to each part, and does it if the user agrees. @param {string} name @param {number} revision */
async function rollBack(name, revision) {
  const path = `v1/apps/${named(name)}/rollback`;
  /** @type {AppRevised | undefined} */
  const plan = await act(() => call("POST", path, { revision, dry_run: true }));
  if (!plan) return;
  if (!plan.changed) return say(`\`${name}\` is already the same as revision ${revision}`);
  const effects = plan.parts.map(({ service, change, replaces }) => ({
    fate: change,
    message: `\`${service}\`${replaces ? ", whose instances are replaced" : ""}`,
  }));
  const remove = plan.parts.filter((part) => part.change === "removed").map((part) => part.service);
  for (const service of remove) {
    const impact = await act(() => call("GET", `v1/impact?${query({ operation: "delete-service", name: service })}`));
    if (!impact) return;
    effects.push(...impact.consequences);
  }
  if (!(await confirmed("Roll back", `Roll \`${name}\` back to revision ${revision}?`, effects))) return;
  await act(() => call("POST", path, { revision, remove }), `\`${name}\` is rolling back to revision ${revision}`);
}

/** What a revision has changed in one service. @param {string} service @param {number} [from] @param {number} [to] */
function partChanges(service, from, to) {
  if (!from || !to) return h("p", null, to ? "It was added." : "It was removed.");
  const live = history(service);
  if (!live.value) return waiting(live);
  /** @type {Revision[]} */
  const all = live.value.filter((/** @type {Revision} */ one) => one.status !== "superseded");
  const [before, after] = [from, to].map((number) => all.find((one) => one.revision === number));
  if (!before || !after) return h("p", null, "Its revision is no longer stored.");
  const files = `v1/services/${named(service)}/files?${query({ revision: after.id, since: before.id })}`;
  return changes(whole(before), whole(after), files);
}

/** @param {AppRevision} before @param {AppRevision} after */
function showChanges(before, after) {
  const names = Object.keys({ ...before.services, ...after.services });
  const differing = names.filter((name) => before.services[name] !== after.services[name]);
  dialog(`From revision ${before.revision} to ${after.revision}`, () => [
    after.message && h("p.description", null, after.message),
    differing.length === 0 && h("p", null, "No part has changed."),
    differing.map((name) =>
      h(
        "section.failure",
        { key: name },
        h("h3", null, name),
        partChanges(name, before.services[name], after.services[name]),
      ),
    ),
  ]);
}

/** Shows the failure of a revision, and the output of its `preDeploy`. @param {string} name @param {AppRevision} one */
export function outputButton(name, { revision, failure, changed }) {
  const services = Object.entries({ ...(failure && { [failure.service]: failure.revision }), ...changed });
  const onclick = () =>
    showOutput(
      `Revision ${revision} of ${name}`,
      services.map(([service, number]) => [service, (other) => other.revision === number]),
    );
  return (
    services.length > 0 &&
    may("logs.read") &&
    h("button", { key: "output", "aria-label": `Output of revision ${revision}`, onclick }, "Output")
  );
}

/** @type {Record<string, import("./parts.js").Kind | undefined>} */
const OUTCOME_KINDS = { "rolling-out": "busy", failed: "bad", "rolled-back": "bad" };

/** @param {string} name @param {AppRevision} one @param {AppRevision | undefined} previous @param {boolean} isInForce */
function row(name, one, previous, isInForce) {
  const { revision, outcome, like, cause, current, failure, message, commit, tag } = one;
  const word = outcome.replace("-", " ");
  const canReturn = !isInForce && !failure && cause !== "down" && mayAffect("service.deploy");
  const details = [like && `${cause} to ${like}`, !commit?.startsWith(tag.slice(0, 7)) && message && tag];
  return h(
    "tr",
    { key: one.id },
    h("th", { scope: "row" }, mark(OUTCOME_KINDS[outcome] ?? (current ? "good" : "off"), word), String(revision)),
    h(
      "td.message",
      null,
      h("bdi", null, message ?? (cause === "down" ? "Deleted" : tag)),
      h("small", { title: commit }, [...details, shortCommit(commit)].filter(Boolean).join(" · ")),
    ),
    h("td", null, word, failure && h("small", { title: failure.reason }, ...told(failure.reason))),
    authorCell(one, cause === "rollback"),
    h(
      "td.num",
      null,
      h(
        "span.buttons",
        null,
        outputButton(name, one),
        previous &&
          h(
            "button",
            {
              key: "changes",
              "aria-label": `Changes of revision ${revision}`,
              onclick: () => showChanges(previous, one),
            },
            "Changes",
          ),
        canReturn &&
          h(
            "button",
            { "aria-label": `Roll back to revision ${revision}`, onclick: () => rollBack(name, revision) },
            "Roll back",
          ),
      ),
    ),
  );
}

/** @param {string} name */
export function appRevisions(name) {
  const live = appHistory(name);
  /** @type {AppRevision[]} */
  const all = live.value ?? [];
  const previous = (/** @type {AppRevision} */ one) =>
    all.find((other) => other.revision < one.revision && other.outcome !== "superseded");
  const { like } = all.find((one) => one.current) ?? {};
  const isInForce = (/** @type {AppRevision} */ one) => one.current || one.revision === like;
  // The usual target of a rollback is always listed.
  const count = Math.max(SHOWN, 1 + all.findIndex((one) => !isInForce(one) && one.outcome === "healthy"));
  const items = expanded.has(name) ? all : all.slice(0, count);
  const expand = () => {
    expanded.add(name);
    redraw();
  };
  return h(
    "section",
    { key: "revisions" },
    h("h2", null, "Revisions"),
    live.value
      ? table({
          id: "revisions",
          items,
          empty: "No revisions.",
          head: ["Revision", "Version", "Outcome", "By", ["", "num"]],
          row: (one) => row(name, one, previous(one), isInForce(one)),
        })
      : waiting(live),
    items.length < all.length && h("p.buttons", null, h("button", { onclick: expand }, `All ${all.length} revisions`)),
  );
}
