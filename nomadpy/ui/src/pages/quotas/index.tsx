/** Quota limits and usage. */
import { Gauge } from "lucide-preact";
import { useSignal } from "@preact/signals";
import { get, path, put, remove } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { Action } from "../../components/dialog.tsx";
import { Field } from "../../components/field.tsx";
import { Meter } from "../../components/figures.tsx";
import { Box, Head } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { mebibytes, megahertz } from "../../format.ts";
import { type Line, linesOf, type Quota, type QuotaUsage } from "./limits.ts";

const shows = { MHz: megahertz, MiB: mebibytes, "": (count: number) => count.toLocaleString("en") };

export default function Quotas() {
  const quotas = useLive<Quota[]>("/v1/quotas", []);
  const usages = useLive<QuotaUsage[]>("/v1/quota-usages", ["Allocation"]);
  const spaces = useLive<{ Name: string; Quota: string }[]>("/v1/namespaces", []);
  return (
    <>
      <Head title="Quotas" actions={quotas.data && <Edit done={quotas.reload} />} />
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
          <Edit quota={quota} done={done} />
          <Action
            label="Delete"
            name={`Delete ${quota.Name}`}
            danger
            ask={`Delete the quota ${quota.Name}?`}
            run={async () => {
              await remove(path`/v1/quota/${quota.Name}`);
              done();
              return `Deleted ${quota.Name}`;
            }}
          >
            <p>It must not be assigned to any namespace.</p>
          </Action>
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

function Edit({ quota, done }: { quota?: Quota; done: () => void }) {
  const limit = quota?.Limits?.[0];
  const name = useSignal("");
  const description = useSignal(quota?.Description ?? "");
  const cpu = useSignal(String(limit?.RegionLimit?.CPU ?? ""));
  const memory = useSignal(String(limit?.RegionLimit?.MemoryMB ?? ""));
  const count = useSignal(String(limit?.RegionLimit?.Allocations ?? ""));
  const run = async () => {
    const id = quota?.Name ?? name.value.trim();
    const amounts = { ...limit?.RegionLimit, CPU: Number(cpu.value), MemoryMB: Number(memory.value), Allocations: Number(count.value) };
    const limits = [{ ...limit, Region: limit?.Region ?? (await ownRegion()), Hash: null, RegionLimit: amounts }, ...(quota?.Limits ?? []).slice(1)];
    await put(path`/v1/quota/${id}`, { Name: id, Description: description.value, Limits: limits });
    done();
    return `Saved ${id}`;
  };
  return (
    <Action
      label={quota ? "Edit" : "New quota"}
      name={quota && `Edit ${quota.Name}`}
      primary={!quota}
      ask={quota ? `Edit ${quota.Name}` : "New quota"}
      confirm="Save"
      run={run}
    >
      <div class="form">
        {!quota && <Field label="Name" value={name} required />}
        <Field label="Description" value={description} />
        <Field label="CPU (MHz)" type="number" value={cpu} hint="Leave it empty or use 0 for no limit" />
        <Field label="Memory (MiB)" type="number" value={memory} />
        <Field label="Allocations" type="number" value={count} />
        <p class="hint">
          To limit cores, devices and storage, use <code>nomadpy quota apply FILE</code>. Lowering a limit does not stop running jobs.
        </p>
      </div>
    </Action>
  );
}
