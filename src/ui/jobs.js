// Jobs and queues. The list is kept up to date by what has changed, and grows as far as somebody scrolls.

import { ask, call, named, query } from "./api.js";
import { runCommand, runSpecification } from "./command.js";
import { h, own } from "./dom.js";
import { look, redraw } from "./live.js";
import { output } from "./output.js";
import { button, complain } from "./dialogs.js";
import { fact, kindOf, mark, may, mayAffect, table, told, waiting } from "./parts.js";
import { terminal } from "./terminal.js";
import { ago, count, exact, short, took } from "./words.js";

/**
 * @typedef {import("./types").Job} Job
 * @typedef {import("./types").Queue} Queue
 */

/** How many jobs are asked for at once, and how long the node may wait for a change, in milliseconds. */
const PART = 200;
const WAIT = 15_000;

/** The pause after an error. */
const AGAIN_AFTER = 2_000;

/** How near to the end of the page more is asked for, in pixels. */
const NEAR = 3_000;

const STATES = ["queued", "running", "succeeded", "failed", "timed-out", "cancelled", "lost", "dead"];

/** The jobs that are known here. */
const jobs = {
  /** @type {Map<string, Job>} */
  known: new Map(),
  /** Those that are shown, in their order; none: that was not found out yet. @type {Job[] | null} */
  shown: null,
  filter: { state: "", queue: "" },
  /** The number before which the next part begins; null: there is none. @type {number | null | undefined} */
  next: undefined,
  changed: 0,
  isAsking: false,
  /** @type {Error | null} */
  error: null,
  /** @type {AbortController | null} */
  watch: null,

  begin() {
    if (this.watch) return;
    const watch = new AbortController();
    this.watch = watch;
    [this.next, this.error] = [undefined, null];
    this.known.clear();
    this.shown = null;
    this.more().then(() => this.follow(watch));
  },

  end() {
    this.watch?.abort();
    this.watch = null;
  },

  async more() {
    if (this.isAsking || this.next === null) return;
    this.isAsking = true;
    const { watch } = this;
    try {
      const response = await ask("GET", `v1/jobs?${query({ ...this.filter, limit: PART, before: this.next })}`);
      /** @type {Job[]} */
      const part = await response.json();
      if (watch !== this.watch) return;
      if (this.next === undefined) this.changed = Number(response.headers.get("narun-changed"));
      this.take(part);
      this.next = response.headers.has("link") ? part[part.length - 1].number : null;
      this.error = null;
    } catch (error) {
      this.error = /** @type {Error} */ (error);
    } finally {
      this.isAsking = false;
      redraw();
    }
  },

  /** @param {AbortController} watch */
  async follow(watch) {
    while (!watch.signal.aborted) {
      try {
        // Nobody looks at a page that is hidden, and browsers open few connections to one node.
        if (document.hidden)
          await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
        const response = await ask(
          "GET",
          `v1/jobs?${query({ changed_after: this.changed, timeout_ms: WAIT, limit: PART })}`,
          undefined,
          watch.signal,
        );
        /** @type {Job[]} */
        const changed = await response.json();
        const last = Math.max(0, ...changed.map((job) => job.changed));
        this.changed = changed.length < PART ? Math.max(last, Number(response.headers.get("narun-changed"))) : last;
        this.take(changed);
        if (changed.length > 0) redraw();
      } catch {
        if (!watch.signal.aborted) await new Promise((resolve) => setTimeout(resolve, AGAIN_AFTER));
      }
    }
  },

  /** @param {Partial<typeof this.filter>} filter */
  choose(filter) {
    Object.assign(this.filter, filter);
    this.end();
    this.begin();
    redraw();
  },

  list() {
    const { state, queue } = this.filter;
    const fits = (/** @type {Job} */ job) => (!state || job.state === state) && (!queue || job.queue === queue);
    this.shown ??= [...this.known.values()].filter(fits).sort((one, other) => other.number - one.number);
    return this.shown;
  },

  /** @param {Job[]} some */
  take(some) {
    for (const job of some) this.known.set(job.job_id, job);
    this.shown = null;
  },

  /** @param {string} id */
  forget(id) {
    this.known.delete(id);
    this.shown = null;
  },
};

