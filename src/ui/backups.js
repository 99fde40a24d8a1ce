// Volumes, their snapshots and the backup targets.

import { call, named, query } from "./api.js";
import { button } from "./dialogs.js";
import { h } from "./dom.js";
import { backups } from "./glance.js";
import { lookIf } from "./live.js";
import { kindOf, mark, may, mayAffect, table, waiting } from "./parts.js";
import { snapshotButton, snapshots } from "./snapshots.js";
import { backupTargets } from "./targets.js";
import { moveButton, restoreButton, transfers } from "./transfers.js";
import { ago, exact, size } from "./words.js";

/** @typedef {import("./types").Volume} Volume */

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

/** @param {Volume} volume */
const volumeRow = (volume) =>
  h(
    "tr",
    { key: `${volume.instance} ${volume.volume} ${volume.node} ${volume.since}` },
    h(
      "th",
      { scope: "row" },
      mark(volume.state === "used" ? "good" : kindOf(volume.state === "idle" ? "stopped" : "warn"), volume.state),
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
  );

/** The newest backup of each volume of some services; nothing if they have no volumes. @param {string[]} services */
export function newestBackups(services) {
  const items = (backups() ?? []).filter(({ volume }) => services.includes(volume.service));
  const row = (/** @type {(typeof items)[number]} */ { volume, snapshot, state: [kind, word] }) =>
    h(
      "tr",
      { key: `${volume.instance} ${volume.volume} ${volume.node}` },
      h("th", { scope: "row" }, mark(kind, word), volume.volume, h("small", null, volume.instance)),
      h(
        "td.line",
        { title: exact(snapshot?.taken_at) },
        snapshot ? ago(snapshot.taken_at) : "never",
        h("small", null, snapshot && kind === "good" ? size(snapshot.size) : word),
      ),
      h("td.num", null, h("span.buttons", null, snapshotButton(volume), snapshot && restoreButton(snapshot))),
    );
  return (
    items.length > 0 &&
    h(
      "section",
      { key: "backups" },
      h("h2", null, "Backups"),
      table({ id: "backups", items, empty: "", head: ["Volume", "Newest", ["", "num"]], row }),
      services.map((service) => transfers(service)),
    )
  );
}

export function page() {
  const volumes = lookIf("service.read", "v1/volumes?deleted=true", { when: /^(instance|service)-/ });
  return {
    title: "Backups",
    drop: /** @type {false} */ (false),
    content: [
      h("section.top", null, h("h1", null, "Backups"), h("p", null, "Volumes, their snapshots, and buckets")),
      may("service.read") && h("h2", null, "Volumes"),
      volumes.value
        ? table({
            id: "volumes",
            items: volumes.value,
            empty: "No volumes.",
            head: ["Volume", "Instance", ["Node", "wide"], ["Size", "num"], ["", "num"]],
            row: volumeRow,
          })
        : may("service.read") && waiting(volumes),
      transfers(),
      snapshots(),
      backupTargets(),
    ],
  };
}
