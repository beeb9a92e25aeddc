/** What the token may do. nomadpy/api/routes/web_permissions.py decides, and pages offer only those actions. */
import { withQuery } from "./api/client.ts";
import { useLive } from "./api/live.ts";
import { EVERY, namespaceOr, type Permissions, session } from "./session.ts";

export const PERMISSIONS = "/ui/api/permissions?stale";

type JobNeed = `${"submit" | "register" | "deregister" | "purge" | "scale" | "revert" | "dispatch" | "force-periodic"}-job` | `${"promote" | "pause" | "fail"}-deployment`;
type DataNeed = `variables:${"write" | "destroy"}` | "kv:write" | "kv:write-tree" | `host-volume-${"create" | "delete"}` | "csi-write-volume";
type ClusterNeed = "management" | "node:write" | "quota:write" | `node_pool:${"write" | "delete"}` | `operator:${"write" | "snapshot-save" | "inject-faults"}`;

/** The capability that an action requires. One that only reads what the page already shows needs "nothing". */
export type Need = JobNeed | DataNeed | ClusterNeed | "alloc-lifecycle" | "alloc-exec" | "nothing";

/** Without a namespace, any namespace counts. Unknown permissions hide nothing, because the servers still enforce them. */
function grants(permissions: Permissions | undefined, need: Need, namespace?: string): boolean {
  if (!permissions || permissions.Unrestricted || need === "nothing") return true;
  const places = namespace === undefined ? Object.values(permissions.Namespaces) : [permissions.Namespaces[namespace]];
  return [permissions.Cluster, ...places].some((granted) => granted?.includes(need));
}

export const allows = (need: Need, namespace?: string): boolean => grants(session.permissions.value, need, namespace);

/** Like `allows`. `subject` is a variable's path, a key, a job's ID or a node pool, for capabilities that depend on it. */
export function useAllowed(need: Need, namespace?: string, subject?: string): boolean {
  const isSpecific = subject !== undefined && session.permissions.value?.Unrestricted === false;
  const { data, error } = useLive<Permissions>(isSpecific ? withQuery(PERMISSIONS, { namespace, name: subject }) : null, []);
  if (!isSpecific || error) return allows(need, namespace);
  return data !== undefined && grants(data, need, namespace);
}

export const namespacesFor = (need: Need): string[] => Object.keys(session.permissions.value?.Namespaces ?? {}).filter((name) => allows(need, name));

/** The namespace that a form for a new object starts with. */
export function initialNamespace(need: Need): string {
  const preferred = namespaceOr("");
  return allows(need, preferred) ? preferred : (namespacesFor(need)[0] ?? preferred);
}

export const scopeName = (namespace: string): string => (namespace === EVERY ? "the whole cluster" : `namespace ${namespace}`);
