/** Save and restore snapshots. */
import { useSignal } from "@preact/signals";
import { fetchRaw } from "../../api/client.ts";
import { Action } from "../../components/dialog.tsx";
import { Box } from "../../components/page.tsx";
import { bytes } from "../../format.ts";
import { saveFile } from "../../save-file.ts";

const RESTORE_MS = 600_000;

export function Snapshots() {
  const file = useSignal<File | undefined>(undefined);
  const save = async () => {
    const blob = await (await fetchRaw("/v1/operator/snapshot", { waitMs: 0 })).blob();
    saveFile(blob, `nomadpy-${new Date().toISOString().slice(0, 19).replaceAll(":", "")}.snap`);
    return `Saved the snapshot (${bytes(blob.size)})`;
  };
  const restore = async () => {
    if (!file.value) throw new Error("Choose a file first");
    await fetchRaw("/v1/operator/snapshot", { method: "PUT", file: file.value, waitMs: RESTORE_MS });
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
          <Action label="Save a snapshot" primary run={save} />
        </p>
        <p class="hint after">
          To automate this, run <code>nomadpy operator snapshot save FILE</code>
        </p>
      </Box>
      <Box title="Restore">
        <p>Restoring discards every change since the snapshot was taken. Clients stop any allocations that are not in it.</p>
        <div class="form after">
          <label>
            <span>Snapshot</span>
            <input type="file" accept=".snap" onChange={(event) => (file.value = event.currentTarget.files?.[0])} />
          </label>
        </div>
        <p class="after">
          <Action label="Restore" danger disabled={!file.value} ask={`Replace the cluster state with ${file.value?.name}?`} run={restore}>
            <p>This cannot be undone. Save a snapshot of the current state first.</p>
          </Action>
        </p>
      </Box>
    </div>
  );
}
