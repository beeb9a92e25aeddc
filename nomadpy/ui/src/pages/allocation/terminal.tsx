/** The terminal tab. A session can be opened only after xterm.js has loaded, so that no keystroke is lost. */
import { useSignal } from "@preact/signals";
import { useLayoutEffect, useRef } from "preact/hooks";
import { inRegion, path, withQuery } from "../../api/client.ts";
import { useModule } from "../../components/lazy.tsx";
import { Empty } from "../../components/states.tsx";
import { explain } from "../../errors.ts";
import { session } from "../../session.ts";
import { shellWords } from "../../shell-words.ts";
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
  const opened = useSignal<string[] | undefined>(undefined);
  const attempt = useSignal(0);
  const problem = useSignal("");
  const { module, failure } = useModule(() => import("./shell.ts"));
  if (failure) return failure;
  if (alloc.TaskStates?.[task]?.State !== "running") {
    return <Empty certain title={`${task || "This task"} is not running`}>You can open a terminal only in a running task.</Empty>;
  }
  if (opened.value && module) {
    return <Shell open={module.openShell} key={`${task} ${attempt.value}`} id={alloc.ID} task={task} command={opened.value} reconnect={() => attempt.value++} close={() => (opened.value = undefined)} />;
  }
  return (
    <form
      class="table-tools"
      onSubmit={(event) => {
        event.preventDefault();
        try {
          opened.value = shellWords(command.value);
          problem.value = "";
        } catch (cause) {
          problem.value = explain(cause);
        }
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
      {problem.value && <span class="bad" role="alert">{problem.value}</span>}
    </form>
  );
}

interface ShellProps {
  open: typeof openShell;
  id: string;
  task: string;
  command: string[];
  reconnect: () => void;
  close: () => void;
}

function Shell({ open, id, task, command, reconnect, close }: ShellProps) {
  const place = useRef<HTMLDivElement>(null);
  const ended = useSignal("");
  useLayoutEffect(() => {
    return open({
      element: place.current!,
      url: execUrl(id, task, command, true),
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
      <div class="buttons">
        {ended.value && (
          <button type="button" onClick={reconnect}>
            Reconnect
          </button>
        )}
        <button type="button" onClick={close}>
          {ended.value ? "Change the command" : "End session"}
        </button>
      </div>
    </>
  );
}
