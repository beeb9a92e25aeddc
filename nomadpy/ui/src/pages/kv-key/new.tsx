/** The new key page. */
import { Head } from "../../components/page.tsx";
import { currentQuery, go } from "../../router.ts";
import { currentNamespace, folderLink, keyLink } from "../kv/place.tsx";
import { Editor } from "./editor.tsx";

export default function NewKey() {
  const namespace = currentNamespace();
  const prefix = currentQuery.value.get("prefix") ?? "";
  return (
    <>
      <Head title="New key" above={[folderLink(""), "KV store"]}>
        <span>namespace {namespace}</span>
      </Head>
      <Editor
        namespace={namespace}
        entry={{ Key: prefix, Value: null, Flags: "0", ModifyIndex: 0 }}
        saved={(key) => go(keyLink(key))}
        cancel={() => go(folderLink(prefix))}
      />
    </>
  );
}
