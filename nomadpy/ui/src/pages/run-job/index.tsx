/** The new job page: pick a template or a file, plan it and run it. */
import { useSignal } from "@preact/signals";
import { Upload } from "lucide-preact";
import { announce } from "../../components/announce.tsx";
import { Head, Segments } from "../../components/page.tsx";
import { JobEditor } from "../../editor/job-editor.tsx";
import { initialNamespace } from "../../permissions.ts";
import { BASE } from "../../router.ts";
import { confirmDiscard, hasUnsaved } from "../../unsaved.ts";
import { EXAMPLES } from "./examples.ts";

const MAX_FILE_BYTES = 2 ** 20;

export default function RunJob() {
  const chosen = useSignal(EXAMPLES[0]!);
  const [name, source] = chosen.value;
  const mayReplace = () => !hasUnsaved() || confirmDiscard();
  const open = async (file: File | undefined) => {
    if (!file || !mayReplace()) return;
    if (file.size > MAX_FILE_BYTES) return announce(`${file.name} is larger than 1 MiB. Submit it with nomadpy job run`, "bad");
    const bytes = new Uint8Array(await file.arrayBuffer());
    const encoding = bytes[0] === 0xff ? "utf-16le" : bytes[0] === 0xfe ? "utf-16be" : "utf-8";
    chosen.value = [`${file.name} ${Date.now()}`, new TextDecoder(encoding).decode(bytes).replaceAll("\r\n", "\n")];
  };
  return (
    <>
      <Head title="New job" above={[`${BASE}/jobs`, "Jobs"]} />
      <div class="table-tools">
        <Segments
          label="Template"
          options={EXAMPLES.map(([label]) => [label, label])}
          value={name}
          choose={(value) => value !== name && mayReplace() && (chosen.value = EXAMPLES.find(([label]) => label === value)!)}
        />
        <label class="button">
          <Upload />
          Open a file
          <input type="file" class="hidden" onChange={(event) => void open(event.currentTarget.files?.[0])} />
        </label>
      </div>
      <JobEditor key={name} source={source} namespace={initialNamespace("register-job")} />
    </>
  );
}
