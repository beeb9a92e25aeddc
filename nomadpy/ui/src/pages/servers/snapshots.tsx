/** Save and restore snapshots. */
import { fetchRaw } from "../../api/client.ts";
import { Action } from "../../components/dialog.tsx";
import { FileField } from "../../components/field.tsx";
import { Box } from "../../components/page.tsx";
import { bytes } from "../../format.ts";
import { saveFile } from "../../save-file.ts";

const RESTORE_MS = 600_000;

export function Snapshots() {
  const save = async () => {
    const blob = await (await fetchRaw("/v1/operator/snapshot", { waitMs: 0 })).blob();
    saveFile(blob, `nomadpy-${new Date().toISOString().slice(0, 19).replaceAll(":", "")}.snap`);
    return `Saved the snapshot (${bytes(blob.size)})`;
  };
  const restore = async ({ files }: { files: File[] }) => {
    await fetchRaw("/v1/operator/snapshot", { method: "PUT", file: files[0]!, waitMs: RESTORE_MS });
    return "Restored the snapshot";
  };
  return (
    <div class="columns">
      <Box title="Save">
        <p>
          A snapshot contains all jobs, allocations, variables, policies and tokens, including secrets. It is encrypted, and opens
          only with the key from <code>nomadpy operator snapshot key</code> or with the recovery file.
        </p>
        <p class="after">
          <Action label="Save a snapshot" needs="operator:snapshot-save" primary run={save} />
        </p>
        <p class="hint after">
          To automate this, run <code>nomadpy operator snapshot save FILE</code>
        </p>
      </Box>
      <Box title="Restore">
        <p>Restoring discards every change since the snapshot was taken. Clients stop any allocations that are not in it.</p>
        <p class="after">
          <Action form="snapshot-restore" label="Restore a snapshot" needs="management" danger ask="Replace the cluster's state?" confirm="Restore" initial={{ files: [] as File[] }} run={restore}>
            {({ files }) => (
              <>
                <p>This cannot be undone. Save a snapshot of the current state first.</p>
                <FileField label="Snapshot" value={files} required />
              </>
            )}
          </Action>
        </p>
      </Box>
    </div>
  );
}
