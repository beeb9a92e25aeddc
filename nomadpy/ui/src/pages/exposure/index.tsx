/** What machines outside the cluster can reach. Each load queries every host, so it does not poll. */
import { useLive } from "../../api/live.ts";
import { JobLinks } from "../../components/links.tsx";
import { Head } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Table } from "../../components/table.tsx";

type OpenPort = Record<"Node" | "Address" | "Protocol" | "Namespace" | "Job" | "Reason" | "Protection" | "Warning", string> & { Port: number };

interface Exposure {
  Ports: OpenPort[];
  Problems: string[];
  TrustedSources: string[];
}

const endpoint = (row: OpenPort) => `${row.Address.includes(":") ? `[${row.Address}]` : row.Address}:${row.Port}/${row.Protocol}`;
const text = (row: OpenPort) => [endpoint(row), row.Node, row.Namespace, row.Job, row.Reason, row.Protection].join(" ");

export default function OpenPorts() {
  const live = useLive<Exposure>("/v1/network/exposure", []);
  return (
    <>
      <Head title="Open ports" />
      <p class="wrap">
        Machines outside the cluster can reach these ports, unless a firewall stops them. A dynamic port is closed unless its job lists it in{" "}
        <code>nomadpy_public_ports</code>.
      </p>
      <Loaded live={live}>
        {({ Ports: ports, Problems: problems, TrustedSources: trusted }) => (
          <div class="after">
            {problems.map((problem) => (
              <p key={problem} class="failure">{problem}</p>
            ))}
            {trusted.length > 0 && <p class="wrap">These sources can also reach private ports: {trusted.join(", ")}</p>}
            {ports.length > 0 ? <Ports rows={ports} /> : problems.length === 0 && <p>No port is open.</p>}
          </div>
        )}
      </Loaded>
    </>
  );
}

function Ports({ rows }: { rows: OpenPort[] }) {
  return (
    <Table
      what="port"
      rows={rows}
      rowKey={text}
      text={text}
      columns={[
        { title: "Address", cell: (row) => <span class="wrap">{endpoint(row)}</span>, sort: (row) => row.Port },
        { title: "Node", cell: (row) => row.Node, sort: (row) => row.Node, minor: true },
        { title: "Job", cell: (row) => (row.Job ? <JobLinks jobs={row.Job.split(", ")} namespace={row.Namespace} /> : "–"), sort: (row) => row.Job, minor: true },
        {
          title: "Why it is open",
          cell: (row) => (
            <div class="wrap">
              {row.Reason}
              {row.Warning && <div class="bad">{row.Warning}</div>}
            </div>
          ),
        },
        { title: "Protected by", cell: (row) => <span class="wrap">{row.Protection || "nothing"}</span>, sort: (row) => row.Protection },
      ]}
    />
  );
}
