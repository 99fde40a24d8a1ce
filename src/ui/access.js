// Who may use the cluster, and who has changed what. For administrators.

import { call, named, query } from "./api.js";
import { h } from "./dom.js";
import { lookIf, redraw, refresh } from "./live.js";
import { act, button, dialog, reveal, say } from "./dialogs.js";
import { check, choice, field, form, line } from "./forms.js";
import { mark, may, me, table, waiting } from "./parts.js";
import { ago, clock, exact } from "./words.js";

/**
 * @typedef {import("./types").Action} Action
 * @typedef {import("./types").AuditEntry} AuditEntry
 * @typedef {import("./types").Token} Token
 * @typedef {import("./types").TokenRule} TokenRule
 * @typedef {import("./types").Ticket} Ticket
 */

/** @type {[string, string][]} */
const ROLES = [
  ["read", "read: views everything except file contents"],
  ["operate", "operate: also deploys and runs programs"],
  ["approve", "approve: views, and approves workflow runs"],
  ["admin", "admin: full access"],
];

/** The actions that each role adds to `read`. `admin` has all of them. @type {Record<string, Action[]>} */
const ACTIONS = {
  read: [
    "cluster.read",
    "service.read",
    "job.read",
    "workflow.read",
    "file.list",
    "secret.list",
    "state.list",
    "logs.read",
    "events.read",
    "metrics.read",
  ],
  approve: ["workflow.approve"],
  operate: [
    "service.deploy",
    "service.control",
    "service.delete",
    "schedule.run",
    "program.exec",
    "job.run",
    "job.control",
    "workflow.deploy",
    "workflow.run",
    "workflow.control",
    "workflow.delete",
    "workflow.download",
    "file.write",
    "file.delete",
    "file.download",
    "secret.write",
    "secret.delete",
    "state.write",
    "state.read",
    "volume.snapshot",
    "volume.write",
    "volume.download",
    "volume.delete",
    "image.download",
    "image.delete",
    "node.control",
  ],
  admin: [
    "node.manage",
    "settings.manage",
    "notify.manage",
    "backup.manage",
    "cluster.upgrade",
    "secret.export",
    "ticket.manage",
    "token.manage",
    "audit.read",
  ],
};

/** Actions that affect objects of all names, so that a token with a scope cannot have them. @type {Action[]} */
const CLUSTER_WIDE = ["image.delete", "node.control"];

/** The actions that a new token can have. @param {string} role @param {boolean} isScoped */
const actionsOf = (role, isScoped) =>
  Object.entries(ACTIONS)
    .flatMap(([needed, actions]) => (role === "admin" || needed === role || needed === "read" ? actions : []))
    .filter((action) => !(isScoped && CLUSTER_WIDE.includes(action)))
    .sort();

/** Splits a list at spaces and commas. @param {string} text */
const split = (text) => text.split(/[\s,]+/).filter(Boolean);

function create() {
  const input = { holder: "", role: "read", users: "", scope: "", isLimited: false, days: "30" };
  /** @type {Partial<Record<Action, boolean>>} */
  const selected = {};
  const scope = () => (input.role === "admin" ? [] : split(input.scope));
  const offered = () => actionsOf(input.role, scope().length > 0);
  const send = async (/** @type {() => void} */ close) => {
    const allow = input.isLimited ? offered().filter((action) => selected[action]) : [];
    // An empty list would allow every action of the role.
    if (input.isLimited && allow.length === 0) return say("Select at least one action", "warn");
    const made = await act(() =>
      call("POST", "v1/tokens", {
        holder: input.holder,
        role: input.role,
        run_as: input.role === "operate" ? split(input.users) : [],
        scope: scope(),
        allow,
        ttl_seconds: Math.round(Number(input.days) * 86_400),
      }),
    );
    if (!made) return;
    close();
    reveal(`Token for ${input.holder}`, "Copy it now: it will not be shown again.", made.token);
  };
  dialog("New token", (close) => [
    form(
      { name: "Create", send: () => send(close), close },
      field("Holder", line(input, "holder", { required: true, autofocus: true })),
      field("Role", choice(input, "role", ROLES)),
      input.role === "operate" &&
        field("Users", line(input, "users"), "The users that programs may run as, such as `app`."),
      input.role !== "admin" &&
        field(
          "Scope",
          line(input, "scope", { placeholder: "All names", oninput: redraw }),
          "The names that the token is limited to, such as `shop, shop-*`.",
        ),
      check(input, "isLimited", "Allow only selected actions"),
      input.isLimited &&
        h(
          "div.columns.choices",
          { role: "group", "aria-label": "Actions" },
          ...offered().map((action) => ({ ...check(selected, action, action), key: action })),
        ),
      field("Days", line(input, "days", { type: "number", min: 1, max: 3650 })),
    ),
  ]);
}

