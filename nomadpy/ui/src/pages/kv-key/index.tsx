/** The key page. The value is masked until the user reveals it. */
import { useSignal } from "@preact/signals";
import { get, withQuery } from "../../api/client.ts";
import { BLOCKING, useLive } from "../../api/live.ts";
import { Action } from "../../components/dialog.tsx";
import { Field } from "../../components/field.tsx";
import { Form } from "../../components/form.tsx";
import { Head } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { bytes, shortId } from "../../format.ts";
import { useAllowed } from "../../permissions.ts";
import { currentQuery, go } from "../../router.ts";
import { saveFile } from "../../save-file.ts";
import { bytesOf, type Entry, textOf, transactionOf, withText } from "../../api/kv-entry.ts";
import { currentNamespace, folderLink, Trail } from "../kv/place.tsx";
import { transact } from "../kv/write.ts";
import "./key.css";

export default function KeyPage() {
  const namespace = currentNamespace();
  const key = currentQuery.value.get("key") ?? "";
  return <Key key={`${namespace} ${key}`} namespace={namespace} name={key} />;
}

function Key({ namespace, name }: { namespace: string; name: string }) {
  const url = withQuery("/v1/kv/entry", { namespace, key: name, local: true });
  const live = useLive<Entry>(url, [BLOCKING]);
  const isEditing = useSignal(false);
  const canEdit = useAllowed("kv:write", namespace, name);
  const found = live.error ? undefined : live.data;
  const close = () => {
    isEditing.value = false;
    live.reload();
  };
  const save = async ({ text }: { text: string }, entry: Entry) => {
    await transact(namespace, transactionOf("cas", withText(entry, text)));
    return `Saved ${name}`;
  };
  const delete_ = async () => {
    await transact(namespace, transactionOf("delete-cas", found!));
    go(folderLink(name.slice(0, name.lastIndexOf("/") + 1)));
    return `Deleted ${name}`;
  };
  return (
    <>
      <Head
        title={name}
        above={[folderLink(""), "KV store"]}
        actions={
          found &&
          canEdit &&
          !isEditing.value && (
            <>
              <button type="button" class="primary" disabled={textOf(found) === undefined} onClick={() => (isEditing.value = true)}>
                Edit
              </button>
              <Action label="Delete" needs="kv:write" namespace={namespace} subject={name} danger ask={`Delete ${name}?`} run={delete_}>
                <p>{found.Session ? "A session holds this key, and will lose its lock." : "Jobs will no longer be able to read it."}</p>
              </Action>
            </>
          )
        }
      >
        <span>namespace {namespace}</span>
        {found && <span>{bytes(bytesOf(found).length)}</span>}
        {found && <span>modify index {found.ModifyIndex}</span>}
        {found && found.Flags !== "0" && <span>flags {found.Flags}</span>}
        {found?.Session && <span>locked by session {shortId(found.Session)}</span>}
      </Head>
      <Trail path={name} />
      {isEditing.value ? (
        <Form form="key-edit" isSecret load={(signal) => get<Entry>(url, { signal })} initial={(entry) => ({ text: textOf(entry) ?? "" })} run={save} done={close} cancel={close}>
          {({ text }) => <Field label="Value" value={text} rows={14} />}
        </Form>
      ) : (
        <Loaded live={live}>{(entry) => <Value entry={entry} />}</Loaded>
      )}
    </>
  );
}

function Value({ entry }: { entry: Entry }) {
  const shown = useSignal(false);
  const text = textOf(entry);
  if (text === "") return <p class="box quiet">The value is empty.</p>;
  return (
    <div class="box kv-value">
      <div class="buttons">
        {text !== undefined && (
          <button type="button" onClick={() => (shown.value = !shown.value)}>
            {shown.value ? "Hide value" : "Show value"}
          </button>
        )}
        <button type="button" onClick={() => saveFile(new Blob([bytesOf(entry)]), entry.Key.split("/").at(-1) || "value")}>
          Download
        </button>
      </div>
      {text === undefined ? (
        <p class="quiet">
          The value is binary. To replace it, run <code>nomadpy kv put KEY @FILE</code>.
        </p>
      ) : shown.value ? (
        <pre class="lines">{text}</pre>
      ) : (
        <span aria-hidden="true">••••••••</span>
      )}
    </div>
  );
}
