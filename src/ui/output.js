// The output of instances, runs and jobs, live. Only the newest lines are in the page, however many come.

import { ask, follow, query, save } from "./api.js";
import { Line, paint } from "./ansi.js";
import { complain } from "./dialogs.js";
import { h, render } from "./dom.js";
import { clock, count, size } from "./words.js";

/** @typedef {import("./types").LogLine} LogLine */
/** @typedef {{ kind: "line" } & LogLine | { kind: "missed", lines: number, instance_id: string } | { kind: "notice", message: string } | { kind: "live" | "end" }} Piece */

/**
 * What is to be shown: everything that is given must hold.
 *
 * @typedef {{ title: string, app?: string, access?: boolean, instance?: string, run?: string, node?: string, instances?: string[], isOver?: boolean }} Wanted
 */

/** Most lines in the page, and most of the past of each instance. */
const LINES_MAX = 4_000;
const TAIL = 500;

/** How long a pause in typing is until the text is looked for, in milliseconds. */
const TYPED = 300;

/** From so many lines in one drawing on there is a pause until the next, in milliseconds. */
const FLOOD = 200;
const PAUSE = 250;

/** During a flood, the pause is at least this many times as long as the last drawing took. */
const PAUSE_FACTOR = 4;

/** After this time without a drawing, the next one is made at once, in milliseconds. */
const STILL = 30;

/** By how much lines of several nodes may be out of order, in milliseconds. */
const LATE = 2_000;

/** How near to the end one has to scroll to go on with it, in pixels. */
const NEAR = 30;

/** @param {HTMLElement} element @param {Wanted} wanted @returns {import("./dom.js").Widget} */
export function output(element, wanted) {
  const view = new Output(element, wanted);
  return { update: (now) => view.update(now), end: () => view.end() };
}

/** A line that is in the page, or will be. @typedef {{ key: string, time: string, who: string, stream: string, line: Line, element?: Element }} Row */

class Output {
  /** @param {HTMLElement} element @param {Wanted} wanted */
  constructor(element, wanted) {
    this.element = element;
    this.wanted = wanted;
    this.instance = "";
    this.text = "";
    this.isFollowing = true;
    this.isWrapped = matchMedia("(max-width: 760px)").matches;
    this.isOpen = true;
    this.isAll = false;
    /** The time until the next drawing, in milliseconds. */
    this.pause = 0;
    this.drawnAt = -Infinity;
    this.size = "";
    /** How much of a download has come; null: there is none. @type {number | null} */
    this.loaded = null;
    /** Whether what was written before is still on its way. */
    this.isPast = true;
    /** How far from the end somebody was who wants to see more; null: nobody. @type {number | null} */
    this.back = null;
    /** @type {Row[]} */
    this.rows = [];
    /** Those that are not in the page yet. @type {Row[]} */
    this.waiting = [];
    /** Lines that are not finished. @type {Map<string, Row>} */
    this.unfinished = new Map();
    /** @type {Set<Row>} */
    this.grown = new Set();
    /** How text looks at the end of the last line. @type {Map<string, Line["pen"]>} */
    this.pens = new Map();
    /** The last whole line of each instance. @type {Map<string, number>} */
    this.last = new Map();
    this.lastTime = "";
    this.isDrawing = false;
    /** @type {number | undefined} */
    this.typing = undefined;
    this.bar = document.createElement("div");
    this.bar.className = "bar";
    this.lines = document.createElement("div");
    this.lines.className = "term";
    this.lines.dataset.empty = "No output yet";
    this.lines.tabIndex = 0;
    this.lines.setAttribute("role", "log");
    // Hundreds of lines a second cannot be read out: whoever listens reads at will.
    this.lines.setAttribute("aria-live", "off");
    this.lines.onscroll = () => this.scrolled();
    element.replaceChildren(this.bar, this.lines);
    // Whoever follows stays at the end, whatever size the page gets.
    this.watcher = new ResizeObserver(() => this.toEnd());
    this.watcher.observe(this.lines);
    this.stop = this.open();
    this.drawBar();
  }

