// Whether the sites are up, the schedules have run and the backups are fresh.

import { h } from "./dom.js";
import { lookIf } from "./live.js";
import { SEVERITY, kindOf, linkTo, mark } from "./parts.js";
import { schedules } from "./schedules.js";
import { status } from "./status.js";
import { ago, count, now } from "./words.js";

/**
 * @typedef {import("./types").Route} Route
 * @typedef {import("./types").Volume} Volume
 * @typedef {import("./types").Snapshot} Snapshot
 * @typedef {import("./parts.js").Kind} Kind
 * @typedef {[Kind, string, import("./dom.js").Given?]} Summary a state, a heading and details
 */

/** How many sites are named. */
const SITES_SHOWN = 4;

/** The age at which a backup counts as old although no schedule is overdue, in milliseconds: a week and a day. */
const OLD_AFTER = 8 * 86_400_000;

/** @returns {Route[] | undefined} */
export const allRoutes = () =>
  lookIf("service.read", "v1/routes", { when: /^(revision|service|instance|node)-/, every: 5_000 }).value;

/** The volumes that a service uses, each with its newest snapshot that is on another node or in a bucket. */
export function backups() {
  /** @type {[Volume[] | undefined, Snapshot[] | undefined]} */
  const [volumes, snapshots] = [
    lookIf("service.read", "v1/volumes", { when: /^(app|service|instance)-/, isExtra: true }).value,
    lookIf("service.read", "v1/snapshots", { when: /^app-/, every: 10_000, isExtra: true }).value,
  ];
  if (!volumes || !snapshots) return undefined;
  const key = (/** @type {Volume | Snapshot} */ one) => `${one.instance}/${one.volume} ${one.origin}`;
  // A snapshot that only its own node has is chosen last.
  const usable = snapshots.filter((one) => one.readable).sort((one, other) => Number(other.local) - Number(one.local));
  const newest = new Map(usable.map((one) => [key(one), one]));
  const used = volumes.filter((volume) => ["used", "idle", "missing"].includes(volume.state));
  return used.map((volume) => {
    const snapshot = newest.get(key(volume));
    return { volume, snapshot, state: backupState(volume, snapshot) };
  });
}

/** @param {Volume} volume @param {Snapshot} [snapshot] @returns {[Kind, string]} */
function backupState({ instance, volume }, snapshot) {
  const subjects = [instance, `${instance}/${volume}`];
  const problem = status()?.problems.find(
    ({ code, subject }) => /^backup-(?!local)/.test(code) && subjects.includes(subject.split(" ")[0]),
  );
  if (problem) return ["bad", problem.code.replaceAll("-", " ")];
  if (!snapshot) return ["warn", "no backup"];
  if (snapshot.local) return ["warn", "only on its own node"];
  return now() - Date.parse(snapshot.taken_at) > OLD_AFTER ? ["warn", "old"] : ["good", "fresh"];
}

/** A link to a route. Only a local name gets the ingress port, which a load balancer would hide. @param {Route} route */
export function siteLink({ host, path, tls }) {
  const [scheme, usual] = tls === "off" ? ["http", "80"] : ["https", "443"];
  const ingress = status()?.nodes.map((node) => (tls === "off" ? node.ingress_http : node.ingress_https));
  const port = /(^|\.)localhost$/.test(host) && ingress?.find(Boolean)?.split(":").at(-1);
  const name = `${host}${port && port !== usual ? `:${port}` : ""}${path.replace(/\/$/, "")}`;
  const link = { href: `${scheme}://${name}`, target: "_blank", rel: "noreferrer" };
  return host.startsWith("*") ? name : h("a.link", link, name);
}

/** @param {Route} route @returns {[Kind, string]} */
function siteState({ state, ready, host, service }) {
  if (state === "maintenance") return ["warn", "in maintenance"];
  if (ready === 0 && status()?.services.some((one) => one.service === service && one.stopped))
    return ["warn", "stopped"];
  if (ready === 0) return ["bad", "down"];
  if (state !== "active") return ["bad", state.replace("-", " ")];
  const hasProblem = status()?.problems.some(({ kind, subject }) => kind === "certificate" && subject === host);
  return hasProblem ? ["warn", "certificate problem"] : ["good", "up"];
}

