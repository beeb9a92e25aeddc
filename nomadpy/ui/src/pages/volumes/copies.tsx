/** The data that nodes set aside after their volumes were recovered elsewhere. */
import { path } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { DeleteAction } from "../../components/dialog.tsx";
import { Time } from "../../components/figures.tsx";
import { Box } from "../../components/page.tsx";
import { actions, ResourceList } from "../../components/resource-list.tsx";

interface Copy extends Record<"ID" | "Name" | "NodeName" | "HostPath", string> {
  Time: number;
}

export function Copies() {
  const live = useLive<Copy[] | null>("/v1/volumes/copies", ["HostVolume"]);
  // Only operators can list them, and most clusters have none.
  if (live.error ? live.error.status === 403 : !live.data?.length) return null;
  return (
    <Box title="Set-aside copies">
      <ResourceList<Copy>
        what="set-aside volume"
        live={live}
        rowKey={(copy) => copy.ID}
        columns={[
          { title: "Volume", cell: (copy) => copy.Name },
          { title: "Location", cell: (copy) => <code class="wrap">{copy.NodeName}:{copy.HostPath}</code> },
          { title: "Set aside", cell: (copy) => <Time ns={copy.Time} />, minor: true },
          actions((copy) => (
            <DeleteAction needs="management" what={`the copy of ${copy.Name}`} url={path`/v1/volumes/copy/${copy.ID}`} done={live.reload}>
              It may have writes that no backup has. Salvage what you need first.
            </DeleteAction>
          )),
        ]}
      />
    </Box>
  );
}
