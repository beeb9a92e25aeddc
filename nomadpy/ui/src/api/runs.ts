/** The runs of batch jobs. Times are Unix nanoseconds, or 0. */
import { duration } from "../format.ts";
import { session } from "../session.ts";
import { ApiError, inRegion } from "./client.ts";

export const STATES = ["queued", "running", "succeeded", "failed", "timed_out", "canceled", "skipped"];

export interface RunFile {
  Name: string;
  Size: number;
}

export interface RunTask {
  Task: string;
  Stdout: string;
  StdoutFile: RunFile | null;
  StdoutProblem: string;
  StderrTail: string;
  /** A server before version 0.5.0 omits this, and OutputProblems. */
  MemoryProblem?: string;
}

export interface RunInstance {
  Group: string;
  Index: number;
  State: string;
  Reason: string;
  AllocID: string;
  NodeName: string;
  Outputs: RunFile[];
  Tasks: RunTask[];
  OutputProblems?: string[];
}

export interface Run {
  ID: string;
  Namespace: string;
  JobID: string;
  RunJobID: string;
  State: string;
  Finished: boolean;
  Reason: string;
  ExitCode: number | null;
  AllocID: string;
  RetryOf: string;
  QueuePosition: number;
  Meta: Record<string, string>;
  Inputs: RunFile[];
  SubmitTime: number;
  StartTime: number;
  FinishTime: number;
  Instances: RunInstance[];
  InstancesOmitted: number;
  Withheld: string[];
}

export const stateLabel = (state: string): string => state.replace("_", " ");

export const elapsed = (run: Run): string => (run.Finished && run.StartTime ? duration((run.FinishTime - run.StartTime) / 1e9) : "");

/** Whether the cluster records no runs, because its upgrade is not finalized. */
export const lacksRuns = (error: unknown): boolean => error instanceof ApiError && (error.status === 501 || error.message.includes("requires log format"));

/** Submit a form. This uses XMLHttpRequest, because fetch does not report an upload's progress. Throws ApiError. */
export function startRun(url: string, form: FormData, key: string, signal: AbortSignal, onProgress: (fraction: number) => void): Promise<Run> {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    request.open("POST", inRegion(url));
    request.setRequestHeader("Idempotency-Key", key);
    if (session.token.value) request.setRequestHeader("X-Nomad-Token", session.token.value);
    request.upload.onprogress = (event) => onProgress(event.loaded / event.total);
    // Once the servers have the whole request, aborting would only hide the run that it starts.
    request.upload.onload = () => (signal.onabort = null);
    request.onload = () => (request.status === 200 ? resolve(JSON.parse(request.responseText)) : reject(new ApiError(request.status, request.responseText)));
    request.onerror = () => reject(new ApiError(0, "The connection was lost. Trying again will not start a second run."));
    request.onabort = () => reject(signal.reason);
    signal.onabort = () => request.abort();
    request.send(form);
  });
}
