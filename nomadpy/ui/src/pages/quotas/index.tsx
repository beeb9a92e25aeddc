/** Quota limits and usage. */
import { Gauge } from "lucide-preact";
import { get, path } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { useLive } from "../../api/live.ts";
import { Field } from "../../components/field.tsx";
import { Meter } from "../../components/figures.tsx";
import { type Kind, NewObject, ObjectActions } from "../../components/object-actions.tsx";
import { Box, Head } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { mebibytes, megahertz } from "../../format.ts";
import { type Amounts, type Line, linesOf, type Quota, type QuotaUsage } from "./limits.ts";

const shows = { MHz: megahertz, MiB: mebibytes, "": (count: number) => count.toLocaleString("en") };

const QUOTA: Kind<Quota, Record<"cpu" | "memory" | "count", string>> = {
  form: "quota",
  noun: "quota",
  needs: "quota:write",
  url: (quota) => path`/v1/quota/${quota.Name}`,
  blank: { Limits: null },
  values: (quota) => {
    const limit = quota.Limits?.[0]?.RegionLimit;
    return { cpu: String(limit?.CPU ?? ""), memory: String(limit?.MemoryMB ?? ""), count: String(limit?.Allocations ?? "") };
  },
  fields: ({ cpu, memory, count }) => (
    <>
      <Field label="CPU (MHz)" type="number" min={-1} value={cpu} hint="An empty field or 0 means no limit, and -1 allows nothing." />
      <Field label="Memory (MiB)" type="number" min={-1} value={memory} />
      <Field label="Allocations" type="number" min={-1} value={count} />
      <p class="hint">
        To limit cores, devices and storage, use <code>nomadpy quota apply FILE</code>. Lowering a limit does not stop running jobs.
      </p>
    </>
  ),
  changes: async ({ cpu, memory, count }, quota) => {
    const [limit, ...otherRegions] = quota.Limits ?? [];
    const amounts = { ...limit?.RegionLimit, CPU: Number(cpu), MemoryMB: Number(memory), Allocations: Number(count) } as Amounts;
    return { Limits: [{ ...limit, Region: limit?.Region ?? (await ownRegion()), Hash: null, RegionLimit: amounts }, ...otherRegions] };
  },
  deletion: "It must not be assigned to any namespace.",
};

export default function Quotas() {
  const quotas = usePolled<Quota[]>("/v1/quotas");
  const usages = useLive<QuotaUsage[]>("/v1/quota-usages", ["Allocation"]);
  const spaces = usePolled<{ Name: string; Quota: string }[]>("/v1/namespaces");
  return (
    <>
      <Head title="Quotas" actions={<NewObject kind={QUOTA} done={quotas.reload} />} />
      <Loaded live={quotas}>
        {(found) =>
          found.length ? (
            <div class="columns">
              {found.map((quota) => (
                <One
                  key={quota.Name}
                  quota={quota}
                  usage={(usages.data ?? []).find((one) => one.Name === quota.Name)}
                  spaces={(spaces.data ?? []).filter((one) => one.Quota === quota.Name).map((one) => one.Name)}
                  done={() => {
                    quotas.reload();
                    usages.reload();
                  }}
                />
              ))}
            </div>
          ) : (
            <Empty icon={Gauge} title="No quotas">A quota limits the resources that one or more namespaces can use.</Empty>
          )
        }
      </Loaded>
    </>
  );
}

interface OneProps {
  quota: Quota;
  usage: QuotaUsage | undefined;
  spaces: string[];
  done: () => void;
}

function One({ quota, usage, spaces, done }: OneProps) {
  const lines = linesOf(quota, usage);
  const free = lines.filter((line) => line.limit === undefined && line.used > 0);
  return (
    <Box
      title={quota.Name}
      tools={
        <div class="row-actions">
          <ObjectActions kind={QUOTA} object={quota} done={done} />
        </div>
      }
    >
      <p class="facts">
        {quota.Description && <span>{quota.Description}</span>}
        <span>{spaces.length ? `for ${spaces.join(", ")}` : "not assigned to a namespace"}</span>
      </p>
      {lines.map((line) => line.limit !== undefined && <Meter key={line.label} label={line.label} used={line.used} total={line.limit} show={shows[line.unit]} />)}
      {free.length > 0 && <p class="hint after">Unlimited: {free.map(said).join(", ")}</p>}
    </Box>
  );
}

const said = (line: Line): string => `${line.label} ${shows[line.unit](line.used)}`;

async function ownRegion(): Promise<string> {
  const [only, other] = await get<string[]>("/v1/regions");
  // Listing members requires a permission that listing regions does not.
  return only && !other ? only : (await get<{ ServerRegion: string }>("/v1/agent/members")).ServerRegion;
}
