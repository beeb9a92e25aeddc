/** The HTML around each page: the top bar, the navigation, the page's outline and the search dialog. */
import { posix } from "node:path";
import { escape } from "./markdown.ts";
import { HOME, linkTo, type NavigationSection, type Page } from "./sources.ts";

/** Paths in the site. They contain a hash of the file. */
export interface Assets {
  script: string;
  style: string;
  icon: string;
  search: string;
}

export function layout(page: Page, content: string, navigation: NavigationSection[], assets: Assets): string {
  const to = (path: string) => linkTo(page.path, path);
  return `<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>${escape(page.title)}${page.source === HOME ? "" : " – nomadpy manual"}</title>
<link rel="icon" href="${to(assets.icon)}" type="image/svg+xml">
<link rel="stylesheet" href="${to(assets.style)}">
<script src="${to(assets.script)}" data-index="${to(assets.search)}"></script>
</head>
<body>
<a class="skip" href="#_main">Skip to content</a>
<header class="top">
<button type="button" class="menu" aria-expanded="false" aria-controls="_navigation">Menu</button>
<a class="brand" href="${to("index.html")}"><img src="${to(assets.icon)}" alt="" width="28" height="28">nomadpy <span>manual</span></a>
<button type="button" class="search-button">Search <kbd aria-hidden="true">/</kbd></button>
</header>
<div class="frame">
<nav id="_navigation" aria-label="Manual">
${navigation.map((section, index) => navigationSection(section, page, index === 0)).join("\n")}
<label class="theme">Theme <select><option value="auto">System</option><option value="light">Light</option><option value="dark">Dark</option></select></label>
</nav>
<main id="_main" tabindex="-1">
<article>
${content}${page.download ? `<p><a href="${to(page.download)}" download="${escape(posix.basename(page.source))}">Download this file</a></p>` : ""}
</article>
${neighbors(page, navigation)}
</main>
${outline(page)}
</div>
<dialog aria-label="Search the manual">
<div class="query"><input type="search" aria-label="Search the manual" placeholder="Search the manual" autocomplete="off" spellcheck="false"><button type="button">Close</button></div>
<p role="status"></p>
<ul></ul>
</dialog>
</body>
</html>
`;
}

function navigationSection({ title, entries }: NavigationSection, current: Page, isFirst: boolean): string {
  const isOpen = isFirst || entries.some((entry) => entry.page === current);
  const items = entries.map(
    (entry) => `<li><a href="${linkTo(current.path, entry.page.path)}"${entry.page === current ? ' aria-current="page"' : ""}>${escape(entry.title)}</a></li>`,
  );
  return `<details${isOpen ? " open" : ""}><summary>${escape(title)}</summary><ul>${items.join("")}</ul></details>`;
}

function neighbors(page: Page, navigation: NavigationSection[]): string {
  const entries = navigation.flatMap((section) => section.entries);
  const index = entries.findIndex((entry) => entry.page === page);
  if (index < 0) return "";
  const link = (offset: number, rel: string, label: string) => {
    const entry = entries[index + offset];
    return entry ? `<a rel="${rel}" href="${linkTo(page.path, entry.page.path)}"><span>${label}</span>${escape(entry.title)}</a>` : "";
  };
  return `<nav class="neighbors" aria-label="Previous and next page">${link(-1, "prev", "Previous")}${link(1, "next", "Next")}</nav>`;
}

function outline(page: Page): string {
  const sections = page.sections.filter((section) => section.level === 2);
  if (sections.length < 2) return "";
  const items = sections.map((section) => `<li><a href="#${escape(section.id)}">${escape(section.heading)}</a></li>`);
  return `<nav class="outline" aria-label="On this page"><p>On this page</p><ul>${items.join("")}</ul></nav>`;
}
