/** A host volume and the allocations that use it. */
import { path, remove, withQuery } from "../../api/client.ts";
import { useEvery } from "../../api/every.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import type { AllocationStub } from "../../api/types.ts";
import { AllocationTable } from "../../components/allocation-table.tsx";
import { Action } from "../../components/dialog.tsx";
import { Time } from "../../components/figures.tsx";
import { NodeLink } from "../../components/links.tsx";
import { Box, Facts, Head } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { bytes, shortId } from "../../format.ts";
import { splitNamespace } from "../../match.ts";
import { BASE, go, type PageProps } from "../../router.ts";
import { namespaceOr } from "../../session.ts";
import { type BackedUpVolume, Backups, destructive } from "./backups.tsx";
import { Replica } from "./replica.tsx";

interface Volume extends BackedUpVolume {
  PluginID: string;
  NodePool: string;
  NodeID: string;
  HostPath: string;
  CapacityBytes: number;
  CreateTime: number;
  RequestedCapabilities: { AttachmentMode: string; AccessMode: string }[] | null;
  Allocations: AllocationStub[] | null;
}

export default function VolumePage({ params }: PageProps) {
  const { name: id, namespace: given } = splitNamespace(params["id"] ?? "");
  const namespace = namespaceOr(given);
  const url = withQuery(path`/v1/volume/host/${id}`, { namespace });
  const live = useLive<Volume>(url, [topicOf("HostVolume", id), "Allocation"]);
  // Its state also depends on its node.
  useEvery(live, 5000);
  const volume = live.data;
  const delete_ = async () => {
    await remove(withQuery(path`/v1/volume/host/${id}/delete`, { namespace }));
    go(`${BASE}/storage/volumes`);
    return `Deleted ${volume!.Name}`;
  };
  return (
    <>
      <Head
        title={volume?.Name ?? shortId(id)}
        above={[`${BASE}/storage/volumes`, "Volumes"]}
        actions={
          volume && (
            <Action {...destructive(volume)} label="Delete" danger ask={`Delete ${volume.Name}?`} run={delete_}>
              <p>{volume.PluginID ? "All of its data, including its replica, will be permanently deleted." : "The volume will be deregistered, but its directory will stay on the node."}</p>
            </Action>
          )
        }
      >
        {volume && <Status status={volume.State} />}
      </Head>
      <Loaded live={live}>
        {(found) => (
          <div class="roomy">
            {found.PluginID && <Replica volume={found} />}
            <Backups volume={found} />
            <Box title="Volume">
              <Facts
                facts={[
                  ["ID", <code>{found.ID}</code>],
                  ["Namespace", found.Namespace],
                  ["Node", <NodeLink id={found.NodeID} />],
                  ["Node pool", found.NodePool],
                  ["Directory", <code>{found.HostPath}</code>],
                  ["Size", found.CapacityBytes ? bytes(found.CapacityBytes) : ""],
                  ["Created by", found.PluginID || "an operator"],
                  ["Created", <Time ns={found.CreateTime} />],
                  ["Access modes", (found.RequestedCapabilities ?? []).map((one) => `${one.AccessMode}, ${one.AttachmentMode}`).join("; ")],
                ]}
              />
            </Box>
            <Box title="Used by">
              <AllocationTable allocs={found.Allocations ?? []} withJob />
            </Box>
          </div>
        )}
      </Loaded>
    </>
  );
}
