// Run from the root of the repository: eslint --config tests/page/eslint.config.mjs FILE...

import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { languageOptions: { globals: globals.browser } },
  // Tests and benchmarks run in Node.js, and pass functions to the browser.
  { files: ["**/*.mjs"], languageOptions: { globals: globals.node } },
];
