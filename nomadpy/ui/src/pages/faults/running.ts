/** The active faults. They produce no events, so the list is polled. */
import { path, withQuery } from "../../api/client.ts";
import { type Live, useLive } from "../../api/live.ts";
import { useEvery } from "../../api/every.ts";

interface Common {
  ID: string;
  Fault: string;
  Amount: string;
  /** Nanoseconds. */
  Duration: number;
}

interface NodeFault extends Common {
  Node: string;
  Remaining: number;
}

interface ServiceFault extends Common {
  Namespace: string;
  Job: string;
  Caller: string;
  Replica: string;
  Port?: number;
  EndTime: number;
}

export interface Fault extends Common {
  Remaining: number;
  /** Only a service fault has one. */
  Namespace?: string;
  target: string;
  scope: string;
  url: string;
}

const onNode = (fault: NodeFault): Fault => ({ ...fault, target: fault.Node, scope: "Node", url: path`/v1/agent/faults/${fault.ID}` });

const onService = (fault: ServiceFault): Fault => ({
  ...fault,
  Remaining: Math.max(0, Math.min(fault.Duration, fault.EndTime - Date.now() * 1e6)),
  target: `${fault.Caller && `${fault.Caller} → `}${fault.Job}${fault.Port ? `:${fault.Port}` : ""}${fault.Replica && ` (replica ${fault.Replica})`}`,
  scope: `Namespace ${fault.Namespace}`,
  url: withQuery(path`/v1/fault/${fault.ID}`, { namespace: fault.Namespace }),
});

/** A team's token sees its own service faults, but no node faults. Both lists work without a leader. */
export function useFaults(everyMs: number): Live<Fault[]> {
  const nodes = useLive<{ Faults: NodeFault[] }>("/v1/agent/faults", []);
  const services = useLive<ServiceFault[]>("/v1/faults?namespace=*&stale", []);
  useEvery(nodes, everyMs);
  useEvery(services, everyMs);
  const faults = [...(nodes.data?.Faults ?? []).map(onNode), ...(services.data ?? []).map(onService)];
  const shown = nodes.error?.status === 403 ? services : nodes;
  const failure = services.error && ![403, 404].includes(services.error.status) ? services.error : undefined;
  return {
    ...shown,
    error: shown.error ?? failure,
    data: shown.data && (failure ? faults.length : services.data || services.error) ? faults : undefined,
    reload: () => {
      nodes.reload();
      services.reload();
    },
  };
}
