// The routes of a service: their figures, certificates and access log, and maintenance mode.

import assert from "node:assert/strict";
import { get } from "node:http";
import { accessible, done, eventually, go, logLines, more, nodes, open, overflowing, shot } from "./browser.mjs";

/** The status of a request through the proxy. @returns {Promise<number | undefined>} */
const status = () =>
  new Promise((resolve) => {
    const request = { host: "127.0.0.1", port: more.port, path: "/cart", headers: { host: "shop.test" }, agent: false };
    get(request, (response) => resolve(response.resume().statusCode)).on("error", () => resolve(undefined));
  });

const page = await open(nodes[0]);

/** @param {string} name @param {import("playwright-core").Page | import("playwright-core").Locator} within */
const button = (name, within = page) => within.getByRole("button", { name, exact: true });

await eventually("the route is served", async () => (await status()) === 200);
await go(page, "services/web");
const row = page
  .locator("#routes tbody tr")
  .filter({ has: page.getByRole("link", { name: "shop.test", exact: true }) });
await row
  .locator("td.num", { hasText: /^[1-9]/ })
  .first()
  .waitFor();
await page.getByRole("img", { name: /^Requests from/ }).waitFor();
await page.locator("#certificates").getByText("secure.test").first().waitFor();

await button("Access log").click();
const log = page.getByLabel("Output of the routes of web", { exact: true });
await eventually("the request is logged", async () => (await logLines(log)).some((line) => line.includes("/cart")));

await button("Start maintenance").click();
await button("Start maintenance", page.getByRole("dialog")).click();
await eventually("maintenance mode is on", async () => (await status()) === 503);
await row.getByRole("img", { name: "maintenance" }).waitFor();
await shot(page, "routes");
await accessible(page, "routes");
assert.deepEqual(await overflowing(page), []);
await button("End maintenance").click();
await eventually("maintenance mode is off", async () => (await status()) === 200);
await done();
