// The snapshots of volumes: their age and size, and what can be done with them.

import { call, named } from "./api.js";
import { button, say } from "./dialogs.js";
import { h } from "./dom.js";
import { lookIf } from "./live.js";
import { mark, may, mayAffect, table, told } from "./parts.js";
import { downloadButton, restoreButton } from "./transfers.js";
import { ago, count, exact, size } from "./words.js";

/**
 * @typedef {import("./types").Snapshot} Snapshot
 * @typedef {import("./types").SnapshotAttempt} SnapshotAttempt
 * @typedef {import("./types").Volume} Volume
 */

/** How often snapshots are requested while one is being taken, and otherwise, in milliseconds. */
const [BUSY_EVERY, IDLE_EVERY] = [1_000, 5_000];

/** @param {SnapshotAttempt} attempt */
const isOpen = ({ state }) => state !== "complete" && state !== "failed";

/** Takes a snapshot of all volumes of a volume's instance. @param {Volume} volume */
export function snapshotButton({ service, instance, node, node_status, state }) {
  const which = { index: Number(instance.slice(instance.lastIndexOf("-") + 1)), node };
  return (
    may("volume.snapshot") &&
    node_status !== "down" &&
    (state === "used" || state === "idle") &&
    button("Snapshot", () => call("POST", `v1/volumes/${named(service)}/snapshots`, which), {
      label: `Take a snapshot of ${instance}`,
      done: `Taking a snapshot of \`${instance}\``,
    })
  );
}

/** @param {Snapshot} snapshot */
async function check({ id, volume }) {
  /** @type {{ copy: string | null, error: string | null }[]} */
  const copies = await call("POST", `v1/snapshots/${id}/check`, { volume });
  const failed = copies.find(({ error }) => error);
  if (failed) say(`Snapshot \`${id}\` on \`${failed.copy ?? "no node"}\`: ${failed.error}`, "bad");
  else say(`Every copy of snapshot \`${id}\` is intact`);
}

/** @param {Snapshot} snapshot @returns {[import("./parts.js").Kind, string]} */
function condition({ readable, local }) {
  if (!readable) return ["bad", "no copy can be reached"];
  return local ? ["warn", "no backup: only on the volume's own node"] : ["good", "complete"];
}

/** @param {Snapshot} snapshot */
function row(snapshot) {
  const { id, instance, volume } = snapshot;
  const [kind, word] = condition(snapshot);
  return h(
    "tr",
    { key: `${id} ${volume}` },
    h("th", { scope: "row" }, mark(kind, word), `${instance}/${volume}`, h("small", null, id)),
    h("td", { title: exact(snapshot.taken_at) }, ago(snapshot.taken_at), h("small", null, snapshot.cause)),
    h(
      "td.wide",
      null,
      [...snapshot.holders, ...snapshot.targets].join(", "),
      kind !== "good" && h("small", null, word),
    ),
    h(
      "td.wide.num",
      { title: count(snapshot.files, "file") },
      size(snapshot.size),
      h("small", null, `${size(snapshot.added)} added`),
    ),
    h(
      "td.num",
      null,
      snapshot.readable && [restoreButton(snapshot), downloadButton(snapshot)],
      may("volume.snapshot") && button("Check", () => check(snapshot), { label: `Check snapshot ${id} of ${volume}` }),
      mayAffect("volume.delete") &&
        button("Delete", () => call("DELETE", `v1/snapshots/${id}?volume=${named(volume)}`), {
          label: `Delete snapshot ${id} of ${volume}`,
          ask: `Delete snapshot \`${id}\` of \`${instance}/${volume}\`? This cannot be undone.`,
          done: `Snapshot \`${id}\` was deleted`,
        }),
    ),
  );
}

/** @param {SnapshotAttempt} attempt */
const attemptLine = ({ id, instance, state, bytes, error, started_at }) =>
  h(
    "p",
    { key: id },
    mark(error ? "bad" : "busy", state),
    ...told(
      error
        ? `The snapshot of \`${instance}\` failed ${ago(started_at)}: ${error}`
        : `Snapshot of \`${instance}\`: ${state}, ${size(bytes)} so far`,
    ),
  );

/** The snapshots of one service or of all, newest first. Nothing if there are none. @param {string} [service] */
export function snapshots(service) {
  const query = service ? `?service=${named(service)}` : "";
  /** @type {SnapshotAttempt[]} */
  const attempts =
    lookIf("service.read", `v1/snapshot-attempts${query}`, {
      every: (all) => (all?.some(isOpen) ? BUSY_EVERY : IDLE_EVERY),
      isExtra: true,
    }).value ?? [];
  /** @type {Snapshot[]} */
  const all =
    lookIf("service.read", `v1/snapshots${query}`, {
      every: attempts.some(isOpen) ? BUSY_EVERY : IDLE_EVERY,
      isExtra: true,
    }).value ?? [];
  const latest = new Map(attempts.map((attempt) => [`${attempt.instance} ${attempt.node}`, attempt]));
  const unfinished = [...latest.values()].filter(({ state }) => state !== "complete");
  return (
    all.length + unfinished.length > 0 &&
    h(
      "section",
      null,
      h("h2", null, "Snapshots"),
      unfinished.map(attemptLine),
      table({
        id: "snapshots",
        items: [...all].reverse(),
        empty: "No complete snapshots.",
        head: ["Snapshot", "Age", ["Copies", "wide"], ["Size", "wide num"], ["", "num"]],
        row,
      }),
    )
  );
}
