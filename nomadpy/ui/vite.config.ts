import { defineConfig } from "vite";

// Oxc compiles JSX to Preact calls without a plugin. File names contain a hash, so browsers can cache them indefinitely.
export default defineConfig({
  base: "/ui/",
  oxc: { jsx: { runtime: "automatic", importSource: "preact" } },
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
