// What differs between two revisions: their specifications, line by line, and their files.

import { h } from "./dom.js";
import { look } from "./live.js";
import { waiting } from "./parts.js";
import { count } from "./words.js";

/** Most lines that are compared: their number counts twice. */
const LINES_MAX = 2_000;

/**
 * The lines of both texts in one order, each with a sign: in both, only before, or only after.
 *
 * @param {string} before
 * @param {string} after
 * @returns {[" " | "-" | "+", string][]}
 */
export function differences(before, after) {
  const [old, now] = [before, after].map((text) => text.trimEnd().split("\n").slice(0, LINES_MAX));
  // How many lines are the same from each pair of places on.
  const same = old.map(() => new Uint16Array(now.length + 1));
  same.push(new Uint16Array(now.length + 1));
  for (let i = old.length - 1; i >= 0; i -= 1) {
    for (let j = now.length - 1; j >= 0; j -= 1) {
      same[i][j] = old[i] === now[j] ? same[i + 1][j + 1] + 1 : Math.max(same[i + 1][j], same[i][j + 1]);
    }
  }
  /** @type {[" " | "-" | "+", string][]} */
  const lines = [];
  let [i, j] = [0, 0];
  while (i < old.length || j < now.length) {
    const [isOld, isNow] = [i < old.length, j < now.length];
    if (isOld && isNow && old[i] === now[j]) {
      lines.push([" ", now[j]]);
      [i, j] = [i + 1, j + 1];
    } else if (isOld && (!isNow || same[i + 1][j] >= same[i][j + 1])) {
      lines.push(["-", old[i]]);
      i += 1;
    } else {
      lines.push(["+", now[j]]);
      j += 1;
    }
  }
  return lines;
}

/** Most changed files that are listed. */
const FILES_MAX = 500;

/** The difference between two revisions never changes, so it is hardly ever requested again. */
const FILES_EVERY = 3_600_000;

/** @param {string} path the request for the changed files */
function changedFiles(path) {
  const live = look(path, { every: (all) => (all ? FILES_EVERY : 15_000) });
  /** @type {import("./types").RevisionFile[] | undefined} */
  const files = live.value;
  if (!files) return waiting(live);
  if (files.length === 0) return h("p", null, "No file of a folder or a mount has changed.");
  const line = (/** @type {import("./types").RevisionFile} */ { path, change, mounted }) =>
    h("div", { class: change }, `${change.padEnd(7)} ${path}${mounted ? " (mounted)" : ""}`);
  return [
    h("p", null, count(files.length, "changed file")),
    h(
      "pre.panel.files",
      { tabindex: 0 },
      ...files.slice(0, FILES_MAX).map(line),
      files.length > FILES_MAX && h("div", null, `and ${files.length - FILES_MAX} more`),
    ),
  ];
}

/** How many unchanged lines are shown around a change. */
const CONTEXT = 3;

/** @param {string} before @param {string} after @param {string} files the request for the changed files */
export function changes(before, after, files) {
  const kinds = { " ": "", "-": "removed", "+": "added" };
  const lines = differences(before, after);
  const isSame = lines.every(([sign]) => sign === " ");
  const isShown = (/** @type {number} */ at) =>
    lines.slice(Math.max(0, at - CONTEXT), at + CONTEXT + 1).some(([sign]) => sign !== " ");
  const line = (/** @type {(typeof lines)[number]} */ [sign, text], /** @type {number} */ at) =>
    isShown(at)
      ? h("div", { class: kinds[sign] }, `${sign} ${text}`)
      : at > 0 && isShown(at - 1) && h("div", null, "…");
  return [
    changedFiles(files),
    isSame
      ? h("p", { key: "same" }, "The specifications are the same.")
      : h("pre.panel", { key: "specification", tabindex: 0 }, lines.map(line)),
  ];
}
