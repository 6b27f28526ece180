import { defineConfig } from "vite";

/** The address of `statehouse module dev`. A deployed page asks the node that has served it. */
const NODE = "http://127.0.0.1:7072";
const DEVELOPMENT = { node: NODE, login: { authority: `${NODE}/dev-login`, client_id: "machine-name" } };

export default defineConfig(({ command }) => ({
  define: { "import.meta.env.DEVELOPMENT": JSON.stringify(command === "serve" ? DEVELOPMENT : null) },
  // The node admits only the origins of statehouse.toml.
  server: { port: 5173, strictPort: true },
  clearScreen: false,
}));
