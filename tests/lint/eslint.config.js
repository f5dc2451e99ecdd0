// javascript.sh copies this file to build/lint, where the packages are. Patterns are relative to
// the root of the repository.
const js = require("@eslint/js");
const globals = require("globals");

module.exports = [
  js.configs.recommended,
  // prettier breaks neither comments nor strings.
  { rules: { "max-len": ["error", { code: 100 }] } },
  { files: ["server/api/ui/*.js"], languageOptions: { globals: globals.browser } },
  { files: ["server/package/manual/*.js"], languageOptions: { globals: globals.worker } },
  { files: ["tests/**/*.js"], languageOptions: { sourceType: "commonjs", globals: globals.node } },
];
