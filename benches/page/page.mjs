// Measures the time until the web UI is usable, and the age of a log line when it is displayed. Prints one JSON array
// for each: its name, and the samples in milliseconds. sections/ui.py runs this file.

import { command, done, go, more, nodes, open } from "../../tests/page/browser.mjs";

const [node] = nodes;

// A new browser each time, without anything in its cache, until it shows the services.
const page = await open(node);
const starts = [];
for (let number = 0; number < more.starts; number += 1) {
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
  await fresh.goto(link.href);
  starts.push(await (await fresh.waitForFunction(() => globalThis.usable)).jsonValue());
  await context.close();
}
console.log(JSON.stringify(["usable", starts]));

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
