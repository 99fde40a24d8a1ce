// The routes of a service, with their traffic and certificates, and its maintenance mode.

import { call, named } from "./api.js";
import { button } from "./dialogs.js";
import { h, own } from "./dom.js";
import { history } from "./failure.js";
import { siteLink } from "./glance.js";
import { lookIf, redraw } from "./live.js";
import { output } from "./output.js";
import { mark, may, table, told } from "./parts.js";
import { CHANGES } from "./services.js";
import { trafficCharts, trafficOf } from "./traffic.js";
import { ago, ahead, exact } from "./words.js";

/**
 * @typedef {import("./types").Route} Route
 * @typedef {import("./types").Certificate} Certificate
 * @typedef {import("./parts.js").Kind} Kind
 */

/** How often routes are requested, in milliseconds. Their states have no events. */
const EVERY = 5_000;

/** @type {Record<string, Kind>} */
const KINDS = {
  active: "good",
  valid: "good",
  pending: "busy",
  renewing: "busy",
  maintenance: "warn",
  expiring: "warn",
};

/** The services whose access log is open. @type {Set<string>} */
const logged = new Set();

/** @param {{ host: string, path: string }} route */
const location = ({ host, path }) => host + path.replace(/\/$/, "");

/** @param {Route} route @param {import("./types").ServiceTraffic | undefined} figures */
function routeRow(route, figures) {
  const { methods, port, redirect, state, upstream } = route;
  const other = redirect ? `redirect to ${redirect}` : route.static ? `files in ${route.static}` : upstream;
  const used = figures?.routes.find((one) => location(one) === location(route));
  const [name, failure] = [location(route), used?.failures[0]];
  return h(
    "tr",
    { key: `${name} ${methods.join()}` },
    h(
      "th",
      { scope: "row" },
      mark(KINDS[state] ?? "bad", state),
      siteLink(route),
      h("small", null, [state !== "active" && state, methods.join(", ")].filter(Boolean).join(" · ")),
    ),
    h("td.wide", null, other ?? `port ${port}`),
    h("td.num", null, (used?.requests ?? 0).toLocaleString("en")),
    h(
      "td.num",
      null,
      (used?.server_errors ?? 0).toLocaleString("en"),
      failure && h("small", { title: failure.detail }, `${failure.cause}, ${ago(failure.at)}`),
    ),
  );
}

/** @param {Certificate} certificate */
function certificateRow({ host, source, secret, state, issuer, not_after: until, error }) {
  return h(
    "tr",
    { key: host },
    h("th", { scope: "row" }, mark(KINDS[state] ?? "bad", state), host, h("small", { title: error }, ...told(error))),
    h("td", null, state),
    h("td.wide", null, issuer, secret && h("small", null, `secret ${secret}`)),
    h("td.wide", { title: exact(until) }, state === "expired" ? ago(until) : ahead(until)),
    h(
      "td.num",
      null,
      source === "acme" &&
        may("service.control") &&
        button("Renew", () => call("POST", `v1/certificates/${named(host)}/renew`, {}), {
          label: `Renew the certificate of ${host}`,
          done: `A new certificate for \`${host}\` was requested`,
        }),
    ),
  );
}

/** @param {string} name @param {boolean} isOn */
function maintenance(name, isOn) {
  const set = () => call("POST", `v1/services/${named(name)}/maintenance`, { on: !isOn });
  return isOn
    ? button("End maintenance", set, { done: `\`${name}\` serves its routes again` })
    : button("Start maintenance", set, {
        done: `\`${name}\` is in maintenance mode`,
        ask: `Respond to all requests for the routes of \`${name}\` with a maintenance page? Its instances keep running.`,
      });
}

/** The section of a service's page; nothing if it has no routes. @param {import("./types").Service} service */
export function routes({ service: name, revision }) {
  if (!/^routes:/m.test(revision.spec)) return null;
  const interest = { every: EVERY, isExtra: true };
  /** @type {Route[]} */
  const all = lookIf("service.read", "v1/routes", { ...interest, when: CHANGES, of: name }).value ?? [];
  const routes = all.filter((route) => route.service === name);
  if (routes.length === 0) return null;
  const figures = trafficOf(name);
  const isSecured = routes.some((route) => route.tls !== "off");
  /** @type {Certificate[]} */
  const known = (isSecured && lookIf("service.read", "v1/certificates", interest).value) || [];
  const certificates = known.filter((one) => one.services.includes(name));
  const isInMaintenance = routes.some((route) => route.state === "maintenance");
  const toggle = () => {
    if (!logged.delete(name)) logged.add(name);
    redraw();
  };
  return h(
    "section",
    { key: "routes" },
    h("h2", null, "Routes"),
    trafficCharts([name], history(name).value ?? []),
    table({
      id: "routes",
      items: routes,
      empty: "",
      row: (route) => routeRow(route, figures),
      head: ["Route", ["Target", "wide"], ["All requests", "num"], ["All errors", "num"]],
    }),
    h(
      "p.buttons",
      null,
      may("service.control") && maintenance(name, isInMaintenance),
      may("logs.read") && h("button", { "aria-expanded": String(logged.has(name)), onclick: toggle }, "Access log"),
    ),
    logged.has(name) &&
      own("div", { class: "panel", key: `access ${name}` }, output, {
        title: `the routes of ${name}`,
        app: name,
        access: true,
      }),
    certificates.length > 0 && [
      h("h2.next", null, "Certificates"),
      table({
        id: "certificates",
        items: certificates,
        empty: "",
        row: certificateRow,
        head: ["Host", "State", ["Issuer", "wide"], ["Expires", "wide"], ["", "num"]],
      }),
    ],
  );
}
