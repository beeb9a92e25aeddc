/** Reserved against used resources, by job and namespace, and the recommendations that would close the gap. */
import { Coins, Cpu, MemoryStick, PiggyBank } from "lucide-preact";
import { withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import type { Unreachable } from "../../api/usage.ts";
import { Bar } from "../../components/figures.tsx";
import { MissingNodes } from "../../components/missing-nodes.tsx";
import { Box, Head, Segments, Tile } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { percent, resourceTime } from "../../format.ts";
import { currentQuery, jobLink, setQuery } from "../../router.ts";
import { session } from "../../session.ts";
import { Recommendations } from "./recommendations.tsx";

/** GHz-hours or GiB-hours. */
interface Amounts {
  Reserved: number;
  Used: number;
  Idle: number;
}

interface Waste {
  Namespace: string;
  JobID: string;
  CPU: Amounts;
  Memory: Amounts;
  Cost: number | null;
  IdleCost: number | null;
}

interface Report {
  Jobs: Waste[];
  Namespaces: Waste[];
  Total: Waste;
  Unreachable: Unreachable[];
}

const PERIODS = ["1h", "24h", "7d"].map((period) => [period, period] as const);
const amount = (value: number): string => value.toLocaleString("en", value < 10 ? { maximumSignificantDigits: 2 } : { maximumFractionDigits: 0 });

const resource = (title: "CPU" | "Memory", unit: "GHz" | "GiB"): Column<Waste> => ({
  title: `${title} used`,
  sort: (row) => row[title].Idle,
  cell: ({ [title]: { Used: used, Reserved: reserved } }) => (
    <>
      {percent(used / reserved)}{" "}
      <span class="hint minor">
        {resourceTime(used, reserved, unit)}
      </span>
      <Bar part={used / reserved} />
    </>
  ),
});
const NAMESPACE: Column<Waste> = { title: "Namespace", cell: (row) => row.Namespace, sort: (row) => row.Namespace };
const JOB: Column<Waste> = {
  title: "Job",
  cell: (row) => (
    <a class="strong wrap" href={jobLink(row.JobID, row.Namespace)}>
      {row.JobID}
    </a>
  ),
  sort: (row) => row.JobID,
};
const COST: Column<Waste> = { title: "Idle cost", cell: (row) => amount(row.IdleCost ?? 0), sort: (row) => row.IdleCost, right: true };

export default function WastePage() {
  const setting = (name: string) => currentQuery.value.get(name) ?? "";
  const since = setting("since") || "24h";
  const query = { namespace: session.namespace.value, since, cpu_price: setting("cpu_price"), memory_price: setting("memory_price") };
  const live = useLive<Report>(withQuery("/v1/usage/waste", query), []);
  const price = (name: string, label: string) => (
    <input
      type="number"
      min="0"
      step="any"
      placeholder={label}
      aria-label={label}
      value={setting(name)}
      onChange={(event) => setQuery({ [name]: event.currentTarget.value })}
    />
  );
  return (
    <>
      <Head title="Waste">Resources that jobs reserve but do not use</Head>
      <div class="table-tools">
        <Segments label="Period" options={PERIODS} value={since} choose={(value) => setQuery({ since: value })} />
        {price("cpu_price", "Price per GHz-hour")}
        {price("memory_price", "Price per GiB-hour")}
      </div>
      <Loaded live={live}>{(report) => <Summary report={report} />}</Loaded>
      <Recommendations />
    </>
  );
}

function Summary({ report }: { report: Report }) {
  const { Total: total } = report;
  const columns = [resource("CPU", "GHz"), resource("Memory", "GiB"), ...(total.Cost === null ? [] : [COST])];
  return (
    <>
      <MissingNodes nodes={report.Unreachable} />
      {report.Jobs.length > 0 && (
        <div class="tiles">
          <Tile label="Idle CPU" icon={Cpu} value={percent(total.CPU.Idle / total.CPU.Reserved)}>
            {resourceTime(total.CPU.Idle, total.CPU.Reserved, "GHz")} reserved
          </Tile>
          <Tile label="Idle memory" icon={MemoryStick} value={percent(total.Memory.Idle / total.Memory.Reserved)}>
            {resourceTime(total.Memory.Idle, total.Memory.Reserved, "GiB")} reserved
          </Tile>
          <Tile label="Idle cost" icon={Coins} value={total.IdleCost === null ? "–" : amount(total.IdleCost)}>
            {total.Cost === null ? "Enter a price to calculate it" : `of ${amount(total.Cost)} in total`}
          </Tile>
        </div>
      )}
      <Box title="By job">
        <Table
          what="job"
          rows={report.Jobs}
          rowKey={(row) => `${row.Namespace}/${row.JobID}`}
          text={(row) => `${row.JobID} ${row.Namespace}`}
          pageRows={15}
          columns={[JOB, { ...NAMESPACE, minor: true }, ...columns]}
          empty={
            <Empty icon={PiggyBank} title="No usage">
              Clients record usage while tasks run. Try a longer period.
            </Empty>
          }
        />
      </Box>
      {report.Namespaces.length > 1 && (
        <Box title="By namespace">
          <Table what="namespace" rows={report.Namespaces} rowKey={(row) => row.Namespace} columns={[NAMESPACE, ...columns]} />
        </Box>
      )}
    </>
  );
}
