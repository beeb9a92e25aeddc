/** The servers page: health, leader loops, metrics, snapshots and logs. */
import type { ComponentType } from "preact";
import { Head, Tabs } from "../../components/page.tsx";
import { BASE, type PageProps } from "../../router.ts";
import { ServerDoctor } from "./doctor.tsx";
import { Duties } from "./duties.tsx";
import { Health } from "./health.tsx";
import { Metrics } from "./metrics.tsx";
import { Monitor } from "./monitor.tsx";
import { Snapshots } from "./snapshots.tsx";

const PARTS: [string, string, ComponentType][] = [
  ["", "Servers", Health],
  ["doctor", "Doctor", ServerDoctor],
  ["duties", "Leader loops", Duties],
  ["metrics", "Metrics", Metrics],
  ["snapshots", "Snapshots", Snapshots],
  ["monitor", "Log", Monitor],
];

export default function Servers({ params }: PageProps) {
  const [part, , Part] = PARTS.find(([name]) => name === (params["part"] ?? "")) ?? PARTS[0]!;
  const address = (name: string) => `${BASE}/servers${name && `/${name}`}`;
  return (
    <>
      <Head title="Servers" />
      <Tabs tabs={PARTS.map(([name, label]) => [address(name), label])} current={address(part)} />
      <Part />
    </>
  );
}
