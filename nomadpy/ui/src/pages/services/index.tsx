/** The service list, with healthy instance counts. */
import { Waypoints } from "lucide-preact";
import { path, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import { Head } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { serviceLink } from "../../router.ts";
import { EVERY, session } from "../../session.ts";
import { allState } from "./state.ts";
import type { Registration } from "./types.ts";

interface Row {
  name: string;
  namespace: string;
  tags: string[];
}

/** Each visible row fetches its own instances. */
const PAGE_ROWS = 25;

const COLUMNS: Column<Row>[] = [
  {
    title: "Name",
    cell: (row) => (
      <a class="strong wrap" href={serviceLink(row.name, row.namespace)}>
        {row.name}
      </a>
    ),
    sort: (row) => row.name,
  },
  { title: "Instances", cell: (row) => <Instances row={row} /> },
  { title: "Tags", cell: (row) => <span class="wrap">{row.tags.join(", ")}</span>, sort: (row) => row.tags.join(), minor: true },
];

const NAMESPACE: Column<Row> = { title: "Namespace", cell: (row) => row.namespace, sort: (row) => row.namespace, minor: true };

export default function Services() {
  const namespace = session.namespace.value;
  const live = useLive<{ Namespace: string; Services: { ServiceName: string; Tags: string[] | null }[] | null }[]>(
    withQuery("/v1/services", { namespace }),
    ["Service"],
  );
  const columns = namespace === EVERY ? [...COLUMNS.slice(0, 1), NAMESPACE, ...COLUMNS.slice(1)] : COLUMNS;
  return (
    <>
      <Head title="Services" />
      <Loaded live={live}>
        {(found) => (
          <Table
            what="service"
            rows={found.flatMap((one) =>
              (one.Services ?? []).map((service) => ({ name: service.ServiceName, namespace: one.Namespace, tags: service.Tags ?? [] })),
            )}
            columns={columns}
            rowKey={(row) => `${row.namespace}/${row.name}`}
            text={(row) => `${row.name} ${row.namespace} ${row.tags.join(" ")}`}
            order="Name"
            pageRows={PAGE_ROWS}
            empty={
              <Empty icon={Waypoints} title="No services">
                A <code>service</code> block with <code>provider = "nomad"</code> in a group or task registers one. You can see services in namespaces where your token has <code>read-job</code>.
              </Empty>
            }
          />
        )}
      </Loaded>
    </>
  );
}

function Instances({ row }: { row: Row }) {
  const url = withQuery(path`/v1/service/${row.name}`, { namespace: row.namespace });
  const { data } = useLive<Registration[]>(url, [topicOf("Service", row.name)]);
  if (!data) return <span class="quiet">…</span>;
  const state = allState(data);
  return <Status status={state.word} tone={state.tone} />;
}
