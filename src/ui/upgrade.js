// Upgrades of narun itself: the dialog that starts one, and its progress.

import { call, upload } from "./api.js";
import { act, button, dialog } from "./dialogs.js";
import { h } from "./dom.js";
import { field, form, lines } from "./forms.js";
import { look, refresh } from "./live.js";
import { mark, may, table, told } from "./parts.js";

/**
 * @typedef {{ name: string, version: string | null, state: string, reason: string | null }} UpgradeNode
 * @typedef {{ state: string, version: string | null, waits_for: string | null, nodes: UpgradeNode[] }} Upgrade
 */

/** @type {Record<string, import("./parts.js").Kind>} */
const KINDS = { done: "good", failed: "bad", down: "off", unsupported: "warn" };

/** @type {Record<string, string>} */
const SUMMARIES = {
  running: "The nodes switch one at a time.",
  stopped: "The upgrade has stopped. Start it again to retry.",
  waiting: "The remaining nodes follow when they can.",
};

const SIGNATURE = ".minisig";

/** The polling interval in milliseconds. No event reports a node's steps. @param {Upgrade} [upgrade] */
const every = (upgrade) => (upgrade?.state === "running" ? 1_000 : 15_000);

/** The progress of an upgrade that is not complete. */
export function progress() {
  /** @type {Upgrade | undefined} */
  const upgrade = look("v1/upgrade", { when: /^node-/, every, isExtra: true }).value;
  if (!upgrade || !(upgrade.state in SUMMARIES)) return null;
  const ask = "Cancel the upgrade? Nodes that have switched keep the new version.";
  return h(
    "section",
    null,
    h("h2", null, `Upgrade to ${upgrade.version}`),
    h("p", null, upgrade.waits_for ? `Waiting for ${upgrade.waits_for}.` : SUMMARIES[upgrade.state]),
    table({
      id: "upgrade",
      items: upgrade.nodes,
      empty: "No nodes.",
      head: ["Node", "Upgrade", ["Version", "wide"]],
      row: (node) =>
        h(
          "tr",
          { key: node.name },
          h("th", { scope: "row" }, mark(KINDS[node.state] ?? "busy", node.state), node.name),
          h("td", null, node.state, node.reason && h("small", null, told(node.reason))),
          h("td.wide.soft", null, node.version ?? ""),
        ),
    }),
    may("cluster.upgrade") && button("Cancel upgrade", () => call("DELETE", "v1/upgrade").then(refresh), { ask }),
  );
}

/** Opens the dialog that starts an upgrade. */
export function start() {
  const wish = { digests: "" };
  /** @type {File[]} */
  let files = [];
  let status = "";
  dialog("Upgrade narun", (close, draw) => {
    const send = async () => {
      const binaries = [];
      const digests = wish.digests.split("\n").map((line) => line.trim().split(/\s+\*?/));
      for (const file of files.filter(({ name }) => !name.endsWith(SIGNATURE))) {
        const { hash } = await upload(file, (part) => {
          status = `Uploading ${file.name}: ${Math.round(part * 100)} %`;
          draw();
        });
        const signature = await files.find(({ name }) => name === file.name + SIGNATURE)?.text();
        const digest = digests.find(([digest, name = file.name]) => digest && name === file.name)?.[0];
        binaries.push({ hash, signature, digest });
      }
      return call("POST", "v1/upgrade", { binaries });
    };
    const submit = async () => {
      const started = await act(send, "The upgrade has started");
      status = "";
      if (!started) return draw();
      close();
      refresh();
    };
    const choose = (/** @type {any} */ { target }) => (files = [...target.files]);
    return [
      form(
        { name: "Upgrade", send: submit, close, isBusy: status !== "", more: status },
        h("p", null, "Instances keep running, except singletons, which restart when their node switches."),
        field(
          "Binaries",
          h("input", { type: "file", multiple: true, required: true, onchange: choose }),
          "One for each platform, each with its `.minisig` file unless you give its digest.",
        ),
        field("Digests", lines(wish, "digests", { rows: 2 }), "A SHA-256 digest, or the lines of `SHA256SUMS`."),
      ),
    ];
  });
}
