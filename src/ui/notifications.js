// The targets of notifications. For administrators.

import { call, named } from "./api.js";
import { act, button, dialog, reveal } from "./dialogs.js";
import { h } from "./dom.js";
import { check, choice, field, form, line, lines } from "./forms.js";
import { look, refresh } from "./live.js";
import { mark, may, table, waiting } from "./parts.js";
import { ago, count, exact } from "./words.js";

/** @typedef {import("./types").NotificationTarget} Target */

const PATH = "v1/notification-targets";

/** How often the state of the targets is requested, in milliseconds. */
const EVERY = 5_000;

/** @type {[string, string][]} */
const FORMATS = [
  ["webhook", "Signed webhook"],
  ["slack", "Slack or Mattermost"],
  ["discord", "Discord"],
  ["ntfy", "ntfy"],
  ["smtp", "Mail"],
  ["heartbeat", "Heartbeat"],
];

const KINDS = ["node", "service", "rollback", "run", "approval", "data", "certificate", "cluster", "job"];

/** @param {string} text */
const split = (text) =>
  text
    .split(",")
    .map((word) => word.trim())
    .filter(Boolean);

function add() {
  const input = {
    name: "",
    url: "",
    format: "webhook",
    names: "",
    from: "",
    to: "",
    seconds: "60",
    root: "",
    replace: false,
  };
  const kinds = Object.fromEntries(KINDS.map((kind) => [kind, kind !== "job"]));
  const send = async (/** @type {() => void} */ close) => {
    const { name, url, format, replace } = input;
    const selected = KINDS.filter((kind) => kinds[kind]);
    const filters = { kinds: selected, names: split(input.names) };
    const added = await act(() => {
      // An empty list would select the default kinds.
      if (format !== "heartbeat" && selected.length === 0) throw new Error("Select at least one kind");
      return call("POST", PATH, {
        ...{ name, url, format, replace, root: input.root.trim() || null },
        ...(format === "heartbeat" ? { every_seconds: Number(input.seconds) } : filters),
        ...(format === "smtp" && { from: input.from, to: split(input.to) }),
      });
    });
    if (!added) return;
    close();
    refresh();
    if (added.signing_secret)
      reveal(`Signing secret of ${name}`, "Copy it now: it will not be shown again.", added.signing_secret);
  };
  dialog("New target", (close) => [
    form(
      { name: "Add", send: () => send(close), close },
      field("Name", line(input, "name", { required: true, autofocus: true })),
      field("Format", choice(input, "format", FORMATS)),
      field(
        "URL",
        line(input, "url", { required: true, autocomplete: "off" }),
        input.format === "smtp"
          ? "Such as `smtp://USER:PASSWORD@HOST`."
          : "It is stored encrypted, and never shown again.",
      ),
      input.format === "smtp" && [
        field("From", line(input, "from", { required: true })),
        field("To", line(input, "to", { required: true }), "Separate several addresses with commas."),
      ],
      input.format === "heartbeat"
        ? field("Seconds between requests", line(input, "seconds", { type: "number", min: 1, max: 86_400 }))
        : [
            h(
              "div.columns",
              { role: "group", "aria-label": "Kinds" },
              ...KINDS.map((kind) => ({ ...check(kinds, kind, kind), key: kind })),
            ),
            field("Only about", line(input, "names", { placeholder: "All names" }), "Such as `shop, shop-*`."),
          ],
      field(
        "Root certificate",
        lines(input, "root", { rows: 2 }),
        "Only for a receiver with a private CA, in PEM format.",
      ),
      check(input, "replace", "Replace a target with this name"),
    ),
  ]);
}

/** @param {Target} target */
const row = ({ name, format, origin, kinds, names, every_seconds: every, queued, delivered_at: delivered, error }) =>
  h(
    "tr",
    { key: name },
    h("th", { scope: "row" }, mark(error ? "bad" : "good", error ? "failing" : "no errors"), name),
    h("td", null, format, h("small", null, origin)),
    h(
      "td.wide.soft.prose",
      null,
      every ? `every ${every} s` : kinds.join(", ") || "all but job",
      names.length > 0 && h("small", null, names.join(", ")),
    ),
    h(
      "td",
      { title: error ?? exact(delivered) },
      queued > 0 ? `${count(queued, "notice")} waiting` : ago(delivered),
      error && h("small", null, error),
    ),
    h(
      "td.num",
      null,
      button("Test", () => call("POST", `${PATH}/${named(name)}/test`, {}), {
        label: `Test the target ${name}`,
        done: `\`${name}\` accepted a test message`,
      }),
      button("Delete", () => call("DELETE", `${PATH}/${named(name)}`).then(refresh), {
        label: `Delete the target ${name}`,
        kind: "danger",
        ask: `Delete the target \`${name}\` and its waiting messages?`,
      }),
    ),
  );

export function notifications() {
  if (!may("notify.manage")) return null;
  const live = look(PATH, { every: EVERY });
  return [
    h(
      "section.top",
      { key: "notifications" },
      h("h2", null, "Notifications"),
      h("div.do", null, h("button.primary", { onclick: add }, "New target")),
    ),
    live.value
      ? table({
          id: "targets",
          items: live.value,
          empty: "No targets: problems notify no one.",
          head: ["Target", "Format", ["Sends", "wide"], "Delivered", ["", "num"]],
          row,
        })
      : waiting(live),
  ];
}
