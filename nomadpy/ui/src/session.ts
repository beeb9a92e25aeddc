/** Session state: the token, region, namespace and theme. The token lasts until the tab is closed. */
import { signal } from "@preact/signals";

const TOKEN = "nomadpy.token";
const NAMESPACE = "nomadpy.namespace";
const REGION = "nomadpy.region";
const THEME = "nomadpy.theme";

export type Theme = "auto" | "light" | "dark";

/** All namespaces that the token may see. */
export const EVERY = "*";

export const session = {
  token: signal(sessionStorage.getItem(TOKEN) ?? ""),
  namespace: signal(sessionStorage.getItem(NAMESPACE) ?? EVERY),
  /** "" is the region of the agent that serves the UI. Links from Nomad's CLI name another one with ?region=. */
  region: signal(new URLSearchParams(location.search).get("region") ?? sessionStorage.getItem(REGION) ?? ""),
  theme: signal((localStorage.getItem(THEME) as Theme | null) ?? "auto"),
};

/** The given namespace, or else the selected one, or else the default. */
export const namespaceOr = (given: string): string => given || (session.namespace.value === EVERY ? "default" : session.namespace.value);

export function setToken(secret: string): void {
  if (secret) sessionStorage.setItem(TOKEN, secret);
  else sessionStorage.removeItem(TOKEN);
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
