// What programs are given: shared files, secrets and volumes.

import { ask, call, named, query, save, upload } from "./api.js";
import { h } from "./dom.js";
import { lookIf, redraw, showChange } from "./live.js";
import { act, button, complain, confirmed, dialog, say } from "./dialogs.js";
import { field, form, line, lines } from "./forms.js";
import { isInScope, kindOf, mark, may, mayAffect, nameInScope, scope, scopeHelp, table, waiting } from "./parts.js";
import { snapshotButton, snapshots } from "./snapshots.js";
import { moveButton, transfers } from "./transfers.js";
import { states } from "./states.js";
import { backupTargets } from "./targets.js";
import { ago, exact, size } from "./words.js";

/**
 * @typedef {import("./types").SharedFile} SharedFile
 * @typedef {import("./types").Secret} Secret
 * @typedef {import("./types").Volume} Volume
 */

/** How far uploads are, by the names of their files. @type {Map<string, number>} */
const sending = new Map();

/** Whether nobody minds that something takes the place of what has its name. @param {string} kind @param {string} name */
async function isAgreed(kind, name) {
  const all = await call("GET", `v1/${kind}`);
  const isThere = all.some((/** @type {{ name: string }} */ one) => one.name === name);
  return !isThere || confirmed("Replace", `\`${name}\` already exists. Replace it?`);
}

/** Asks for a name in the session's scope; empty if the user cancels. @param {string} name @returns {Promise<string>} */
function rename(name) {
  const [pattern] = scope();
  const input = { name: pattern.includes("*") ? nameInScope(name) : `${pattern}.${name}` };
  let chosen = "";
  return new Promise((resolve) => {
    const send = (/** @type {() => void} */ close) => {
      chosen = input.name.trim();
      close();
    };
    dialog(
      `Add ${name}`,
      (close) => [
        form(
          { name: "Store", send: () => send(close), close },
          field("Name", line(input, "name", { required: true, autofocus: true }), scopeHelp()),
        ),
      ],
      () => resolve(chosen),
    );
  });
}

/** Stores files in the cluster, each under its own name if that is in the session's scope. @param {File[]} files */
export async function add(files) {
  for (const file of files) {
    const own = file.name.trim();
    const name = isInScope(own) ? own : await rename(own);
    if (!name || !(await isAgreed("files", name))) continue;
    try {
      const blob = await upload(file, (part) => {
        sending.set(name, part);
        redraw();
      });
      const stored = await call("POST", "v1/files", {
        name,
        hash: blob.hash,
        size: blob.size,
        original_filename: file.name,
        executable: Boolean(blob.platforms?.length),
      });
      say(stored.changed ? `\`${name}\` was stored` : `\`${name}\` is unchanged`);
    } catch (error) {
      complain(error);
    } finally {
      sending.delete(name);
      showChange();
    }
  }
}

/** @param {SharedFile} file */
async function download(file) {
  const response = await ask("GET", `v1/files/${named(file.name)}/content`);
  save(await response.blob(), file.directory ? `${file.name}.tar` : file.name);
}

/** @param {Secret} [old] */
function setSecret(old) {
  const wish = { name: old?.name ?? "", value: "", description: old?.description ?? "" };
  const store = async (/** @type {() => void} */ close) => {
    const name = wish.name.trim();
    if (!old && !(await isAgreed("secrets", name))) return;
    if (await act(() => call("POST", "v1/secrets", { ...wish, name }), `\`${name}\` was stored`)) close();
  };
  dialog(old ? `New value for ${old.name}` : "New secret", (close) => [
    form(
      { name: "Store", send: () => store(close), close },
      !old && field("Name", line(wish, "name", { required: true, autofocus: true }), scopeHelp()),
      field(
        "Value",
        lines(wish, "value", { rows: 4, required: true, autocomplete: "off" }),
        "It is encrypted for the nodes that need it, and never shown again.",
      ),
      field("Description", line(wish, "description")),
    ),
  ]);
}

/** Deletes a volume, or restores a deleted one. @param {Volume} volume */
function volumeAction({ service, instance, volume, node, state }) {
  const which = { index: instance.slice(instance.lastIndexOf("-") + 1), volume, node };
  if (state === "deleted" || state === "deleting")
    return button(
      "Undelete",
      () => call("POST", `v1/volumes/${named(service)}/undelete`, { ...which, index: Number(which.index) }),
      { label: `Undelete the volume ${volume} of ${instance}`, done: `\`${instance}/${volume}\` is being restored` },
    );
  return button("Delete", () => call("DELETE", `v1/volumes/${named(service)}?${query(which)}`), {
    label: `Delete the volume ${volume} of ${instance}`,
    kind: "danger",
    ask: `Delete the volume \`${volume}\` of \`${instance}\` on \`${node}\`?`,
    impact: { operation: "delete-volumes", name: service, ...which },
  });
}

