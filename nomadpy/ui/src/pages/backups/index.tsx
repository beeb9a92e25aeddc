/** Everything that holds data, with its last backup and its last tested restore. */
import { put } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { WithCode } from "../../components/with-code.tsx";
import { Action } from "../../components/dialog.tsx";
import { Time } from "../../components/figures.tsx";
import { Box, Facts, Head } from "../../components/page.tsx";
import { NAMESPACE } from "../../components/resource-list.tsx";
import { Loaded } from "../../components/states.tsx";
import { Mark, Status } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { bytes, duration } from "../../format.ts";
import { databaseLink, volumeLink } from "../../router.ts";
import type { Tone } from "../../status.ts";

interface Item {
  Kind: string;
  Namespace: string;
  ID: string;
  Name: string;
  Coverage: string;
  Status: string;
  Detail: string;
  BackupTime: number;
  BackupPending: boolean;
  Test: { PassedTime: number };
  TestPending: boolean;
}

interface Policy {
  Enabled: boolean;
  URL: string;
  Endpoint: string;
  Schedule: {
    Interval: number;
    Retention: { Hourly: number; Daily: number; Weekly: number };
    TestInterval: number;
    TestDiskBytes: number;
    TestDownloadBytes: number;
    Exclude: string[];
  };
}

/** From the most to the least urgent. */
const TONES: Record<string, Tone> = { failing: "bad", unprotected: "warning", untested: "warning", pending: "progress", ok: "good", excluded: "ended" };
const KINDS: Record<string, string> = {
  state: "Cluster state",
  volume: "Volume",
  database: "Database",
  images: "Pushed images",
  repository: "Volume repository",
  "registry-image": "Registry image",
  "static-volume": "Static volume",
  "csi-volume": "CSI volume",
  "job-data": "Files of the job",
};

export default function Backups() {
  const live = usePolled<{ Paused: boolean; Policy: Policy; Items: Item[]; Warnings: string[] }>("/v1/backup");
  const request = (url: string) => async () => {
    await put(url);
    live.reload();
  };
  const actions = live.data?.Policy.Enabled && !live.data.Paused && (
    <>
      <Action label="Back up now" needs="operator:write" run={request("/v1/backup/run")} />
      <Action label="Test restores" needs="operator:write" run={request("/v1/backup/test")} />
    </>
  );
  return (
    <>
      <Head title="Backups" actions={actions} />
      <Loaded live={live}>
        {({ Policy, Items, Warnings }) => (
          <>
            {[...(Policy.Enabled ? [] : ["Cluster backups are off. To turn them on, run `nomadpy backup enable s3://BUCKET/PREFIX`"]), ...Warnings].map((warning) => (
              <p key={warning} class="notice">
                <Mark tone="warning" />
                <span><WithCode text={warning} /></span>
              </p>
            ))}
            <Table<Item>
              what="item"
              rows={Items}
              rowKey={(item) => `${item.Kind}/${item.Namespace}/${item.ID}`}
              order="Status"
              columns={[
                { title: "Data", cell: (item) => <Name item={item} />, sort: (item) => `${item.Kind} ${item.Name}` },
                NAMESPACE,
                { title: "Status", cell: (item) => <Status status={item.Status} tone={TONES[item.Status]} />, sort: (item) => Object.keys(TONES).indexOf(item.Status) },
                { title: "Schedule", cell: (item) => item.Coverage, minor: true },
                { title: "Last backup", cell: (item) => <Last ns={item.BackupTime} pending={item.BackupPending} />, sort: (item) => item.BackupTime },
                { title: "Tested restore", cell: (item) => <Last ns={item.Test.PassedTime} pending={item.TestPending} />, sort: (item) => item.Test.PassedTime, minor: true },
              ]}
            />
            {Policy.Enabled && <Settings policy={Policy} />}
          </>
        )}
      </Loaded>
    </>
  );
}

function Name({ item }: { item: Item }) {
  const page = { volume: volumeLink(item.ID, item.Namespace), database: databaseLink(item.Name, item.Namespace) }[item.Kind];
  const label = `${KINDS[item.Kind] ?? item.Kind} ${item.Name}`;
  return (
    <>
      <div>{page ? <a href={page}>{label}</a> : label}</div>
      {item.Detail && <div class={item.Status === "failing" ? "bad" : "hint"}><WithCode text={item.Detail} /></div>}
    </>
  );
}

function Last({ ns, pending }: { ns: number; pending: boolean }) {
  return (
    <>
      {ns ? <Time ns={ns} /> : "never"}
      {pending && <div class="hint">In progress</div>}
    </>
  );
}

function Settings({ policy: { URL, Endpoint, Schedule } }: { policy: Policy }) {
  const { Hourly, Daily, Weekly } = Schedule.Retention;
  return (
    <Box title="Policy">
      <Facts
        facts={[
          ["Destination", <code>{URL}</code>],
          ["Endpoint", Endpoint],
          ["Backups", `Every ${duration(Schedule.Interval / 1e9)}`],
          ["Retention", `${Hourly} hourly, ${Daily} daily and ${Weekly} weekly`],
          ["Test restores", `Every ${duration(Schedule.TestInterval / 1e9)}, within ${bytes(Schedule.TestDiskBytes)} of disk and ${bytes(Schedule.TestDownloadBytes)} of downloads`],
          ["Excluded", Schedule.Exclude.join(", ")],
        ]}
      />
    </Box>
  );
}
