// Restoring, downloading and moving a volume.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { accessible, ask, command, done, eventually, go, json, nodes, open, overflowing, shot } from "./browser.mjs";

await command(nodes[0], "volume", "snapshot", "db");
const page = await open(nodes[0]);
const dialog = page.getByRole("dialog");

/** @param {string | RegExp} name @param {import("playwright-core").Page | import("playwright-core").Locator} within */
const button = (name, within = page) => within.getByRole("button", { name });

await go(page, "services/db");
await button("Scale").click();
await dialog.getByText(/its own, empty volumes/).waitFor();
await page.keyboard.press("Escape");

await go(page, "backups");
const [download] = await Promise.all([page.waitForEvent("download"), button(/^Download snapshot/).click()]);
assert.match(download.suggestedFilename(), /^db-0-data-[0-9a-f]{12}\.tar$/);
assert.ok((await readFile(await download.path())).includes("content of the volume"));

await button(/^Restore snapshot/).click();
await accessible(page, "restore");
await button("Continue", dialog).click();
await dialog.getByText(/kept for a day/).waitFor();
await button(/^Restore$/, dialog).click();
await page.getByText(/The restore of .* done/).waitFor();

await button("Move db-0/data").click();
await dialog.getByLabel("Node").selectOption("n2");
await button(/^Move$/, dialog).click();
await page.getByText(/The move of db-0 to n2.* done/).waitFor();
await shot(page, "transfers");
await accessible(page, "transfers");
assert.deepEqual(await overflowing(page), []);

// The start page offers the restore of a volume whose host is down.
const [first] = nodes;
await eventually("a copy on n1", async () =>
  (await json(first, "volume", "snapshots", "list"))[0].holders.includes("n1"),
);
await ask("die n2");
await go(page, "");
await eventually("the problem", () => button("Restore db-0").isVisible());
await button("Restore db-0").click();
await button("Continue", dialog).click();
await button(/^Restore$/, dialog).click();
await eventually("the volume on n1", async () =>
  (await json(first, "volume", "list")).some(({ node, state }) => node === "n1" && state === "used"),
);
await done();
