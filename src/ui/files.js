// Shared files, and the states of Terraform.

import { ask, call, named, save, upload } from "./api.js";
import { h } from "./dom.js";
import { lookIf, redraw, showChange } from "./live.js";
import { button, complain, confirmed, dialog, say } from "./dialogs.js";
import { field, form, line } from "./forms.js";
import { isInScope, may, mayAffect, nameInScope, scope, scopeHelp, table, waiting } from "./parts.js";
import { states } from "./states.js";
import { ago, exact, size } from "./words.js";

/** @typedef {import("./types").SharedFile} SharedFile */

/** How far uploads are, by the names of their files. @type {Map<string, number>} */
const sending = new Map();

/** Whether nobody minds that something takes the place of what has its name. @param {string} kind @param {string} name */
export async function isAgreed(kind, name) {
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

/** @param {string} kind @param {string} name */
export function remove(kind, name) {
  return button("Delete", () => call("DELETE", `v1/${kind}/${named(name)}?force=true`), {
    label: `Delete ${name}`,
    kind: "danger",
    done: `\`${name}\` was deleted`,
    ask: `Delete \`${name}\`? This cannot be undone.`,
    impact: { operation: kind === "files" ? "delete-file" : "delete-secret", name },
  });
}

export function page() {
  const files = lookIf("file.list", "v1/files", { when: /^(file|revision)-/ });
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
      states(),
    ],
  };
}
