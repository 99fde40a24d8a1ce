// Runs something once: a command in a shell, or a job by its specification.

import { call } from "./api.js";
import { h } from "./dom.js";
import { lookIf } from "./live.js";
import { act, dialog } from "./dialogs.js";
import { check, choice, field, form, line, lines } from "./forms.js";
import { may, me, nameInScope, scope, scopeHelp } from "./parts.js";

/** @typedef {import("./types").NewJob} NewJob */

/** The size of a terminal until somebody looks at it. */
const TERMINAL = "120x32";

/** @param {NewJob} job @param {() => void} close */
async function submit(job, close) {
  const submitted = await act(() => call("POST", "v1/jobs", job));
  if (!submitted) return;
  close();
  location.hash = `#/jobs/${submitted.job_id}`;
}

/** The users as whom programs may run; none: anybody. */
const users = () => (me.session?.role === "operate" ? me.session.run_as : []);

/** The user of somebody who can name but one, or none. */
export const ownUser = () => users()[0] ?? "";

/** Where a program is to run, and as whom. @param {{ node: string, user: string }} wish */
export function place(wish) {
  const nodes = (lookIf("cluster.read", "v1/nodes").value ?? []).map((/** @type {any} */ node) => [
    node.name,
    node.name,
  ]);
  const user = users().map((user) => /** @type {[string, string]} */ ([user, user]));
  return [
    may("cluster.read") && field("Node", choice(wish, "node", [["", "Any"], ...nodes])),
    field("User", user.length > 0 ? choice(wish, "user", user) : line(wish, "user", { placeholder: "narun's own" })),
  ];
}

/** @param {{ text?: string, isTerminal?: boolean, queue?: string }} [before] */
export function runCommand({ text = "", isTerminal = false, queue } = {}) {
  const wish = { name: nameInScope("command"), text, isTerminal, node: "", user: ownUser(), repository: "", ref: "" };
  const run = (/** @type {() => void} */ close) => {
    const spec = {
      name: wish.name.trim(),
      tag: "v1",
      runMode: "job",
      command: "/bin/sh",
      args: ["-c", wish.text],
      ...(queue && { queue }),
      ...(wish.repository.trim() && { checkout: { repository: wish.repository.trim(), ref: wish.ref.trim() } }),
      ...(wish.node && { nodes: [{ name: wish.node }] }),
      ...(wish.user && { user: wish.user.trim() }),
      ...(wish.isTerminal && { terminal: TERMINAL, env: [{ name: "TERM", value: "xterm-256color" }] }),
    };
    return submit({ spec: JSON.stringify(spec), images: [], files: [], owner: "", metadata: {} }, close);
  };
  dialog("Run a command", (close) => [
    form(
      {
        name: "Run",
        send: () => run(close),
        close,
        onkeydown: (event) => {
          if (event.key === "Enter" && event.ctrlKey && wish.text.trim()) run(close);
        },
      },
      field(
        "Command",
        lines(wish, "text", { rows: 8, required: true, autofocus: true }),
        "Runs in `/bin/sh` on any node. Press Ctrl+Enter to run.",
      ),
      scope().length > 0 && field("Name", line(wish, "name", { required: true }), scopeHelp()),
      h("div.columns", null, ...place(wish)),
      h(
        "div.columns",
        null,
        field("Git repository", line(wish, "repository", { placeholder: "none" })),
        field("Branch, tag or commit", line(wish, "ref", { placeholder: "the default branch" })),
      ),
      check(wish, "isTerminal", "Use an interactive terminal"),
    ),
  ]);
}

/** @param {NewJob} job */
export function runSpecification(job) {
  const wish = { spec: job.spec };
  dialog("Edit and run again", (close) => [
    form(
      { name: "Run", send: () => submit({ ...job, ...wish }, close), close },
      field("Specification", lines(wish, "spec", { rows: 20, required: true, autofocus: true })),
    ),
  ]);
}
