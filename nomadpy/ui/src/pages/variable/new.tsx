/** The new variable page. */
import { useSignal } from "@preact/signals";
import { useMemo } from "preact/hooks";
import { announce } from "../../components/announce.tsx";
import { Field } from "../../components/field.tsx";
import { Head } from "../../components/page.tsx";
import { BASE, currentQuery, go, variableLink } from "../../router.ts";
import { EVERY, session } from "../../session.ts";
import { Editor } from "./editor.tsx";

export default function NewVariable() {
  const chosen = session.namespace.value;
  const place = useSignal(currentQuery.peek().get("path") ?? "");
  const namespace = useSignal(chosen === EVERY ? "default" : chosen);
  const items = useMemo(() => ({}), []);
  return (
    <>
      <Head title="New variable" above={[`${BASE}/variables`, "Variables"]} />
      <div class="form after-form">
        <Field label="Path" value={place} required hint="Use letters, digits and - _ ~ /. A job can read nomad/jobs/JOB without a policy." />
        <Field label="Namespace" value={namespace} required />
      </div>
      <Editor
        variable={{ Namespace: namespace.value.trim(), Path: place.value.trim(), ModifyIndex: 0, ModifyTime: 0, Items: items }}
        saved={() => {
          announce(`Saved ${place.value.trim()}`);
          go(variableLink(place.value.trim(), namespace.value.trim()));
        }}
        cancel={() => go(`${BASE}/variables`)}
      />
    </>
  );
}