/** The headings of `grantCells`. */
const GRANT_HEAD = ["Role", "Scope", "Allowed actions"];

/** The cells that show the permissions of a token or a rule. @param {import("./types").Grant} grant */
function grantCells({ role, run_as: users, scope, allow }) {
  const patterns = (/** @type {string[]} */ all) =>
    all.length > 0 ? h("td", { title: all.join(", ") }, all.join(", ")) : h("td.soft", null, "all");
  return [
    h("td", null, role, users.length > 0 && h("small", null, `as ${users.join(", ")}`)),
    patterns(scope),
    patterns(allow),
  ];
}

function tokens() {
  const live = lookIf("token.manage", "v1/tokens", { when: /^token-/ });
  if (!live.value) return may("token.manage") && waiting(live);
  return table({
    id: "tokens",
    items: [...live.value].sort((one, other) => (one.created < other.created ? 1 : -1)),
    empty: "No tokens.",
    head: ["Holder", ...GRANT_HEAD, ["Created", "wide"], "Expires", ["", "num"]],
    row: (/** @type {Token} */ token) =>
      h(
        "tr",
        { key: token.id },
        h(
          "th",
          { scope: "row" },
          mark(token.valid ? "good" : "off", token.valid ? "valid" : "expired"),
          token.holder,
          h("small", null, token.id === me.session?.id ? `${token.id}, this session` : token.id),
        ),
        grantCells(token),
        h(
          "td.wide.soft",
          { title: exact(token.created) },
          ago(token.created),
          token.rule && h("small", null, `by the rule ${token.rule}`),
        ),
        h("td.soft", { title: exact(token.expires) }, token.valid ? clock(token.expires) : "expired"),
        h(
          "td.num",
          null,
          button("Revoke", () => call("DELETE", `v1/tokens/${token.id}`), {
            label: `Revoke the token ${token.id}`,
            kind: "danger",
            ask: `Revoke the token \`${token.id}\` of \`${token.holder}\`? Requests that use it will be refused.`,
          }),
        ),
      ),
  });
}

function rules() {
  /** @type {TokenRule[]} */
  const all = lookIf("token.manage", "v1/token-rules", { when: /^token-/ }).value ?? [];
  const row = (/** @type {TokenRule} */ rule) => {
    const claims = Object.entries({ ...rule.claims, ...(rule.audience && { aud: rule.audience }) });
    return h(
      "tr",
      { key: rule.name },
      h("th", { scope: "row" }, rule.name, h("small", { title: rule.issuer }, rule.issuer)),
      h("td", null, ...claims.map(([name, value]) => h("code", { title: value }, `${name}=${value}`))),
      grantCells(rule),
      h(
        "td.num",
        null,
        button("Delete", () => call("DELETE", `v1/token-rules/${named(rule.name)}`).then(refresh), {
          label: `Delete the rule ${rule.name}`,
          kind: "danger",
          ask: `Delete the rule \`${rule.name}\`? The tokens that it has issued are revoked.`,
        }),
      ),
    );
  };
  return (
    all.length > 0 && [
      h("h2", null, "Token rules"),
      table({ id: "rules", items: all, empty: "", head: ["Rule", "Claims", ...GRANT_HEAD, ["", "num"]], row }),
    ]
  );
}

