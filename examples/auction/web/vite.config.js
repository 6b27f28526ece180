import { defineConfig, loadEnv } from "vite";

export default defineConfig(({ mode }) => {
  const { VITE_ISSUER_URL } = loadEnv(mode, import.meta.dirname);
  if (!VITE_ISSUER_URL) throw new Error("set VITE_ISSUER_URL");
  return { server: { port: 5173, strictPort: true }, clearScreen: false };
});
