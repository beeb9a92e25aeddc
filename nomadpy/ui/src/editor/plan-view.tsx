/** What a planned job would change. */
import { Explained } from "../components/explained.tsx";
import { DiffLines } from "../components/diff-lines.tsx";
import { Warning } from "../components/form.tsx";
import { Box } from "../components/page.tsx";
import { Mark } from "../components/status.tsx";
import { diffLines, textDiff } from "../job-diff.ts";
import { effects } from "../job-plan.ts";
import type { Planned } from "./plan.ts";

export function PlanView({ planned }: { planned: Planned }) {
  const { plan, explanation, source, previous } = planned;
  const unplaced = Object.keys(plan.FailedTGAllocs ?? {});
  return (
    <div class="plan" role="region" aria-label="Plan">
      <Box title={`Planned changes in namespace ${planned.namespace}`}>
        <dl class="effects">
          {effects(plan).map(([group, text]) => (
            <div key={group}>
              <dt>{group}</dt>
              <dd>{text}</dd>
            </div>
          ))}
        </dl>
        {plan.NextPeriodicLaunch && <p>The next launch would be at {new Date(plan.NextPeriodicLaunch).toLocaleString()}.</p>}
        {[plan.WillFail, plan.Warnings].filter(Boolean).map((text) => <Warning key={text} text={text!} />)}
        {unplaced.length > 0 && (
          <p class="notice">
            <Mark tone="warning" />
            <span>Some allocations in {unplaced.join(", ")} cannot be placed now, and would wait for capacity.</span>
          </p>
        )}
      </Box>
      {explanation && <Explained explanation={explanation} />}
      {previous !== undefined && (
        <Box title="File diff">
          <DiffLines lines={textDiff(previous, source)} same="The file is unchanged" />
        </Box>
      )}
      {plan.Diff && (
        <Box title="Job diff">
          {plan.Diff.Type === "Added" ? (
            <p>This is a new job.</p>
          ) : (
            <DiffLines lines={diffLines(plan.Diff)} same="No changes" />
          )}
        </Box>
      )}
    </div>
  );
}
