/** The list of active injected faults, each with a stop button. */
import { Zap } from "lucide-preact";
import { remove } from "../../api/client.ts";
import { Action } from "../../components/dialog.tsx";
import { Head } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Table } from "../../components/table.tsx";
import { duration } from "../../format.ts";
import { type Fault, useFaults } from "./running.ts";

const named = (fault: Fault): string => `${fault.Fault} on ${fault.target}`;

export default function Faults() {
  const live = useFaults(1000);
  const stop = async (fault: Fault) => {
    await remove(fault.url);
    live.reload();
    return `Stopped ${named(fault)}.`;
  };
  return (
    <>
      <Head title="Faults" />
      <Loaded live={live}>
        {(faults) =>
          faults.length ? (
            <Table
              what="fault"
              rows={faults}
              rowKey={(fault) => fault.ID}
              columns={[
                { title: "Target", cell: (fault) => <b>{fault.target}</b>, sort: (fault) => fault.target },
                { title: "Scope", cell: (fault) => fault.scope, sort: (fault) => fault.scope, minor: true },
                { title: "Fault", cell: (fault) => `${fault.Fault} ${fault.Amount}`, sort: (fault) => fault.Fault },
                { title: "Duration", cell: (fault) => duration(fault.Duration / 1e9), right: true, minor: true },
                { title: "Ends in", cell: (fault) => duration(fault.Remaining / 1e9), sort: (fault) => fault.Remaining, right: true, minor: true },
                { title: "Action", cell: (fault) => <Action label="Stop" needs={fault.Namespace ? "alloc-lifecycle" : "operator:inject-faults"} namespace={fault.Namespace} name={`Stop ${named(fault)}`} run={() => stop(fault)} />, right: true },
              ]}
            />
          ) : (
            <Empty icon={Zap} title="No active faults">
              <code>nomadpy chaos</code> injects temporary faults into services and nodes, and measures how your application handles them.
            </Empty>
          )
        }
      </Loaded>
    </>
  );
}
