// The states of OpenTofu and Terraform: their locks and versions.

import { ask, call, named, query, save } from "./api.js";
import { act, button, dialog } from "./dialogs.js";
import { h } from "./dom.js";
import { field, form, line } from "./forms.js";
import { look, lookIf } from "./live.js";
import { mark, may, mayAffect, scopeHelp, table, waiting } from "./parts.js";
import { ago, exact, size } from "./words.js";

/**
 * @typedef {{
 *   version: number, serial: number, resources: number | null, size: number, written_by: string, written_at: string,
 * }} Version
 * @typedef {{ id: string, operation: string, locked_by: string, locked_at: string }} Lock
 * @typedef {{
 *   name: string, status: string, lock: Lock | null, interrupted: Lock | null, versions: Version[], unsaved: Version[],
 * }} State
 * @typedef {Record<string, string>} Which the query that selects a version
 */

/** How often states are requested, in milliseconds. They have no events. */
const EVERY = 5_000;

/** @param {string} name */
const path = (name) => `v1/states/${named(name)}`;

/** @param {string} name @param {Which} which */
const pull = async (name, which) => (await ask("GET", `${path(name)}/content?${query(which)}`)).blob();

/** @param {string} name @param {Blob} file @param {boolean} force */
const push = (name, file, force) => ask("POST", `${path(name)}/content?force=${force}`, file);

function upload() {
  const wish = { name: "", file: new Blob() };
  const send = async (/** @type {() => void} */ close) => {
    const name = wish.name.trim();
    if (await act(() => push(name, wish.file, false), `\`${name}\` was stored`)) close();
  };
  const onchange = (/** @type {any} */ event) => (wish.file = event.target.files[0]);
  dialog("Push a state", (close) => [
    form(
      { name: "Push", send: () => send(close), close },
      field("Name", line(wish, "name", { required: true, autofocus: true }), scopeHelp()),
      field("State file", h("input", { type: "file", required: true, onchange })),
    ),
  ]);
}

/** @param {State} state @param {Version} version @param {number} index */
function versionRow({ name, unsaved }, version, index) {
  // The API offers only the newest unsaved version.
  const [isUnsaved, isCurrent] = [index === 0 && unsaved.length > 0, index === Math.min(unsaved.length, 1)];
  const title = isUnsaved ? "the unsaved version" : `version ${version.version}`;
  /** @type {Which} */
  const which = isUnsaved ? { unsaved: "true" } : { version: String(version.version) };
  const dropped = unsaved.length > 0 && !isUnsaved ? " The unsaved version is discarded." : "";
  return h(
    "tr",
    { key: title },
    h("th", { scope: "row" }, isUnsaved ? "unsaved" : String(version.version), h("small", null, version.written_by)),
    h("td.num", null, String(version.serial)),
    h("td.wide.soft", { title: exact(version.written_at) }, ago(version.written_at)),
    h(
      "td.num",
      null,
      h(
        "span.buttons",
        null,
        mayAffect("state.read") &&
          button("Download", async () => save(await pull(name, which), `${name}.tfstate`), {
            label: `Download ${title} of ${name}`,
          }),
        mayAffect("state.read") &&
          mayAffect("state.write") &&
          (!isCurrent || unsaved.length > 0) &&
          button(isCurrent ? "Keep" : "Restore", async () => push(name, await pull(name, which), true), {
            label: `Make ${title} of ${name} current`,
            ask: `Make ${title} of \`${name}\` current? No resources are changed.${dropped}`,
            done: `\`${name}\` was stored`,
          }),
      ),
    ),
  );
}

/** @param {string} name */
function showVersions(name) {
  dialog(`Versions of ${name}`, () => {
    const state = look(path(name), { every: EVERY });
    return [
      state.value
        ? table({
            id: "versions",
            items: [...state.value.unsaved.slice(0, 1), ...state.value.versions].map((one, index) => ({ one, index })),
            empty: "No versions.",
            head: ["Version", ["Serial", "num"], ["Written", "wide"], ["", "num"]],
            row: ({ one, index }) => versionRow(state.value, one, index),
          })
        : waiting(state),
    ];
  });
}

/** @param {State} state */
function stateRow({ name, status, lock, interrupted, versions: [current], unsaved }) {
  const word = unsaved.length > 0 ? "has an unsaved version" : interrupted ? "may be incomplete" : status;
  const resources = current?.resources === 0 ? "" : " The resources that it describes are left unmanaged.";
  return h(
    "tr",
    { key: name },
    h(
      "th",
      { scope: "row" },
      mark(unsaved.length > 0 ? "bad" : lock ? "busy" : interrupted || status === "unknown" ? "warn" : "good", word),
      name,
      h("small", null, lock ? `locked by ${lock.locked_by}, ${ago(lock.locked_at)}` : word),
    ),
    h("td.num", null, String(current?.resources ?? "")),
    h("td.wide.num", null, current && size(current.size)),
    h("td.wide.soft", { title: current && exact(current.written_at) }, current && ago(current.written_at)),
    h(
      "td.num",
      null,
      h(
        "span.buttons",
        null,
        h("button", { "aria-label": `Versions of ${name}`, onclick: () => showVersions(name) }, "Versions"),
        mayAffect("state.write") &&
          (lock
            ? button("Unlock", () => call("DELETE", `${path(name)}/lock`, { ID: lock.id }), {
                label: `Unlock ${name}`,
                ask: `Release the lock of \`${name}\`? If ${lock.locked_by} is still running, its changes are not saved.`,
                done: `\`${name}\` was unlocked`,
              })
            : button("Delete", () => call("DELETE", `${path(name)}?force=true`), {
                label: `Delete the state ${name}`,
                kind: "danger",
                ask: `Delete the state \`${name}\` and all its versions?${resources} This cannot be undone.`,
                done: `\`${name}\` was deleted`,
              })),
      ),
    ),
  );
}

/** The section of the page of files. */
export function states() {
  const all = lookIf("state.list", "v1/states", { every: EVERY, isExtra: true });
  if (!may("state.list")) return null;
  return h(
    "div",
    { key: "states" },
    h(
      "section.top",
      null,
      h("h2", null, "Terraform states"),
      h("div.do", null, mayAffect("state.write") && h("button", { onclick: upload }, "Push a state")),
    ),
    all.value
      ? table({
          id: "states",
          items: all.value,
          empty: "No states.",
          head: ["Name", ["Resources", "num"], ["Size", "wide num"], ["Written", "wide"], ["", "num"]],
          row: stateRow,
        })
      : waiting(all),
  );
}