  /** @param {Wanted} now */
  update(now) {
    const isOther = ["app", "instance", "run", "node"].some(
      (key) => now[/** @type {"app"} */ (key)] !== this.wanted[/** @type {"app"} */ (key)],
    );
    const isNews = isOther || JSON.stringify(now) !== JSON.stringify(this.wanted);
    this.wanted = now;
    if (isOther) this.again();
    else if (isNews) this.drawBar();
  }

  end() {
    this.watcher.disconnect();
    this.stop();
  }

  toEnd() {
    if (this.isFollowing) this.lines.scrollTop = this.lines.scrollHeight;
  }

  /** Shows more of the past, and stays at the same place. */
  earlier() {
    this.isAll = true;
    this.again();
  }

  question() {
    const { app, access, instance, run, node } = this.wanted;
    return { app, access, run, node, instance: this.instance || instance, grep: this.text };
  }

  open() {
    this.lines.setAttribute("aria-label", `Output of ${this.wanted.title}`);
    return follow(
      () => {
        // What was not finished comes again from its beginning.
        for (const row of this.unfinished.values()) row.line = new Line(row.line.pen);
        const from = this.lastTime ? { since_ns: nanoseconds(this.lastTime) } : { tail: this.isAll ? LINES_MAX : TAIL };
        return `v1/logs?${query({ ...this.question(), ...from, follow: true })}`;
      },
      (/** @type {Piece} */ piece) => this.take(piece),
      (isOpen) => {
        if (this.isOpen === isOpen) return;
        this.isOpen = isOpen;
        this.drawBar();
      },
    );
  }

  /** Asks anew. */
  again() {
    const { scrollHeight, scrollTop } = this.lines;
    this.back = this.isFollowing ? null : scrollHeight - scrollTop;
    this.stop();
    for (const kept of [this.unfinished, this.grown, this.pens, this.last]) kept.clear();
    [this.rows, this.waiting, this.lastTime] = [[], [], ""];
    this.lines.replaceChildren();
    this.lines.dataset.empty = this.text ? "Nothing found" : "No output yet";
    this.isPast = true;
    this.stop = this.open();
    this.drawBar();
  }

  /** @param {Piece} piece @returns {boolean} whether nothing follows */
  take(piece) {
    if (piece.kind === "line") this.takeLine(piece);
    else if (piece.kind === "missed")
      this.remark(`${count(piece.lines, "line")} of ${piece.instance_id} lost: the log was full`);
    else if (piece.kind === "notice") this.remark(piece.message);
    else this.arrive();
    return piece.kind === "end" && Boolean(this.wanted.run);
  }

  /** What was written before is here. */
  arrive() {
    if (!this.isPast) return;
    this.drawLines();
    this.isPast = false;
    if (this.back !== null) this.lines.scrollTop = this.lines.scrollHeight - this.back;
    this.back = null;
  }

  /** @param {LogLine} line */
  takeLine(line) {
    const place = `${line.node_id} ${line.instance_id}`;
    const key = `${place} ${line.run_id} ${line.stream}`;
    const open = this.unfinished.get(key);
    // An unfinished line has the number of the one before it.
    if (!open && line.seq <= (this.last.get(place) ?? -1) - Number(line.cut ?? false)) return;
    const row =
      open ??
      this.add({
        key,
        time: line.timestamp,
        who: line.instance_id,
        stream: line.stream,
        line: new Line(this.pens.get(key) ?? null),
      });
    row.line.write(line.message);
    if (open) this.grown.add(row);
    if (line.cut) {
      this.unfinished.set(key, row);
    } else {
      this.unfinished.delete(key);
      this.pens.set(key, row.line.pen);
      this.last.set(place, line.seq);
      this.lastTime = line.timestamp;
    }
    this.draw();
  }

