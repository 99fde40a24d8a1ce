// The settings of the cluster and its nodes, and the targets of notifications.

import { call, named, query } from "./api.js";
import { act, button, dialog } from "./dialogs.js";
import { h } from "./dom.js";
import { choice, field, form, line } from "./forms.js";
import { look, lookIf, refresh } from "./live.js";
import { notifications } from "./notifications.js";
import { may, table, told, waiting } from "./parts.js";
import { exact } from "./words.js";

/**
 * @typedef {import("./types").Setting} Setting
 * @typedef {import("./types").SettingValue} SettingValue
 */

/** @param {Setting} setting @param {string[]} nodes the names of the members */
function change(setting, nodes) {
  const input = { value: setting.cluster?.value ?? "", node: "" };
  const store = () =>
    call("POST", `v1/settings/${named(setting.name)}`, { value: input.value, node: input.node || null });
  /** @type {[string, string][]} */
  const scopes = nodes.map((name) => [name, `Node ${name}`]);
  const type = setting.is_secret ? "password" : "text";
  dialog(setting.name, (close) => [
    form(
      { name: "Store", send: async () => (await act(() => store().then(refresh))) && close(), close },
      field("Value", line(input, "value", { required: true, autofocus: true, type }), `Expected: ${setting.expected}.`),
      setting.is_per_node && field("Applies to", choice(input, "node", [["", "The cluster"], ...scopes])),
    ),
  ]);
}

/** A value that is set, with the button that removes it. @param {Setting} setting @param {SettingValue} set @param {string} [node] */
const value = ({ name }, set, node) =>
  h(
    "div",
    { key: node ?? "", title: [exact(set.changed_at), set.changed_by].filter(Boolean).join(", by ") },
    h("code", null, set.value ?? "(secret)"),
    node ? ` on ${node} ` : " ",
    may("settings.manage") &&
      button("Unset", () => call("DELETE", `v1/settings/${named(name)}?${query({ node })}`).then(refresh), {
        label: `Unset ${name}${node ? ` on ${node}` : ""}`,
      }),
  );

/** @param {Setting} setting */
const fallback = (setting) =>
  h("div.soft", null, setting.start_option ? `each node's ${setting.start_option}` : (setting.default ?? "not set"));

function settings() {
  if (!may("cluster.read", "settings.manage")) return null;
  const live = look("v1/settings");
  /** @type {import("./types").ClusterNode[]} */
  const members = lookIf("cluster.read", "v1/nodes", { isExtra: true }).value ?? [];
  const nodes = members.map((node) => node.name);
  const row = (/** @type {Setting} */ setting) =>
    h(
      "tr",
      { key: setting.name },
      h("th", { scope: "row" }, setting.name),
      h(
        "td",
        null,
        setting.cluster ? value(setting, setting.cluster) : fallback(setting),
        ...Object.entries(setting.nodes).map(([node, set]) => value(setting, set, node)),
      ),
      h("td.wide.soft.prose", null, ...told(setting.purpose)),
      may("settings.manage") &&
        h(
          "td.num",
          null,
          h("button", { onclick: () => change(setting, nodes), "aria-label": `Change ${setting.name}` }, "Change"),
        ),
    );
  /** @type {(string | [string, string])[]} */
  const head = ["Setting", "Value", ["Purpose", "wide"]];
  if (may("settings.manage")) head.push(["", "num"]);
  return live.value ? table({ id: "settings", items: live.value, empty: "", head, row }) : waiting(live);
}

export const page = () => ({
  title: "Settings",
  content: [
    h("section.top", null, h("h1", null, "Settings"), h("p", null, "Changes apply without a restart")),
    settings(),
    notifications(),
  ],
});
