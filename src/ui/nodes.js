// Nodes: who is a member, what their hosts offer, and what runs there.

import { call, named } from "./api.js";
import { h, own } from "./dom.js";
import { look } from "./live.js";
import { output } from "./output.js";
import { act, button, dialog, reveal } from "./dialogs.js";
import { field, form, lines } from "./forms.js";
import { USAGE_HEAD, departed, hostCharts, usageCells } from "./hosts.js";
import { condition, fact, kindOf, mark, may, table, waiting } from "./parts.js";
import { why } from "./service.js";
import { services } from "./services.js";
import * as upgrade from "./upgrade.js";
import { ago, count, exact, size } from "./words.js";

/** @typedef {import("./types").ClusterNode} ClusterNode */

const CHANGES = /^(node|instance)-/;

/** @param {ClusterNode} node */
const state = (node) => (node.drain ? node.drain.state : node.status);

export function page() {
  const live = look("v1/nodes", { when: CHANGES });
  /** @type {ClusterNode[]} */
  const all = live.value ?? [];
  const usageOf = usageCells();
  return {
    title: "Nodes",
    content: [
      h(
        "section.top",
        null,
        h("h1", null, "Nodes"),
        h("p", null, live.value ? count(all.length, "node") : ""),
        h(
          "div.do",
          null,
          may("cluster.upgrade") && h("button", { onclick: upgrade.start }, "Upgrade"),
          may("ticket.manage") && h("button.primary", { onclick: invite }, "Add a node"),
        ),
      ),
      upgrade.progress(),
      live.value
        ? table({
            id: "nodes",
            items: all,
            empty: "No nodes.",
            head: [
              "Node",
              "State",
              ["Instances", "num"],
              ...USAGE_HEAD,
              ["Host", "wide"],
              ["Labels", "wide"],
              ["Version", "wide"],
            ],
            row: (node) =>
              h(
                "tr",
                { key: node.name },
                h(
                  "th",
                  { scope: "row" },
                  mark(node.drain && node.status === "alive" ? "off" : kindOf(node.status), state(node)),
                  h("a", { href: `#/nodes/${named(node.name)}` }, node.name),
                ),
                h("td", { title: exact(node.since) }, state(node), h("small", null, ago(node.since))),
                h("td.num", null, String(node.instances)),
                usageOf(node.name),
                h(
                  "td.wide.soft",
                  null,
                  node.capacity ? `${count(node.capacity.cores, "core")}, ${size(node.capacity.memory_bytes)}` : "",
                ),
                h("td.wide.soft", null, labels(node)),
                h("td.wide.soft", null, node.version ?? ""),
              ),
          })
        : waiting(live),
      departed(),
    ],
  };
}

/** @param {ClusterNode} node */
const labels = (node) =>
  Object.entries(node.labels)
    .map(([key, value]) => `${key}=${value}`)
    .join(", ");

async function invite() {
  const made = await act(() => call("POST", "v1/tickets", { ttl_seconds: 3600, uses: 1 }));
  const help = "Run this on the new host within an hour. The ticket is valid for one node.";
  if (made) reveal("Add a node", help, `narun join ${made.ticket}`);
}

/** @param {ClusterNode} node */
function label(node) {
  const wish = { text: labels(node).replaceAll(", ", "\n") };
  const change = () => {
    const pairs = wish.text
      .split("\n")
      .filter((text) => text.trim())
      .map((text) => text.trim().split(/=(.*)/s));
    const set = Object.fromEntries(pairs.map(([key, value = ""]) => [key, value]));
    const remove = Object.keys(node.labels).filter((key) => !(key in set));
    return call("POST", `v1/nodes/${named(node.name)}/labels`, { set, remove });
  };
  dialog(`Labels of ${node.name}`, (close) => [
    form(
      { name: "Store", send: async () => (await act(change)) && close(), close },
      field("Labels", lines(wish, "text", { rows: 6, autofocus: true }), "One per line, such as `zone=a`."),
    ),
  ]);
}

