// One service: its instances, output and revisions, and what can be done about it.

import { call, named } from "./api.js";
import { appOf, partOf } from "./apps.js";
import { deploy } from "./deploy.js";
import { act, button, dialog, say } from "./dialogs.js";
import { chart, roundedSize } from "./chart.js";
import { h, own } from "./dom.js";
import { lastLines } from "./failure.js";
import { choice, field, form, line } from "./forms.js";
import { look, lookIf } from "./live.js";
import { output } from "./output.js";
import { condition, fact, health, linkTo, mark, may, mayAffect, table, told, waiting } from "./parts.js";
import { revisions, shortCommit } from "./revisions.js";
import { routes } from "./routes.js";
import { CHANGES, percent, usage } from "./services.js";
import { snapshots } from "./snapshots.js";
import { transfers } from "./transfers.js";
import { watchStatus } from "./status.js";
import { terminal } from "./terminal.js";
import { ago, ahead, count, exact, short, size } from "./words.js";

/**
 * @typedef {import("./types").Service} Service
 * @typedef {import("./types").Instance} Instance
 * @typedef {import("./types").Finding} Finding
 * @typedef {import("./services.js").Sample} Sample
 */

/** @param {string} name @param {string} verb @param {unknown} [body] */
const change = (name, verb, body) => () => call("POST", `v1/services/${named(name)}/${verb}`, body ?? {});

/** Deletes a service or a cron spec, shows what is left, and offers to bring it back. @param {string} name @param {string} part */
export const remove = (name, part) => async () => {
  await call("DELETE", `v1/services/${named(name)}`);
  location.hash = `#/${part}`;
  say(`\`${name}\` was deleted`, "good", may("service.deploy") ? change(name, "restore") : undefined);
};

/** @param {Service} service @param {boolean} mayDeploy */
function actions(service, mayDeploy) {
  const { service: name, revision } = service;
  const restartAll = async () => {
    const all = service.instances.filter((one) => one.wanted);
    await Promise.all(
      all.map((one) => call("POST", `v1/instances/${named(one.instance)}/restart`, { node: one.node })),
    );
  };
  return [
    mayDeploy && h("button.primary", { onclick: () => deploy({ service }) }, "Deploy"),
    may("service.control") && [
      revision.stopped
        ? button("Start", change(name, "start"), { done: `\`${name}\` is starting` })
        : button("Restart", change(name, "restart"), { done: `\`${name}\` is restarting, one instance at a time` }),
      !revision.stopped &&
        service.instances.length > 1 &&
        button("Restart all at once", restartAll, {
          done: `\`${name}\` is restarting`,
          ask: `Restart all instances of \`${name}\` at the same time? The service is unavailable until they are up again.`,
        }),
      !revision.stopped &&
        button("Stop", change(name, "stop"), {
          done: `\`${name}\` is stopping`,
          ask: `Stop all instances of \`${name}\`? "Start" starts them again.`,
        }),
      h("button", { onclick: () => scale(service) }, "Scale"),
    ],
    mayAffect("service.delete", revision.spec) &&
      button("Delete", remove(name, "services"), {
        kind: "danger",
        ask: `Delete the service \`${name}\`? It stops now. Its data is deleted after 24 hours.`,
        impact: { operation: "delete-service", name },
      }),
  ];
}

/** @param {Service} service */
function scale(service) {
  const places = service.placements.filter((place) => place.in_spec && place.node);
  const isNamed = /^nodes:/m.test(service.revision.spec) && places.length > 1;
  const total = service.placements.reduce((sum, place) => sum + place.desired, 0);
  const wish = { replicas: String(total), node: "" };
  const send = async (/** @type {() => void} */ close) => {
    const replicas = Number(wish.replicas);
    const body = { replicas, ...(wish.node && { node: wish.node }) };
    const done = `\`${service.service}\` is scaling to ${count(replicas, "instance")}`;
    if (await act(change(service.service, "scale", body), done)) close();
  };
  dialog(`Scale ${service.service}`, (close) => [
    form(
      { name: "Scale", send: () => send(close), close },
      field(
        "Instances",
        line(wish, "replicas", { type: "number", min: 0, max: 10_000, required: true, autofocus: true }),
      ),
      /^volumes:/m.test(service.revision.spec) &&
        h("p", null, mark("warn", "Warning"), "Each new instance gets its own, empty volumes."),
      isNamed &&
        field(
          "On node",
          choice(wish, "node", [
            ["", "All"],
            ...places.map(({ node }) => /** @type {[string, string]} */ ([node, node])),
          ]),
        ),
    ),
  ]);
}

