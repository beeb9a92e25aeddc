/** The sidebar: links to the pages and the manual, and the theme selector. */
import { type Page, pages, pathOf, SECTIONS } from "../pages.ts";
import { BASE } from "../router.ts";
import { chooseTheme, session, type Theme } from "../session.ts";
import { ManualLink } from "./help.tsx";

export function Navigation({ current }: { current: Page | undefined }) {
  return (
    <nav id="navigation" aria-label="Pages">
      {SECTIONS.map((section) => (
        <section key={section}>
          <h2>{section}</h2>
          <ul>
            {pages
              .filter((page) => page.section === section)
              .map((page) => (
                <li key={page.path}>
                  <a href={BASE + pathOf(page)} aria-current={current === page || current?.parent === page.path ? "page" : undefined}>
                    {page.icon && <page.icon />}
                    {page.title}
                  </a>
                </li>
              ))}
          </ul>
        </section>
      ))}
      <ul class="after">
        <li>
          <ManualLink />
        </li>
      </ul>
      <ThemeChoice />
    </nav>
  );
}

const THEMES: [Theme, string][] = [
  ["auto", "System"],
  ["light", "Light"],
  ["dark", "Dark"],
];

function ThemeChoice() {
  return (
    <label class="theme">
      Theme
      <select
        value={session.theme.value}
        onChange={(event) => chooseTheme(event.currentTarget.value as Theme)}
      >
        {THEMES.map(([theme, label]) => (
          <option key={theme} value={theme}>
            {label}
          </option>
        ))}
      </select>
    </label>
  );
}
