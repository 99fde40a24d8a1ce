// One app: its parts, its rollout and its revisions.

import { call, named, query } from "./api.js";
import { CHANGES, appHealth, interval, partHealth, readyParts, serviceOf } from "./apps.js";
import { act, button, confirmed, say } from "./dialogs.js";
import { h } from "./dom.js";
import { history, lastLines, showOutput } from "./failure.js";
import { look } from "./live.js";
import { fact, mark, may, mayAffect, table, told, waiting, where } from "./parts.js";
import { authorCell, shortCommit, versionCell } from "./revisions.js";
import { ago, count, exact } from "./words.js";

/**
 * @typedef {import("./types").App} App
 * @typedef {import("./types").AppRevision} AppRevision
 * @typedef {import("./types").AppRevised} AppRevised
 * @typedef {import("./types").Revision} Revision
 */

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

/** @param {string} name */
const restore = (name) => () => call("POST", `v1/apps/${named(name)}/rollback`, {});

/** @param {App} app */
function downButton({ app: name, parts }) {
  const specs = parts.flatMap((part) => serviceOf(part)?.revision.spec ?? []);
  const down = async () => {
    await call("DELETE", `v1/apps/${named(name)}`);
    location.hash = "#/apps";
    say(`\`${name}\` was deleted`, "good", may("service.deploy") ? restore(name) : undefined);
  };
  return (
    mayAffect("service.delete", ...specs) &&
    button("Down", down, {
      kind: "danger",
      ask: `Delete the app \`${name}\` with its ${count(parts.length, "part")}? They stop now. Their data is deleted after 24 hours, unless a container image has volumes.`,
      impact: { operation: "delete-app", name },
    })
  );
}

/** @param {App} app */
function progress(app) {
  const [ready, all] = [readyParts(app), app.parts.length];
  return h(
    "p.panel.note.rollout",
    { key: "progress" },
    `Revision ${app.revision.revision}: ${ready} of ${count(all, "part")} ready`,
    h("progress", { value: ready, max: all, "aria-label": "Rollout" }),
  );
}

/** @param {AppRevision} failed */
function failure(failed) {
  const what = failed.current ? "has failed" : "failed and was rolled back";
  return h(
    "ul.panel.wrong",
    { "aria-label": "Problems" },
    h(
      "li",
      null,
      mark(failed.current ? "bad" : "warn", "a problem"),
      h("span", null, ...told(`Revision ${failed.revision} ${what}: ${failed.failure?.reason}`)),
      lastLines(linesOf(failed)),
    ),
  );
}

/** @param {App} app */
const parts = (app) =>
  table({
    id: "parts",
    items: app.parts,
    empty: "No parts.",
    head: ["Part", "State", ["Ready", "wide"], "Nodes", ["Tag", "wide"]],
    row: (part) => {
      const [kind, word] = partHealth(part);
      const service = serviceOf(part);
      const isCron = part.mode === "cron";
      const href = `#/${isCron ? "schedules" : "services"}/${named(part.service)}`;
      const { description } = service?.revision ?? {};
      return h(
        "tr",
        { key: part.name },
        h(
          "th",
          { scope: "row" },
          mark(kind, word),
          h("a", { href }, part.name),
          description && h("small", { title: description }, description),
        ),
        h(
          "td",
          null,
          word,
          part.reasons[0] && h("small", { title: part.reasons.join("\n") }, ...told(part.reasons[0])),
        ),
        h("td.wide.line", null, part.mode === "service" && `${part.ready} of ${part.desired}`),
        h("td", null, isCron ? h("span.soft", null, "on a schedule") : service && where(service)),
        h("td.wide.soft", null, part.tag && h("span.tag", { title: part.tag }, part.tag)),
      );
    },
  });

/** @type {Record<string, import("./parts.js").Kind | undefined>} */
const OUTCOME_KINDS = { "rolling-out": "busy", failed: "bad", "rolled-back": "bad" };

/** @param {string} name @param {AppRevision} one */
function revisionRow(name, one) {
  const { revision, outcome, like, cause, current, failure } = one;
  const word = outcome.replace("-", " ");
  const changed = Object.entries({ ...(failure && { [failure.service]: failure.revision }), ...one.changed });
  const show = () =>
    showOutput(
      `Revision ${revision} of ${name}`,
      changed.map(([service, number]) => [service, (other) => other.revision === number]),
    );
  const canReturn = !current && !failure && cause !== "down" && mayAffect("service.deploy");
  return h(
    "tr",
    { key: one.id },
    h("th", { scope: "row" }, mark(OUTCOME_KINDS[outcome] ?? (current ? "good" : "off"), word), String(revision)),
    versionCell(one),
    h("td.line", null, like ? `${cause} to ${like}` : cause),
    h("td", null, word, failure && h("small", { title: failure.reason }, ...told(failure.reason))),
    authorCell(one, cause === "rollback"),
    h(
      "td.num",
      null,
      h(
        "span.buttons",
        null,
        changed.length > 0 &&
          may("logs.read") &&
          h("button", { key: "output", "aria-label": `Output of revision ${revision}`, onclick: show }, "Output"),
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
export function detail(name) {
  const live = look(`v1/apps/${named(name)}`, { when: CHANGES, every: (app) => interval(app ? [app] : []) });
  const past = appHistory(name);
  /** @type {App | undefined} */
  const app = live.value;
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
  const [kind, word] = appHealth(app);
  const { revision } = app;
  const failed = failedRevision(past.value ?? []);
  return {
    title: name,
    drop: /** @type {false} */ (false),
    content: [
      h(
        "section.top",
        null,
        h("h1", null, mark(kind, word), name),
        h(
          "p",
          { title: exact(revision.at) },
          `${word} · revision ${revision.revision}, ${revision.tag}, ${ago(revision.at)}`,
        ),
        h("div.do", null, downButton(app)),
      ),
      failed && failure(failed),
      revision.outcome === "rolling-out" && progress(app),
      (revision.by || revision.commit) &&
        h(
          "dl.facts",
          null,
          fact("Deployed by", revision.by ?? ""),
          fact("Commit", shortCommit(revision.commit), revision.commit ?? ""),
        ),
      parts(app),
      h(
        "section",
        null,
        h("h2", null, "Revisions"),
        past.value
          ? table({
              id: "revisions",
              items: past.value,
              empty: "No revisions.",
              head: ["Revision", "Tag", "Cause", "Outcome", "By", ["", "num"]],
              row: (/** @type {AppRevision} */ one) => revisionRow(name, one),
            })
          : waiting(past),
      ),
    ],
  };
}
