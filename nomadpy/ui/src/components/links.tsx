/** Links to nodes, jobs and applications' own URLs. */
import { ExternalLink } from "lucide-preact";
import { useLive } from "../api/live.ts";
import { shortId } from "../format.ts";
import { jobLink, nodeLink } from "../router.ts";
import { isWebAddress } from "../web-address.ts";

/** A node's name. A token that cannot list nodes sees its short ID. */
export function NodeLink({ id }: { id: string }) {
  const name = useLive<{ ID: string; Name: string }[]>("/v1/nodes", []).data?.find((node) => node.ID === id)?.Name;
  return <a href={nodeLink(id)}>{name ?? <code>{shortId(id)}</code>}</a>;
}

export function JobLinks({ jobs, namespace }: { jobs: readonly string[] | null; namespace: string }) {
  if (!jobs?.length) return <span class="quiet">–</span>;
  return (
    <span class="addresses">
      {jobs.map((id) => (
        <a key={id} href={jobLink(id, namespace)}>
          {id}
        </a>
      ))}
    </span>
  );
}

const MAX_URLS = 4;

/** Each URL may be followed by a space and a note. Only those that a browser can open become links. */
export function Urls({ urls }: { urls: readonly string[] }) {
  return (
    <span class="addresses">
      {urls.slice(0, MAX_URLS).map((text) => {
        const [url = "", ...note] = text.split(" ");
        return (
          <span key={text} class="url">
            {isWebAddress(url) && !url.includes("*") ? (
              <a href={url} target="_blank" rel="noopener noreferrer">
                {url}
                <ExternalLink />
              </a>
            ) : (
              <code>{url}</code>
            )}{" "}
            <span class="hint">{note.join(" ")}</span>
          </span>
        );
      })}
      {urls.length > MAX_URLS && <span class="hint">and {urls.length - MAX_URLS} more</span>}
    </span>
  );
}
