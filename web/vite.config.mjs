import { defineConfig } from "vite";
import { licences } from "./licences.mjs";

// The daemon that `npm run dev` and `npm run preview` forward API requests to.
const daemon = process.env.PEERMON_API ?? "http://127.0.0.1:19811";
const proxy = { "/api": { target: daemon, changeOrigin: true } };

export default defineConfig({
  // The content security policy forbids inline scripts, and supported browsers need no preload
  // polyfill.
  build: { target: "es2022", modulePreload: { polyfill: false }, chunkSizeWarningLimit: 1400 },
  plugins: [licences("licences.txt")],
  server: { proxy },
  preview: { proxy },
});
