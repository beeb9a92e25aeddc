/** The page registry. Each page has a directory in pages/ and an entry here; see README.md. */
import {
  Activity,
  Bell,
  Boxes,
  Cpu,
  Database,
  FolderTree,
  Gauge,
  HardDrive,
  KeyRound,
  Layers,
  LayoutDashboard,
  LayoutGrid,
  PiggyBank,
  Server,
  ShieldCheck,
  Waypoints,
  Workflow,
  Zap,
  type LucideIcon,
} from "lucide-preact";
import type { ComponentType } from "preact";
import type { PageProps } from "./router.ts";

export interface Page {
  /** The path under /ui. `:name` matches one segment, and a final `:name?` is optional. The first matching entry wins. */
  path: string;
  title: string;
  /** The navigation section. Pages without one are linked from other pages. */
  section?: Section;
  icon?: LucideIcon;
  /** For a detail page, the path of the navigation entry to highlight. */
  parent?: string;
  load: () => Promise<{ default: ComponentType<PageProps> }>;
}

/** The link to a page, without its optional parameter. */
export const pathOf = (page: Page): string => page.path.replace(/\/:.*/, "");

export const SECTIONS = ["Workloads", "Cluster", "Administration"] as const;
export type Section = (typeof SECTIONS)[number];

export const pages: Page[] = [
  { path: "/", title: "Overview", section: "Workloads", icon: LayoutDashboard, load: () => import("./pages/overview/index.tsx") },
  { path: "/jobs", title: "Jobs", section: "Workloads", icon: Boxes, load: () => import("./pages/jobs/index.tsx") },
  { path: "/jobs/run", title: "New job", parent: "/jobs", load: () => import("./pages/run-job/index.tsx") },
  { path: "/jobs/:job/:part?", title: "Job", parent: "/jobs", load: () => import("./pages/job/index.tsx") },
  { path: "/allocations/:id/:part?", title: "Allocation", parent: "/jobs", load: () => import("./pages/allocation/index.tsx") },
  { path: "/services", title: "Services", section: "Workloads", icon: Waypoints, load: () => import("./pages/services/index.tsx") },
  { path: "/services/:name", title: "Service", parent: "/services", load: () => import("./pages/service/index.tsx") },
  { path: "/waste", title: "Waste", section: "Workloads", icon: PiggyBank, load: () => import("./pages/waste/index.tsx") },
  { path: "/dependencies", title: "Dependencies", section: "Workloads", icon: Workflow, load: () => import("./pages/dependencies/index.tsx") },
  { path: "/clients", title: "Nodes", section: "Cluster", icon: Cpu, load: () => import("./pages/nodes/index.tsx") },
  { path: "/clients/:id/:part?", title: "Node", parent: "/clients", load: () => import("./pages/node/index.tsx") },
  { path: "/topology", title: "Topology", section: "Cluster", icon: LayoutGrid, load: () => import("./pages/topology/index.tsx") },
  { path: "/servers/:part?", title: "Servers", section: "Cluster", icon: Server, load: () => import("./pages/servers/index.tsx") },
  { path: "/alerts", title: "Alerts", section: "Cluster", icon: Bell, load: () => import("./pages/alerts/index.tsx") },
  { path: "/events", title: "Events", section: "Cluster", icon: Activity, load: () => import("./pages/events/index.tsx") },
  { path: "/faults", title: "Faults", section: "Cluster", icon: Zap, load: () => import("./pages/faults/index.tsx") },
  { path: "/storage/volumes", title: "Volumes", section: "Cluster", icon: HardDrive, load: () => import("./pages/volumes/index.tsx") },
  { path: "/storage/volumes/:id", title: "Volume", parent: "/storage/volumes", load: () => import("./pages/volume/index.tsx") },
  { path: "/variables", title: "Variables", section: "Administration", icon: KeyRound, load: () => import("./pages/variables/index.tsx") },
  { path: "/variables/new", title: "New variable", parent: "/variables", load: () => import("./pages/variable/new.tsx") },
  { path: "/variables/var/:path", title: "Variable", parent: "/variables", load: () => import("./pages/variable/index.tsx") },
  { path: "/kv", title: "KV store", section: "Administration", icon: Database, load: () => import("./pages/kv/index.tsx") },
  { path: "/kv/new", title: "New key", parent: "/kv", load: () => import("./pages/kv-key/new.tsx") },
  { path: "/kv/key", title: "Key", parent: "/kv", load: () => import("./pages/kv-key/index.tsx") },
  { path: "/namespaces", title: "Namespaces", section: "Administration", icon: FolderTree, load: () => import("./pages/namespaces/index.tsx") },
  { path: "/quotas", title: "Quotas", section: "Administration", icon: Gauge, load: () => import("./pages/quotas/index.tsx") },
  { path: "/node-pools", title: "Node pools", section: "Administration", icon: Layers, load: () => import("./pages/node-pools/index.tsx") },
  { path: "/administration/:part?", title: "Access", section: "Administration", icon: ShieldCheck, load: () => import("./pages/access/index.tsx") },
  { path: "/settings/tokens", title: "Sign in", load: () => import("./pages/sign-in/index.tsx") },
];
