/** A job's services, with links to their instances. */
import { ExternalLink } from "lucide-preact";
import { path, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import type { Job } from "../../api/types.ts";
import { Box } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { serviceLink } from "../../router.ts";
import { isWebAddress } from "../../web-address.ts";
import { allState } from "../services/state.ts";
import type { Registration } from "../services/types.ts";

const MAX_ADDRESSES = 6;

export function Services({ job }: { job: Job }) {
  const live = useLive<Registration[] | null>(withQuery(path`/v1/job/${job.ID}/services`, { namespace: job.Namespace }), ["Service"]);
  if (!live.error && !live.data?.length) return null;
  return (
    <Box title="Services">
      <Loaded live={live}>
        {(instances) => (
          <ul class="rows">
            {[...new Set(instances?.map((one) => one.ServiceName))].sort().map((name) => {
              const own = (instances ?? []).filter((one) => one.ServiceName === name);
              const state = allState(own);
              return (
                <li key={name}>
                  <a class="strong grow" href={serviceLink(name, job.Namespace)}>
                    {name}
                  </a>
                  <Status status={state.word} tone={state.tone} />
                  <span class="full addresses">
                    {own.slice(0, MAX_ADDRESSES).map((one) => (
                      <Address key={one.ID} instance={one} />
                    ))}
                    {own.length > MAX_ADDRESSES && <span class="hint">and {own.length - MAX_ADDRESSES} more</span>}
                  </span>
                </li>
              );
            })}
          </ul>
        )}
      </Loaded>
    </Box>
  );
}

function Address({ instance: { Address: host, Port: port, Tags: tags } }: { instance: Registration }) {
  const address = `${host.includes(":") ? `[${host}]` : host}${port ? `:${port}` : ""}`;
  const url = `${port === 443 || tags?.includes("https") ? "https" : "http"}://${address}/`;
  if (!port || !isWebAddress(url)) return <code>{address}</code>;
  return (
    <a href={url} target="_blank" rel="noopener noreferrer">
      <code>{address}</code>
      <ExternalLink />
    </a>
  );
}
