/** The images that are stored in the cluster. */
import { Package } from "lucide-preact";
import { path, withQuery } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { DeleteAction } from "../../components/dialog.tsx";
import { Time } from "../../components/figures.tsx";
import { JobLinks } from "../../components/links.tsx";
import { Head } from "../../components/page.tsx";
import { actions, NAMESPACE, ResourceList } from "../../components/resource-list.tsx";
import { Empty } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { bytes } from "../../format.ts";
import { session } from "../../session.ts";

interface Image {
  Namespace: string;
  Name: string;
  Digest: string;
  Reference: string;
  Size: number;
  Status: string;
  Nodes: string[] | null;
  Jobs: string[] | null;
  PushTime: number;
  ExpiryTime: number;
}

export default function Images() {
  const live = usePolled<Image[] | null>(withQuery("/v1/images", { namespace: session.namespace.value }));
  return (
    <>
      <Head title="Images">Container images that are stored in the cluster</Head>
      <ResourceList<Image>
        what="image"
        live={live}
        rowKey={(image) => `${image.Namespace}/${image.Reference}`}
        text={(image) => `${image.Namespace} ${image.Reference}`}
        order="-Pushed"
        columns={[
          {
            title: "Name",
            cell: (image) => (
              <>
                <b class="wrap">{image.Name}</b>
                <div class="hint" title={image.Reference}>{image.Digest.replace("sha256:", "").slice(0, 12)}</div>
              </>
            ),
            sort: (image) => image.Name,
          },
          NAMESPACE,
          { title: "Status", cell: (image) => <Status status={image.Status} /> },
          { title: "Size", cell: (image) => bytes(image.Size), sort: (image) => image.Size, right: true, minor: true },
          { title: "Copies", cell: (image) => image.Nodes?.length ?? 0, right: true, minor: true },
          { title: "Used by", cell: (image) => <JobLinks jobs={image.Jobs} namespace={image.Namespace} />, minor: true },
          { title: "Pushed", cell: (image) => <Time ns={image.PushTime} />, sort: (image) => image.PushTime, minor: true },
          { title: "Expires", cell: (image) => <Time ns={image.ExpiryTime} />, minor: true },
          actions(
            (image) =>
              !image.Jobs?.length && (
                <DeleteAction needs="submit-job" namespace={image.Namespace} what={`image ${image.Name}`} url={withQuery(path`/v1/image/${image.Name}@${image.Digest}`, { namespace: image.Namespace })} done={live.reload}>
                  No job uses it. To run it later, you must push it again.
                </DeleteAction>
              ),
          ),
        ]}
        empty={
          <Empty icon={Package} title="No images">
            <code>nomadpy up</code> and <code>nomadpy image push</code> store images here, so that you do not need a registry.
          </Empty>
        }
      />
    </>
  );
}
