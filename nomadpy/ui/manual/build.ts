/**
 * Build the manual as a static site with Eleventy: node build.ts REPOSITORY OUTPUT
 *
 * Broken links are printed, and the exit code is then 3. The site is still written, so one bad link cannot cost a package its manual.
 */
import { createHash } from "node:crypto";
import { cpSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import Eleventy from "@11ty/eleventy";
import { build } from "vite";
import { checkLinks } from "./check.ts";
import { type Assets, layout } from "./layout.ts";
import { render } from "./markdown.ts";
import type { Entry } from "./search.ts";
import { HOME, type Page, Sources } from "./sources.ts";

const EXIT_BROKEN_LINKS = 3;

/** The home page only repeats titles, and source files would outrank the pages that explain them. */
function searchEntries({ pages, navigation }: Sources): Entry[] {
  const guides = new Set(navigation[0]?.entries.map((entry) => entry.page));
  const weight = (page: Page) => {
    if (guides.has(page)) return 1.5;
    if (page.source.startsWith("docs/reference/")) return 0.7;
    return page.source.startsWith("docs/") ? 1 : 0.4;
  };
  return [...pages.values()]
    .filter((page) => page.source.endsWith(".md") && page.source !== HOME)
    .flatMap((page) =>
      page.sections.map(({ id, heading, text }, index) => ({
        id: index ? `${page.path}#${id}` : page.path,
        page: page.title,
        heading: index ? heading : "",
        text,
        weight: weight(page),
      })),
    );
}

async function writeAssets(sources: Sources, site: string): Promise<Assets> {
  await build({
    configFile: false,
    root: dirname(import.meta.dirname),
    logLevel: "error",
    build: {
      outDir: site,
      emptyOutDir: false,
      // The bundled libraries require their notices in every copy.
      license: { fileName: "THIRD-PARTY-LICENSES.md" },
      target: "es2022",
      cssCodeSplit: false,
      modulePreload: false,
      reportCompressedSize: false,
      rollupOptions: { input: join(import.meta.dirname, "browser.ts"), output: { format: "iife" } },
    },
  });
  const bundled = (suffix: string) => `assets/${readdirSync(join(site, "assets")).find((name) => name.endsWith(suffix))}`;
  const write = (name: string, content: string) => {
    const path = `assets/${name.replace(".", `-${createHash("sha256").update(content).digest("hex").slice(0, 8)}.`)}`;
    writeFileSync(join(site, path), content);
    return path;
  };
  return {
    script: bundled(".js"),
    style: bundled(".css"),
    icon: write("icon.svg", readFileSync(join(import.meta.dirname, "../src/icon.svg"), "utf8")),
    search: write("search.json", JSON.stringify(searchEntries(sources))),
  };
}

/** input: an empty directory. Pages are added as virtual templates, because their sources are all over the repository. */
async function writePages(sources: Sources, assets: Assets, input: string, site: string): Promise<void> {
  const eleventy = new Eleventy(input, site, {
    quietMode: true,
    configPath: false,
    config(config) {
      config.addTemplate("_includes/page.11ty.js", {
        render: (data: { source: string; content: string }) => layout(sources.pages.get(data.source)!, data.content, sources.navigation, assets),
      });
      for (const { source, path, tokens } of sources.pages.values()) {
        // No template language sees the text, whose examples are full of {{ and {%.
        config.addTemplate(`${path}.11ty.js`, { render: () => render(tokens) }, { source, permalink: path, layout: "page.11ty.js" });
      }
    },
  });
  eleventy.disableLogger();
  await eleventy.write();
}

/** Replace `output` with the site, and return its problems. */
async function buildSite(root: string, output: string): Promise<string[]> {
  const sources = new Sources(root);
  mkdirSync(dirname(output), { recursive: true });
  // A running agent keeps serving the previous site until this one is complete.
  const scratch = mkdtempSync(join(dirname(output), ".manual-"));
  try {
    const site = join(scratch, "site");
    mkdirSync(join(scratch, "input"));
    // Eleventy expects paths below the working directory.
    process.chdir(scratch);
    await writePages(sources, await writeAssets(sources, site), "input", "site");
    for (const [path, file] of sources.copies) cpSync(file, join(site, path), { dereference: true });
    const problems = [...sources.problems, ...checkLinks(site, [...sources.pages.values()])];
    rmSync(output, { recursive: true, force: true });
    renameSync(site, output);
    return problems;
  } finally {
    process.chdir(root);
    rmSync(scratch, { recursive: true, force: true });
  }
}

const [root, output] = process.argv.slice(2).map((path) => resolve(path));
if (!root || !output) throw new Error("Usage: node build.ts REPOSITORY OUTPUT");
for (const problem of await buildSite(root, output)) {
  console.error(problem);
  process.exitCode = EXIT_BROKEN_LINKS;
}
