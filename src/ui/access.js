// Who may use the cluster, and who has changed what. For administrators.

import { call } from "./api.js";
import { h } from "./dom.js";
import { look } from "./live.js";
import { act, button, dialog, reveal } from "./dialogs.js";
import { choice, field, form, line } from "./forms.js";
import { mark, me, table, waiting } from "./parts.js";
import { ago, clock, exact } from "./words.js";

/**
 * @typedef {import("./types").Token} Token
 * @typedef {import("./types").Deed} Deed
 * @typedef {import("./types").Ticket} Ticket
 */

/** @type {[string, string][]} */
const ROLES = [
  ["read", "read: views everything except file contents"],
  ["operate", "operate: also deploys and runs programs"],
  ["approve", "approve: views, and approves workflow runs"],
  ["admin", "admin: full access"],
];

function create() {
  const wish = { holder: "", role: "read", users: "", days: "30" };
  const send = async (/** @type {() => void} */ close) => {
    const made = await act(() =>
      call("POST", "v1/tokens", {
        holder: wish.holder,
        role: wish.role,
        run_as: wish.role === "operate" ? wish.users.split(/[\s,]+/).filter(Boolean) : [],
        ttl_seconds: Math.round(Number(wish.days) * 86_400),
      }),
    );
    if (!made) return;
    close();
    reveal(`Token for ${wish.holder}`, "Copy it now: it will not be shown again.", made.token);
  };
  dialog("New token", (close) => [
    form(
      { name: "Create", send: () => send(close), close },
      field("Holder", line(wish, "holder", { required: true, autofocus: true })),
      field("Role", choice(wish, "role", ROLES)),
      wish.role === "operate" &&
        field("Users", line(wish, "users"), "The users that programs may run as, such as `app`."),
      field("Days", line(wish, "days", { type: "number", min: 1, max: 3650 })),
    ),
  ]);
}

export function page() {
  const [tokens, tickets, audit] = [
    look("v1/tokens", { when: /^token-/ }),
    look("v1/tickets", { when: /^ticket-/ }),
    look("v1/audit?limit=500", { when: /./, every: 5_000 }),
  ];
  return {
    title: "Access",
    content: [
      h(
        "section.top",
        null,
        h("h1", null, "Access"),
        h("p", null, "Tokens for remote access to the cluster"),
        h("div.do", null, h("button.primary", { onclick: create }, "New token")),
      ),
      tokens.value
        ? table({
            id: "tokens",
            items: [...tokens.value].sort((one, other) => (one.created < other.created ? 1 : -1)),
            empty: "No tokens.",
            head: ["Holder", "Role", ["Created", "wide"], "Expires", ["", "num"]],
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
                h("td", null, token.role, token.run_as.length > 0 && h("small", null, `as ${token.run_as.join(", ")}`)),
                h("td.wide.soft", { title: exact(token.created) }, ago(token.created)),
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
          })
        : waiting(tokens),
      tickets.value?.length > 0 && [
        h("h2", null, "Join tickets"),
        table({
          id: "tickets",
          items: tickets.value,
          empty: "",
          head: ["Ticket", ["Uses left", "num"], "Expires", ["", "num"]],
          row: (/** @type {Ticket} */ ticket) =>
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
      ],
      h("h2", null, "Audit log"),
      audit.value
        ? table({
            id: "audit",
            items: [...audit.value].reverse(),
            empty: "No changes yet.",
            head: ["When", "Who", "What", ["Node", "wide"]],
            row: (/** @type {Deed & { number: number }} */ deed) =>
              h(
                "tr",
                { key: `${deed.node} ${deed.number} ${deed.timestamp}` },
                h("th", { scope: "row", title: exact(deed.timestamp) }, clock(deed.timestamp)),
                h("td", null, deed.who, h("small", null, deed.from ?? "")),
                h("td", null, `${deed.action} `, h("b", null, deed.subject)),
                h("td.wide.soft", null, deed.node),
              ),
          })
        : waiting(audit),
    ],
  };
}
