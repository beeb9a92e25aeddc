/** The ingress's certificates: their expiry, uploads and renewals. */
import { Globe } from "lucide-preact";
import { ApiError, get, path, put, withQuery } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { Action, DeleteAction } from "../../components/dialog.tsx";
import { Field, NamespaceChoice } from "../../components/field.tsx";
import { Time } from "../../components/figures.tsx";
import { JobLinks } from "../../components/links.tsx";
import { Head } from "../../components/page.tsx";
import { actions, NAMESPACE, ResourceList } from "../../components/resource-list.tsx";
import { Empty } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { sentence } from "../../format.ts";
import { initialNamespace } from "../../permissions.ts";
import { session } from "../../session.ts";

interface Certificate {
  Namespace: string;
  Name: string;
  Source: string;
  Status: string;
  HostNames: string[] | null;
  Jobs: string[] | null;
  ExpiryTime: number;
  RetryTime: number;
  Error: string;
  ModifyIndex: number;
}

const urlOf = (name: string, namespace: string, suffix = "") => withQuery(path`/v1/ingress/certificate/${name}` + suffix, { namespace });

export default function Certificates() {
  const live = usePolled<Certificate[] | null>(withQuery("/v1/ingress/certificates", { namespace: session.namespace.value }));
  return (
    <>
      <Head title="Certificates" actions={<Upload done={live.reload} />} />
      <ResourceList<Certificate>
        what="certificate"
        live={live}
        rowKey={(row) => `${row.Namespace}/${row.Source}/${row.Name}`}
        text={(row) => `${row.Name} ${row.HostNames?.join(" ")} ${row.Status}`}
        order="Expires"
        columns={[
          {
            title: "Name",
            cell: (row) => (
              <>
                <b>{row.Name}</b>
                <div class="hint wrap">{row.HostNames?.filter((host) => host !== row.Name).join(", ")}</div>
                {row.Error && <div class="bad wrap">{sentence(row.Error)}</div>}
                {row.RetryTime > 0 && <div class="hint">Next attempt <Time ns={row.RetryTime} /></div>}
              </>
            ),
            sort: (row) => row.Name,
          },
          { title: "Status", cell: (row) => <Status status={row.Status} />, sort: (row) => row.Status },
          { title: "Source", cell: (row) => row.Source, minor: true },
          NAMESPACE,
          { title: "Used by", cell: (row) => <JobLinks jobs={row.Jobs} namespace={row.Namespace} />, minor: true },
          { title: "Expires", cell: (row) => <Time ns={row.ExpiryTime} />, sort: (row) => row.ExpiryTime, minor: true },
          actions((row) => <Manage certificate={row} done={live.reload} />),
        ]}
        empty={<Empty icon={Globe} title="No certificates">A route's host names get certificates automatically. You can also upload your own.</Empty>}
      />
    </>
  );
}

function Manage({ certificate, done }: { certificate: Certificate; done: () => void }) {
  const { Name: name, Namespace: namespace } = certificate;
  const order = (verb: string) => async () => {
    await put(urlOf(name, namespace, `/${verb}`));
    done();
    return `Requested a certificate for ${name}`;
  };
  if (certificate.Source === "uploaded") {
    return (
      <>
        <Upload existing={certificate} done={done} />
        <DeleteAction what={`certificate ${name}`} url={urlOf(name, namespace)} version={certificate.ModifyIndex} needs="submit-job" namespace={namespace} done={done}>Its private key cannot be recovered.</DeleteAction>
      </>
    );
  }
  if (certificate.Error && certificate.Source === "acme") return <Action label="Retry" needs="submit-job" namespace={namespace} name={`Retry ${name}`} run={order("retry")} />;
  if (certificate.Status !== "valid") return null;
  return (
    <Action label="Renew" needs="submit-job" namespace={namespace} name={`Renew ${name}`} ask={`Renew the certificate of ${name}?`} run={order("renew")}>
      <p>This replaces the certificate and its key. Public CAs limit how often you can do that.</p>
    </Action>
  );
}

/** Upload a new certificate, or replace an `existing` one. */
function Upload({ existing, done }: { existing?: Certificate; done: () => void }) {
  const load = async (signal: AbortSignal) => {
    if (!existing) return undefined;
    const rows = await get<Certificate[]>(withQuery("/v1/ingress/certificates", { namespace: existing.Namespace }), { signal });
    const row = rows.find(({ Source, Name }) => Source === "uploaded" && Name === existing.Name);
    if (!row) throw new ApiError(404, "This certificate has been deleted.");
    return { HostNames: row.HostNames, Expires: new Date(row.ExpiryTime / 1e6).toLocaleString(), ModifyIndex: row.ModifyIndex };
  };
  const initial = () => ({ name: existing?.Name ?? "", namespace: existing?.Namespace ?? initialNamespace("submit-job"), chain: "", key: "" });
  const run = async ({ name, namespace, chain, key }: ReturnType<typeof initial>, loaded?: { ModifyIndex: number }) => {
    const id = name.trim();
    await put(withQuery(urlOf(id, namespace), { cas: loaded?.ModifyIndex ?? 0 }), { Name: id, Certificate: chain, PrivateKey: key });
    return `Uploaded ${id}`;
  };
  const title = existing ? `Replace certificate ${existing.Name}` : "Upload a certificate";
  return (
    <Action form={existing ? "certificate-edit" : "certificate-new"} label={existing ? "Replace" : title} name={title} needs="submit-job" namespace={existing?.Namespace} primary={!existing} ask={title} confirm="Upload" load={load} initial={initial} run={run} done={done}>
      {({ name, namespace, chain, key }) => (
        <>
          {!existing && <Field label="Certificate name" value={name} required />}
          {!existing && <NamespaceChoice value={namespace} needs="submit-job" />}
          <Field label="Certificate chain (PEM)" value={chain} rows={4} required />
          <Field label="Private key (PEM)" value={key} rows={4} required />
        </>
      )}
    </Action>
  );
}
