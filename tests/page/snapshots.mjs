// Snapshots: taking one, its age and size, checking it and deleting it.

import assert from "node:assert/strict";
import { accessible, done, eventually, go, json, nodes, open, overflowing, shot } from "./browser.mjs";

const page = await open(nodes[0]);

/** @param {string | RegExp} name @param {import("playwright-core").Page | import("playwright-core").Locator} within */
const button = (name, within = page) => within.getByRole("button", { name });

await go(page, "backups");
await button("Take a snapshot of db-0").click();
const row = page.locator("#snapshots tbody tr");
await row.getByRole("img", { name: /no backup/ }).waitFor();
await row.getByText(/ago|now/).waitFor();
await row.getByText(/added/).waitFor();
await shot(page, "snapshots");
await accessible(page, "snapshots");
assert.deepEqual(await overflowing(page), []);

await go(page, "services/db");
await button(/^Check snapshot/, row).click();
await page.getByText(/is intact/).waitFor();
await button(/^Delete snapshot/, row).click();
await button("Delete", page.getByRole("dialog")).click();
await eventually("the snapshot is deleted", async () => (await json(nodes[0], "volume", "snapshots")).length === 0);
await row.waitFor({ state: "detached" });
await done();
