import { defineConfig } from "vite";

// JSX becomes calls of Preact by esbuild alone. Names of files hold a hash, so that browsers may keep them for ever.
export default defineConfig({
  base: "/ui/",
  esbuild: { jsx: "automatic", jsxImportSource: "preact" },
  build: {
    outDir: "dist",
    // The bundled libraries require their notices in every copy.
    license: { fileName: "THIRD-PARTY-LICENSES.md" },
    target: "es2022",
    modulePreload: { polyfill: false },
    assetsInlineLimit: 0,
    chunkSizeWarningLimit: 600,
    reportCompressedSize: false,
  },
});
