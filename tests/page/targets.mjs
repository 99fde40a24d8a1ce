// Backup targets: adding one, a backup of the cluster, its schedule, a check, and the deletion.

import assert from "node:assert/strict";
import { accessible, done, go, json, more, nodes, open, overflowing, shot } from "./browser.mjs";

const page = await open(nodes[0]);
const dialog = page.getByRole("dialog");

/** @param {string} name @param {import("playwright-core").Page | import("playwright-core").Locator} within */
const press = (name, within = page) => within.getByRole("button", { name, exact: true }).click();

await go(page, "backups");
await press("New backup target");
const fields = {
  Name: "offsite",
  Bucket: more.url,
  Endpoint: more.endpoint,
  "Access key": more.keys[0],
  "Secret key": more.keys[1],
  Passphrase: "correct horse",
  Repeat: "correct house",
};
for (const [name, value] of Object.entries(fields)) await dialog.getByLabel(new RegExp(`^${name}`)).fill(value);
await accessible(page, "a new backup target");
await press("Add", dialog);
await page.getByText("The passphrases do not match").first().waitFor();
await dialog.getByLabel(/^Repeat/).fill(fields.Passphrase);
await press("Add", dialog);
await dialog.waitFor({ state: "hidden" });

const row = page.locator("#backup-targets tbody tr");
await press("Back up the cluster to offsite");
await row.getByRole("img", { name: "complete" }).waitFor();
await press("Schedule backups to offsite");
await dialog.getByLabel(/^Schedule/).fill("0 3 1 1 *");
await press("Save", dialog);
await row.getByText("0 3 1 1 *").waitFor();
await press("Check the backup target offsite");
await page.getByText(/is intact/).waitFor();
await shot(page, "backup-targets");
await accessible(page, "backup targets");
assert.deepEqual(await overflowing(page), []);

await press("Delete the backup target offsite");
await press("Delete", dialog);
await page.getByText(/^No backup targets/).waitFor();
assert.deepEqual(await json(nodes[0], "backup-target", "list"), []);
await done();
