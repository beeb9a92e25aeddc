/** What runs in the browser: the theme, the phone menu, the copy buttons and the search dialog. */
import "./manual.css";
import { createSearch, excerpt, type Result } from "./search.ts";

/** The web UI uses the same key, so both have the same theme. */
const THEME = "nomadpy.theme";
const MAX_RESULTS = 30;
const indexUrl = new URL(document.currentScript!.dataset["index"]!, location.href);
const siteUrl = new URL("..", indexUrl);

const find = <T extends HTMLElement>(selector: string): T => document.querySelector<T>(selector)!;

function element<K extends keyof HTMLElementTagNameMap>(tag: K, ...children: (Node | string)[]): HTMLElementTagNameMap[K] {
  const created = document.createElement(tag);
  created.append(...children);
  return created;
}

function showTheme(): string {
  const theme = localStorage.getItem(THEME) ?? "auto";
  document.documentElement.style.colorScheme = theme === "auto" ? "light dark" : theme;
  return theme;
}

function setUpNavigation(): void {
  const select = find<HTMLSelectElement>(".theme select");
  select.value = showTheme();
  select.onchange = () => {
    localStorage.setItem(THEME, select.value);
    showTheme();
  };
  const menu = find(".menu");
  menu.onclick = () => menu.setAttribute("aria-expanded", String(document.body.classList.toggle("menu-open")));
  const navigation = find("#_navigation");
  const current = navigation.querySelector<HTMLElement>("[aria-current]");
  if (current && current.offsetTop > navigation.clientHeight * 0.8) navigation.scrollTop = current.offsetTop - navigation.clientHeight / 2;
}

function addCopyButtons(): void {
  // Browsers offer the clipboard only over HTTPS and on localhost.
  if (!navigator.clipboard) return;
  for (const block of document.querySelectorAll("article pre")) {
    const commands = block.querySelectorAll(".command");
    // A session must be run step by step. Its last command often removes what the first one created.
    if (commands.length > 1) continue;
    const button = element("button", "Copy");
    button.onclick = async () => {
      const text = (commands[0] ?? block).textContent!;
      button.textContent = await navigator.clipboard.writeText(text).then(() => "Copied", () => "Copy failed");
      setTimeout(() => (button.textContent = "Copy"), 2000);
    };
    const wrapper = element("div");
    wrapper.className = "code";
    block.replaceWith(wrapper);
    wrapper.append(block, button);
  }
}

function resultItem(result: Result): HTMLElement {
  const { id, page, heading } = result.entry;
  const parts = excerpt(result).map((part, index) => (index % 2 ? element("mark", part) : part));
  const link = element("a", element("strong", heading ? `${page} › ${heading}` : page), element("span", ...parts));
  link.href = new URL(id, siteUrl).href;
  return element("li", link);
}

function setUpSearch(): void {
  const dialog = find<HTMLDialogElement>("dialog");
  const input = find<HTMLInputElement>("dialog input");
  const status = find("dialog [role=status]");
  const list = find("dialog ul");
  let loading: ReturnType<typeof createSearch> | undefined;

  async function update(): Promise<void> {
    if (!loading) status.textContent = "Loading…";
    loading ??= fetch(indexUrl).then((response) => response.json()).then(createSearch);
    try {
      const results = (await loading)(input.value);
      list.replaceChildren(...results.slice(0, MAX_RESULTS).map(resultItem));
      const count = results.length === 1 ? "1 result" : `${results.length} results`;
      status.textContent = !input.value.trim() ? "Search for a task, a command, a setting or an error message." : results.length ? count : "No results. Try a different word.";
    } catch {
      loading = undefined;
      status.textContent = "The search index could not be loaded. Reload the page and try again.";
    }
  }

  function open(): void {
    dialog.showModal();
    input.select();
    void update();
  }

  input.oninput = update;
  find(".search-button").onclick = open;
  find("dialog button").onclick = () => dialog.close();
  dialog.onclick = ({ target }) => {
    if (target === dialog || (target as Element).closest("a")) dialog.close();
  };
  dialog.onkeydown = (event) => {
    const stops: HTMLElement[] = [input, ...list.querySelectorAll("a")];
    const position = stops.indexOf(document.activeElement as HTMLElement);
    if (event.key === "ArrowDown") stops[position + 1]?.focus();
    else if (event.key === "ArrowUp") stops[position - 1]?.focus();
    else if (event.key === "Enter" && position === 0) stops[1]?.click();
    else if (event.key === "Escape") dialog.close();
    else return;
    event.preventDefault();
  };
  addEventListener("keydown", (event) => {
    if (dialog.open || !(event.key === "/" || (event.key === "k" && (event.ctrlKey || event.metaKey)))) return;
    event.preventDefault();
    open();
  });
}

addEventListener("DOMContentLoaded", () => {
  setUpSearch();
  addCopyButtons();
  setUpNavigation();
});
// This runs before the first paint, so that the page does not flash in the wrong theme.
showTheme();
