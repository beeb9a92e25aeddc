/** A compact grid with one linked marker per allocation. */
import { allocationState } from "../allocation-state.ts";
import type { AllocationStub } from "../api/types.ts";
import { allocationLink } from "../router.ts";
import { Mark } from "./status.tsx";

export function AllocationGrid({ allocs }: { allocs: readonly AllocationStub[] }) {
  return (
    <ul class="grid">
      {allocs.map((alloc) => {
        const state = allocationState(alloc);
        const canary = alloc.DeploymentStatus?.Canary ? ", canary" : "";
        const text = `${alloc.Name}: ${state.word}${canary}, on ${alloc.NodeName || "no node yet"}, version ${alloc.JobVersion}`;
        return (
          <li key={alloc.ID}>
            <a href={allocationLink(alloc.ID)} title={text} aria-label={text} data-canary={canary ? "yes" : undefined}>
              <Mark tone={state.tone} />
            </a>
          </li>
        );
      })}
    </ul>
  );
}
