/** Tell whoever looks for the cause of trouble that some of it is on purpose. */
import { Mark } from "../../components/status.tsx";
import { plural } from "../../format.ts";
import { BASE } from "../../router.ts";
import { useFaults } from "./running.ts";

export function FaultNotice() {
  const count = useFaults(5000).data?.Faults.length;
  if (!count) return null;
  return (
    <p class="notice">
      <Mark tone="warning" />
      <span>
        Nodes are broken on purpose: <a href={`${BASE}/faults`}>{plural(count, "running fault")}</a>.
      </span>
    </p>
  );
}
