/** Session state: the token, region, namespace and theme. The token lasts until the tab is closed. */
import { signal } from "@preact/signals";

const TOKEN = "nomadpy.token";
const NAMESPACE = "nomadpy.namespace";
const REGION = "nomadpy.region";
const THEME = "nomadpy.theme";

export type Theme = "auto" | "light" | "dark";

/** All namespaces that the token may see. */
export const EVERY = "*";

/** The response of /ui/api/permissions. */
export interface Permissions {
  Unrestricted: boolean;
  Cluster: string[];
  /** Every namespace that the token can see. */
  Namespaces: Record<string, string[]>;
}

export const session = {
  /** Undefined if they could not be read. */
  permissions: signal<Permissions | undefined>(undefined),
  token: signal(sessionStorage.getItem(TOKEN) ?? ""),
  namespace: signal(sessionStorage.getItem(NAMESPACE) ?? EVERY),
  /** "" is the region of the agent that serves the UI. Links from Nomad's CLI name another one with ?region=. */
  region: signal(new URLSearchParams(location.search).get("region") ?? sessionStorage.getItem(REGION) ?? ""),
  theme: signal((localStorage.getItem(THEME) as Theme | null) ?? "auto"),
};

/** The given namespace, or else the selected one, or else the default one. A token that cannot see that gets its first namespace. */
export function namespaceOr(given: string): string {
  if (given) return given;
  if (session.namespace.value !== EVERY) return session.namespace.value;
  const visible = Object.keys(session.permissions.value?.Namespaces ?? {});
  return visible.includes("default") ? "default" : (visible[0] ?? "default");
}

export function setToken(secret: string): void {
  if (secret) sessionStorage.setItem(TOKEN, secret);
  else sessionStorage.removeItem(TOKEN);
  chooseNamespace(EVERY);
  session.token.value = secret;
}

export function chooseNamespace(name: string): void {
  sessionStorage.setItem(NAMESPACE, name);
  session.namespace.value = name;
}

export function chooseRegion(name: string): void {
  sessionStorage.setItem(REGION, name);
  session.region.value = name;
}

export function chooseTheme(theme: Theme): void {
  localStorage.setItem(THEME, theme);
  session.theme.value = theme;
  showTheme();
}

export function showTheme(): void {
  const theme = session.theme.value;
  document.documentElement.style.colorScheme = theme === "auto" ? "light dark" : theme;
}
