/** CPU sparklines for the visible rows of the job list, fetched with one request. */
import { type ComponentChildren, createContext } from "preact";
import { useContext } from "preact/hooks";
import type { Live } from "../../api/live.ts";
import type { JobStub } from "../../api/types.ts";
import { latest, type UsageHistory, useUsage } from "../../api/usage.ts";
import { Sparkline } from "../../components/figures.tsx";
import { megahertz } from "../../format.ts";
import { session } from "../../session.ts";

/** Above this total length of job IDs, the URL would be too long, so all jobs are requested instead. */
const MAX_ID_CHARACTERS = 4000;

const Usage = createContext<Live<UsageHistory> | undefined>(undefined);

export function TrendProvider({ rows, children }: { rows: readonly JobStub[]; children: ComponentChildren }) {
  const ids = [...new Set(rows.map((row) => row.ID))].sort();
  const job = encodeURIComponent(ids.join("")).length > MAX_ID_CHARACTERS ? [] : ids;
  const live = useUsage({ by: "job", namespace: session.namespace.value, since: "30m", points: 60, metric: "CPUMHz", job });
  return <Usage.Provider value={live}>{children}</Usage.Provider>;
}

export function Trend({ job }: { job: JobStub }) {
  const live = useContext(Usage);
  if (live?.error) {
    return (
      <span class="quiet" title={live.error.message}>
        unavailable
      </span>
    );
  }
  const values = live?.data?.Series.find((one) => one.JobID === job.ID && one.Namespace === job.Namespace)?.Metrics["CPUMHz"];
  if (!values) return <span class="quiet">–</span>;
  const now = latest(values);
  return (
    <span class="trend">
      <Sparkline values={values} />
      <span class="quiet extra">{now !== undefined && megahertz(now)}</span>
    </span>
  );
}
