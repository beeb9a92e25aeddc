/** The agent's routes that run multistep operations for the UI. nomadpy/ui_worker/operations.py lists them. */
import { path, withQuery } from "./client.ts";

/** Every response includes what the operation printed. */
export interface Printed {
  Diff?: string;
  Output: string;
  Warnings: string;
  /** From a dry run that detaches or deletes data. Send it back to accept that. */
  Consent?: string;
  /** From a deployment's dry run. Send them back to deploy exactly that plan. */
  Seals?: object[];
  /** From a rollback's dry run. Send it back to roll back only from that state. */
  Revision?: string;
}

/** The timeout for an operation, which the agent limits to two minutes. */
export const OPERATION_MS = 150_000;

export const operation = (name: string, subject: string, namespace: string, query: Record<string, number | string | undefined> = {}): string =>
  withQuery(path`/ui/api/${name}/${subject}`, { namespace, ...query });
