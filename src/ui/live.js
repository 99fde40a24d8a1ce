// Data that is kept up to date while somebody looks at it.
//
// A view looks at an answer of the API by its path. It is asked for at once, again when an event says that it may have changed, and now and then
// in any case. When no view looks at it any more, it is not asked for.

import { call, follow, query } from "./api.js";
import { may } from "./parts.js";
import { now } from "./words.js";

/** @typedef {import("./types").Happening} Happening */

/**
 * @typedef {{
 *   every?: number | ((value: any) => number), when?: RegExp, of?: string, isExtra?: boolean,
 *   take?: (now: any, before: any) => any, next?: (value: any) => string,
 * }} Interest `when`: the types of events after which it is asked for again; `of`: not those of other services; `isExtra`: the page is good without it;
 * `next`: the path of the next answer, where the node can wait for a change
 */

/** How often what has no events is asked for, in milliseconds. */
const EVERY = 15_000;

/** The longest pause between two requests, in a session that may not read the events that would trigger them. */
const POLL_EVERY = 4_000;

/** The shortest pause between two requests for the same. After a slow answer it is longer: no node is to be kept busy. */
const PAUSE_MIN = 100;
const PAUSE_FACTOR = 4;

/** The longest such pause. A response also seems slow if the browser was busy or suspended. */
const PAUSE_MAX = 10_000;

/** A past event of at most this age may have happened after the first responses of a page, in milliseconds. */
const RECENT = 10_000;

/** The shortest pause after an error. */
const AGAIN_AFTER = 2_000;

/** The delay of the first request for an extra. A list has one for each row, and sending them would delay its paint. */
const EXTRA_AFTER = 100;

/** After this time without any response to a request, the node counts as silent. A cut link closes no WebSocket. */
const SILENT_AFTER = 8_000;

/** How many events are kept. */
const EVENTS_MAX = 1_000;

class Live {
  /** @param {string} path @param {Interest} interest */
  constructor(path, interest) {
    this.path = path;
    this.interest = interest;
    /** @type {any} */
    this.value = undefined;
    /** @type {import("./api.js").Refused | null} */
    this.error = null;
    this.isSeen = true;
    this.isAsking = false;
    this.isStale = false;
    this.isUrgent = false;
    this.pause = PAUSE_MIN;
    this.answeredAt = 0;
    /** @type {number | undefined} */
    this.timer = undefined;
    /** @type {AbortController | undefined} */
    this.abort = undefined;
  }

  async ask() {
    clearTimeout(this.timer);
    if (this.isAsking) {
      this.isStale = true;
      return;
    }
    [this.isAsking, this.isStale, this.isUrgent] = [true, false, false];
    const began = performance.now();
    this.abort = new AbortController();
    const path = (this.value && this.interest.next?.(this.value)) ?? this.path;
    const silence = setTimeout(() => {
      link.isSilent ||= path === this.path && link.answeredAt < began;
      if (link.isSilent) changed();
    }, SILENT_AFTER);
    try {
      const value = await call("GET", path, undefined, this.abort.signal);
      [link.isSilent, link.answeredAt] = [false, performance.now()];
      this.value = this.interest.take ? this.interest.take(value, this.value) : value;
      this.error = null;
    } catch (error) {
      if (!this.abort.signal.aborted) this.error = /** @type {any} */ (error);
      // What is gone is not shown any more.
      if (this.error?.status === 404) this.value = undefined;
    }
    clearTimeout(silence);
    this.isAsking = false;
    // A node that waits for a change is not busy.
    this.answeredAt = performance.now();
    const elapsed = this.answeredAt - began;
    if (path === this.path) this.pause = Math.min(PAUSE_MAX, Math.max(PAUSE_MIN, PAUSE_FACTOR * elapsed));
    if (!this.isSeen) return;
    const { every = EVERY, when } = this.interest;
    let pause = typeof every === "function" ? every(this.value) : every;
    if (isPolling()) {
      if (when) pause = Math.min(pause, Math.max(POLL_EVERY, this.pause));
      link.isOpen = this.error?.status !== 0;
      link.wasOpen ||= link.isOpen;
    }
    if (this.isStale) pause = this.isUrgent ? 0 : this.pause;
    else if (this.error) pause = Math.max(pause, AGAIN_AFTER);
    if (!this.isForbidden()) this.later(pause);
    changed();
  }

  /** A token's permissions never change, so a forbidden request is not repeated while its view stays open. */
  isForbidden() {
    return this.error?.status === 403;
  }

