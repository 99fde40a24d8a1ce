// A run that continues after its schedule was deleted.

import { accessible, done, nodes, open, shot } from "./browser.mjs";

const page = await open(nodes[0]);
await page.getByText(/^sync: run [0-9a-f]{10} on n1$/).waitFor();
await shot(page, "leftovers");
await accessible(page, "leftovers");
await done();
