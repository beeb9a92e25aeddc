/** The page that deploys a pasted Compose file. */
import { Head } from "../../components/page.tsx";
import { NewApplicationForm } from "../../editor/compose-form.tsx";
import { initialNamespace } from "../../permissions.ts";
import { BASE } from "../../router.ts";

export default function NewApplication() {
  return (
    <>
      <Head title="New application" above={[`${BASE}/applications`, "Applications"]} />
      <NewApplicationForm namespace={initialNamespace("submit-job")} />
    </>
  );
}
