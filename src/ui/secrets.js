// Secrets, and the variables of an app.

import { call, named } from "./api.js";
import { act, confirmed, dialog, say } from "./dialogs.js";
import { h } from "./dom.js";
import { isAgreed, remove } from "./files.js";
import { field, form, line, lines } from "./forms.js";
import { look, lookIf } from "./live.js";
import { may, mayAffect, scopeHelp, table, told, waiting } from "./parts.js";
import { ago, count, exact } from "./words.js";

/**
 * @typedef {import("./types").Secret} Secret
 * @typedef {import("./types").AppVariable} AppVariable
 */

const secrets = () => lookIf("secret.list", "v1/secrets", { when: /^(secret|revision)-/ });

/** Offers to restart the services that still have the previous value. @param {string} name @param {string[]} services */
async function apply(name, services) {
  if (services.length === 0) return;
  const text = `\`${services.join("`, `")}\` will get the new value of \`${name}\` at the next restart.`;
  if (!may("service.control")) return say(text, "warn");
  const restart = (/** @type {string} */ service) => call("POST", `v1/services/${named(service)}/restart`, {});
  if (await confirmed("Restart now", text)) await act(() => Promise.all(services.map(restart)), "Restarting");
}

/** @param {Secret} [old] */
function setSecret(old) {
  const wish = { name: old?.name ?? "", value: "", description: old?.description ?? "" };
  const store = async (/** @type {() => void} */ close) => {
    const name = wish.name.trim();
    if (!old && !(await isAgreed("secrets", name))) return;
    const stored = await act(() => call("POST", "v1/secrets", { ...wish, name }), `\`${name}\` was stored`);
    if (!stored) return;
    close();
    await apply(name, stored.until_restart);
  };
  dialog(old ? `New value for ${old.name}` : "New secret", (close) => [
    form(
      { name: "Store", send: () => store(close), close },
      !old && field("Name", line(wish, "name", { required: true, autofocus: true }), scopeHelp()),
      field(
        "Value",
        lines(wish, "value", { rows: 4, required: true, autocomplete: "off", autofocus: Boolean(old) }),
        "It is encrypted for the nodes that need it, and never shown again.",
      ),
      field("Description", line(wish, "description")),
    ),
  ]);
}

/** @param {Secret} secret */
const newValue = (secret) =>
  mayAffect("secret.write") &&
  h("button", { "aria-label": `New value for ${secret.name}`, onclick: () => setSecret(secret) }, "New value");

/** The variables of an app, and the secrets that its parts use in other ways. @param {import("./types").App} app */
export function variables({ app, parts }) {
  const live = look(`v1/apps/${named(app)}/variables`, { when: /^app-/ });
  /** @type {[AppVariable[], Secret[]]} */
  const [given, known] = [live.value ?? [], secrets().value ?? []];
  const others = known
    .filter(({ name }) => !given.some((variable) => variable.secret === name))
    .map(({ name, used_by }) => {
      const users = parts.filter((part) => used_by.includes(part.service)).map((part) => part.name);
      return { name, value: null, secret: name, parts: users };
    });
  const row = (/** @type {AppVariable} */ { name, value, secret, parts: users }) => {
    const stored = known.find((one) => one.name === secret);
    return h(
      "tr",
      { key: `${name} ${users.join()}` },
      h("th", { scope: "row" }, name),
      secret
        ? h("td.soft", { title: exact(stored?.updated) }, `Secret ${secret}`, stored && `, set ${ago(stored.updated)}`)
        : h("td.value", null, h("code", null, value)),
      h("td.wide.soft", null, users.join(", ")),
      h("td.num", null, stored && newValue(stored)),
    );
  };
  return h(
    "section",
    { key: "variables" },
    h("h2", null, "Variables and secrets"),
    live.value
      ? table({
          id: "variables",
          items: [...given, ...others.filter((one) => one.parts.length > 0)],
          empty: "No variables.",
          head: ["Name", "Value", ["Parts", "wide"], ["", "num"]],
          row,
        })
      : waiting(live),
    h("p.more.soft", null, ...told("Variables come from the app's file. `narun up` changes them.")),
  );
}

/** @param {Secret} secret */
const secretRow = (secret) =>
  h(
    "tr",
    { key: secret.name },
    h("th", { scope: "row" }, secret.name, h("small", null, secret.description)),
    h("td.num", null, String(secret.version)),
    h("td.wide.soft", { title: exact(secret.updated) }, ago(secret.updated)),
    h("td.wide.soft", null, secret.used_by.join(", ")),
    h(
      "td.num",
      null,
      h("span.buttons", null, newValue(secret), mayAffect("secret.delete") && remove("secrets", secret.name)),
    ),
  );

export function page() {
  const live = secrets();
  return {
    title: "Secrets",
    drop: /** @type {false} */ (false),
    content: [
      h(
        "section.top",
        null,
        h("h1", null, "Secrets"),
        h("p", null, live.value ? count(live.value.length, "secret") : ""),
        h("div.do", null, may("secret.write") && h("button.primary", { onclick: () => setSecret() }, "New secret")),
      ),
      live.value
        ? table({
            id: "secrets",
            items: live.value,
            empty: "No secrets.",
            head: ["Name", ["Version", "num"], ["Stored", "wide"], ["Used by", "wide"], ["", "num"]],
            row: secretRow,
          })
        : waiting(live),
    ],
  };
}
