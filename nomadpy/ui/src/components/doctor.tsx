/** The findings of `nomadpy doctor` for one agent and its host, problems first. */
import { RefreshCw } from "lucide-preact";
import { withQuery } from "../api/client.ts";
import { useLive } from "../api/live.ts";
import type { Tone } from "../status.ts";
import { Box } from "./page.tsx";
import { Loaded } from "./states.tsx";
import { Status } from "./status.tsx";

interface Finding {
  Check: string;
  Status: keyof typeof RESULTS;
  Message: string;
  Fix: string;
}

const RESULTS = {
  fail: ["failed", "bad"],
  warn: ["warning", "warning"],
  skip: ["skipped", "unknown"],
  ok: ["passed", "good"],
} as const satisfies Record<string, [string, Tone]>;

const rank = (finding: Finding): number => Object.keys(RESULTS).indexOf(finding.Status);

/** `query` names the agent, with node_id or server_id. */
export function Doctor({ query }: { query: Record<string, string> }) {
  const live = useLive<Finding[]>(withQuery("/v1/agent/doctor", query), []);
  const again = (
    <button type="button" onClick={live.reload}>
      <RefreshCw />
      Check again
    </button>
  );
  return (
    <Box title="Doctor" tools={again}>
      <Loaded live={live}>
        {(findings) => (
          <ul class="rows">
            {[...findings]
              .sort((a, b) => rank(a) - rank(b))
              .map((finding) => (
                <li key={finding.Check + finding.Message}>
                  <Status status={RESULTS[finding.Status][0]} tone={RESULTS[finding.Status][1]} />
                  <span class="strong">{finding.Check}</span>
                  <span class="grow">{finding.Message}</span>
                  {finding.Fix && <span class="full hint">{finding.Fix}</span>}
                </li>
              ))}
          </ul>
        )}
      </Loaded>
    </Box>
  );
}
