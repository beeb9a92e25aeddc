/** The terminal tab. A session can be opened only after xterm.js has loaded, so that no keystroke is lost. */
import { useSignal } from "@preact/signals";
import { useLayoutEffect, useRef } from "preact/hooks";
import { inRegion, path, withQuery } from "../../api/client.ts";
import { useModule } from "../../components/lazy.tsx";
import { Empty } from "../../components/states.tsx";
import { session } from "../../session.ts";
import type { AllocationPartProps } from "./props.ts";
import type { openShell } from "./shell.ts";

const SHELLS = ["/bin/sh", "/bin/bash"];
const ALIVE_MS = 10_000;

export function execUrl(id: string, task: string, command: string[], tty: boolean): string {
  const query = { task, command: JSON.stringify(command), tty, ws_handshake: true };
  return location.origin.replace(/^http/, "ws") + inRegion(withQuery(path`/v1/client/allocation/${id}/exec`, query));
}

export function Terminal({ alloc, task }: { alloc: Pick<AllocationPartProps["alloc"], "ID" | "TaskStates">; task: string }) {
  const command = useSignal(SHELLS[0]!);
  const opened = useSignal("");
  const { module, failure } = useModule(() => import("./shell.ts"));
  if (failure) return failure;
  if (alloc.TaskStates?.[task]?.State !== "running") {
    return <Empty certain title={`${task || "This task"} is not running`}>You can open a terminal only in a running task.</Empty>;
  }
  if (opened.value && module) {
    return <Shell open={module.openShell} key={task} id={alloc.ID} task={task} command={opened.value} close={() => (opened.value = "")} />;
  }
  return (
    <form
      class="table-tools"
      onSubmit={(event) => {
        event.preventDefault();
        opened.value = command.value.trim();
      }}
    >
      <input
        list="shells"
        aria-label="Command"
        required
        value={command.value}
        onInput={(event) => (command.value = event.currentTarget.value)}
      />
      <datalist id="shells">
        {SHELLS.map((shell) => (
          <option key={shell} value={shell} />
        ))}
      </datalist>
      <button type="submit" class="primary" disabled={!module}>
        Open in {task}
      </button>
    </form>
  );
}

interface ShellProps {
  open: typeof openShell;
  id: string;
  task: string;
  command: string;
  close: () => void;
}

function Shell({ open, id, task, command, close }: ShellProps) {
  const place = useRef<HTMLDivElement>(null);
  const ended = useSignal("");
  useLayoutEffect(() => {
    return open({
      element: place.current!,
      url: execUrl(id, task, command.split(/\s+/), true),
      token: session.token.value,
      aliveMs: ALIVE_MS,
      ended: (why) => (ended.value = why),
    });
  }, []);
  return (
    <>
      <div ref={place} class="shell" />
      <p class="hint" role="status">
        {ended.value || "The session ends when you leave this page. Press Shift-Tab to move focus out of the terminal."}
      </p>
      <button type="button" onClick={close}>
        {ended.value ? "Reconnect" : "End session"}
      </button>
    </>
  );
}
