/** Parse and render Markdown as GitHub does, including its heading anchors. */
import Slugger from "github-slugger";
import MarkdownIt, { type Token } from "markdown-it";
import Prism from "prismjs";
import loadLanguages from "prismjs/components/index.js";

export type { Token };

loadLanguages(["bash", "docker", "hcl", "ini", "java", "json", "python", "toml", "tsx", "yaml"]);

export const markdown = new MarkdownIt({ html: true, linkify: true, highlight });
// GitHub links only full URLs. Otherwise, a file name such as app.py would become a link to a host.
markdown.linkify.set({ fuzzyLink: false, fuzzyEmail: false });
export const escape = markdown.utils.escapeHtml;

const rules = markdown.renderer.rules;
// Wide tables and code scroll sideways, which must be possible by keyboard.
rules["table_open"] = () => '<div class="table" tabindex="0"><table>\n';
rules["table_close"] = () => "</table></div>\n";
// A flag must not wrap after its hyphen. Longer code has to wrap to fit a phone.
rules["code_inline"] = (tokens, index) => {
  const { content } = tokens[index]!;
  return `<code${content.length <= 24 && content.includes("-") ? ' class="short"' : ""}>${escape(content)}</code>`;
};
rules["heading_close"] = (tokens, index) => {
  const { tag } = tokens[index]!;
  const id = escape(String(tokens[index - 2]!.attrGet("id")));
  return `${tag === "h1" ? "" : `<a class="anchor" href="#${id}" aria-hidden="true" tabindex="-1"></a>`}</${tag}>\n`;
};

/** Return the tokens of a document. Headings have IDs, and comments, which direct the doc tests, are removed. */
export function parse(text: string): Token[] {
  const tokens = markdown.parse(text, {});
  const slugger = new Slugger();
  tokens.forEach((token, index) => {
    if (token.type === "heading_open") token.attrSet("id", slugger.slug(plainText(tokens[index + 1]!)));
  });
  for (const token of flatten(tokens)) {
    if (token.type.startsWith("html_")) token.content = token.content.replace(/<!--.*?-->/gs, "");
  }
  return tokens;
}

export const render = (tokens: Token[]): string => markdown.renderer.render(tokens, markdown.options, {});

/** Return the block tokens and the inline tokens within them. */
export const flatten = (tokens: Token[]): Token[] => tokens.flatMap((token) => [token, ...(token.children ?? [])]);

/** Return what a reader sees of a token, without markup. */
export function plainText(token: Token): string {
  if (token.type === "inline") return token.children!.map(plainText).join("");
  if (token.type.endsWith("break")) return " ";
  return ["text", "code_inline", "code_block", "fence"].includes(token.type) ? token.content : "";
}

export interface Section {
  id: string;
  level: number;
  heading: string;
  text: string;
}

/** Split a document at its headings. */
export function sectionsOf(tokens: Token[]): Section[] {
  const sections: Section[] = [];
  tokens.forEach((token, index) => {
    if (token.type === "heading_open") {
      sections.push({ id: String(token.attrGet("id")), level: Number(token.tag.slice(1)), heading: plainText(tokens[index + 1]!), text: "" });
    } else if (sections.length && tokens[index - 1]!.type !== "heading_open") {
      sections.at(-1)!.text += ` ${plainText(token)}`;
    }
  });
  return sections.map((section) => ({ ...section, text: section.text.replace(/\s+/g, " ").trim() }));
}

function highlight(code: string, language: string): string {
  const grammar = Prism.languages[language];
  const html = language === "console" ? highlightSession(code) : grammar ? Prism.highlight(code, grammar, language) : escape(code);
  return `<pre tabindex="0"><code>${html}</code></pre>`;
}

/** Set commands apart from their output. A command continues after a backslash, in an open quote, and in a here-document. */
function highlightSession(code: string): string {
  const command = /^\$ ((?:<<-? ?['"]?(\w+)[^]*?\n\2$|(?<= )#.*|'[^']*'|"(?:\\[^]|[^"\\])*"|\\\n|.)*)/gm;
  let html = "";
  let end = 0;
  for (const match of code.matchAll(command)) {
    html += `${escape(code.slice(end, match.index))}<span class="prompt">$ </span><span class="command">${escape(match[1]!)}</span>`;
    end = match.index + match[0].length;
  }
  return `<span class="session">${html}${escape(code.slice(end))}</span>`;
}
