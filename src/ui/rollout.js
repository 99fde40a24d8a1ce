// What is in progress for an app: its builds, its rollout and its one-off commands.

import { call, named } from "./api.js";
import { readyParts } from "./apps.js";
import { act, dialog } from "./dialogs.js";
import { h, own } from "./dom.js";
import { check, choice, field, form, lines } from "./forms.js";
import { outputButton } from "./history.js";
import { lookIf } from "./live.js";
import { output } from "./output.js";
import { kindOf, linkTo, mark, may, table, told } from "./parts.js";
import { ago, count, exact, took } from "./words.js";

/**
 * @typedef {import("./types").App} App
 * @typedef {import("./types").Job} Job
 */

/** How many of the cluster's newest jobs are searched, and how many commands are listed. */
const [JOBS_SEARCHED, COMMANDS_SHOWN] = [200, 5];

/** The builds and the commands of an app, newest first. A new part is built before the app has it. @param {App} app */
function jobsOf({ app, parts }) {
  const list = (/** @type {string} */ filter, /** @type {number} */ every) => {
    const path = `v1/jobs?queue=default&limit=${JOBS_SEARCHED}${filter}`;
    return /** @type {Job[]} */ (lookIf("job.read", path, { when: /^job-/, every, isExtra: true }).value ?? []);
  };
  // No event reports the start of a job.
  const [newest, running] = [list("", 15_000), list("&state=running", 2_000)];
  const ended = (/** @type {Job} */ job) => newest.some((one) => one.job_id === job.job_id && one.ended_at);
  const byId = new Map([...newest, ...running.filter((job) => !ended(job))].map((job) => [job.job_id, job]));
  const all = [...byId.values()].sort((one, other) => other.number - one.number);
  return all.filter(
    ({ name, kind }) =>
      ["build", "run"].includes(kind) && (parts.some((part) => part.service === name) || name === app),
  );
}

/** @param {Job} job */
const build = ({ job_id: id, name, state, node, started_at, ended_at }) =>
  h(
    "section",
    { key: id },
    h(
      "h2",
      null,
      mark(ended_at ? "bad" : "busy", state),
      ended_at ? `The build of ${name} failed ${ago(ended_at)}` : `Building ${name}`,
      !ended_at &&
        (node ? ` on ${node}, for ${took(started_at, null)}` : ": waiting for a node that has a free slot for jobs"),
    ),
    may("logs.read") &&
      own("div", { class: "panel build" }, output, { title: `the build of ${name}`, run: id, isOver: !!ended_at }),
  );

/** The builds that run or have stopped the latest deploy, and the progress of the rollout. @param {App} app */
export function rollout(app) {
  const { revision } = app;
  const builds = jobsOf(app).filter((job) => job.kind === "build");
  const hasFailed = (/** @type {Job} */ job) =>
    job === builds[0] && kindOf(job.state) === "bad" && Date.parse(job.submitted_at) > Date.parse(revision.at);
  const [ready, all] = [readyParts(app), app.parts.length];
  const waits = app.parts.find((part) => part.state !== "ready" && part.reasons.length > 0);
  return [
    builds.filter((job) => !job.ended_at || hasFailed(job)).map(build),
    revision.outcome === "rolling-out" &&
      h(
        "p.panel.note.rollout",
        { key: "progress" },
        h("span", null, `Revision ${revision.revision}: ${ready} of ${count(all, "part")} ready`),
        h("progress", { value: ready, max: all, "aria-label": "Rollout" }),
        waits && h("span.soft", null, `${waits.name}: `, ...told(waits.reasons[0])),
        outputButton(app.app, revision),
      ),
  ];
}

/** The commands that run, and the latest others. @param {App} app */
export function commands(app) {
  const all = jobsOf(app).filter((job) => job.kind === "run");
  const items = all.filter((job, at) => at < COMMANDS_SHOWN || !job.ended_at);
  const row = (/** @type {Job} */ { job_id: id, name, command, state, submitted_by: by, submitted_at: at, ended_at }) =>
    h(
      "tr",
      { key: id },
      h("th", { scope: "row" }, mark(ended_at ? kindOf(state) : "busy", state), linkTo(`#/jobs/${id}`, command)),
      h("td", null, name),
      h("td", null, state),
      h("td", { title: exact(at) }, by, h("small", null, ago(at))),
    );
  return (
    items.length > 0 &&
    h(
      "section",
      { key: "commands" },
      h("h2", null, "Commands"),
      table({ id: "commands", items, empty: "", head: ["Command", "Part", "State", "By"], row }),
    )
  );
}

/** Asks for a command, and runs it like `narun run`. @param {import("./types").AppPart[]} parts the default first */
export function runInApp(parts) {
  const wish = { service: parts[0].service, text: "", isTerminal: false };
  const send = async (/** @type {() => void} */ close) => {
    const terminal = wish.isTerminal && { terminal: "120x32", env: { TERM: "xterm-256color" } };
    const body = { command: ["/bin/sh", "-c", wish.text], ...terminal };
    const submitted = await act(() => call("POST", `v1/services/${named(wish.service)}/jobs`, body));
    if (!submitted) return;
    close();
    location.hash = `#/jobs/${submitted.job_id}`;
  };
  const options = parts.map((part) => /** @type {[string, string]} */ ([part.service, part.name]));
  dialog("Run a command", (close) => [
    form(
      { name: "Run", send: () => send(close), close },
      field(
        "Command",
        lines(wish, "text", { rows: 4, required: true, autofocus: true }),
        "Runs in `/bin/sh` with the part's release, variables and connections, but without its volumes. Deploys do not stop it.",
      ),
      field("Part", choice(wish, "service", options)),
      check(wish, "isTerminal", "Use an interactive terminal"),
    ),
  ]);
}
