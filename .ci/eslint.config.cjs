// CommonJS, because only require() follows NODE_PATH to the packages of tools.sh.
const js = require("@eslint/js")
const globals = require("globals")
const typescript = require("typescript-eslint")

module.exports = [
  js.configs.recommended,
  {files: ["web/console/**", "web/static/**", "web/docs/**"], languageOptions: {globals: globals.browser}},
  {files: ["**/*.{js,mjs,cjs}"], ignores: ["web/{console,static,docs}/*.js"], languageOptions: {globals: globals.node}},
  ...typescript.configs.recommended.map(config => ({...config, files: ["**/*.ts"]})),
  // The policy ABI fixes the parameters of evaluate.
  {files: ["policies/**/*.ts"], rules: {"@typescript-eslint/no-unused-vars": ["error", {args: "none"}]}},
]
