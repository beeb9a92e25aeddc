/** Check periodically that the agent responds, that the cluster has a leader, and what the token may do. */
import { batch, computed, signal } from "@preact/signals";
import { PERMISSIONS } from "../permissions.ts";
import { chooseNamespace, EVERY, type Permissions, session } from "../session.ts";
import { ApiError, get } from "./client.ts";
import { refreshAll } from "./live.ts";

const INTERVAL_MS = 3000;
const TIMEOUT_MS = 10_000;
/** The permissions and the list of servers change rarely, so only every fifth heartbeat fetches them. */
const DETAILS_EVERY = 5;
const NO_PERMISSIONS: Permissions = { Unrestricted: false, Cluster: [], Namespaces: {} };
/** What a reverse proxy returns if the agent is down. */
const GATEWAY_ERRORS = [502, 504];

export interface Outage {
  kind: "unreachable" | "leaderless";
  /** The time of the last successful heartbeat, or of the page's load. */
  sinceMs: number;
}

export const outage = signal<Outage | undefined>(undefined);
/** The last known RPC addresses of the servers. */
export const serverAddresses = signal<string[]>([]);
/** False until the first attempt to fetch the current token's permissions has ended. */
export const isSessionKnown = signal(false);

const scope = computed(() => `${session.region.value} ${session.token.value}`);
let healthyMs = Date.now();

export async function refreshPermissions(): Promise<void> {
  const requested = scope.value;
  let permissions = session.permissions.value;
  try {
    permissions = await get<Permissions>(PERMISSIONS, { waitMs: TIMEOUT_MS });
  } catch (cause) {
    if (cause instanceof ApiError && cause.status === 403) permissions = NO_PERMISSIONS;
  }
  if (requested !== scope.value) return;
  const previous = session.permissions.value;
  batch(() => {
    isSessionKnown.value = true;
    if (JSON.stringify(permissions) === JSON.stringify(previous)) return;
    session.permissions.value = permissions;
    // The selected namespace may have been deleted, or may belong to the previous user.
    if (permissions && !Object.hasOwn(permissions.Namespaces, session.namespace.value)) chooseNamespace(EVERY);
    // What was denied may now be allowed, and a revoked token must not look signed in.
    if (previous) refreshAll();
  });
}

async function currentOutage(): Promise<Outage["kind"] | undefined> {
  try {
    return (await get<string>("/v1/status/leader", { waitMs: TIMEOUT_MS, token: "" })) ? undefined : "leaderless";
  } catch (cause) {
    if (!(cause instanceof ApiError) || cause.status === 0 || GATEWAY_ERRORS.includes(cause.status)) return "unreachable";
    return cause.message.includes("No cluster leader") ? "leaderless" : undefined;
  }
}

export async function checkAgent(): Promise<void> {
  const kind = await currentOutage();
  if (!kind) healthyMs = Date.now();
  if (kind === outage.value?.kind) return;
  outage.value = kind && { kind, sinceMs: healthyMs };
  refreshAll();
}

/** Called once by main.tsx. */
export async function startHeartbeat(): Promise<never> {
  scope.subscribe(() => {
    isSessionKnown.value = false;
    session.permissions.value = undefined;
    void refreshPermissions();
  });
  for (let count = 0; ; count++) {
    if (!document.hidden) {
      await checkAgent();
      if (!outage.value && count % DETAILS_EVERY === 0) {
        if (count) await refreshPermissions();
        serverAddresses.value = await get<string[]>("/v1/status/peers", { token: "" }).catch(() => serverAddresses.value);
      }
    }
    await new Promise((resolve) => setTimeout(resolve, INTERVAL_MS));
  }
}