/** @param {string} kind @param {string} name */
function remove(kind, name) {
  return button("Delete", () => call("DELETE", `v1/${kind}/${named(name)}?force=true`), {
    label: `Delete ${name}`,
    kind: "danger",
    done: `\`${name}\` was deleted`,
    ask: `Delete \`${name}\`? This cannot be undone.`,
    impact: { operation: kind === "files" ? "delete-file" : "delete-secret", name },
  });
}

export function page() {
  const [files, secrets, volumes] = [
    lookIf("file.list", "v1/files", { when: /^(file|revision)-/ }),
    lookIf("secret.list", "v1/secrets", { when: /^(secret|revision)-/ }),
    lookIf("service.read", "v1/volumes?deleted=true", { when: /^(instance|service)-/ }),
  ];
  const mayAdd = may("file.list") && may("file.write");
  return {
    title: "Files",
    drop: mayAdd && add,
    content: [
      h(
        "section.top",
        null,
        h("h1", null, "Files"),
        may("file.list") && h("p", null, "Shared files that services can mount"),
        h(
          "div.do",
          null,
          mayAdd &&
            h(
              "label.button.primary",
              null,
              "Add files",
              h("input.unseen", {
                type: "file",
                multiple: true,
                onchange: (/** @type {any} */ event) => add([...event.target.files]),
              }),
            ),
        ),
      ),
      ...[...sending].map(([name, part]) =>
        h(
          "div.sent",
          { key: name },
          h("b", null, name),
          " ",
          h("progress", { value: part, "aria-label": `Upload of ${name}` }),
        ),
      ),
      files.value
        ? table({
            id: "files",
            items: files.value,
            empty: mayAdd ? "No files. Drop some on this page." : "No files.",
            head: ["Name", ["Size", "num"], ["Stored", "wide"], ["Used by", "wide"], ["", "num"]],
            row: (/** @type {SharedFile} */ file) =>
              h(
                "tr",
                { key: file.name },
                h("th", { scope: "row" }, file.name, file.directory && h("small", null, "folder")),
                h("td.num", null, size(file.size)),
                h("td.wide.soft", { title: exact(file.modified) }, ago(file.modified)),
                h("td.wide.soft", null, file.used_by.join(", ")),
                h(
                  "td.num",
                  null,
                  h(
                    "span.buttons",
                    null,
                    may("file.download") &&
                      button("Download", () => download(file), { label: `Download ${file.name}` }),
                    mayAffect("file.delete") && remove("files", file.name),
                  ),
                ),
              ),
          })
        : may("file.list") && waiting(files),
      may("secret.list") &&
        h(
          "section.top",
          null,
          h("h2", null, "Secrets"),
          h("div.do", null, may("secret.write") && h("button", { onclick: () => setSecret() }, "New secret")),
        ),
      secrets.value
        ? table({
            id: "secrets",
            items: secrets.value,
            empty: "No secrets.",
            head: ["Name", ["Version", "num"], ["Stored", "wide"], ["Used by", "wide"], ["", "num"]],
            row: (/** @type {Secret} */ secret) =>
              h(
                "tr",
                { key: secret.name },
                h("th", { scope: "row" }, secret.name, h("small", null, secret.description)),
                h("td.num", null, String(secret.version)),
                h("td.wide.soft", { title: exact(secret.updated) }, ago(secret.updated)),
                h("td.wide.soft", null, secret.used_by.join(", ")),
                h(
                  "td.num",
                  null,
                  h(
                    "span.buttons",
                    null,
                    mayAffect("secret.write") &&
                      h(
                        "button",
                        { "aria-label": `New value for ${secret.name}`, onclick: () => setSecret(secret) },
                        "New value",
                      ),
                    mayAffect("secret.delete") && remove("secrets", secret.name),
                  ),
                ),
              ),
          })
        : may("secret.list") && waiting(secrets),
      may("service.read") && h("h2", null, "Volumes"),
      volumes.value
        ? table({
            id: "volumes",
            items: volumes.value,
            empty: "No volumes.",
            head: ["Volume", "Instance", ["Node", "wide"], ["Size", "num"], ["", "num"]],
            row: (/** @type {Volume} */ volume) =>
              h(
                "tr",
                { key: `${volume.instance} ${volume.volume} ${volume.node} ${volume.since}` },
                h(
                  "th",
                  { scope: "row" },
                  mark(
                    volume.state === "used" ? "good" : kindOf(volume.state === "idle" ? "stopped" : "warn"),
                    volume.state,
                  ),
                  volume.volume,
                ),
                h("td", null, volume.instance, h("small", null, volume.state)),
                h("td.wide", null, volume.node),
                h("td.num", null, size(volume.size)),
                h(
                  "td.num",
                  null,
                  snapshotButton(volume),
                  moveButton(volume),
                  mayAffect("volume.delete") && volume.state !== "used" && volumeAction(volume),
                ),
              ),
          })
        : may("service.read") && waiting(volumes),
      transfers(),
      snapshots(),
      backupTargets(),
      states(),
    ],
  };
}
