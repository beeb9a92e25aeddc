/** The safeguards of an application's data. Pure. */
import type { JobStub } from "../../api/types.ts";
import { plural, sentence } from "../../format.ts";
import { type Tone, toneOf } from "../../status.ts";

export interface Check {
  Tone: Tone;
  Text: string;
  /** Unix nanoseconds, or 0. */
  Time: number;
  Detail: string;
}

/** A replica's status lags behind the loss of its node or the volume's. lostNodes: the names of those that are lost. */
export function withLostNodes(replica: Check, lostNodes: readonly string[]): Check {
  if (replica.Tone !== "good" || !lostNodes.length) return replica;
  return { ...replica, Tone: "warning", Detail: `Cannot reach ${lostNodes.join(" and ")}` };
}

/** A database's replication. Its job is healthy only while it has a primary and every replica streams. */
export function membersCheck(database: JobStub | undefined): Check {
  const health = database?.Health;
  if (!health) return { Tone: "unknown", Text: "unknown", Time: 0, Detail: "" };
  const check = { Time: 0, Detail: sentence(health.Reason) };
  if (health.State === "stopped") return { ...check, Tone: "warning", Text: "stopped" };
  if (health.State === "healthy" && health.Desired < 2) return { ...check, Tone: "warning", Text: "one host only" };
  return { ...check, Tone: toneOf(health.State), Text: `${health.Running} of ${plural(health.Desired, "member")} running` };
}

/** False if the data is known to have no backup. */
export const mayHaveBackup = ({ Time, Tone }: Check): boolean => Time > 0 || Tone === "unknown";
