/** A host volume's replica: its age, its settings and its generations. */
import { useEffect } from "preact/hooks";
import { get, put } from "../../api/client.ts";
import { useEvery } from "../../api/every.ts";
import { useLive } from "../../api/live.ts";
import { Action } from "../../components/dialog.tsx";
import { Time } from "../../components/figures.tsx";
import { Warning } from "../../components/form.tsx";
import { NodeLink } from "../../components/links.tsx";
import { Box, Facts } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Mark } from "../../components/status.tsx";
import { WithCode } from "../../components/with-code.tsx";
import { bytes, duration, sentence, shortId } from "../../format.ts";
import { type BackedUpVolume, destructive, type RecoveryPlan, urlOf } from "./backups.tsx";

interface Generation {
  ID: string;
  Time: number;
}

interface Replication {
  State: "off" | "no-node" | "pending" | "current" | "behind";
  NodeID: string;
  Time: number;
  SizeBytes: number;
  Interval: number;
  Problem: string;
  Remedy: string;
  IsStalled: boolean;
  FailoverMaxAge: number;
  FailoverBlocker: string;
  VolumeNames: string[];
  Generations: Generation[];
}

export function Replica({ volume }: { volume: BackedUpVolume }) {
  const url = urlOf(volume, "replication");
  const live = useLive<Replication>(url, []);
  useEvery(live, 5000);
  const set = (Enabled: boolean) => async () => {
    await put(url, { Enabled });
    live.reload();
  };
  const tools =
    live.data?.State === "off" ? (
      <Action {...destructive(volume)} label="Replicate" run={set(true)} />
    ) : (
      <Action {...destructive(volume)} label="Stop replicating" danger disabled={!live.data} ask={`Delete the replica of ${volume.Name}?`} run={set(false)}>
        <p>All of its generations will be deleted.</p>
      </Action>
    );
  return (
    <Box title="Replica" tools={tools}>
      <Loaded live={live}>{(status) => <Details volume={volume} status={status} />}</Loaded>
    </Box>
  );
}

function Details({ volume, status }: { volume: BackedUpVolume; status: Replication }) {
  const isPending = status.State === "pending" && !status.IsStalled;
  const failover = `To a replica up to ${duration(status.FailoverMaxAge / 1e9)} old${status.FailoverBlocker && `, but not possible now: ${status.FailoverBlocker}`}`;
  return (
    <>
      <p class="notice">
        <Mark tone={isPending ? "progress" : status.State === "current" && !status.Problem ? "good" : "warning"} />
        <span>
          {status.Time ? <>Copied to <NodeLink id={status.NodeID} /> <Time ns={status.Time} />.</> : isPending ? "The first copy is pending." : "No other node has a copy."}
          {status.Problem && <WithCode text={` ${status.Problem}. ${status.Remedy}`} />}
        </span>
      </p>
      {status.State !== "off" && (
        <Facts
          facts={[
            ["Interval", duration(status.Interval / 1e9)],
            ["Size", status.Time ? bytes(status.SizeBytes) : ""],
            ["Along with", status.VolumeNames.slice(1).join(", ")],
            ["Failover", status.FailoverMaxAge ? failover : "Off"],
            ["Generations", status.Time && volume.State === "ready" ? <Generations volume={volume} newest={status.Time} /> : ""],
          ]}
        />
      )}
    </>
  );
}

function Generations({ volume, newest }: { volume: BackedUpVolume; newest: number }) {
  const live = useLive<Replication>(urlOf(volume, "replication", { generations: true }), []);
  useEffect(live.reload, [newest]);
  if (live.error) return <span class="bad">{sentence(live.error.message)}</span>;
  return <>{live.data?.Generations.map((generation) => <GoBack key={generation.ID} volume={volume} generation={generation} />)}</>;
}

function GoBack({ volume, generation }: { volume: BackedUpVolume; generation: Generation }) {
  const url = urlOf(volume, "restore", { replica: generation.ID });
  const load = (signal: AbortSignal) => get<RecoveryPlan>(url, { signal });
  return (
    <div>
      <Time ns={generation.Time} />{" "}
      <Action {...destructive(volume)} label="Go back" name={`Go back to generation ${shortId(generation.ID)}`} danger ask={`Restore ${volume.Name}?`} confirm="Restore" load={load} run={async () => void (await put(url))}>
        {(_fields, plan) => (
          <>
            <p>
              The jobs that use {plan.VolumeNames.join(", ")} restart on {plan.NodeName}. <b>{plan.Loss}</b> The current files are set aside.
            </p>
            {plan.Warnings?.map((warning) => <Warning key={warning} text={sentence(warning)} />)}
          </>
        )}
      </Action>
    </div>
  );
}
