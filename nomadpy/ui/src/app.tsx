/** The app shell: navigation, the namespace and theme selectors, and error pages. */
import { useComputed, useSignal } from "@preact/signals";
import { Component, type ComponentChildren, type ComponentType } from "preact";
import { useEffect } from "preact/hooks";
import { useAccess } from "./access.ts";
import { connection, useLive } from "./api/live.ts";
import { Announcements } from "./components/announce.tsx";
import { Head } from "./components/page.tsx";
import { Problem } from "./components/states.tsx";
import { Search } from "./components/search.tsx";
import { Mark } from "./components/status.tsx";
import { matchPath } from "./match.ts";
import { movedTo } from "./old-links.ts";
import { type Page, pages, SECTIONS } from "./pages.ts";
import { BASE, currentPath, currentQuery, go, type PageProps } from "./router.ts";
import { chooseNamespace, chooseTheme, EVERY, session, type Theme } from "./session.ts";

const SIGN_IN = "/settings/tokens";
const SHORTEST_LOAD_MS = 150;

export function App() {
  const open = useSignal(false);
  const found = useComputed(() => findPage(currentPath.value));
  const path = currentPath.value;
  useEffect(() => {
    open.value = false;
  }, [path]);
  const page = found.value?.page;
  const moved = page ? undefined : movedTo(path, currentQuery.value);
  useEffect(() => {
    if (moved) go(BASE + moved, { replace: true });
  }, [moved]);
  return (
    <div class="frame" data-menu={open.value ? "open" : "closed"}>
      <a class="skip" href="#main" onClick={(event) => (event.preventDefault(), document.getElementById("main")?.focus())}>
        Skip to content
      </a>
      <header class="top">
        <button
          type="button"
          class="menu"
          aria-expanded={open.value}
          aria-controls="navigation"
          onClick={() => (open.value = !open.value)}
        >
          Menu
        </button>
        <a class="brand" href={`${BASE}/`}>
          nomadpy
        </a>
        <Label />
        <Search />
        <Connection />
        <Namespaces />
        <Account />
      </header>
      <nav id="navigation" aria-label="Pages">
        {SECTIONS.map((section) => {
          const rows = pages.filter((one) => one.section === section);
          return rows.length ? (
            <section key={section}>
              <h2>{section}</h2>
              <ul>
                {rows.map((row) => (
                  <li key={row.path}>
                    <a href={BASE + row.path} aria-current={isCurrent(row, page) ? "page" : undefined}>
                      {row.title}
                    </a>
                  </li>
                ))}
              </ul>
            </section>
          ) : null;
        })}
        <ThemeChoice />
      </nav>
      <main id="main" tabIndex={-1}>
        {found.value?.page.path !== SIGN_IN && <AccessNotice />}
        {found.value ? (
          <Boundary key={found.value.page.path}>
            <Shown page={found.value.page} params={found.value.params} />
          </Boundary>
        ) : moved ? null : (
          <>
            <Head title="Page not found" />
            <p>
              This link may be from a different version. <a href={`${BASE}/`}>Go to the overview</a>
            </p>
          </>
        )}
      </main>
      <Announcements />
    </div>
  );
}

function findPage(path: string): { page: Page; params: Record<string, string> } | undefined {
  for (const page of pages) {
    const params = matchPath(page.path, path);
    if (params) return { page, params };
  }
  return undefined;
}

const isCurrent = (row: Page, page: Page | undefined): boolean =>
  page !== undefined && (page === row || page.parent === row.path);

/** Whether the user has navigated since the app loaded. */
let hasShown = false;

/** Load and render a page. Focus moves to its top, so that screen readers start there. */
function Shown({ page, params }: { page: Page; params: Record<string, string> }) {
  const view = useSignal<ComponentType<PageProps> | undefined>(undefined);
  const failed = useSignal("");
  const slow = useSignal(false);
  useEffect(() => {
    let gone = false;
    const timer = setTimeout(() => (slow.value = true), SHORTEST_LOAD_MS);
    document.title = `${page.title} – nomadpy`;
    page.load().then(
      (module) => {
        if (!gone) view.value = module.default;
      },
      (cause: unknown) => (failed.value = String(cause)),
    );
    return () => {
      gone = true;
      clearTimeout(timer);
    };
  }, [page]);
  useEffect(() => {
    if (!view.value) return;
    // The focused link was removed with its page, so focus would otherwise reset to the top of the document.
    if (hasShown) document.getElementById("main")?.focus({ preventScroll: true });
    hasShown = true;
  }, [view.value]);
  if (failed.value) {
    return (
      <Problem title="This page could not be loaded" action={{ label: "Reload", run: () => location.reload() }}>
        The agent may be unreachable, or it may have been upgraded. {failed.value}
      </Problem>
    );
  }
  const View = view.value;
  if (!View) return slow.value ? <p class="quiet">Loading…</p> : null;
  return <View params={params} />;
}

/** An error boundary, so that a bug in one page leaves the navigation usable. */
class Boundary extends Component<{ children: ComponentChildren }, { fault?: Error }> {
  static override getDerivedStateFromError(fault: Error) {
    return { fault };
  }

  render() {
    const { fault } = this.state;
    if (!fault) return this.props.children;
    return (
      <Problem title="Something went wrong on this page" action={{ label: "Try again", run: () => this.setState({ fault: undefined }) }}>
        {fault.message}
      </Problem>
    );
  }
}

/** The cluster label from the agent's configuration, such as "production". */
function Label() {
  const meta = document.querySelector<HTMLMetaElement>('meta[name="label"]');
  if (!meta) return null;
  return (
    <span class="label" style={{ background: meta.dataset["ground"], color: meta.dataset["color"] }}>
      {meta.content}
    </span>
  );
}

const CONNECTION = {
  stream: ["Live", "Updating in real time"],
  polling: ["Polling", "Your token cannot read events, so updates are delayed"],
  offline: ["Offline", "The agent is not responding. Retrying automatically"],
} as const;

function Connection() {
  const [label, title] = CONNECTION[connection.value];
  return (
    <span class="connection" data-state={connection.value} title={title}>
      {label}
    </span>
  );
}

function Namespaces() {
  const { data } = useLive<{ Name: string }[]>("/v1/namespaces", []);
  const names = (data ?? []).map((one) => one.Name);
  const chosen = session.namespace.value;
  const known = names.includes(chosen) || chosen === EVERY ? names : [chosen, ...names];
  if (known.length < 2) return null;
  return (
    <label class="namespace">
      <span class="hidden">Namespace</span>
      <select value={chosen} onChange={(event) => chooseNamespace(event.currentTarget.value)}>
        <option value={EVERY}>All namespaces</option>
        {known.map((name) => (
          <option key={name} value={name}>
            {name}
          </option>
        ))}
      </select>
    </label>
  );
}

function Account() {
  const { access, token } = useAccess();
  if (access === "open" || access === "unknown") return null;
  return (
    <a class="account" href={BASE + SIGN_IN} title={token?.Name}>
      {access === "signed-in" ? "Signed in" : "Sign in"}
    </a>
  );
}

/** Without this notice, a filtered list would look like an empty cluster. */
function AccessNotice() {
  const { access } = useAccess();
  if (access !== "anonymous" && access !== "refused") return null;
  return (
    <p class="notice">
      <Mark tone="warning" />
      <span>
        {access === "refused" ? "Your token is no longer valid." : "You are browsing anonymously."}{" "}
        <a href={BASE + SIGN_IN}>Sign in{access === "refused" ? " again" : ""}</a>
      </span>
    </p>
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