/** One route for each host and path, those with trouble first. @param {Route[]} routes */
export const sites = (routes) =>
  [...new Map(routes.map((route) => [route.host + route.path, route])).values()]
    .map((route) => ({ route, state: siteState(route) }))
    .sort((one, other) => SEVERITY.indexOf(one.state[0]) - SEVERITY.indexOf(other.state[0]));

/** @param {ReturnType<typeof sites>} all */
export const siteList = (all) =>
  h(
    "ul.sites",
    { "aria-label": "Sites" },
    all.map(({ route, state: [kind, word] }) =>
      h("li", { key: route.host + route.path }, mark(kind, word), siteLink(route), kind !== "good" && ` ${word}`),
    ),
  );

/** @param {Kind[]} kinds */
const worst = (kinds) => SEVERITY.find((kind) => kinds.includes(kind)) ?? "off";

/** @returns {Summary | undefined} */
function ofSites() {
  const routes = allRoutes()?.filter((route) => route.service);
  if (!routes) return undefined;
  const all = sites(routes);
  if (all.length === 0) return ["off", "No sites", "A route gives a service a host name."];
  const up = all.filter(({ state }) => state[0] === "good").length;
  const more = all.length > SITES_SHOWN && `and ${all.length - SITES_SHOWN} more`;
  const heading = `${up} of ${count(all.length, "site")} up`;
  return [worst(all.map(({ state }) => state[0])), heading, [siteList(all.slice(0, SITES_SHOWN)), more]];
}

/** @returns {Summary | undefined} */
function ofSchedules() {
  /** @type {import("./types").Cron[] | undefined} */
  const all = schedules().value;
  if (!all) return undefined;
  const active = all.filter((cron) => !cron.suspended);
  if (active.length === 0) return ["off", all.length > 0 ? "All schedules are paused" : "No schedules"];
  if (active.some((cron) => !cron.rows)) return ["warn", "The runs are unknown", "The ledger does not respond."];
  const ended = (/** @type {(typeof all)[number]} */ cron) => cron.rows?.find((row) => row.ended_at || !row.run_id);
  const problems = status()?.problems.filter(({ kind }) => kind === "schedule") ?? [];
  const failed = active.filter(
    (cron) => kindOf(ended(cron)?.status ?? "") === "bad" || problems.some(({ subject }) => subject === cron.service),
  );
  if (failed.length > 0)
    return ["bad", `${count(failed.length, "schedule")} failed`, failed.map((cron) => cron.service).join(", ")];
  const times = active.flatMap((cron) => cron.rows?.find((row) => row.ended_at)?.ended_at ?? []).sort();
  const details = times.length > 0 ? `The last run ended ${ago(times.at(-1))}.` : "None has been due yet.";
  return ["good", `${count(active.length, "schedule")} on time`, details];
}

/** @returns {Summary | undefined} */
function ofBackups() {
  const all = backups();
  if (!all) return undefined;
  const ofCluster = status()?.problems.find(({ kind }) => kind === "backup");
  if (ofCluster) return ["bad", "A backup target has a problem", ofCluster.subject];
  if (all.length === 0) return ["off", "No volumes to back up"];
  const stale = all.filter(({ state }) => state[0] !== "good");
  const heading = `${all.length - stale.length} of ${count(all.length, "volume")} backed up`;
  const [oldest] = all.map(({ snapshot }) => snapshot?.taken_at).sort();
  const named = stale.slice(0, SITES_SHOWN).map(({ volume: it, state }) => `${it.instance}/${it.volume}: ${state[1]}`);
  return [worst(all.map(({ state }) => state[0])), heading, named.join(", ") || `The oldest is from ${ago(oldest)}.`];
}

/** @param {string} name @param {string | null} address @param {Summary | undefined} summary */
function tile(name, address, summary) {
  const [kind, heading, details] = summary ?? ["busy", name];
  return h(
    "div.panel",
    { key: name, role: "group", "aria-label": name, "aria-busy": !summary && "true" },
    h("h2", null, mark(kind, summary ? kind : "loading"), address ? linkTo(address, heading) : heading),
    h("div", null, details),
  );
}

export const glance = () => [
  tile("Sites", null, ofSites()),
  tile("Schedules", "#/schedules", ofSchedules()),
  tile("Backups", "#/backups", ofBackups()),
];