/** A shell beside an instance. @param {Instance} one */
export function shell(one) {
  const exec = {
    instance: one.instance,
    node: one.node,
    command: ["/bin/sh", "-c", "command -v bash >/dev/null && exec bash; exec sh"],
  };
  dialog(`Shell in ${one.instance}`, () => [
    own("div", { class: "panel large" }, terminal, { title: `a shell in ${one.instance}`, canType: true, exec }),
  ]);
}

/** @param {Service} service @param {any} used */
function instances(service, used) {
  const nodes = lookIf("cluster.read", "v1/nodes", { when: /^node-/ }).value ?? [];
  /** @param {Instance} one */
  const row = (one) => {
    const use = used?.instances.find(
      (/** @type {any} */ found) => found.instance === one.instance && found.node === one.node,
    );
    const [kind, state] = condition(one);
    const why = one.error ?? one.unhealthy ?? one.pending?.reason ?? "";
    const node = nodes.find((/** @type {any} */ node) => node.name === one.node);
    const host = node?.addresses[0]?.replace(/:\d+$/, "");
    const ports = Object.entries(one.ports).map(([name, port]) =>
      host
        ? h(
            "a",
            { key: name, href: `http://${host}:${port}/`, target: "_blank", rel: "noreferrer" },
            `${name} ${port} `,
          )
        : `${name} ${port} `,
    );
    return h(
      "tr",
      { key: `${one.instance} ${one.node}` },
      h("th", { scope: "row" }, mark(kind, state), one.instance, h("small", { title: why }, ...told(why))),
      h("td", null, linkTo(`#/nodes/${named(one.node)}`, one.node)),
      h("td.wide", null, state, one.retry_at && h("small", null, `retry ${ahead(one.retry_at)}`)),
      h(
        "td.wide.soft",
        { title: exact(one.started_at) },
        ago(one.started_at),
        ports.length > 0 && h("small", null, ...ports),
      ),
      h("td.wide.num", null, String(one.restarts)),
      h("td.wide.num", null, use ? size(use.memory) : ""),
      h(
        "td.num",
        null,
        h(
          "span.buttons",
          null,
          one.state === "running" &&
            mayAffect("program.exec", service.revision.spec) &&
            h("button", { "aria-label": `Shell in ${one.instance}`, onclick: () => shell(one) }, "Shell"),
          one.state !== "unreachable" &&
            may("service.control") &&
            button("Restart", () => call("POST", `v1/instances/${named(one.instance)}/restart`, { node: one.node }), {
              label: `Restart ${one.instance}`,
              done: `\`${one.instance}\` is restarting`,
            }),
        ),
      ),
    );
  };
  return table({
    id: "instances",
    items: service.instances,
    empty: service.revision.stopped ? "Stopped: it has no instances." : "No instances.",
    row,
    head: [
      "Instance",
      "Node",
      ["State", "wide"],
      ["Started", "wide"],
      ["Restarts", "num wide"],
      ["Memory", "num wide"],
      ["", "num"],
    ],
  });
}

/** The states of findings that every rollout passes through. */
const PASSING = ["short", "pending", "fetching", "starting", "running", "stopping"];

/**
 * What is wrong with a thing, or what it is waiting for, in the words of `narun why`.
 *
 * @param {string} name
 * @param {RegExp} when
 * @param {boolean} [isFailing] whether the caller knows that it is not in a normal rollout
 */
