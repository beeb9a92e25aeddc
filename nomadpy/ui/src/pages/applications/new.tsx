/** The page that deploys a pasted Compose file. */
import { Head } from "../../components/page.tsx";
import { ComposeForm } from "../../editor/compose-form.tsx";
import { BASE } from "../../router.ts";
import { namespaceOr } from "../../session.ts";

export default function NewApplication() {
  return (
    <>
      <Head title="New application" above={[`${BASE}/applications`, "Applications"]} />
      <ComposeForm namespace={namespaceOr("")} />
    </>
  );
}
