/** The new key page. */
import { transactionOf, withText } from "../../api/kv-entry.ts";
import { Field, NamespaceChoice } from "../../components/field.tsx";
import { Form } from "../../components/form.tsx";
import { Head } from "../../components/page.tsx";
import { currentQuery, go } from "../../router.ts";
import { currentNamespace, folderLink, keyLink } from "../kv/place.tsx";
import { transact } from "../kv/write.ts";

export default function NewKey() {
  const prefix = currentQuery.value.get("prefix") ?? "";
  const initial = { key: prefix, namespace: currentNamespace(), text: "" };
  const run = async ({ key, namespace, text }: typeof initial) => {
    const entry = { Key: key.trim().replace(/^\/+/, ""), Value: null, Flags: "0", ModifyIndex: 0 };
    await transact(namespace, transactionOf("cas", withText(entry, text)));
    go(keyLink(entry.Key, namespace));
    return `Saved ${entry.Key}`;
  };
  return (
    <>
      <Head title="New key" above={[folderLink(""), "KV store"]} />
      <Form form="key-new" initial={initial} run={run} cancel={() => go(folderLink(prefix))}>
        {({ key, namespace, text }) => (
          <>
            <Field label="Key" value={key} required hint="Use / to separate folders." />
            <NamespaceChoice value={namespace} needs="kv:write" />
            <Field label="Value" value={text} rows={14} />
          </>
        )}
      </Form>
    </>
  );
}
