// Measures the time until the web UI is usable, and the age of a log line when it is displayed. Prints one JSON array
// for each: its name, and the samples in milliseconds. sections/ui.py runs this file.

import { command, done, go, more, nodes, open } from "../../tests/page/browser.mjs";

const [node] = nodes;

/** How long a new window needs to start its processes, in milliseconds. They compete with the page until then. */
const WINDOW_STARTS_WITHIN = 1_000;

// A new browser context each time, without anything in its cache, until it shows the services.
const page = await open(node);
const starts = { usable: [], usable_new_window: [] };
for (let number = 0; number < 2 * more.starts; number += 1) {
  const isNewWindow = number % 2 === 0;
  const link = new URL((await command(node, "ui", "--no-open")).trim());
  const context = await page.context().browser().newContext();
  const fresh = await context.newPage();
  await fresh.addInitScript(() => {
    const watcher = new MutationObserver(() => {
      if (!document.querySelector("#services tbody tr")) return;
      watcher.disconnect();
      // It is seen after the next frame.
      requestAnimationFrame(() =>
        setTimeout(() => {
          globalThis.usable = performance.now();
        }),
      );
    });
    watcher.observe(document, { childList: true, subtree: true });
  });
  if (!isNewWindow) await fresh.waitForTimeout(WINDOW_STARTS_WITHIN);
  await fresh.goto(link.href);
  const usable = await (await fresh.waitForFunction(() => globalThis.usable)).jsonValue();
  starts[isNewWindow ? "usable_new_window" : "usable"].push(usable);
  await context.close();
}
for (const entry of Object.entries(starts)) console.log(JSON.stringify(entry));

// Lines that say when they were printed, on another node.
await go(page, "services/clock");
const ages = await page.evaluate(
  (count) =>
    new Promise((resolve) => {
      const ages = [];
      // What was printed before comes late by nature.
      const from = Date.now() / 1000 + 1;
      const watcher = new MutationObserver((changes) => {
        const lines = changes.flatMap((change) => [.../** @type {any} */ (change).addedNodes]);
        const printed = lines.map((line) => Number(line.lastElementChild?.textContent)).filter((time) => time > from);
        // They are seen after this frame.
        setTimeout(() => {
          ages.push(...printed.map((time) => Date.now() - time * 1000));
          if (ages.length < count) return;
          watcher.disconnect();
          resolve(ages);
        });
      });
      const wait = setInterval(() => {
        const log = document.querySelector(".term");
        if (!log) return;
        clearInterval(wait);
        watcher.observe(log, { childList: true });
      }, 10);
    }),
  more.lines,
);
console.log(JSON.stringify(["log_age", ages]));
await done();
