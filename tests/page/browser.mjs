// A browser at the page of a cluster that a test in Rust has started. What goes wrong in the page fails the test.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { accessSync, constants, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import path from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import { chromium } from "playwright-core";

/** The program, and each node with its name, its data directory and the URL of its page. */
export const { narun, nodes, more = {} } = JSON.parse(process.env.NARUN_TEST_CLUSTER);

/** Where pictures go for people to look at; nowhere if it is not set. */
const shots = process.env.NARUN_TEST_SHOTS;

const run = promisify(execFile);

/** Runs a command at a node; gives what it prints. */
export async function command(node, ...words) {
  const { stdout } = await run(narun, [...words, "--data-dir", node.data], { maxBuffer: 1 << 28 });
  return stdout;
}

export const json = async (node, ...words) => JSON.parse(await command(node, ...words, "-o", "json"));

const found = (names) => {
  for (const folder of process.env.PATH.split(path.delimiter)) {
    for (const name of names) {
      const file = path.join(folder, name);
      try {
        accessSync(file, constants.X_OK);
        return file;
      } catch {
        // It may be in the next folder.
      }
    }
  }
  throw new Error(`none of ${names.join(", ")} is installed`);
};

const browser = await chromium.launch({ executablePath: found(["chromium", "chromium-browser", "google-chrome"]) });
const wrong = [];

const answers = createInterface({ input: process.stdin })[Symbol.asyncIterator]();

/** Has the test in Rust do something with a node: it has started them, and ends them. */
export async function ask(deed) {
  console.log(`> ${deed}`);
  const { value } = await answers.next();
  assert.equal(value, "done");
}

/**
 * Opens the page of a node as somebody with that role. `url` is for those who come through a proxy. Without `polls`, the
 * page changes only by events.
 */
export async function open(
  node,
  { width = 1440, scheme = /** @type {any} */ ("light"), words = [], url = node.url, polls = true } = {},
) {
  const context = await browser.newContext({
    viewport: { width, height: width > 500 ? 900 : 740 },
    colorScheme: scheme,
    acceptDownloads: true,
    ignoreHTTPSErrors: true,
  });
  if (!polls) {
    await context.addInitScript(() => {
      const schedule = globalThis.setTimeout;
      Object.assign(globalThis, { setTimeout: (action, delay) => (delay >= 15_000 ? 0 : schedule(action, delay)) });
    });
  }
  const page = await context.newPage();
  page.setDefaultTimeout(30_000);
  page.on("pageerror", (error) => wrong.push(error.stack));
  page.on("console", (message) => {
    // A browser notes each answer that is a refusal, and each connection to a node that is gone.
    if (message.type() === "error" && !/Failed to load resource|WebSocket connection/.test(message.text()))
      wrong.push(message.text());
  });
  page.on("request", (request) => {
    if (!request.url().startsWith(url) && !/^(blob|data):/.test(request.url()))
      wrong.push(`the page has asked ${request.url()}`);
  });
  const link = new URL((await command(node, "ui", "--no-open", ...words)).trim());
  await page.goto(url + link.hash);
  await page.getByRole("navigation").waitFor();
  await complete(page);
  return page;
}

/** Waits until a page has all its modules. Before that, keys can arrive ahead of their dialog. */
export const complete = (page) =>
  page.evaluate(() =>
    import(new URL("ui/modules.js", document.baseURI).href).then((it) => it.loadAll()).then(() => {}),
  );

/** Goes to a part of the page. */
export async function go(page, part) {
  await page.evaluate((part) => {
    location.hash = `#/${part}`;
  }, part);
  await page.getByRole("heading", { level: 1 }).waitFor();
}

/**
 * Returns the text of every line in a log view. `innerText` is not suitable: the lines have `content-visibility: auto`, so
 * it omits those that are scrolled out of view or not painted yet.
 */
export const logLines = (log) => log.locator("> div > span").allTextContents();

/** The IDs of the tables that are wider than their frames. */
export const overflowing = (page) =>
  page.evaluate(() =>
    [...document.querySelectorAll("table")]
      .filter(({ parentElement: frame }) => frame.scrollWidth > frame.clientWidth)
      .map((table) => table.id),
  );

/** Takes a picture, for people. */
export async function shot(page, name, fullPage = false) {
  if (shots) await page.screenshot({ path: path.join(shots, `${name}.png`), fullPage });
}

/** Waits until something is so. */
export async function eventually(what, condition, longest = 60_000) {
  const until = Date.now() + longest;
  for (;;) {
    const value = await condition();
    if (value) return value;
    if (Date.now() > until) {
      const pages = browser.contexts().flatMap((context) => context.pages());
      const texts = await Promise.all(pages.map((page) => page.locator("body").innerText()));
      assert.fail(
        `not within ${longest / 1000} s: ${what}\n${texts.map((text) => text.slice(0, 2_000)).join("\n---\n")}`,
      );
    }
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
}

const rules = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

/** Checks what a page shows by the rules of WCAG 2.2, AA. */
export async function accessible(page, name) {
  await page.evaluate(rules);
  const { violations } = await page.evaluate(() =>
    globalThis.axe.run({ runOnly: ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"] }),
  );
  const told = violations.flatMap((one) =>
    one.nodes.map((node) => `${name}: ${one.id}: ${node.html}\n${node.failureSummary}`),
  );
  assert.deepEqual(told, []);
}

/** The end of a test: closes the browser, and fails if the page had errors. */
export async function done() {
  await browser.close();
  process.stdin.destroy();
  assert.deepEqual(wrong, []);
}
