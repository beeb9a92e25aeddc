/** The app shell: it finds and loads the current page, and handles its errors. */
import { useComputed, useSignal } from "@preact/signals";
import { Component, type ComponentChildren } from "preact";
import { useEffect, useLayoutEffect } from "preact/hooks";
import { useAccess } from "./access.ts";
import { isSessionKnown } from "./api/heartbeat.ts";
import { Announcements } from "./components/announce.tsx";
import { closeDialog, OpenDialog } from "./components/dialog.tsx";
import { useModule } from "./components/lazy.tsx";
import { Head } from "./components/page.tsx";
import { Problem } from "./components/states.tsx";
import { Mark } from "./components/status.tsx";
import { matchPath } from "./match.ts";
import { movedTo, renamedTo } from "./old-links.ts";
import { type Page, pages } from "./pages.ts";
import { BASE, currentPath, currentQuery, go, SIGN_IN } from "./router.ts";
import { session } from "./session.ts";
import { Navigation } from "./shell/navigation.tsx";
import { OutageNotice } from "./shell/outage.tsx";
import { PageTabs } from "./shell/page-tabs.tsx";
import { TopBar } from "./shell/top-bar.tsx";
import { visit } from "./unsaved.ts";

const SHORTEST_LOAD_MS = 150;

export function App() {
  const open = useSignal(false);
  const found = useComputed(() => findPage(currentPath.value));
  const path = currentPath.value;
  useEffect(() => {
    open.value = false;
  }, [path]);
  useLayoutEffect(closeDialog, [path, visit.value]);
  const page = found.value?.page;
  const moved = renamedTo(path) ?? (page ? undefined : movedTo(path, currentQuery.value));
  useEffect(() => {
    if (moved) go(BASE + moved, { replace: true });
  }, [moved]);
  return (
    <div class="frame" data-menu={open.value ? "open" : "closed"}>
      <a class="skip" href="#main" onClick={(event) => (event.preventDefault(), document.getElementById("main")?.focus())}>
        Skip to content
      </a>
      <TopBar current={page} menuOpen={open.value} toggleMenu={() => (open.value = !open.value)} />
      <Navigation current={page} />
      <main id="main" tabIndex={-1}>
        <OutageNotice />
        {found.value?.page.path !== SIGN_IN && <AccessNotice />}
        {page && <PageTabs current={page} />}
        {found.value && !moved ? (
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
      <OpenDialog />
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

/** Whether the user has navigated since the app loaded. */
let hasShown = false;

/** Load and render a page. Focus moves to its top, so that screen readers start there. */
function Shown({ page, params }: { page: Page; params: Record<string, string> }) {
  const { module, failure } = useModule(page.load);
  const slow = useSignal(false);
  const View = isSessionKnown.value ? module?.default : undefined;
  useEffect(() => {
    const timer = setTimeout(() => (slow.value = true), SHORTEST_LOAD_MS);
    document.title = `${page.title} – nomadpy`;
    return () => clearTimeout(timer);
  }, []);
  // Another object, scope or user gets a new page, so that no state carries over. A page's tabs share one object.
  const { part: _tab, ...object } = params;
  const key = JSON.stringify([object, session.namespace.value, session.region.value, visit.value]);
  // This runs before the page is painted, so it cannot take the focus from a field that the user is already typing in.
  useLayoutEffect(() => {
    if (!View) return;
    // The focused link was removed with its page, so focus would otherwise reset to the top of the document.
    if (hasShown) document.getElementById("main")?.focus({ preventScroll: true });
    hasShown = true;
  }, [View]);
  if (failure) return failure;
  if (!View) return slow.value ? <p class="quiet loading">Loading…</p> : null;
  return <View key={key} params={params} />;
}

/** An error boundary, so that a bug in one page leaves the navigation usable. */
class Boundary extends Component<{ children: ComponentChildren }, { error?: Error }> {
  static override getDerivedStateFromError(error: Error) {
    return { error };
  }

  render() {
    const { error } = this.state;
    if (!error) return this.props.children;
    return (
      <Problem title="Something went wrong on this page" action={{ label: "Try again", run: () => this.setState({ error: undefined }) }}>
        {error.message}
      </Problem>
    );
  }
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