  /** @param {number} time */
  later(time) {
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.ask(), time);
  }

  /** Something has happened that may have changed it. */
  touch() {
    if (this.isAsking) this.isStale = true;
    else if (!this.isStale && !this.isForbidden()) {
      this.isStale = true;
      this.later(this.pause === PAUSE_MIN ? 0 : this.answeredAt + this.pause - performance.now());
    }
  }

  /** Requests the value without a pause, because the user is waiting for it. */
  hurry() {
    if (this.isForbidden()) return;
    [this.isStale, this.isUrgent] = [true, true];
    if (!this.isAsking) this.later(0);
  }

  rest() {
    clearTimeout(this.timer);
    this.abort?.abort();
    this.isSeen = false;
  }
}

/** @type {Map<string, Live>} */
const all = new Map();

/** Calls whoever draws the page. */
let changed = () => {};

/** @param {() => void} draw */
export const onChange = (draw) => (changed = draw);

/** Draws the page anew, soon. */
export const redraw = () => changed();

/** How many answers are kept that nobody looks at. */
const KEPT_MAX = 50;

/**
 * An answer of the API, if it is there yet.
 *
 * @param {string} path
 * @param {Interest} [interest] if omitted, the interest of another view in the same drawing stays in effect
 * @returns {{ value: any, error: import("./api.js").Refused | null }}
 */
export function look(path, interest) {
  let live = all.get(path);
  if (!live) {
    live = new Live(path, interest ?? {});
    all.set(path, live);
    if (interest?.isExtra) live.later(EXTRA_AFTER);
    else live.ask();
  } else if (!live.isSeen) {
    live.isSeen = true;
    live.ask();
  } else if (interest?.when && !live.interest.when) {
    // The answer has not followed the events so far.
    live.touch();
  }
  if (interest) {
    live.interest = interest;
    described.add(live);
  }
  seen.add(live);
  return live;
}

/**
 * Like `look`, but sends no request and has no value unless the session may take the action.
 *
 * @param {import("./types").Action} action
 * @param {string} path
 * @param {Interest} [interest]
 * @returns {ReturnType<typeof look>}
 */
export const lookIf = (action, path, interest) =>
  may(action) ? look(path, interest) : { value: undefined, error: null };

/** @type {Set<Live>} */
const seen = new Set();

/** The answers for which this drawing has stated an interest. @type {Set<Live>} */
const described = new Set();

/** Whether something that is looked at has not answered yet. */
export const isWaiting = () =>
  [...seen].some((live) => live.value === undefined && !live.error && !live.interest.isExtra);

/** A drawing has ended: what it has not looked at can rest. */
export function settle() {
  for (const [path, live] of all) {
    if (live.isSeen && !seen.has(live)) live.rest();
    if (seen.has(live) && !described.has(live)) live.interest = {};
    if (!live.isSeen && all.size > KEPT_MAX) all.delete(path);
  }
  seen.clear();
  described.clear();
}

/** Asks anew for everything that is looked at. */
export function refresh() {
  for (const live of all.values()) if (live.isSeen) live.hurry();
}

/** Whether the session has to poll, because it may not read events. */
const isPolling = () => !may("events.read");

/** Shows the result of the user's own change, also if no event reports it to this session. */
export function showChange() {
  if (isPolling()) refresh();
  changed();
}

/** Somebody else has signed in. */
export function forget() {
  for (const live of all.values()) live.rest();
  all.clear();
  events.length = 0;
}

/** The latest events, newest first. @type {Happening[]} */
export const events = [];

/** Whether the node is heard. */
export const link = { isOpen: false, wasOpen: false, isSilent: false, answeredAt: 0 };

/** Follows the cluster. @returns {() => void} ends that */
export function listen() {
  if (isPolling()) return () => {};
  const began = now();
  const since = began - 24 * 3600 * 1000;
  let last = "";
  let isLive = false;
  return follow(
    () => {
      isLive = false;
      return `v1/events?${query({ follow: true, since_ms: last ? undefined : since, after: last, last: EVENTS_MAX })}`;
    },
    (/** @type {{ kind: string } & Happening} */ line) => {
      if (line.kind === "live") {
        isLive = true;
        changed();
      }
      if (line.kind !== "event") return;
      last = line.id;
      events.unshift(line);
      if (events.length > EVENTS_MAX) events.length = EVENTS_MAX;
      if (!isLive && Date.parse(line.timestamp) < began - RECENT) return;
      for (const live of all.values()) {
        const { when, of } = live.interest;
        if (live.isSeen && when?.test(line.type) && (!of || !line.service || of === line.service)) live.touch();
      }
      changed();
    },
    (isOpen) => {
      link.isOpen = isOpen;
      // Events may have been missed meanwhile.
      if (isOpen && link.wasOpen) refresh();
      link.wasOpen ||= isOpen;
      changed();
    },
  );
}