function tickets() {
  /** @type {Ticket[]} */
  const all = lookIf("ticket.manage", "v1/tickets", { when: /^ticket-/ }).value ?? [];
  return (
    all.length > 0 && [
      h("h2", null, "Join tickets"),
      table({
        id: "tickets",
        items: all,
        empty: "",
        head: ["Ticket", ["Uses left", "num"], "Expires", ["", "num"]],
        row: (ticket) =>
          h(
            "tr",
            { key: ticket.id },
            h("th", { scope: "row" }, ticket.id),
            h("td.num", null, String(ticket.uses_left)),
            h("td.soft", null, clock(ticket.expires)),
            h(
              "td.num",
              null,
              button("Revoke", () => call("DELETE", `v1/tickets/${ticket.id}`), {
                label: `Revoke the ticket ${ticket.id}`,
                kind: "danger",
              }),
            ),
          ),
      }),
    ]
  );
}

/** The text in the audit log's filter fields. @type {Record<string, string>} */
const typed = { holder: "", action: "", name: "" };

/** The filters in effect. They follow `typed` on Enter or blur, because the node refuses an incomplete action. @type {Record<string, string>} */
const filters = { ...typed };

/** @param {string} key @param {string} placeholder */
function filterField(key, placeholder) {
  const apply = () => {
    filters[key] = typed[key].trim();
    redraw();
  };
  return line(typed, key, {
    type: "search",
    "aria-label": `Filter by ${key}`,
    title: "* stands for any text. Press Enter to apply the filter.",
    placeholder,
    onchange: apply,
    oninput: () => typed[key] === "" && apply(),
  });
}

/** @param {AuditEntry} entry */
function auditRow(entry) {
  const { timestamp, node, number, subject, detail, missing } = entry;
  const gap = `Gap: ${missing === 1 ? "1 entry is" : `${missing} entries are`} missing`;
  return h(
    "tr",
    { key: `${node} ${number} ${timestamp}`, class: missing ? "missing" : null },
    h("th", { scope: "row", title: exact(timestamp) }, clock(timestamp)),
    missing
      ? h("td", { colspan: 3 }, mark("warn", "gap"), h("b", null, gap), ` (${subject}); ${detail}`)
      : [
          h("td", { title: entry.who }, entry.who, h("small", null, entry.from ?? "")),
          h("td", { title: `${entry.action} ${subject}` }, `${entry.action} `, h("b", null, subject)),
          h("td", { title: detail }, h("code", null, detail)),
        ],
    h("td.wide.soft", null, node),
  );
}

function audit() {
  const live = lookIf("audit.read", `v1/audit?${query({ limit: 500, ...filters })}`, { when: /./, every: 5_000 });
  return (
    may("audit.read") && [
      h(
        "section.top",
        null,
        h("h2", null, "Audit log"),
        h(
          "div.do",
          null,
          filterField("holder", "Holder"),
          filterField("action", "Action"),
          filterField("name", "Name"),
        ),
      ),
      live.value
        ? table({
            id: "audit",
            items: [...live.value].reverse(),
            empty: query(filters) ? "No matching entries." : "No changes yet.",
            head: ["When", "Who", "What", "Detail", ["Node", "wide"]],
            row: auditRow,
          })
        : waiting(live),
    ]
  );
}

export function page() {
  return {
    title: "Access",
    content: [
      h(
        "section.top",
        null,
        h("h1", null, "Access"),
        may("token.manage") && [
          h("p", null, "Tokens for remote access to the cluster"),
          h("div.do", null, h("button.primary", { onclick: create }, "New token")),
        ],
      ),
      tokens(),
      rules(),
      tickets(),
      audit(),
    ],
  };
}
