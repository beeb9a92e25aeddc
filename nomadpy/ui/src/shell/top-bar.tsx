/** The top bar: the logo, search, connection state, and the region, namespace and account selectors. */
import { CircleUserRound, Menu } from "lucide-preact";
import { useAccess } from "../access.ts";
import { outage } from "../api/heartbeat.ts";
import { connection, useLive } from "../api/live.ts";
import { Search } from "../components/search.tsx";
import logo from "../icon.svg";
import type { Page } from "../pages.ts";
import { BASE, currentPath, go, SIGN_IN } from "../router.ts";
import { chooseNamespace, chooseRegion, EVERY, session } from "../session.ts";
import { mayLeave } from "../unsaved.ts";
import { HelpLink } from "./help.tsx";

export function TopBar({ current, menuOpen, toggleMenu }: { current: Page | undefined; menuOpen: boolean; toggleMenu: () => void }) {
  return (
    <header class="top">
      <button type="button" class="menu" aria-label="Menu" aria-expanded={menuOpen} aria-controls="navigation" onClick={toggleMenu}>
        <Menu />
      </button>
      <a class="brand" href={`${BASE}/`}>
        <img src={logo} alt="" width={28} height={28} />
        <span class="wide-only">nomadpy</span>
      </a>
      <Search />
      <Label />
      <Connection />
      <Regions />
      <Namespaces />
      <HelpLink page={current} />
      <Account />
    </header>
  );
}

/** A selector changes what the page is about, so it asks about unsaved input first. */
function ifMayLeave(chosen: string, choose: (value: string) => void) {
  return ({ currentTarget: select }: { currentTarget: HTMLSelectElement }) => {
    if (mayLeave()) choose(select.value);
    else select.value = chosen;
  };
}

function Regions() {
  const regions = useLive<string[]>("/v1/regions", []).data ?? [];
  const chosen = session.region.value;
  if (regions.length < 2 && !chosen) return null;
  const choose = (region: string) => {
    chooseRegion(region);
    // IDs belong to one region, so a detail page has nothing to show in another.
    if (/^\/(allocations|clients)\/./.test(currentPath.value)) go(`${BASE}/`);
  };
  return (
    <label class="scope">
      <span class="hidden">Region</span>
      <select value={chosen} onChange={ifMayLeave(chosen, choose)}>
        <option value="">Local region</option>
        {[...new Set([...regions, chosen])].filter(Boolean).map((name) => (
          <option key={name} value={name}>
            {name}
          </option>
        ))}
      </select>
    </label>
  );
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
  leaderless: ["No leader", "The cluster has no leader, so pages cannot update"],
} as const;

function Connection() {
  const state = outage.value ? (outage.value.kind === "leaderless" ? "leaderless" : "offline") : connection.value;
  const [label, title] = CONNECTION[state];
  return (
    <span class="connection" data-state={outage.value ? "offline" : state} title={title}>
      {label}
    </span>
  );
}

function Namespaces() {
  const known = Object.keys(session.permissions.value?.Namespaces ?? {});
  const chosen = session.namespace.value;
  if (known.length < 2 && chosen === EVERY) return null;
  return (
    <label class="scope">
      <span class="hidden">Namespace</span>
      <select value={chosen} onChange={ifMayLeave(chosen, chooseNamespace)}>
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
      <CircleUserRound />
      <span class="wide-only">{access === "signed-in" ? "Signed in" : "Sign in"}</span>
    </a>
  );
}
