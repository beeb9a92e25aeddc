/** The page registry. Each page has a directory in pages/ and an entry here; see README.md. */
import { Activity, Bell, Boxes, Cpu, FolderTree, Globe, HardDrive, KeyRound, LayoutDashboard, type LucideIcon, Network, Package, Server, ShieldCheck, Waypoints } from "lucide-preact";
import type { ComponentType } from "preact";
import type { PageProps } from "./router.ts";

export interface Page {
  /** The path under /ui. `:name` matches one segment, and a final `:name?` is optional. The first matching entry wins. */
  path: string;
  title: string;
  /** The navigation section. Pages without one are linked from other pages. */
  section?: Section;
  icon?: LucideIcon;
  /** For a tab or a detail page, the path of the navigation entry to highlight. */
  parent?: string;
  /** Its label among the tabs of its navigation entry. */
  tab?: string;
  /** Other words that find it in the search. */
  keywords?: string;
  load: () => Promise<{ default: ComponentType<PageProps> }>;
}

/** The link to a page, without its optional parameter. */
export const pathOf = (page: Page): string => page.path.replace(/\/:.*/, "");

export const SECTIONS = ["Workloads", "Cluster", "Administration"] as const;
export type Section = (typeof SECTIONS)[number];

export const pages: Page[] = [
  { path: "/", title: "Overview", section: "Workloads", icon: LayoutDashboard, keywords: "home dashboard capacity", load: () => import("./pages/overview/index.tsx") },
  { path: "/applications", title: "Applications", section: "Workloads", icon: Package, tab: "Applications", keywords: "apps stacks compose releases", load: () => import("./pages/applications/index.tsx") },
  { path: "/applications/:name", title: "Application", parent: "/applications", load: () => import("./pages/application/index.tsx") },
  { path: "/databases", title: "Databases", parent: "/applications", tab: "Databases", keywords: "postgresql sql", load: () => import("./pages/databases/index.tsx") },
  { path: "/databases/:name", title: "Database", parent: "/applications", load: () => import("./pages/databases/database.tsx") },
  { path: "/images", title: "Images", parent: "/applications", tab: "Images", keywords: "docker containers registry", load: () => import("./pages/images/index.tsx") },
  { path: "/jobs", title: "Jobs", section: "Workloads", icon: Boxes, tab: "Jobs", keywords: "deployments allocations tasks cron", load: () => import("./pages/jobs/index.tsx") },
  { path: "/jobs/run", title: "New job", parent: "/jobs", load: () => import("./pages/run-job/index.tsx") },
  { path: "/jobs/:job/:part?", title: "Job", parent: "/jobs", load: () => import("./pages/job/index.tsx") },
  { path: "/allocations/:id/:part?", title: "Allocation", parent: "/jobs", load: () => import("./pages/allocation/index.tsx") },
  { path: "/scaling", title: "Scaling policies", parent: "/jobs", tab: "Scaling", keywords: "autoscaling autoscaler policy", load: () => import("./pages/scaling/index.tsx") },
  { path: "/dependencies", title: "Dependencies", parent: "/jobs", tab: "Dependencies", keywords: "graph", load: () => import("./pages/dependencies/index.tsx") },
  { path: "/waste", title: "Waste", parent: "/jobs", tab: "Waste", keywords: "costs usage recommendations optimize", load: () => import("./pages/waste/index.tsx") },
  { path: "/evaluations", title: "Evaluations", parent: "/jobs", tab: "Evaluations", keywords: "scheduler blocked", load: () => import("./pages/evaluations/index.tsx") },
  { path: "/services", title: "Services", section: "Workloads", icon: Waypoints, keywords: "discovery dns health checks", load: () => import("./pages/services/index.tsx") },
  { path: "/services/:name", title: "Service", parent: "/services", load: () => import("./pages/service/index.tsx") },
  { path: "/ingress", title: "Ingress", section: "Workloads", icon: Globe, tab: "Routes", keywords: "routes domains urls traffic load balancer", load: () => import("./pages/ingress/index.tsx") },
  { path: "/ingress/certificates", title: "Certificates", parent: "/ingress", tab: "Certificates", keywords: "tls ssl https acme", load: () => import("./pages/ingress/certificates.tsx") },
  { path: "/clients", title: "Nodes", section: "Cluster", icon: Cpu, tab: "Nodes", keywords: "clients hosts machines", load: () => import("./pages/nodes/index.tsx") },
  { path: "/clients/:id/:part?", title: "Node", parent: "/clients", load: () => import("./pages/node/index.tsx") },
  { path: "/topology", title: "Topology", parent: "/clients", tab: "Topology", load: () => import("./pages/topology/index.tsx") },
  { path: "/node-pools", title: "Node pools", parent: "/clients", tab: "Node pools", load: () => import("./pages/node-pools/index.tsx") },
  { path: "/servers/:part?", title: "Servers", section: "Cluster", icon: Server, keywords: "raft leader upgrade doctor metrics", load: () => import("./pages/servers/index.tsx") },
  { path: "/storage/volumes", title: "Storage", section: "Cluster", icon: HardDrive, tab: "Host volumes", keywords: "volumes disks", load: () => import("./pages/volumes/index.tsx") },
  { path: "/storage/volumes/:id", title: "Volume", parent: "/storage/volumes", load: () => import("./pages/volume/index.tsx") },
  { path: "/storage/csi", title: "CSI volumes", parent: "/storage/volumes", tab: "CSI volumes", keywords: "storage disks plugins", load: () => import("./pages/csi/index.tsx") },
  { path: "/storage/backups", title: "Backups", parent: "/storage/volumes", tab: "Backups", keywords: "restore snapshots recovery s3", load: () => import("./pages/backups/index.tsx") },
  { path: "/storage/volumes/csi/:id", title: "CSI volume", parent: "/storage/volumes", load: () => import("./pages/csi/volume.tsx") },
  { path: "/network", title: "Network", section: "Cluster", icon: Network, tab: "Connectivity", keywords: "firewall policy policies subnets wireguard", load: () => import("./pages/network/index.tsx") },
  { path: "/network/exposure", title: "Open ports", parent: "/network", tab: "Open ports", keywords: "exposure exposed public listening", load: () => import("./pages/exposure/index.tsx") },
  { path: "/alerts", title: "Alerts", section: "Cluster", icon: Bell, keywords: "notifications channels silences", load: () => import("./pages/alerts/index.tsx") },
  { path: "/events", title: "Events", section: "Cluster", icon: Activity, tab: "Events", keywords: "activity", load: () => import("./pages/events/index.tsx") },
  { path: "/faults", title: "Faults", parent: "/events", tab: "Faults", keywords: "chaos", load: () => import("./pages/faults/index.tsx") },
  { path: "/variables", title: "Variables", section: "Administration", icon: KeyRound, tab: "Variables", keywords: "secrets passwords vault environment", load: () => import("./pages/variables/index.tsx") },
  { path: "/variables/new", title: "New variable", parent: "/variables", load: () => import("./pages/variable/new.tsx") },
  { path: "/variables/var/:path", title: "Variable", parent: "/variables", load: () => import("./pages/variable/index.tsx") },
  { path: "/kv", title: "KV store", parent: "/variables", tab: "KV store", keywords: "consul keys", load: () => import("./pages/kv/index.tsx") },
  { path: "/kv/new", title: "New key", parent: "/variables", load: () => import("./pages/kv-key/new.tsx") },
  { path: "/kv/key", title: "Key", parent: "/variables", load: () => import("./pages/kv-key/index.tsx") },
  { path: "/namespaces", title: "Namespaces", section: "Administration", icon: FolderTree, tab: "Namespaces", keywords: "teams", load: () => import("./pages/namespaces/index.tsx") },
  { path: "/quotas", title: "Quotas", parent: "/namespaces", tab: "Quotas", keywords: "limits", load: () => import("./pages/quotas/index.tsx") },
  { path: "/admission", title: "Admission policies", parent: "/namespaces", tab: "Admission policies", keywords: "sentinel cel policy", load: () => import("./pages/admission/index.tsx") },
  { path: "/administration/:part?", title: "Access", section: "Administration", icon: ShieldCheck, keywords: "acls tokens users roles permissions policy policies sso", load: () => import("./pages/access/index.tsx") },
  { path: "/settings/tokens", title: "Sign in", load: () => import("./pages/sign-in/index.tsx") },
];