/** @param {string} name */
export function detail(name) {
  const live = look(`v1/nodes/${named(name)}`, { when: CHANGES });
  /** @type {ClusterNode | undefined} */
  const node = live.value;
  if (!node) return { title: name, content: [h("section.top", null, h("h1", null, name)), waiting(live)] };
  /** @type {import("./types").Service[]} */
  const all = services().value ?? [];
  const here = all.flatMap((service) => service.instances).filter((one) => one.node === name);
  const post = (/** @type {string} */ verb) => () => call("POST", `v1/nodes/${named(name)}/${verb}`, {});
  const remove = async () => {
    await call("DELETE", `v1/nodes/${named(name)}`);
    location.hash = "#/nodes";
  };
  return {
    title: name,
    content: [
      h(
        "section.top",
        null,
        h("h1", null, mark(node.drain ? "off" : kindOf(node.status), state(node)), name),
        h("p", { title: exact(node.since) }, `${state(node)} · ${ago(node.since)}`),
        h(
          "div.do",
          null,
          may("node.control") &&
            (node.drain
              ? button("Uncordon", post("uncordon"), { done: `\`${name}\` accepts instances again` })
              : button("Drain", post("drain"), {
                  done: `\`${name}\` is being drained`,
                  ask: `Drain \`${name}\`? It receives no new work until you uncordon it.`,
                  impact: { operation: "drain", name },
                })),
          may("node.control") && h("button", { onclick: () => label(node) }, "Labels"),
          may("node.manage") &&
            node.status === "alive" && [
              button("Restart", post("restart"), {
                done: `\`${name}\` is restarting`,
                ask: `Restart the process of \`${name}\`? Its instances keep running, except singletons.`,
              }),
              node.drain &&
                button("Power off", post("poweroff"), {
                  kind: "danger",
                  done: `\`${name}\` powers off once its work has finished`,
                  ask: `Power off the host of \`${name}\`? narun cannot power it on again.`,
                }),
            ],
          may("node.manage") &&
            button("Remove", remove, {
              kind: "danger",
              ask: `Remove the node \`${name}\` from the cluster? It stops all its instances, and can only rejoin as a new node.`,
              impact: { operation: "remove", name },
            }),
        ),
      ),
      why(name, CHANGES),
      h(
        "dl.facts",
        null,
        fact("Host", node.capacity ? `${count(node.capacity.cores, "core")}, ${size(node.capacity.memory_bytes)}` : ""),
        fact("Kernel", node.capacity?.kernel ?? ""),
        fact("Platform", node.os ? `${node.os}/${node.arch}` : ""),
        fact("Version", node.version ?? ""),
        fact("Started", ago(node.started_at), exact(node.started_at)),
        fact("Addresses", node.addresses.join(", ")),
        fact("API", node.http ?? "this host only"),
        fact("Labels", labels(node)),
      ),
      hostCharts(name),
      may("service.read") &&
        table({
          id: "instances",
          items: here,
          empty: "No instances.",
          head: ["Instance", "State", ["Started", "wide"], ["Restarts", "num"]],
          row: (one) =>
            h(
              "tr",
              { key: one.instance },
              h(
                "th",
                { scope: "row" },
                mark(...condition(one)),
                h("a", { href: `#/services/${named(one.service)}` }, one.instance),
              ),
              h("td", null, condition(one)[1], one.error && h("small", null, one.error)),
              h("td.wide.soft", { title: exact(one.started_at) }, ago(one.started_at)),
              h("td.num", null, String(one.restarts)),
            ),
        }),
      may("logs.read") &&
        h(
          "section",
          null,
          h("h2", null, "Output from this node"),
          own("div", { class: "panel", key: `output ${name}` }, output, { title: `node ${name}`, node: name }),
        ),
    ],
  };
}
