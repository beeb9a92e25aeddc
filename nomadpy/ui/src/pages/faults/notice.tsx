/** A banner that warns anyone who is troubleshooting that faults are being injected. */
import { Mark } from "../../components/status.tsx";
import { plural } from "../../format.ts";
import { BASE } from "../../router.ts";
import { useFaults } from "./running.ts";

export function FaultNotice() {
  const count = useFaults(5000).data?.length;
  if (!count) return null;
  return (
    <p class="notice">
      <Mark tone="warning" />
      <span>
        Fault injection is in progress: <a href={`${BASE}/faults`}>{plural(count, "active fault")}</a>.
      </span>
    </p>
  );
}
