/** Browse a namespace's KV store one folder at a time. Values are fetched only when a key is opened. */
import { Database } from "lucide-preact";
import { withQuery } from "../../api/client.ts";
import { BLOCKING, useLive } from "../../api/live.ts";
import { Action } from "../../components/dialog.tsx";
import { Head } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Table } from "../../components/table.tsx";
import { allows, namespacesFor } from "../../permissions.ts";
import { currentQuery, go, setQuery } from "../../router.ts";
import { currentNamespace, folderLink, keyLink, newKeyLink, Trail } from "./place.tsx";
import { transact } from "./write.ts";

export default function KV() {
  const namespace = currentNamespace();
  const prefix = currentQuery.value.get("prefix") ?? "";
  const live = useLive<string[]>(withQuery("/v1/kv/keys", { namespace, prefix, separator: "/", local: true }), [BLOCKING]);
  const namespaces = namespacesFor("nothing");
  const isFolder = (name: string) => name.endsWith("/") && name !== prefix;
  const deleteFolder = async () => {
    await transact(namespace, JSON.stringify([{ KV: { Verb: "delete-tree", Key: prefix } }]));
    go(folderLink(""));
    return `Deleted ${prefix}`;
  };
  const nameCell = (name: string) => (
    <a class={isFolder(name) ? "strong wrap" : "wrap"} href={isFolder(name) ? folderLink(name) : keyLink(name)}>
      {name.slice(prefix.length) || name}
    </a>
  );
  return (
    <>
      <Head
        title="KV store"
        actions={
          <>
            {namespaces.length > 1 && (
              <select aria-label="Namespace to browse" value={namespace} onChange={(event) => setQuery({ in: event.currentTarget.value, prefix: "" })}>
                {namespaces.map((name) => <option key={name}>{name}</option>)}
              </select>
            )}
            {allows("kv:write", namespace) && (
              <a class="button primary" href={newKeyLink(prefix)}>
                New key
              </a>
            )}
            {prefix && !!live.data?.length && (
              <Action label="Delete folder" needs="kv:write-tree" namespace={namespace} subject={prefix} danger ask={`Delete every key that starts with ${prefix}?`} run={deleteFolder}>
                <p>This includes subfolders and locked keys, and cannot be undone.</p>
              </Action>
            )}
          </>
        }
      >
        <span>namespace {namespace}</span>
      </Head>
      {prefix && <Trail path={prefix} />}
      <Loaded live={live}>
        {(names) => (
          <Table
            what="key"
            rows={[...names.filter(isFolder), ...names.filter((name) => !isFolder(name))]}
            rowKey={(name) => name}
            text={(name) => name.slice(prefix.length)}
            columns={[
              { title: "Name", cell: nameCell },
              { title: "Type", cell: (name) => <span class="quiet">{isFolder(name) ? "Folder" : "Key"}</span>, minor: true },
            ]}
            empty={
              <Empty icon={Database} title={prefix ? "No keys in this folder" : "No keys"}>
                Jobs written for Consul keep configuration and locks here. Create a key, or load an export with <code>nomadpy kv import</code>.
              </Empty>
            }
          />
        )}
      </Loaded>
    </>
  );
}
