/** The command palette: keyboard search for pages, actions and cluster objects. */
import { useSignal } from "@preact/signals";
import { useEffect, useId, useRef } from "preact/hooks";
import { ApiError, get, path, put, withQuery } from "../api/client.ts";
import type { Run } from "../api/runs.ts";
import { announce } from "../components/announce.tsx";
import { Dialog } from "../components/dialog.tsx";
import { pages, pathOf } from "../pages.ts";
import { allocationLink, BASE, go, jobLink, nodeLink, runLink, serviceLink, variableLink } from "../router.ts";
import { chooseTheme, session, setToken } from "../session.ts";
import { mayLeave } from "../unsaved.ts";
import { fitting, type Matches, type Result, resultsOf, type Target } from "./found.ts";
import "./palette.css";

const LEAST = 2;
const WAIT_MS = 120;
/** A run's ID, or a prefix of it that is at least as long as those on the pages. */
const RUN_ID = /^[0-9a-f]{8}[0-9a-f-]*$/;

interface Row {
  label: string;
  about: string;
  keywords?: string;
  keepsPage?: boolean;
  run: () => void;
}

/** The label, the page on which the task starts, and other words for it. */
const TASKS = [
  ["New job", "/jobs/run", "create run deploy submit"],
  ["New variable", "/variables/new", "create add secrets passwords"],
  ["Create or revoke a token", "/administration/tokens", "new tokens invite users"],
  ["Back up, restore or recover a volume", "/storage/volumes", "backups recovery"],
  ["Save a snapshot", "/servers/snapshots", "backups back up restore cluster state"],
  ["Drain a node", "/clients", "maintenance cordon ineligible"],
  ["Roll back an application", "/applications", "rollback revert undo"],
  ["Scale, restart or stop a job", "/jobs", "count replicas"],
  ["Read a job's logs", "/jobs", "output stderr"],
] as const;

const to = (address: string) => () => go(BASE + address);

function known(): Row[] {
  const dark = document.documentElement.style.colorScheme === "dark";
  return [
    ...pages.filter((page) => page.section || page.tab).map((page) => ({ label: page.title, about: "page", keywords: page.keywords, run: to(pathOf(page)) })),
    ...TASKS.map(([label, address, keywords]) => ({ label, about: "action", keywords, run: to(address) })),
    { label: dark ? "Light theme" : "Dark theme", about: "action", keepsPage: true, run: () => chooseTheme(dark ? "light" : "dark") },
    session.token.value
      ? {
          label: "Sign out",
          about: "action",
          run: () => {
            setToken("");
            announce("Signed out");
          },
        }
      : { label: "Sign in", about: "page", run: to("/settings/tokens") },
  ];
}

function addressOf({ kind, id, namespace }: Target): string {
  if (kind === "job") return jobLink(id, namespace);
  if (kind === "allocation") return allocationLink(id);
  if (kind === "run") return runLink(id);
  if (kind === "node") return nodeLink(id);
  if (kind === "service") return serviceLink(id, namespace);
  if (kind === "variable") return variableLink(id, namespace);
  return BASE + id;
}

export function Palette({ close }: { close: () => void }) {
  const words = useSignal("");
  const found = useSignal<Result[]>([]);
  const state = useSignal("");
  const chosen = useSignal(0);
  const list = useRef<HTMLUListElement>(null);
  const id = useId();
  const text = words.value.trim();

  useEffect(() => {
    chosen.value = 0;
    if (text.length < LEAST) {
      found.value = [];
      state.value = "";
      return undefined;
    }
    const control = new AbortController();
    const { signal } = control;
    const timer = setTimeout(() => {
      state.value = "Searching…";
      search(text, signal).then(
        (results) => {
          if (!signal.aborted) [found.value, state.value] = [results, ""];
        },
        (cause: unknown) => {
          if (signal.aborted) return;
          found.value = [];
          state.value = cause instanceof ApiError ? `Search failed: ${cause.message}` : String(cause);
        },
      );
    }, WAIT_MS);
    return () => {
      clearTimeout(timer);
      control.abort();
    };
  }, [text]);

  // Pages come first, so that a late response does not change what Enter opens.
  const rows: Row[] = [
    ...fitting(known(), text),
    ...found.value.map((one) => ({ label: one.label, about: one.about, run: () => go(addressOf(one.target)) })),
  ];
  const at = Math.min(chosen.value, rows.length - 1);
  useEffect(() => list.current?.children[at]?.scrollIntoView({ block: "nearest" }), [at]);
  const run = (row: Row | undefined) => {
    if (!row) return;
    close();
    if (row.keepsPage || mayLeave()) row.run();
  };
  const pressed = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step && rows.length) chosen.value = (at + step + rows.length) % rows.length;
    else if (event.key === "Enter" && !event.isComposing) run(rows[at]);
    else return;
    event.preventDefault();
  };
  return (
    <Dialog title="Search" close={close}>
      <input
        class="palette-input"
        type="text"
        role="combobox"
        aria-label="Search for jobs, nodes, services and pages"
        aria-expanded="true"
        aria-controls={id}
        aria-activedescendant={rows.length ? `${id}-${at}` : undefined}
        autocomplete="off"
        spellcheck={false}
        maxLength={256}
        placeholder="Job, node, service, allocation, page…"
        value={words.value}
        onInput={(event) => (words.value = event.currentTarget.value)}
        onKeyDown={pressed}
      />
      <ul ref={list} id={id} role="listbox" aria-label="Results" class="palette">
        {rows.map((row, place) => (
          <li
            key={`${row.about} ${row.label} ${place}`}
            id={`${id}-${place}`}
            role="option"
            aria-selected={place === at}
            onMouseMove={() => (chosen.value = place)}
            onClick={() => run(row)}
          >
            <span class="wrap">{row.label}</span> <small>{row.about}</small>
          </li>
        ))}
      </ul>
      <p class="hint" role="status">
        {state.value || (rows.length ? "" : `No results for "${text}"`)}
      </p>
    </Dialog>
  );
}

/** Search for names that contain the text, and for variable paths and run IDs that start with it. */
async function search(text: string, signal: AbortSignal): Promise<Result[]> {
  const namespace = session.namespace.value;
  const [names, variables, run] = await Promise.all([
    put<Matches>(withQuery("/v1/search/fuzzy", { namespace }), { Text: text, Context: "all" }, { signal }),
    get<{ Path: string; Namespace: string }[]>(withQuery("/v1/vars", { namespace, prefix: text, per_page: 5 }), { signal }).catch(() => []),
    RUN_ID.test(text) ? get<Run>(withQuery(path`/v1/run/${text}`, { namespace }), { signal }).catch(() => undefined) : undefined,
  ]);
  const paths = variables.map((one): Result => ({
    label: one.Path,
    about: "variable",
    target: { kind: "variable", id: one.Path, namespace: one.Namespace },
  }));
  const runs: Result[] = run ? [{ label: run.ID, about: `run of job ${run.JobID}`, target: { kind: "run", id: run.ID, namespace: run.Namespace } }] : [];
  return [...runs, ...resultsOf(names), ...paths];
}
