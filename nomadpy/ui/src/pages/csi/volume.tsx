/** A CSI volume, its attachments and the allocations that use it. */
import { path, withQuery } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import type { AllocationStub } from "../../api/types.ts";
import { AllocationTable } from "../../components/allocation-table.tsx";
import { DeleteAction } from "../../components/dialog.tsx";
import { Box, Facts, Head } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { bytes, sentence, shortId } from "../../format.ts";
import { splitNamespace } from "../../match.ts";
import { BASE, go, nodeLink, type PageProps } from "../../router.ts";
import { namespaceOr } from "../../session.ts";

interface Volume extends Record<"PluginID" | "ExternalID" | "AccessMode" | "StatusDescription", string> {
  Schedulable: boolean;
  Capacity: number;
  Allocations: AllocationStub[] | null;
  Attachments: Record<"NodeID" | "NodeName" | "State" | "WaitingFor" | "Resolution", string>[] | null;
}

export default function CsiVolume({ params }: PageProps) {
  const { name: id, namespace: given } = splitNamespace(params["id"] ?? "");
  const namespace = namespaceOr(given);
  const live = usePolled<Volume>(withQuery(path`/v1/volume/csi/${id}`, { namespace }));
  const list = `${BASE}/storage/csi`;
  const deletion = (
    <DeleteAction needs="csi-write-volume" namespace={namespace} what={`volume ${id}`} url={withQuery(path`/v1/volume/csi/${id}/delete`, { namespace })} done={() => go(list)}>
      The storage provider will permanently delete its data. To keep the data, use <code>nomadpy volume deregister</code> instead.
    </DeleteAction>
  );
  return (
    <>
      <Head title={id} above={[list, "CSI volumes"]} actions={live.data && deletion}>
        {live.data && <Status status={live.data.Schedulable ? "ready" : "unavailable"} />}
        {sentence(live.data?.StatusDescription ?? "")}
      </Head>
      <Loaded live={live}>
        {(volume) => (
          <>
            <Box title="Volume">
              <Facts
                facts={[
                  ["Plugin", volume.PluginID],
                  ["Provider's ID", <code>{volume.ExternalID}</code>],
                  ["Size", volume.Capacity ? bytes(volume.Capacity) : ""],
                  ["Access mode", volume.AccessMode],
                ]}
              />
            </Box>
            <Box title="Attachments">
              <ul class="rows">
                {volume.Attachments?.map((attachment) => (
                  <li key={attachment.NodeID}>
                    <a class="grow" href={nodeLink(attachment.NodeID)}>{attachment.NodeName || shortId(attachment.NodeID)}</a>
                    <Status status={attachment.State} tone={attachment.WaitingFor ? "warning" : "good"} />
                    {attachment.WaitingFor && <span class="full">Waiting for {attachment.WaitingFor}. {attachment.Resolution}</span>}
                  </li>
                ))}
              </ul>
              {!volume.Attachments?.length && <p class="quiet">It is not attached to a node.</p>}
            </Box>
            <Box title="Used by">
              <AllocationTable allocs={volume.Allocations ?? []} withJob />
            </Box>
          </>
        )}
      </Loaded>
    </>
  );
}
