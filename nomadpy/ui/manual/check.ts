/** Check the links in the generated HTML, which is what readers get. */
import { existsSync, readFileSync } from "node:fs";
import { join, posix } from "node:path";
import { isExternal, type Page } from "./sources.ts";

/** Return a message for each missing file or anchor, and for each resource that would be loaded from another host. */
export function checkLinks(site: string, pages: Page[]): string[] {
  const documents = new Map(pages.map((page) => [page.path, { page, ...scan(readFileSync(join(site, page.path), "utf8")) }]));
  const problems = new Set<string>();
  for (const { page, links } of documents.values()) {
    for (const { tag, url } of links) {
      if (isExternal(url)) {
        if (tag !== "a") problems.add(`${page.source}: ${url} would be loaded from another host. Add the file to docs/ instead`);
        continue;
      }
      const [name, anchor] = url.split("#");
      const path = name ? posix.join(posix.dirname(page.path), name) : page.path;
      const target = documents.get(path);
      if (!target && !existsSync(join(site, path))) problems.add(`${page.source}: the link to ${url} is broken`);
      else if (anchor && !target?.ids.has(decodeURIComponent(anchor))) problems.add(`${page.source}: ${target?.page.source ?? path} has no anchor #${anchor}`);
    }
  }
  return [...problems];
}

function scan(html: string): { ids: Set<string>; links: { tag: string; url: string }[] } {
  const ids = new Set<string>();
  const links = [];
  for (const [, tag, attributes] of html.matchAll(/<(\w+)( [^>]*)>/g)) {
    for (const [, name, value] of attributes!.matchAll(/ (id|name|href|src|srcset)="([^"]*)"/g)) {
      if (name === "id" || name === "name") ids.add(value!);
      else links.push({ tag: tag!, url: value! });
    }
  }
  return { ids, links };
}
