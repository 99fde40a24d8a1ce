// The node's API: requests, streams, and the session. The page uses nothing else.

import { hear } from "./words.js";

/** @typedef {import("./types").Session} Session */

/** Where the API is: the page may be shown below any path. */
const base = new URL(".", document.baseURI);

/** The page's half of the session. The other half is a cookie that scripts cannot read. */
const STORED = `narun ${base.pathname}`;

/** @typedef {{ key: string, temporary: boolean }} Kept */

/** @type {Kept | null} */
let session = stored();

/** Pauses between two tries to open a stream, in milliseconds. */
const PAUSES = [250, 500, 1_000, 2_000, 5_000];

/** How long a stream may be silent: nodes give a sign of life every 15 seconds, which browsers answer by themselves. */
const OPEN_WITHIN = 10_000;

/** The size limit of a blob, in bytes. Browsers do not report a refusal that arrives during an upload. */
const UPLOAD_MAX = 8 * 2 ** 30;

/** Why the node has refused something, or could not be reached. */
export class Refused extends Error {
  /** @param {string} message @param {string} code @param {string | null} hint @param {number} status */
  constructor(message, code, hint, status) {
    super(message);
    this.code = code;
    this.hint = hint;
    this.status = status;
  }
}

function stored() {
  try {
    return JSON.parse(localStorage.getItem(STORED) ?? "null");
  } catch {
    return null;
  }
}

/** @param {Kept | null} now */
function store(now) {
  session = now;
  try {
    if (now) localStorage.setItem(STORED, JSON.stringify(now));
    else localStorage.removeItem(STORED);
  } catch {
    // A browser that stores nothing asks again after a reload.
  }
}

/** Whether somebody has signed in here. */
export const hasSession = () => session !== null;

/**
 * Signs in, with the code of a link or with a token.
 *
 * @param {{ code: string } | { token: string }} by
 * @returns {Promise<Session>}
 */
export async function signIn(by) {
  const made = await call("POST", "v1/session", by);
  store({ key: made.key, temporary: made.temporary });
  return made;
}

/** Forgets the session, here and on the node. */
export async function signOut() {
  const revoke = session?.temporary ?? false;
  try {
    await call("DELETE", `v1/session?revoke=${revoke}`);
  } finally {
    store(null);
  }
}

/** The page has no good session any more: whoever listens shows how to get one. */
export const signedOut = new EventTarget();

/** @returns {Record<string, string>} */
const headers = () => (session ? { "narun-key": session.key } : {});

/**
 * @param {string} method
 * @param {string} path below the page's own address
 * @param {unknown} [body]
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 */
export async function call(method, path, body, signal) {
  const response = await ask(method, path, body === undefined ? undefined : JSON.stringify(body), signal);
  return response.status === 204 || response.status === 202 ? null : response.json();
}

/**
 * The same, with the whole answer.
 *
 * @param {string} method
 * @param {string} path
 * @param {BodyInit} [body]
 * @param {AbortSignal} [signal]
 */
export async function ask(method, path, body, signal) {
  /** @type {Response} */
  let response;
  /** @type {Record<string, string>} */
  const type = typeof body === "string" ? { "content-type": "application/json" } : {};
  try {
    response = await fetch(new URL(path, base), { method, body, signal, headers: { ...headers(), ...type } });
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new Refused("the node does not respond", "no_node", null, 0);
  }
  hear(response.headers.get("date"));
  if (response.ok) return response;
  const words = await response.json().then(
    (body) => body.error,
    () => null,
  );
  if (response.status === 401 && path !== "v1/session") signedOut.dispatchEvent(new Event("out"));
  throw new Refused(
    words?.message ?? `HTTP status ${response.status}`,
    words?.code ?? "",
    words?.hint ?? null,
    response.status,
  );
}

/**
 * Sends a file, and tells how far that is.
 *
 * @param {Blob} file
 * @param {(part: number) => void} progress from 0 to 1
 * @returns {Promise<import("./types").Blob>}
 */
export function upload(file, progress) {
  return new Promise((resolve, reject) => {
    if (file.size > UPLOAD_MAX) {
      reject(new Refused("the file is too large: the limit is 8 GiB", "limit", null, 0));
      return;
    }
    // `fetch` tells nothing of what it has sent.
    const request = new XMLHttpRequest();
    request.open("POST", new URL("v1/blobs", base));
    for (const [name, value] of Object.entries(headers())) request.setRequestHeader(name, value);
    request.responseType = "json";
    request.upload.onprogress = (event) => progress(event.total > 0 ? event.loaded / event.total : 0);
    request.onerror = () => reject(new Refused("the upload was interrupted", "no_node", null, 0));
    request.onload = () => {
      const { status, response } = request;
      if (status === 200) resolve(response);
      else
        reject(
          new Refused(
            response?.error?.message ?? `HTTP status ${status}`,
            response?.error?.code ?? "",
            response?.error?.hint ?? null,
            status,
          ),
        );
    };
    request.send(file);
  });
}

/**
 * Gives a file to whoever sits at the browser.
 *
 * @param {Blob} content
 * @param {string} name
 */
export function save(content, name) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(content);
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}

/**
 * A WebSocket, once.
 *
 * @param {string} path
 * @param {string} [protocol]
 */
export function socket(path, protocol = "narun") {
  const url = new URL(path, base);
  url.protocol = url.protocol === "https:" ? "wss:" : "ws:";
  const opened = new WebSocket(url, session ? [protocol, `narun-key.${session.key}`] : [protocol]);
  opened.binaryType = "arraybuffer";
  return opened;
}

/**
 * A stream of objects that is opened again whenever it breaks.
 *
 * @template T
 * @param {() => string} path asked for at each try, so that it can go on where it was
 * @param {(piece: T) => boolean | void} take true: that was the last piece
 * @param {(isOpen: boolean) => void} [tell]
 * @returns {() => void} ends it
 */
export function follow(path, take, tell = () => {}) {
  let tries = 0;
  let isOver = false;
  /** @type {WebSocket | undefined} */
  let current;
  /** @type {number | undefined} */
  let timer;
  const open = () => {
    const opened = socket(path(), "narun.lines");
    current = opened;
    const late = setTimeout(() => opened.close(), OPEN_WITHIN);
    opened.onopen = () => {
      clearTimeout(late);
      tries = 0;
      tell(true);
    };
    opened.onmessage = (event) => {
      for (const line of event.data.split("\n")) if (!isOver && take(JSON.parse(line))) end();
    };
    opened.onclose = () => {
      clearTimeout(late);
      if (isOver) return;
      tell(false);
      timer = setTimeout(open, PAUSES[Math.min(tries, PAUSES.length - 1)] * (0.8 + 0.4 * Math.random()));
      tries += 1;
    };
  };
  const end = () => {
    isOver = true;
    clearTimeout(timer);
    current?.close();
  };
  open();
  return end;
}

/** @param {Record<string, string | number | boolean | undefined | null>} pairs */
export function query(pairs) {
  const given = Object.entries(pairs).filter(
    ([, value]) => value !== undefined && value !== null && value !== "" && value !== false,
  );
  return new URLSearchParams(given.map(([key, value]) => [key, String(value)])).toString();
}

/** A name as part of a path. @param {string} name */
export const named = (name) => encodeURIComponent(name);
