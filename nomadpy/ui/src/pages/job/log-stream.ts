/** Read /v1/jobs/logs, keeping only the newest lines. */
import { fetchRaw } from "../../api/client.ts";
import type { Unreachable } from "../../api/usage.ts";

export const MAX_LINES = 2000;

export interface LogLine {
  /** Its position in the stream. */
  number: number;
  Time: string;
  AllocID: string;
  NodeName: string;
  Task: string;
  Stream: string;
  Message: string;
}

export interface LogState {
  lines: LogLine[];
  /** How many lines were received, including those that were dropped. */
  received: number;
  unreachable: Unreachable[];
  warnings: string[];
  /** The tasks that have logs. Undefined until all existing lines have arrived. */
  tasks: string[] | undefined;
}

type Frame = Partial<LogLine> & { Unreachable?: Unreachable; Warning?: string; Error?: string; Summary?: { Tasks: string[] } };

export const emptyLog = (): LogState => ({ lines: [], received: 0, unreachable: [], warnings: [], tasks: undefined });

/** Add to `state` and call `changed` until the stream ends. Throws if it ends early. */
export async function readLogs(url: string, signal: AbortSignal, state: LogState, changed: () => void): Promise<void> {
  const response = await fetchRaw(url, { signal, waitMs: 0 });
  const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let read = await reader.read(); !read.done; read = await reader.read()) {
    const rows = (rest + read.value).split("\n");
    rest = rows.pop() ?? "";
    for (const frame of rows.filter(Boolean).map((row) => JSON.parse(row) as Frame)) {
      if (frame.Error) throw new Error(frame.Error);
      if (frame.Message !== undefined) state.lines.push({ ...(frame as LogLine), number: state.received++ });
      if (frame.Unreachable) state.unreachable = [...state.unreachable.filter((one) => one.NodeID !== frame.Unreachable?.NodeID), frame.Unreachable];
      if (frame.Warning) state.warnings = [...state.warnings.slice(-4), frame.Warning];
      if (frame.Summary) state.tasks = frame.Summary.Tasks;
    }
    state.lines.splice(0, state.lines.length - MAX_LINES);
    changed();
  }
  if (!state.tasks) throw new Error("the connection was lost before all lines arrived");
}
