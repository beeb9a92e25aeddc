/** The leader's background loops and their health. */
import { useLive } from "../../api/live.ts";
import { Time } from "../../components/figures.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import type { Tone } from "../../status.ts";
import { useEvery } from "../../api/every.ts";

interface Loop {
  Name: string;
  Running: boolean;
  Working: boolean;
  Rounds: number;
  Failures: number;
  LastStart: string;
  /** Nanoseconds. */
  LastDuration: number;
  LastError: string;
  LastErrorTime: string;
}

const ns = (time: string): number => Math.max(0, Date.parse(time) * 1e6);

function stateOf(loop: Loop): [string, Tone] {
  if (!loop.Running) return ["stopped", "bad"];
  if (loop.LastError && ns(loop.LastErrorTime) >= ns(loop.LastStart)) return ["last run failed", "bad"];
  return loop.Working ? ["running", "progress"] : ["idle", "good"];
}

export function Duties() {
  const live = useLive<Loop[]>("/v1/operator/loops", []);
  useEvery(live, 5000);
  return (
    <Loaded live={live}>
      {(loops) => (
        <Table
          what="duty"
          rows={loops}
          rowKey={(loop) => loop.Name}
          order="Name"
          columns={[
            { title: "Name", cell: (loop) => <b>{loop.Name}</b>, sort: (loop) => loop.Name },
            { title: "Status", cell: (loop) => <Status status={stateOf(loop)[0]} tone={stateOf(loop)[1]} />, sort: (loop) => stateOf(loop)[0] },
            { title: "Runs", cell: (loop) => loop.Rounds.toLocaleString("en"), sort: (loop) => loop.Rounds, right: true, minor: true },
            { title: "Failures", cell: (loop) => loop.Failures.toLocaleString("en"), sort: (loop) => loop.Failures, right: true },
            { title: "Last run", cell: (loop) => <Time ns={ns(loop.LastStart)} />, sort: (loop) => ns(loop.LastStart), minor: true },
            { title: "Duration", cell: (loop) => `${(loop.LastDuration / 1e6).toFixed(1)} ms`, sort: (loop) => loop.LastDuration, right: true, minor: true },
            { title: "Last error", cell: (loop) => <span class="wrap">{loop.LastError}</span>, minor: true },
          ]}
        />
      )}
    </Loaded>
  );
}
