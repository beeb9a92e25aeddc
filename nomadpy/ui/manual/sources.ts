/**
 * Collect the site's pages: all Markdown in docs/, and every repository file that a page links to.
 *
 * The site must work offline, so linked files are published with it. Those outside docs/ go under repository/.
 */
import { existsSync, globSync, readdirSync, readFileSync, realpathSync, statSync } from "node:fs";
import { isAbsolute, join, posix, relative, sep } from "node:path";
import { flatten, parse, plainText, type Section, sectionsOf, type Token } from "./markdown.ts";

export const HOME = "docs/README.md";
const IMAGE = /\.(png|svg|jpg|jpeg|gif|webp)$/;
/** Larger source files are only offered as they are, without a page. */
const MAX_LISTING_BYTES = 100_000;
const LANGUAGES: Record<string, string> = { Containerfile: "docker", Dockerfile: "docker", mjs: "js", service: "ini" };

export interface Page {
  /** The path in the repository. */
  source: string;
  /** The path in the site. */
  path: string;
  title: string;
  tokens: Token[];
  sections: Section[];
  /** For a source file, the path of its unchanged copy in the site. */
  download?: string;
}

export interface NavigationSection {
  title: string;
  entries: { title: string; page: Page }[];
}

export class Sources {
  readonly pages = new Map<string, Page>();
  /** Files to copy: the absolute path for each path in the site. */
  readonly copies = new Map<string, string>();
  readonly problems: string[] = [];
  readonly navigation: NavigationSection[];
  readonly #root: string;

  constructor(root: string) {
    this.#root = realpathSync(root);
    if (!existsSync(join(root, HOME))) throw new Error(`${HOME} does not exist. It is the manual's home page and table of contents.`);
    for (const source of globSync("docs/**/*.md", { cwd: root }).sort()) this.#publish(source.replaceAll(sep, "/"));
    // Iteration also visits the pages that these links add.
    for (const page of this.pages.values()) this.#rewriteLinks(page);
    this.navigation = this.#readNavigation();
  }

  /** Add a file or directory to the site, and return its path there. */
  #publish(source: string): string {
    const file = join(this.#root, source);
    const known = this.pages.get(source);
    if (known) return known.path;
    // Agents do not serve names that start with a dot or have unusual characters.
    const path = (source.startsWith("docs/") ? source.slice("docs/".length) : posix.join("repository", source)).replace(/(?<=^|\/)\.|[^\w./-]/g, "_");
    if (statSync(file).isDirectory()) {
      if (existsSync(join(file, "README.md"))) return this.#publish(posix.join(source, "README.md"));
      return this.#addPage(source, `${path}/index.html`, directoryListing(source, file));
    }
    const content = readFileSync(file);
    if (source.endsWith(".md")) return this.#addPage(source, path.replace(/(?<=^|\/)README\.md$/, "index.md").replace(/md$/, "html"), content.toString());
    // The suffix keeps examples from being taken for modules of the package, or for scripts of the site.
    const copy = IMAGE.test(path) || path.endsWith(".json") ? path : `${path}.txt`;
    this.copies.set(copy, file);
    if (IMAGE.test(path) || content.length > MAX_LISTING_BYTES || content.includes(0)) return copy;
    return this.#addPage(source, `${path}.html`, fileListing(source, content.toString()), copy);
  }

  #addPage(source: string, path: string, text: string, download?: string): string {
    const tokens = parse(text);
    const sections = sectionsOf(tokens);
    this.pages.set(source, { source, path, title: sections[0]?.heading ?? source, tokens, sections, download });
    return path;
  }

  #rewriteLinks(page: Page): void {
    for (const token of flatten(page.tokens)) {
      if (token.type.startsWith("html_")) {
        token.content = token.content.replace(/(?<=\s(?:href|src|srcset)=")[^"]*/g, (link) => this.#resolve(page, link));
      }
      for (const attribute of token.attrs ?? []) {
        if (attribute[0] === "href" || attribute[0] === "src") attribute[1] = this.#resolve(page, String(attribute[1]));
      }
    }
  }

  /** Return what a link becomes in the site. */
  #resolve(page: Page, link: string): string {
    if (isExternal(link) || link.startsWith("#")) return link;
    const [name = "", anchor] = link.split("#");
    const isListing = statSync(join(this.#root, page.source)).isDirectory();
    const directory = name.startsWith("/") ? "." : isListing ? page.source : posix.dirname(page.source);
    const source = posix.join(directory, decodeURIComponent(name)).replace(/\/$/, "");
    const file = join(this.#root, source);
    const actual = existsSync(file) ? relative(this.#root, realpathSync(file)) : undefined;
    if (actual === undefined || actual.split(sep)[0] === ".." || isAbsolute(actual)) {
      this.problems.push(`${page.source}: the link to ${link} is broken: the repository has no ${source}`);
      return "#";
    }
    return linkTo(page.path, this.#publish(source)) + (anchor ? `#${anchor}` : "");
  }

  /** Each second-level heading of the home page is a section, and each list item that starts with a link is an entry. */
  #readNavigation(): NavigationSection[] {
    const { tokens } = this.pages.get(HOME)!;
    const byPath = new Map([...this.pages.values()].map((page) => [page.path, page]));
    const sections: NavigationSection[] = [];
    tokens.forEach((token, index) => {
      if (token.type === "heading_open" && token.tag === "h2") sections.push({ title: plainText(tokens[index + 1]!), entries: [] });
      const children = token.type === "list_item_open" ? (tokens[index + 2]?.children ?? []) : [];
      const page = byPath.get(children[0]?.attrGet("href")?.toString().split("#")[0] ?? "");
      const label = children.slice(0, children.findIndex((child) => child.type === "link_close"));
      if (page) sections.at(-1)?.entries.push({ title: label.map(plainText).join(""), page });
    });
    const listed = new Set(sections.flatMap((section) => section.entries.map((entry) => entry.page.source)));
    for (const source of this.pages.keys()) {
      // A README below docs/ describes an example, and needs no entry.
      if (/^docs\/.*(?<!\/README)\.md$/.test(source) && !listed.has(source)) this.problems.push(`${source}: the page is not listed in ${HOME}`);
    }
    return sections.filter((section) => section.entries.length);
  }
}

export const isExternal = (link: string): boolean => /^([a-z][a-z0-9+.-]*:|\/\/)/i.test(link);

/** Links are relative, so that the site works under any URL prefix. */
export const linkTo = (from: string, to: string): string => posix.relative(posix.dirname(`/${from}`), `/${to}`);

function fileListing(source: string, text: string): string {
  const suffix = posix.basename(source).split(".").at(-1)!;
  const fence = "`".repeat(Math.max(2, ...(text.match(/`+/g) ?? []).map((run) => run.length)) + 1);
  return `# \`${source}\`\n\n${fence}${LANGUAGES[suffix] ?? suffix}\n${text.trimEnd()}\n${fence}\n`;
}

/** Only the manual's own directories link to their files. A link to a source directory must not publish all of it. */
function directoryListing(source: string, directory: string): string {
  const names = readdirSync(directory).filter((name) => !/^\.|^__pycache__$|^node_modules$|\.pem$/.test(name));
  const items = names.sort().map((name) => (source.startsWith("docs/") ? `- [\`${name}\`](${encodeURIComponent(name)})` : `- \`${name}\``));
  return `# \`${source}/\`\n\n${items.join("\n")}\n`;
}