export function why(name, when, isFailing = false) {
  const live = lookIf("service.read", `v1/why/${named(name)}`, {
    when,
    every: (/** @type {Finding[] | undefined} */ all) => (all?.some((one) => !one.well) ? 3_000 : 15_000),
  });
  /** @type {Finding[]} */
  const findings = (live.value ?? []).filter((/** @type {Finding} */ one) => !one.well);
  if (findings.length === 0) return null;
  /** @type {import("./types").Problem[]} */
  const problems = watchStatus().value?.problems ?? [];
  const isPassing = (/** @type {Finding} */ one) =>
    one.kind !== "cron" && PASSING.includes(one.state) && !problems.some(({ subject }) => subject === one.subject);
  const isWrong = isFailing || !findings.every(isPassing);
  // The other findings about a node that is down are details of that.
  const down = findings.find((one) => one.kind === "node" && one.state === "down");
  const details = findings.filter((one) => down && one !== down && one.kind === "node");
  const item = (/** @type {Finding} */ one) =>
    h(
      "li",
      null,
      isWrong ? mark("warn", "a problem") : mark("busy", "in progress"),
      h("span", null, one.subject !== name && h("b", null, `${one.subject}: `), ...told(one.message)),
      lastLines(one.lines),
      one === down && details.map((other) => h("small", null, ...told(other.message))),
      isWrong && one.hint && h("small", null, ...told(one.hint)),
    );
  return h(
    "ul.panel",
    { class: isWrong && "wrong", "aria-label": isWrong ? "Problems" : "Progress" },
    ...findings.filter((one) => !details.includes(one)).map(item),
  );
}

/** A binary or a deployed folder, in words. @param {import("./types").ImageRef} image */
function program({ file_name: name, os, arch, size: bytes, release }) {
  if (!release) return `${name} (${os}/${arch}, ${size(bytes)})`;
  return release.built ? `${name} (built for ${os}/${arch})` : name;
}

/** @param {string} name */
export function detail(name) {
  const live = look(`v1/services/${named(name)}`, { when: CHANGES, of: name });
  /** @type {Service | undefined} */
  const service = live.value;
  const app = appOf(name);
  if (!service) {
    const isGone = live.error?.status === 404 && mayAffect("service.deploy");
    return {
      title: name,
      content: [
        h("section.top", null, h("h1", null, name)),
        waiting(live),
        isGone && h("p", null, "If it was deleted within the last day: ", button("Restore", change(name, "restore"))),
      ],
    };
  }
  const [kind, word] = health(service);
  const { revision } = service;
  const { container, release } = revision.images[0] ?? {};
  const mayDeploy = !app && mayAffect("service.deploy", revision.spec);
  const used = revision.stopped ? null : usage(name).value;
  return {
    title: name,
    drop: mayDeploy && ((/** @type {File[]} */ files) => deploy({ service, files })),
    content: [
      h(
        "section.top",
        null,
        h("h1", null, mark(kind, word), name),
        h(
          "p",
          { title: exact(revision.at) },
          `${word} · revision ${revision.revision}, ${revision.tag}, ${ago(revision.at)}`,
        ),
        h("div.do", null, ...actions(service, mayDeploy)),
      ),
      revision.description && h("p.description", { key: "description" }, revision.description),
      partOf(app),
      why(name, CHANGES, kind === "bad" || kind === "warn"),
      h(
        "dl.facts",
        null,
        container && fact("Image", `${container.reference} (${short(container.digest.slice(7))})`, container.digest),
        (release || !container) && fact(release ? "Folder" : "Binaries", revision.images.map(program).join(", ")),
        fact("Commit", shortCommit(revision.commit), revision.commit ?? ""),
      ),
      used && charts(used),
      instances(service, used),
      routes(service),
      /^volumes:/m.test(service.revision.spec) && [transfers(name), snapshots(name)],
      may("logs.read") &&
        h(
          "section",
          null,
          h("h2", null, "Output"),
          own("div", { class: "panel", key: `output ${name}` }, output, {
            title: name,
            app: name,
            instances: service.instances.map((one) => one.instance),
          }),
        ),
      may("service.read") && h("section", null, h("h2", null, "Revisions"), revisions(name, Boolean(app))),
      h("details.panel", null, h("summary", null, "Specification"), h("pre", { tabindex: 0 }, revision.spec)),
    ],
  };
}

/** The CPU and memory of all instances. @param {{ chart: Sample[], used: number | null, memory: number }} used */
function charts({ chart: samples, used, memory }) {
  const points = (/** @type {"cpu" | "memory"} */ key) => samples.map((one) => ({ at: one.at, value: one[key] }));
  const top = roundedSize(Math.max(memory, ...samples.map((one) => one.memory)));
  return h(
    "div.charts",
    null,
    chart({
      title: "CPU",
      now: used === null ? "" : percent(used),
      points: points("cpu"),
      format: percent,
      least: 0.1,
    }),
    chart({ title: "Memory", now: size(memory), points: points("memory"), format: size, top }),
  );
}