  /** @param {string} text */
  remark(text) {
    const line = new Line(null);
    line.write(text);
    this.add({ key: "", time: "", who: "", stream: "narun", line });
    this.draw();
  }

  /** @param {Row} row */
  add(row) {
    this.waiting.push(row);
    // A page that is not seen draws nothing.
    if (this.waiting.length > 2 * LINES_MAX) this.waiting = this.waiting.slice(-LINES_MAX);
    return row;
  }

  draw() {
    if (this.isDrawing) return;
    this.isDrawing = true;
    const now = () => {
      this.isDrawing = false;
      this.drawLines();
    };
    // A single line is shown at once.
    if (this.pause > 0 || performance.now() - this.drawnAt > STILL) setTimeout(now, this.pause);
    else requestAnimationFrame(now);
  }

  drawLines() {
    for (const row of this.grown) if (row.element) paint(row.element, row.line.spans(), this.text);
    this.grown.clear();
    if (!this.isFollowing && !this.isPast) return this.drawBar();
    const fresh = this.waiting.slice(-LINES_MAX);
    this.waiting = [];
    this.drawnAt = performance.now();
    // A flood is not to leave the browser without time for anything else.
    this.pause = fresh.length > FLOOD ? PAUSE : 0;
    if (fresh.length === 0) return;
    if (this.isLate(fresh)) {
      // Lines of a node that was away: all are put in order again.
      fresh.unshift(...this.rows);
      fresh.sort((one, other) => (one.time < other.time ? -1 : Number(one.time > other.time)));
      fresh.splice(0, fresh.length - LINES_MAX);
      this.rows = [];
      this.lines.replaceChildren();
    }
    const hasTimes = (this.wanted.instances?.length ?? 0) > 1 || !this.wanted.run;
    const made = document.createDocumentFragment();
    for (const row of fresh) made.append(this.made(row, hasTimes));
    this.rows.push(...fresh);
    const surplus = Math.max(0, this.rows.length - LINES_MAX);
    this.rows.splice(0, surplus);
    for (let left = Math.min(surplus, this.lines.childElementCount); left > 0; left -= 1)
      this.lines.firstElementChild?.remove();
    this.lines.append(made);
    this.toEnd();
    // On a slow machine a fixed pause would leave almost no time to receive the flood.
    if (this.pause > 0) this.pause = Math.max(PAUSE, PAUSE_FACTOR * (performance.now() - this.drawnAt));
  }

  /** Whether lines come long after others that were written later. @param {Row[]} fresh */
  isLate(fresh) {
    const last = this.rows.findLast((row) => row.time);
    return last !== undefined && fresh.some((row) => row.time && Date.parse(last.time) - Date.parse(row.time) > LATE);
  }

  /** @param {Row} row @param {boolean} isNamed */
  made(row, isNamed) {
    const element = document.createElement("div");
    element.className = row.stream;
    const time = document.createElement("time");
    if (row.time) [time.textContent, time.title] = [clock(row.time), row.time];
    element.append(time);
    if (isNamed) {
      const who = document.createElement("em");
      who.textContent = row.who;
      element.append(who);
    }
    row.element = document.createElement("span");
    paint(row.element, row.line.spans(), this.text);
    element.append(row.element);
    return element;
  }

  scrolled() {
    if (this.isPast) return;
    const { scrollTop, scrollHeight, clientHeight, clientWidth } = this.lines;
    const size = `${clientWidth} ${clientHeight}`;
    // Nobody has scrolled: the window has another size.
    if (size !== this.size) {
      this.size = size;
      return this.toEnd();
    }
    const isAtEnd = scrollHeight - scrollTop - clientHeight < NEAR;
    if (isAtEnd !== this.isFollowing) this.setFollowing(isAtEnd);
  }

