/** Download a file or directory from a container, as `nomadpy cp` does. */
import { Action } from "../../components/dialog.tsx";
import { Field } from "../../components/field.tsx";
import type { Attempt } from "../../components/form.tsx";
import { saveFile } from "../../save-file.ts";
import { session } from "../../session.ts";
import type { Frame } from "./shell.ts";
import { execUrl } from "./terminal.tsx";

const MAX_BYTES = 512 * 2 ** 20;
const TAR_BLOCK = 512;

export function DownloadFile({ id, task, namespace }: { id: string; task: string; namespace: string }) {
  const run = async ({ file }: { file: string }, _loaded: undefined, { signal }: Attempt) => {
    const archive = await readOutput(execUrl(id, task, ["nomadpy:copy-out", file], false), signal);
    const name = file.split("/").filter(Boolean).at(-1) ?? task;
    const content = await onlyFile(archive);
    saveFile(content ?? archive, content ? name : `${name}.tar`);
  };
  return (
    <Action form="file-download" label="Download a file" needs="alloc-exec" namespace={namespace} confirm="Download" ask={`Download from ${task}`} whileRunning="cancel" initial={{ file: "" }} run={run}>
      {({ file }) => <Field label="Path in the container" required value={file} hint="A directory is downloaded as a tar archive." />}
    </Action>
  );
}

function readOutput(url: string, signal: AbortSignal): Promise<Blob> {
  const socket = new WebSocket(url);
  const chunks: BlobPart[] = [];
  let [size, problem] = [0, ""];
  return new Promise<Blob>((resolve, reject) => {
    signal.onabort = () => reject(signal.reason);
    socket.onopen = () => socket.send(JSON.stringify({ version: 1, auth_token: session.token.value }));
    socket.onclose = (event) => reject(new Error(event.reason || "The connection to the container was lost. Try again."));
    socket.onmessage = (message: MessageEvent<string>) => {
      const frame = JSON.parse(message.data) as Frame;
      const data = atob(frame.stdout?.data ?? "");
      chunks.push(Uint8Array.from(data, (letter) => letter.charCodeAt(0)));
      problem += atob(frame.stderr?.data ?? "");
      if ((size += data.length) > MAX_BYTES) reject(new Error("It is larger than 512 MiB. Use nomadpy cp."));
      else if (frame.result?.exit_code) reject(new Error(`Cannot download it: ${problem || "the task is not a container, or its host needs an upgrade"}.`));
      else if (frame.exited) resolve(new Blob(chunks));
    };
  }).finally(() => socket.close());
}

/** Return the contents of a tar archive's first member if that is a regular file. An extended header may precede it. */
async function onlyFile(archive: Blob): Promise<Blob | undefined> {
  const [size, type] = [parseInt(await archive.slice(124, 136).text(), 8), await archive.slice(156, 157).text()];
  if (type === "x") return onlyFile(archive.slice(TAR_BLOCK * (1 + Math.ceil(size / TAR_BLOCK))));
  return type === "0" ? archive.slice(TAR_BLOCK, TAR_BLOCK + size) : undefined;
}
