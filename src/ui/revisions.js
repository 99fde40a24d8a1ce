// The revisions of a service: who deployed what, and with which result.

import { call, named, query } from "./api.js";
import { changes } from "./compare.js";
import { button, dialog } from "./dialogs.js";
import { h } from "./dom.js";
import { hasOutput, history, showOutput } from "./failure.js";
import { mark, mayAffect, table, told, waiting } from "./parts.js";
import { ago, exact } from "./words.js";

/** @typedef {import("./types").Revision} Revision */

/** A commit hash, abbreviated. It may be followed by `-dirty`. @param {string | null} commit */
export const shortCommit = (commit) => (commit ?? "").replace(/^([0-9a-f]{10})[0-9a-f]+/, "$1");

/** The cell with a revision's tag and commit. @param {{ tag: string, commit: string | null }} revision */
const versionCell = ({ tag, commit }) =>
  h("td", null, h("span.tag", { title: tag }, tag), commit && h("small", { title: commit }, shortCommit(commit)));

/** The cell that says who created a revision, and when. @param {{ by: string | null, author: string, at: string }} revision @param {boolean} isAutomatic */
export const authorCell = ({ by, author, at }, isAutomatic) =>
  h(
    "td",
    { title: `${exact(at)}, on node ${author}` },
    by ?? (isAutomatic ? "narun" : `node ${author}`),
    h("small", null, ago(at)),
  );

/** A revision as text, with its programs. The files of a folder are compared separately. @param {Revision} one */
export const whole = ({ spec, images, commit }) =>
  [
    spec.trimEnd(),
    ...images
      .filter((image) => !image.release)
      .map((image) => `program: ${image.file_name}, ${image.os}/${image.arch}, ${image.hash.slice(0, 10)}`),
    ...(commit ? [`commit: ${commit}`] : []),
  ].join("\n");

/** What went wrong with a revision, by its `health`. @type {Record<string, string | undefined>} */
const FLAWS = { failed: "failed", "never-healthy": "never became healthy" };

/** @param {Revision} one @returns {string | undefined} */
const flaw = (one) => FLAWS[one.health ?? ""];

/** @param {Revision} one */
function revisionMark(one) {
  const word = flaw(one);
  if (word) return mark(one.health === "failed" ? "bad" : "warn", `${one.status}, ${word}`);
  if (one.status !== "current") return mark("off", one.status);
  return mark(one.health === "pending" && !one.stopped ? "busy" : "good", one.status);
}

/** @param {string} name @param {Revision} one @param {Revision} current */
function compareButton(name, one, current) {
  const files = `v1/services/${named(name)}/files?${query({ revision: current.id, since: one.id })}`;
  const title = `From revision ${one.revision} to ${current.revision}`;
  const onclick = () => dialog(title, () => changes(whole(one), whole(current), files));
  return h("button", { "aria-label": `Compare revision ${one.revision}`, onclick }, "Compare");
}

/** @param {string} name @param {Revision} one @param {Revision} current */
function rollBackButton(name, one, current) {
  const { revision } = one;
  if (one.health === "failed" || one.released || !mayAffect("service.deploy", one.spec, current.spec)) return null;
  const send = () => call("POST", `v1/services/${named(name)}/rollback`, { revision });
  return button(flaw(one) ? "Roll back anyway" : "Roll back", send, {
    label: `Roll back ${flaw(one) ? "anyway " : ""}to revision ${revision}`,
    ask: flaw(one) && `Revision ${revision} ${flaw(one)}. Roll back to it anyway?`,
    done: `\`${name}\` is rolling back to revision ${revision}`,
  });
}

/** @param {string} name @param {boolean} isPart whether the service belongs to an app, which is rolled back as a whole */
export function revisions(name, isPart) {
  const live = history(name);
  /** @type {Revision[] | undefined} */
  const all = live.value;
  if (!all) return waiting(live);
  const current = all.find((one) => one.status === "current") ?? all[0];
  const row = (/** @type {Revision} */ one) => {
    const { revision, id, like, cause, reason } = one;
    const note = [flaw(one), flaw(one) && one.failure?.error, reason].filter(Boolean).join(": ");
    const show = () => showOutput(`Revision ${revision} of ${name}`, [[name, (other) => other.id === id]]);
    return h(
      "tr",
      { key: id },
      h("th", { scope: "row" }, revisionMark(one), String(revision)),
      versionCell(one),
      h("td", null, like ? `${cause} to ${like}` : cause, note && h("small", { title: note }, ...told(note))),
      authorCell(one, Boolean(reason)),
      h(
        "td.num",
        null,
        h(
          "span.buttons",
          null,
          hasOutput(name, one, all) &&
            h("button", { key: "output", "aria-label": `Output of revision ${revision}`, onclick: show }, "Output"),
          one !== current && [compareButton(name, one, current), !isPart && rollBackButton(name, one, current)],
        ),
      ),
    );
  };
  const head = ["Revision", "Tag", "Cause", "By", /** @type {[string, string]} */ (["", "num"])];
  return table({ id: "revisions", items: all, empty: "No revisions.", head, row });
}