/** @param {Job} job */
const row = (job) =>
  h(
    "tr",
    { key: job.job_id },
    h(
      "th",
      { scope: "row" },
      mark(kindOf(job.state), job.state),
      h("a", { href: `#/jobs/${job.job_id}` }, short(job.job_id)),
    ),
    h(
      "td",
      null,
      job.name !== "command" && job.name,
      h("code", { title: job.command }, job.command.replace(/^\/bin\/sh -c /, "")),
    ),
    h(
      "td",
      null,
      job.state,
      job.exit_code
        ? h("small", null, `code ${job.exit_code}`)
        : job.signal
          ? h("small", null, `signal ${job.signal}`)
          : null,
    ),
    h("td.wide.soft", null, job.node ?? ""),
    h("td.wide.soft", { title: exact(job.submitted_at) }, ago(job.submitted_at)),
    h("td.num.wide", null, took(job.started_at, job.ended_at)),
    h(
      "td.num.wide",
      null,
      may("logs.read") &&
        h(
          "a.button",
          { href: `#/jobs/${job.job_id}`, "aria-label": `Output of ${job.name} ${short(job.job_id)}` },
          "Output",
        ),
    ),
  );

function queues() {
  const live = look("v1/queues", { when: /^job-/, every: 5_000 });
  /** @type {Queue[]} */
  const all = live.value ?? [];
  const pause = (/** @type {Queue} */ one) => () =>
    call("POST", `v1/queues/${named(one.queue)}`, { paused: !one.paused });
  return all.length === 0
    ? null
    : h(
        "details.panel",
        null,
        h("summary", null, `Queues: ${all.map((one) => `${one.queue} ${one.queued + one.running}`).join(", ")}`),
        table({
          id: "queues",
          items: all,
          empty: "",
          head: ["Queue", ["Waiting", "num"], ["Running", "num"], ["Finished", "num wide"], ["", "num"]],
          row: (one) =>
            h(
              "tr",
              { key: one.queue },
              h("th", { scope: "row" }, mark(one.paused ? "off" : "good", one.paused ? "paused" : "open"), one.queue),
              h("td.num", null, String(one.queued)),
              h("td.num", null, String(one.running)),
              h("td.num.wide", null, String(one.ended)),
              h(
                "td.num",
                null,
                may("job.control") &&
                  button(one.paused ? "Resume" : "Pause", pause(one), {
                    label: `${one.paused ? "Resume" : "Pause"} the queue ${one.queue}`,
                  }),
              ),
            ),
        }),
      );
}

/** Nobody looks at the list any more. */
const leave = () => jobs.end();

export function page() {
  jobs.begin();
  const all = jobs.list();
  if (jobs.next !== undefined && scrollY + innerHeight > document.documentElement.scrollHeight - NEAR)
    setTimeout(() => jobs.more());
  const choose = (/** @type {"state" | "queue"} */ key) => (/** @type {any} */ event) =>
    jobs.choose({ [key]: event.target.value });
  return {
    title: "Jobs",
    end: leave,
    content: [
      h(
        "section.top",
        null,
        h("h1", null, "Jobs"),
        h("p", null, `${count(all.length, "job")}${jobs.next ? " and more" : ""}`),
        h(
          "div.do",
          null,
          h(
            "select",
            { "aria-label": "State", onchange: choose("state") },
            h("option", { value: "" }, "All states"),
            ...STATES.map((state) => h("option", { value: state, selected: jobs.filter.state === state }, state)),
          ),
          mayAffect("job.run") && h("button.primary", { onclick: () => runCommand() }, "Run a command"),
        ),
      ),
      queues(),
      jobs.next === undefined
        ? waiting({ value: null, error: /** @type {any} */ (jobs.error) })
        : table({
            id: "jobs",
            items: all,
            row,
            empty: "No jobs.",
            total: jobs.next === null ? all.length : -1,
            head: [
              "Job",
              "Command",
              "State",
              ["Node", "wide"],
              ["Submitted", "wide"],
              ["Duration", "num wide"],
              ["", "num wide"],
            ],
          }),
    ],
  };
}

/** Whether "Run a command" can edit the job without its specification. @param {Job} job */
const isCommand = ({ name, argv = [], checkout }) =>
  name === "command" && !checkout && argv[0] === "/bin/sh" && argv[1] === "-c";

