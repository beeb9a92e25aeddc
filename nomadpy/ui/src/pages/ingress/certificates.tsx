/** The ingress's certificates: their expiry, uploads and renewals. */
import { useSignal } from "@preact/signals";
import { Globe } from "lucide-preact";
import { path, put, withQuery } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { Action, DeleteAction } from "../../components/dialog.tsx";
import { Field } from "../../components/field.tsx";
import { Time } from "../../components/figures.tsx";
import { JobLinks } from "../../components/links.tsx";
import { Head } from "../../components/page.tsx";
import { actions, NAMESPACE, ResourceList } from "../../components/resource-list.tsx";
import { Empty } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { sentence } from "../../format.ts";
import { namespaceOr, session } from "../../session.ts";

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
    return <DeleteAction what={`certificate ${name}`} url={urlOf(name, namespace)} done={done}>Its private key cannot be recovered.</DeleteAction>;
  }
  if (certificate.Error && certificate.Source === "acme") return <Action label="Retry" name={`Retry ${name}`} run={order("retry")} />;
  if (certificate.Status !== "valid") return null;
  return (
    <Action label="Renew" name={`Renew ${name}`} ask={`Renew the certificate of ${name}?`} run={order("renew")}>
      <p>This replaces the certificate and its key. Public CAs limit how often you can do that.</p>
    </Action>
  );
}

function Upload({ done }: { done: () => void }) {
  const name = useSignal("");
  const namespace = useSignal("");
  const chain = useSignal("");
  const key = useSignal("");
  const reset = async () => ([namespace.value, key.value] = [namespaceOr(""), ""]);
  const run = async () => {
    const id = name.value.trim();
    await put(urlOf(id, namespace.value.trim()), { Name: id, Certificate: chain.value, PrivateKey: key.value });
    key.value = "";
    done();
    return `Uploaded ${id}`;
  };
  return (
    <Action primary label="Upload a certificate" ask="Upload a certificate" confirm="Upload" load={reset} run={run}>
      <div class="form">
        <Field label="Certificate name" value={name} required hint="An upload replaces the certificate with the same name." />
        <Field label="Namespace" value={namespace} required />
        <Field label="Certificate chain (PEM)" value={chain} rows={4} required />
        <Field label="Private key (PEM)" value={key} rows={4} required />
      </div>
    </Action>
  );
}
