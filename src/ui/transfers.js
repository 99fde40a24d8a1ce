// Restores, moves and downloads of volumes, and their progress.

import { ask, call, named, query, save } from "./api.js";
import { act, button, confirmed, dialog } from "./dialogs.js";
import { h } from "./dom.js";
import { choice, field, form, line } from "./forms.js";
import { lookIf } from "./live.js";
import { mark, mayAffect, told } from "./parts.js";
import { ago, now, size } from "./words.js";

/**
 * @typedef {import("./types").Snapshot} Snapshot
 * @typedef {import("./types").Transfer} Transfer
 * @typedef {import("./types").Volume} Volume
 */

/** How often transfers are requested while one is open, and otherwise, in milliseconds. */
const [BUSY_EVERY, IDLE_EVERY] = [1_000, 5_000];

/** How long a transfer that is done or cancelled is shown, counted from its start, in milliseconds. */
const SHOWN_FOR = 3_600_000;

/** @param {Transfer} transfer */
const isOpen = ({ state }) => !["done", "failed", "cancelled"].includes(state);

/** The options for a node, after the default. @param {string} otherwise @param {string} [but] */
function nodeOptions(otherwise, but) {
  /** @type {{ name: string }[]} */
  const nodes = lookIf("cluster.read", "v1/nodes", { when: /^node-/, isExtra: true }).value ?? [];
  const names = nodes.map(({ name }) => name).filter((name) => name !== but);
  return /** @type {[string, string][]} */ ([["", otherwise], ...names.map((name) => [name, name])]);
}

/**
 * Asks for the instance and the node, shows the dry run, and starts the restore.
 *
 * @param {{ id: string | null, instance: string, volume?: string }} snapshot without an ID, the instance's newest
 */
export function restore({ id, instance, volume }) {
  const wish = { instance, volume: "", node: "" };
  /** @param {() => void} close */
  async function send(close) {
    const path = `v1/instances/${named(wish.instance.trim())}/restore`;
    const body = { snapshot: id, volume: wish.volume || null, node: wish.node || null };
    /** @type {Transfer | undefined} */
    const plan = await act(() => call("POST", path, { ...body, dry_run: true }));
    if (!plan) return;
    const filled = plan.volumes.map((one) => ({
      fate: "replaced",
      message: `\`${one.volume}\`, by its snapshot of ${ago(one.taken_at)} (${size(one.size)}). The replaced data is kept for a day.`,
    }));
    const emptied = plan.emptied.map((name) => ({ fate: "lost", message: `\`${name}\` starts empty` }));
    const warnings = plan.warning ? [{ fate: "warning", message: plan.warning }] : [];
    const question = `Restore \`${plan.instance}\` on \`${plan.to}\`? It loses what was written after the snapshot.`;
    if (!(await confirmed("Restore", question, [...warnings, ...emptied, ...filled]))) return;
    if (await act(() => call("POST", path, { ...body, node: plan.to }), `Restoring \`${plan.instance}\``)) close();
  }
  dialog(id ? `Restore snapshot ${id}` : "Restore the newest snapshot", (close) => [
    form(
      { name: "Continue", send: () => send(close), close },
      field(
        "Instance",
        line(wish, "instance", { required: true }),
        "Name another instance to restore into that one instead.",
      ),
      volume &&
        field(
          "Volumes",
          choice(wish, "volume", [
            ["", "All in this snapshot"],
            [volume, `Only ${volume}`],
          ]),
        ),
      field("Node", choice(wish, "node", nodeOptions("Its own, or any other if that is lost"))),
    ),
  ]);
}

/** @param {Snapshot} snapshot */
export const restoreButton = (snapshot) =>
  mayAffect("volume.write") &&
  h(
    "button",
    {
      type: "button",
      "aria-label": `Restore snapshot ${snapshot.id} of ${snapshot.volume}`,
      onclick: () => restore(snapshot),
    },
    "Restore",
  );

/** Saves a snapshot as a tar archive. @param {Snapshot} snapshot */
export function downloadButton({ id, instance, volume }) {
  async function download() {
    const response = await ask("GET", `v1/snapshots/${id}/content?${query({ volume })}`);
    save(await response.blob(), `${instance}-${volume}-${id}.tar`);
  }
  return (
    mayAffect("volume.download") && button("Download", download, { label: `Download snapshot ${id} of ${volume}` })
  );
}

/** @param {Volume} volume */
function move({ instance, node: from }) {
  const wish = { node: "" };
  /** @param {() => void} close */
  async function send(close) {
    const start = () => call("POST", `v1/instances/${named(instance)}/move`, { from, node: wish.node || null });
    if (await act(start, `Moving \`${instance}\``)) close();
  }
  dialog(`Move ${instance}`, (close) => [
    form(
      { name: "Move", send: () => send(close), close },
      field(
        "Node",
        choice(wish, "node", nodeOptions("Any that can run it", from)),
        "All its volumes are copied while it runs. It then stops until the rest is copied.",
      ),
    ),
  ]);
}

/** @param {Volume} volume */
export const moveButton = (volume) =>
  mayAffect("volume.write") &&
  (volume.state === "used" || volume.state === "idle") &&
  h(
    "button",
    { type: "button", "aria-label": `Move ${volume.instance}/${volume.volume}`, onclick: () => move(volume) },
    "Move",
  );

/** @param {Transfer} transfer */
function transferLine(transfer) {
  const { id, instance, kind, state, to, error, started_at } = transfer;
  const hasFailed = state === "failed";
  return h(
    "p",
    { key: id },
    mark(hasFailed ? "bad" : isOpen(transfer) ? "busy" : state === "done" ? "good" : "off", state),
    ...told(
      `The ${kind} of \`${instance}\` to \`${to}\`, started ${ago(started_at)}: ${state}${error ? `: ${error}` : ""} `,
    ),
    (hasFailed || isOpen(transfer)) &&
      mayAffect("volume.write") &&
      button(hasFailed ? "Dismiss" : "Cancel", () => call("DELETE", `v1/instances/${named(instance)}/transfer`), {
        label: `Cancel the ${kind} of ${instance}`,
        ask: `\`${instance}\` continues with the volumes that it had, or with empty ones if it had none.`,
      }),
  );
}

/** The open, failed and recent transfers of one service or of all. @param {string} [service] */
export function transfers(service) {
  /** @type {Transfer[]} */
  const all =
    lookIf("service.read", "v1/volume-transfers", {
      every: (all) => (all?.some(isOpen) ? BUSY_EVERY : IDLE_EVERY),
      isExtra: true,
    }).value ?? [];
  const isShown = (/** @type {Transfer} */ one) =>
    isOpen(one) || one.state === "failed" || now() - Date.parse(one.started_at) < SHOWN_FOR;
  return all.filter((one) => (!service || one.service === service) && isShown(one)).map(transferLine);
}
