/** CSI volumes, and the plugins that provide them. */
import { HardDrive } from "lucide-preact";
import { withQuery } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { Box, Head } from "../../components/page.tsx";
import { NAMESPACE, ResourceList } from "../../components/resource-list.tsx";
import { Empty } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import type { Column } from "../../components/table.tsx";
import { plural } from "../../format.ts";
import { to } from "../../router.ts";
import { session } from "../../session.ts";

interface Volume extends Record<"ID" | "Namespace" | "PluginID", string> {
  Schedulable: boolean;
  CurrentReaders: number;
  CurrentWriters: number;
}

type Plugin = Record<"ID" | "Provider", string> & Record<`${"Nodes" | "Controllers"}${"Healthy" | "Expected"}`, number>;

const instances = (kind: "Nodes" | "Controllers"): Column<Plugin> => ({
  title: kind,
  cell: (plugin) => {
    const [healthy, expected] = [plugin[`${kind}Healthy`], plugin[`${kind}Expected`]];
    return expected ? <Status status={`${healthy}/${expected} up`} tone={healthy >= expected ? "good" : "bad"} /> : "–";
  },
});

export default function Csi() {
  const volumes = usePolled<Volume[] | null>(withQuery("/v1/volumes", { type: "csi", namespace: session.namespace.value }));
  const plugins = usePolled<Plugin[] | null>("/v1/plugins?type=csi");
  return (
    <>
      <Head title="CSI volumes">Network storage that follows a job to another node</Head>
      <ResourceList<Volume>
        what="volume"
        live={volumes}
        rowKey={(volume) => `${volume.Namespace}/${volume.ID}`}
        text={(volume) => `${volume.ID} ${volume.Namespace} ${volume.PluginID}`}
        columns={[
          { title: "Name", cell: (volume) => <a class="strong wrap" href={to`/storage/volumes/csi/${`${volume.ID}@${volume.Namespace}`}`}>{volume.ID}</a> },
          NAMESPACE,
          { title: "Status", cell: (volume) => <Status status={volume.Schedulable ? "ready" : "unavailable"} /> },
          { title: "Plugin", cell: (volume) => volume.PluginID, minor: true },
          { title: "Used by", cell: (volume) => `${plural(volume.CurrentWriters, "writer")}, ${plural(volume.CurrentReaders, "reader")}`, minor: true },
        ]}
        empty={
          <Empty icon={HardDrive} title="No CSI volumes">
            Run <code>nomadpy volume init -type=csi</code> to write a specification, then <code>nomadpy volume create FILE</code>.
          </Empty>
        }
      />
      <Box title="Plugins">
        <ResourceList<Plugin>
          what="plugin"
          live={plugins}
          rowKey={(plugin) => plugin.ID}
          columns={[
            { title: "Name", cell: (plugin) => <b class="wrap">{plugin.ID}</b> },
            { title: "Provider", cell: (plugin) => plugin.Provider, minor: true },
            instances("Controllers"),
            instances("Nodes"),
          ]}
          empty={<Empty title="No plugins">A plugin is a job with a <code>csi_plugin</code> block.</Empty>}
        />
      </Box>
    </>
  );
}
