/** Client-side routing. */
import { computed, signal } from "@preact/signals";
import { hasUnsaved, mayLeave } from "./unsaved.ts";

export const BASE = "/ui";
export const SIGN_IN = "/settings/tokens";

const place = signal(here());

function here(): string {
  return location.pathname + location.search;
}

/** The path below /ui, still encoded. */
export const currentPath = computed(() => new URL(place.value, location.origin).pathname.slice(BASE.length) || "/");
export const currentQuery = computed(() => new URL(place.value, location.origin).searchParams);

/** An address below /ui whose names are encoded: to`/jobs/${id}`. */
export function to(words: TemplateStringsArray, ...names: string[]): string {
  // An @ may stand in a path as it is.
  const encoded = names.map((name) => encodeURIComponent(name).replaceAll("%40", "@"));
  return BASE + words.reduce((all, word, at) => all + encoded[at - 1] + word);
}

export const jobLink = (job: string, namespace: string): string => to`/jobs/${`${job}@${namespace}`}`;
export const applicationLink = (name: string, namespace: string): string => to`/applications/${`${name}@${namespace}`}`;
export const databaseLink = (name: string, namespace: string): string => to`/databases/${`${name}@${namespace}`}`;
export const allocationLink = (id: string): string => to`/allocations/${id}`;
export const runLink = (id: string): string => to`/runs/${id}`;
export const serviceLink = (name: string, namespace: string): string => to`/services/${`${name}@${namespace}`}`;
export const variableLink = (path: string, namespace: string): string => to`/variables/var/${`${path}@${namespace}`}`;
export const volumeLink = (id: string, namespace: string): string => to`/storage/volumes/${`${id}@${namespace}`}`;
export const nodeLink = (id: string): string => to`/clients/${id}`;

/** Open a page without asking about unsaved input. Use it after a save or a cancellation, and `mayLeave` otherwise. */
export function go(address: string, options: { replace?: boolean } = {}): void {
  if (options.replace) history.replaceState(null, "", address);
  else history.pushState(null, "", address);
  const before = currentPath.value;
  place.value = here();
  if (currentPath.value !== before) scrollTo(0, 0);
}

/** Update query parameters without adding a history entry. "" removes a parameter. */
export function setQuery(changes: Record<string, string>): void {
  const query = new URLSearchParams(currentQuery.value);
  for (const [name, value] of Object.entries(changes)) {
    if (value) query.set(name, value);
    else query.delete(name);
  }
  const text = query.toString();
  go(location.pathname + (text ? `?${text}` : ""), { replace: true });
}

/** Handle plain in-app links, and leave external and new-tab links to the browser. */
export function startRouter(): void {
  addEventListener("popstate", () => {
    if (here() === place.value || mayLeave()) place.value = here();
    else history.pushState(null, "", place.value);
  });
  addEventListener("beforeunload", (event) => hasUnsaved() && event.preventDefault());
  document.addEventListener("click", (event) => {
    const link = event.target instanceof Element ? event.target.closest("a") : null;
    if (!link || event.defaultPrevented || event.button || event.ctrlKey || event.metaKey || event.shiftKey) return;
    if (link.origin !== location.origin || !link.pathname.startsWith(`${BASE}/`) || link.target || link.download) return;
    event.preventDefault();
    if (mayLeave()) go(link.pathname + link.search + link.hash);
  });
}

export interface PageProps {
  /** The decoded values of the `:name` parameters. */
  params: Record<string, string>;
}
