/** The new variable page. */
import { put } from "../../api/client.ts";
import { Field, NamespaceChoice } from "../../components/field.tsx";
import { Form } from "../../components/form.tsx";
import { Head } from "../../components/page.tsx";
import { initialNamespace } from "../../permissions.ts";
import { BASE, currentQuery, go, variableLink } from "../../router.ts";
import { ItemFields, variableUrl } from "./editor.tsx";
import { toSave, withBlankRow } from "./items.ts";

export default function NewVariable() {
  const initial = { path: currentQuery.value.get("path") ?? "", namespace: initialNamespace("variables:write"), rows: withBlankRow({}) };
  const run = async ({ path, namespace, rows }: typeof initial) => {
    await put(variableUrl(path.trim(), namespace, 0), { Items: toSave(rows) });
    go(variableLink(path.trim(), namespace));
    return `Saved ${path.trim()}`;
  };
  return (
    <>
      <Head title="New variable" above={[`${BASE}/variables`, "Variables"]} />
      <Form form="variable-new" initial={initial} run={run} cancel={() => go(`${BASE}/variables`)}>
        {({ path, namespace, rows }) => (
          <>
            <Field label="Path" value={path} required hint="Use letters, digits and - _ ~ /. A job can read nomad/jobs/JOB without a policy." />
            <NamespaceChoice value={namespace} needs="variables:write" />
            <ItemFields rows={rows} />
          </>
        )}
      </Form>
    </>
  );
}
