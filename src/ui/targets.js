// Backup targets, and backups of the whole cluster. For administrators.

import { ask, call, named } from "./api.js";
import { act, button, dialog, say } from "./dialogs.js";
import { h } from "./dom.js";
import { check, field, form, line } from "./forms.js";
import { look, redraw, refresh } from "./live.js";
import { mark, may, table, waiting } from "./parts.js";
import { ago, count, exact } from "./words.js";

/**
 * @typedef {{ started_at: string, state: string, error: string | null }} Run
 * @typedef {object} Target
 * @property {string} name
 * @property {string} url
 * @property {string | null} endpoint
 * @property {string | null} schedule
 * @property {string | null} timezone
 * @property {number} keep
 * @property {unknown[]} backups
 * @property {Run | null} last_run
 */

const PATH = "v1/backup-targets";

/** How often the targets are requested during a backup, and otherwise, in milliseconds. */
const [BUSY_EVERY, IDLE_EVERY] = [1_000, 5_000];

/** @param {Target} target */
const isBusy = ({ last_run: run }) => run !== null && run.state !== "complete" && run.state !== "failed";

function add() {
  const secrets = { access_key: "", secret_key: "", passphrase: "" };
  const input = { name: "", url: "", endpoint: "", region: "", replace: false, ...secrets };
  const repeated = { passphrase: "" };
  const hidden = { type: "password", required: true, autocomplete: "new-password" };
  let isSending = false;
  const send = async (/** @type {() => void} */ close) => {
    isSending = true;
    redraw();
    const added = await act(() => {
      if (input.passphrase !== repeated.passphrase) throw new Error("The passphrases do not match");
      return call("POST", PATH, input);
    });
    isSending = false;
    if (added) close();
    refresh();
  };
  dialog("New backup target", (close) => [
    form(
      { name: "Add", send: () => send(close), close, isBusy: isSending },
      field("Name", line(input, "name", { required: true, autofocus: true })),
      field("Bucket", line(input, "url", { required: true, placeholder: "s3://BUCKET/PREFIX" })),
      field("Endpoint", line(input, "endpoint", { placeholder: "Amazon S3" })),
      field("Region", line(input, "region", { placeholder: "us-east-1" })),
      field("Access key", line(input, "access_key", { required: true, autocomplete: "off" })),
      field("Secret key", line(input, "secret_key", hidden)),
      field("Passphrase", line(input, "passphrase", hidden), "Keep it outside the cluster: a rebuild needs it."),
      field("Repeat the passphrase", line(repeated, "passphrase", hidden)),
      check(input, "replace", "Change the keys or the address of an existing target"),
    ),
  ]);
}

/** @param {Target} target */
function schedule({ name, schedule, timezone, keep }) {
  const input = { schedule: schedule ?? "", timezone: timezone ?? "UTC", keep };
  const send = async (/** @type {() => void} */ close) => {
    const change = { ...input, keep: Number(input.keep) };
    if (await act(() => call("POST", `${PATH}/${named(name)}/schedule`, change))) close();
    refresh();
  };
  dialog(`Backups to ${name}`, (close) => [
    form(
      { name: "Save", send: () => send(close), close },
      field("Schedule", line(input, "schedule", { autofocus: true }), "Such as `0 3 * * *`. Empty means no schedule."),
      field("Time zone", line(input, "timezone", { required: true })),
      field("Backups to keep", line(input, "keep", { type: "number", min: 1, required: true })),
    ),
  ]);
}

/** @param {string} name */
async function verify(name) {
  say(`Reading everything in \`${name}\``);
  const events = (await (await ask("POST", `${PATH}/${named(name)}/check`)).text()).trim().split("\n");
  /** @type {{ error?: { message: string }, snapshots?: { id: string, damage: string | null }[] }} */
  const { error, snapshots } = JSON.parse(events.at(-1) || "{}");
  if (!snapshots) throw new Error(error?.message ?? "The check was interrupted");
  const damaged = snapshots.filter(({ damage }) => damage);
  if (damaged.length === 0) say(`Everything in \`${name}\` is intact`);
  else say(`${count(damaged.length, "snapshot")} damaged; \`${damaged[0].id}\`: ${damaged[0].damage}`, "bad");
}

/** @param {Target} target */
function row(target) {
  const { name, url, endpoint, backups, last_run: run } = target;
  const path = `${PATH}/${named(name)}`;
  const kind = isBusy(target) ? "busy" : run?.error ? "bad" : run ? "good" : "off";
  return h(
    "tr",
    { key: name },
    h("th", { scope: "row" }, mark(kind, run?.state ?? "no backup"), name),
    h("td.wide", null, url, h("small", null, endpoint ?? "Amazon S3")),
    h("td.wide", null, target.schedule ?? "none", h("small", null, count(backups.length, "backup"))),
    run
      ? h("td", { title: exact(run.started_at) }, ago(run.started_at), h("small", null, run.error ?? run.state))
      : h("td", null, "never"),
    h(
      "td.num",
      null,
      button("Back up", () => call("POST", `${path}/backups`, {}).then(refresh), {
        label: `Back up the cluster to ${name}`,
      }),
      button("Schedule", async () => schedule(target), { label: `Schedule backups to ${name}` }),
      button("Check", () => verify(name), { label: `Check the backup target ${name}` }),
      button("Delete", () => call("DELETE", path).then(refresh), {
        label: `Delete the backup target ${name}`,
        kind: "danger",
        ask: `Remove the target \`${name}\` from the cluster? The bucket keeps its content.`,
      }),
    ),
  );
}

export function backupTargets() {
  if (!may("backup.manage")) return null;
  const live = look(PATH, { every: (all) => (all?.some(isBusy) ? BUSY_EVERY : IDLE_EVERY) });
  return [
    h(
      "section.top",
      { key: "backup-targets" },
      h("h2", null, "Backup targets"),
      h("div.do", null, h("button", { onclick: add }, "New backup target")),
    ),
    live.value
      ? table({
          id: "backup-targets",
          items: live.value,
          empty: "No backup targets: nothing survives the loss of all hosts.",
          head: ["Target", ["Bucket", "wide"], ["Schedule", "wide"], "Last backup", ["", "num"]],
          row,
        })
      : waiting(live),
  ];
}
