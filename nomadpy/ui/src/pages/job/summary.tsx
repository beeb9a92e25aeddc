/** What people look for first: a job's URLs, its images and its application. */
import { useLive } from "../../api/live.ts";
import { operation } from "../../api/operations.ts";
import { topicOf } from "../../api/topics.ts";
import type { Job } from "../../api/types.ts";
import { Urls } from "../../components/links.tsx";
import { Facts } from "../../components/page.tsx";
import { STACK_KEY } from "../../filter.ts";
import { applicationLink } from "../../router.ts";

export function Summary({ job }: { job: Job }) {
  const groups = job.TaskGroups ?? [];
  const tasks = groups.flatMap((group) => group.Tasks ?? []);
  const listens = !job.Stop && (groups.some((group) => group.Networks?.length) || [...groups, ...tasks].some((holder) => holder.Services?.length));
  const live = useLive<{ URLs: string[] }>(listens ? operation("job-urls", job.ID, job.Namespace) : null, [topicOf("Job", job.ID), topicOf("Allocation", job.ID)]);
  const urls = live.data?.URLs;
  const images = [...new Set(tasks.map((task) => task.Config?.["image"]).filter((image) => typeof image === "string"))];
  const stack = job.Meta?.[STACK_KEY];
  if (!listens && !images.length && !stack) return null;
  return (
    <section class="box job-summary" aria-label="Summary">
      <Facts
        facts={[
          ["URL", !listens ? "" : urls?.length ? <Urls urls={urls} /> : <span class="quiet">{live.error?.message ?? (urls ? "none" : "Loading…")}</span>],
          ["Image", images.length ? images.map((image) => <div key={image} title={image}>{image.replace(/(@sha256:\w{12})\w+/, "$1…")}</div>) : ""],
          ["Application", stack && <a href={applicationLink(stack, job.Namespace)}>{stack}</a>],
        ]}
      />
    </section>
  );
}
