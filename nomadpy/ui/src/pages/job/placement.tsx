/** Explain where a job's allocations were placed, or why they were not. */
import { path, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import type { Explanation } from "../../api/types.ts";
import { Explained } from "../../components/explained.tsx";
import { Loaded } from "../../components/states.tsx";
import type { JobPartProps } from "./props.ts";

export function Placement({ job }: JobPartProps) {
  const live = useLive<Explanation>(
    withQuery(path`/v1/job/${job.ID}/explain`, { namespace: job.Namespace, nodes: 10 }),
    [topicOf("Job", job.ID), topicOf("Evaluation", job.ID)],
  );
  return <Loaded live={live}>{(found) => <Explained explanation={found} />}</Loaded>;
}