  /** @param {boolean} now */
  setFollowing(now) {
    this.isFollowing = now;
    if (now) {
      this.lines.scrollTop = this.lines.scrollHeight;
      this.drawLines();
    }
    this.drawBar();
  }

  drawBar() {
    const { title, instances = [], isOver } = this.wanted;
    const look = (/** @type {string} */ text) => {
      if (text === this.text) return;
      this.text = text;
      this.again();
    };
    const news = this.waiting.length > 0 && !this.isFollowing ? ` (${count(this.waiting.length, "new line")})` : "";
    render(this.bar, [
      instances.length > 1 &&
        h(
          "select",
          {
            "aria-label": "Instance",
            onchange: (/** @type {any} */ event) => {
              this.instance = event.target.value;
              this.again();
            },
          },
          h("option", { value: "" }, `All ${instances.length}`),
          ...instances.map((name) => h("option", { value: name, key: name }, name)),
        ),
      h("input", {
        type: "search",
        "aria-label": `Search the output of ${title}`,
        placeholder: "Search logs",
        oninput: (/** @type {any} */ event) => {
          clearTimeout(this.typing);
          const text = event.target.value;
          this.typing = setTimeout(() => look(text), TYPED);
        },
        onchange: (/** @type {any} */ event) => look(event.target.value),
      }),
      !this.isOpen && h("span.warning", { role: "status" }, "Connection lost, trying again"),
      !isOver &&
        h(
          "button",
          { "aria-pressed": String(this.isFollowing), onclick: () => this.setFollowing(!this.isFollowing) },
          `Follow${news}`,
        ),
      h(
        "button",
        {
          "aria-pressed": String(this.isWrapped),
          onclick: () => {
            this.isWrapped = !this.isWrapped;
            this.drawBar();
            this.toEnd();
          },
        },
        "Wrap",
      ),
      this.isAll && this.rows.length >= LINES_MAX && h("span", null, "Download the log for older lines"),
      !this.isAll &&
        h(
          "button",
          {
            onclick: () => this.earlier(),
          },
          "Earlier",
        ),
      h(
        "button",
        { disabled: this.loaded !== null, onclick: () => this.download().catch(complain) },
        this.loaded === null ? "Download" : size(this.loaded),
      ),
    ]);
    this.lines.classList.toggle("wrapped", this.isWrapped);
  }

  /** All that is kept, as `narun logs` writes it. */
  async download() {
    this.loaded = 0;
    this.drawBar();
    try {
      await this.load();
    } finally {
      this.loaded = null;
      this.drawBar();
    }
  }

  async load() {
    const response = await ask("GET", `v1/logs?${query(this.question())}`);
    const body = /** @type {ReadableStream<BufferSource>} */ (response.body);
    const reader = body.pipeThrough(new TextDecoderStream()).getReader();
    /** @type {BlobPart[]} */
    const parts = [];
    let rest = "";
    for (let read = await reader.read(); !read.done; read = await reader.read()) {
      const lines = (rest + read.value).split("\n");
      rest = lines.pop() ?? "";
      const pieces = lines.map((line) => /** @type {Piece} */ (JSON.parse(line)));
      const texts = pieces.map((piece) =>
        piece.kind === "line" ? `[${piece.timestamp}] [${piece.instance_id}] [${piece.stream}] ${piece.message}\n` : "",
      );
      const part = new Blob([texts.join("")]);
      parts.push(part);
      this.loaded = (this.loaded ?? 0) + part.size;
      this.drawBar();
    }
    save(new Blob(parts, { type: "text/plain" }), `${this.wanted.title.replace(/[^\w.-]+/g, "-")}.log`);
  }
}

/** @param {string} moment with nanoseconds */
function nanoseconds(moment) {
  const part = /\.(\d+)/.exec(moment)?.[1] ?? "";
  const seconds = BigInt(Math.floor(Date.parse(moment) / 1000));
  return String(seconds * 1_000_000_000n + BigInt(part.padEnd(9, "0").slice(0, 9)));
}
