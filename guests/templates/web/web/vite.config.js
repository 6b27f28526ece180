import { defineConfig } from "vite";

/** The address of `statehouse module dev`. A deployed page calls the node that has served it. */
const NODE = "http://127.0.0.1:7072";
const DEVELOPMENT = { node: NODE, authority: `${NODE}/dev-login`, clientId: "machine-name" };

function production() {
  const { LOGIN_URL: authority, LOGIN_CLIENT_ID: clientId } = process.env;
  if (!authority || !clientId) throw new Error("set LOGIN_URL and LOGIN_CLIENT_ID, as README.md describes");
  return { authority, clientId };
}

export default defineConfig(({ command }) => ({
  define: { "import.meta.env.SETTINGS": JSON.stringify(command === "serve" ? DEVELOPMENT : production()) },
  // The node admits only the origins of statehouse.toml.
  server: { port: 5173, strictPort: true },
  clearScreen: false,
}));