/** The submitter, whom the node has verified, and the owner that the client has named, if that differs. @param {Job} job */
function submitter({ submitted_by: holder, owner }) {
  if (!holder) return owner && ` by ${owner}`;
  const isSame = !owner || owner === holder || owner === `${holder} (page)`;
  return ` by ${holder}${isSame ? "" : `, for ${owner}`}`;
}

/** @param {Job} job */
async function edit(job) {
  try {
    if (isCommand(job)) return runCommand({ text: job.argv?.[2], isTerminal: job.terminal, queue: job.queue });
    runSpecification(await call("GET", `v1/jobs/${job.job_id}/spec`));
  } catch (error) {
    complain(error);
  }
}

/** @param {string} id */
export function detail(id) {
  const isOver = (/** @type {Job | undefined} */ job) => Boolean(job?.ended_at);
  const live = look(`v1/jobs/${named(id)}`, {
    when: /^job-/,
    every: (/** @type {Job | undefined} */ job) => (isOver(job) ? 60_000 : 1_000),
  });
  /** @type {Job | undefined} */
  const job = live.value;
  if (!job)
    return { title: "Job", content: [h("section.top", null, h("h1", null, `Job ${short(id)}`)), waiting(live)] };
  const title = `${job.name} ${short(job.job_id)}`;
  const again = async () => {
    const { job_id: next } = await call("POST", `v1/jobs/${job.job_id}/retry`, {});
    location.hash = `#/jobs/${next}`;
  };
  const remove = async () => {
    await call("DELETE", `v1/jobs/${job.job_id}`);
    jobs.forget(job.job_id);
    location.hash = "#/jobs";
  };
  const ended =
    job.exit_code !== null ? `, code ${job.exit_code}` : job.signal !== null ? `, signal ${job.signal}` : "";
  const canType = !isOver(job) && (mayAffect("program.exec") || mayAffect("job.run"));
  return {
    title,
    content: [
      h(
        "section.top",
        null,
        h("h1", null, mark(kindOf(job.state), job.state), title),
        h("p", null, `${job.cancelled && !isOver(job) ? "being cancelled" : job.state}${ended}`),
        h(
          "div.do",
          null,
          isOver(job) && mayAffect("job.run") && button("Run again", again, { kind: "primary" }),
          !isOver(job) &&
            may("job.control", "job.run") &&
            button("Cancel job", () => call("POST", `v1/jobs/${job.job_id}/cancel`, {}), {
              kind: "danger",
              ask: `Cancel the job \`${title}\`? Its program is stopped, and it is not retried.`,
            }),
          mayAffect("job.run") &&
            (isCommand(job) || may("job.read")) &&
            h("button", { onclick: () => edit(job) }, "Edit and run again"),
          isOver(job) &&
            may("job.control") &&
            button("Delete", remove, { kind: "danger", ask: `Delete the job \`${title}\` and its output?` }),
        ),
      ),
      job.waits_for && h("p.panel.note", null, "Waiting for ", ...told(job.waits_for)),
      job.error && h("p.panel.note.wrong", null, ...told(job.error)),
      h("pre.panel.command", { tabindex: 0, "aria-label": "Command" }, job.command),
      h(
        "dl.facts",
        null,
        fact("Node", job.node ?? ""),
        fact("Queue", job.queue),
        job.checkout && fact("Checkout", job.checkout),
        fact("Submitted", `${ago(job.submitted_at)}${submitter(job)}`, exact(job.submitted_at)),
        fact("Duration", took(job.started_at, job.ended_at)),
        job.attempts_max > 1 && fact("Attempt", `${job.attempt} of ${job.attempts_max}`),
        ...Object.entries(job.metadata).map(([key, value]) => fact(key, value)),
      ),
      job.terminal
        ? (canType || may("logs.read")) &&
          own("div", { class: "panel large", key: `terminal ${job.job_id}` }, terminal, {
            title,
            job: job.job_id,
            canType,
          })
        : may("logs.read") &&
          own("div", { class: "panel", key: `output ${job.job_id}` }, output, {
            title,
            run: job.job_id,
            isOver: isOver(job),
          }),
    ],
  };
}
