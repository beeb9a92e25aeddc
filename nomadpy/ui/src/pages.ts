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
  /** The page that its Help link opens: a path in docs/, optionally with an anchor. */
  help: string;
  load: () => Promise<{ default: ComponentType<PageProps> }>;
}

/** The link to a page, without its optional parameter. */
export const pathOf = (page: Page): string => page.path.replace(/\/:.*/, "");

export const SECTIONS = ["Workloads", "Cluster", "Administration"] as const;
export type Section = (typeof SECTIONS)[number];

export const pages: Page[] = [
  { path: "/", title: "Overview", section: "Workloads", icon: LayoutDashboard, keywords: "home dashboard capacity", help: "how-to/ui.md", load: () => import("./pages/overview/index.tsx") },
  { path: "/applications", title: "Applications", section: "Workloads", icon: Package, tab: "Applications", keywords: "apps stacks compose releases", help: "guide/deploy.md", load: () => import("./pages/applications/index.tsx") },
  { path: "/new-application", title: "New application", parent: "/applications", keywords: "paste compose deploy", help: "guide/update.md", load: () => import("./pages/applications/new.tsx") },
  { path: "/applications/:name/:part?", title: "Application", parent: "/applications", help: "guide/deploy.md", load: () => import("./pages/application/index.tsx") },
  { path: "/databases", title: "Databases", parent: "/applications", tab: "Databases", keywords: "postgresql sql", help: "guide/postgres.md", load: () => import("./pages/databases/index.tsx") },
  { path: "/databases/:name", title: "Database", parent: "/applications", help: "guide/postgres.md", load: () => import("./pages/databases/database.tsx") },
  { path: "/images", title: "Images", parent: "/applications", tab: "Images", keywords: "docker containers registry", help: "how-to/images.md", load: () => import("./pages/images/index.tsx") },
  { path: "/jobs", title: "Jobs", section: "Workloads", icon: Boxes, tab: "Jobs", keywords: "deployments allocations tasks cron", help: "how-to/job-health.md", load: () => import("./pages/jobs/index.tsx") },
  { path: "/jobs/run", title: "New job", parent: "/jobs", help: "how-to/job-files.md", load: () => import("./pages/run-job/index.tsx") },
  { path: "/jobs/:job/:part?", title: "Job", parent: "/jobs", help: "how-to/updates.md", load: () => import("./pages/job/index.tsx") },
  { path: "/runs/:id", title: "Run", parent: "/jobs", help: "guide/runs.md", load: () => import("./pages/run/index.tsx") },
  { path: "/allocations/:id/:part?", title: "Allocation", parent: "/jobs", help: "how-to/troubleshooting.md", load: () => import("./pages/allocation/index.tsx") },
  { path: "/scaling", title: "Scaling policies", parent: "/jobs", tab: "Scaling", keywords: "autoscaling autoscaler policy", help: "how-to/scaling.md", load: () => import("./pages/scaling/index.tsx") },
  { path: "/dependencies", title: "Dependencies", parent: "/jobs", tab: "Dependencies", keywords: "graph", help: "how-to/job-files.md#chain-and-queue-jobs", load: () => import("./pages/dependencies/index.tsx") },
  { path: "/waste", title: "Waste", parent: "/jobs", tab: "Waste", keywords: "costs usage recommendations optimize", help: "how-to/usage.md#find-waste", load: () => import("./pages/waste/index.tsx") },
  { path: "/evaluations", title: "Evaluations", parent: "/jobs", tab: "Evaluations", keywords: "scheduler blocked", help: "how-to/job-files.md#find-out-why-a-job-is-not-placed", load: () => import("./pages/evaluations/index.tsx") },
  { path: "/services", title: "Services", section: "Workloads", icon: Waypoints, keywords: "discovery dns health checks", help: "how-to/services.md", load: () => import("./pages/services/index.tsx") },
  { path: "/services/:name", title: "Service", parent: "/services", help: "how-to/services.md", load: () => import("./pages/service/index.tsx") },
  { path: "/ingress", title: "Ingress", section: "Workloads", icon: Globe, tab: "Routes", keywords: "routes domains urls traffic load balancer", help: "how-to/ingress.md", load: () => import("./pages/ingress/index.tsx") },
  { path: "/ingress/certificates", title: "Certificates", parent: "/ingress", tab: "Certificates", keywords: "tls ssl https acme", help: "how-to/ingress.md#certificates", load: () => import("./pages/ingress/certificates.tsx") },
  { path: "/clients", title: "Nodes", section: "Cluster", icon: Cpu, tab: "Nodes", keywords: "clients hosts machines", help: "guide/hosts.md", load: () => import("./pages/nodes/index.tsx") },
  { path: "/clients/:id/:part?", title: "Node", parent: "/clients", help: "how-to/operations.md", load: () => import("./pages/node/index.tsx") },
  { path: "/topology", title: "Topology", parent: "/clients", tab: "Topology", help: "how-to/scheduler.md", load: () => import("./pages/topology/index.tsx") },
  { path: "/node-pools", title: "Node pools", parent: "/clients", tab: "Node pools", help: "how-to/namespaces.md#node-pools", load: () => import("./pages/node-pools/index.tsx") },
  { path: "/servers/:part?", title: "Servers", section: "Cluster", icon: Server, keywords: "raft leader upgrade doctor metrics", help: "how-to/operations.md", load: () => import("./pages/servers/index.tsx") },
  { path: "/storage/volumes", title: "Storage", section: "Cluster", icon: HardDrive, tab: "Host volumes", keywords: "volumes disks", help: "how-to/volumes.md", load: () => import("./pages/volumes/index.tsx") },
  { path: "/storage/volumes/:id", title: "Volume", parent: "/storage/volumes", help: "how-to/volume-replicas.md", load: () => import("./pages/volume/index.tsx") },
  { path: "/storage/csi", title: "CSI volumes", parent: "/storage/volumes", tab: "CSI volumes", keywords: "storage disks plugins", help: "how-to/csi-volumes.md", load: () => import("./pages/csi/index.tsx") },
  { path: "/storage/backups", title: "Backups", parent: "/storage/volumes", tab: "Backups", keywords: "restore snapshots recovery s3", help: "guide/backups.md", load: () => import("./pages/backups/index.tsx") },
  { path: "/storage/volumes/csi/:id", title: "CSI volume", parent: "/storage/volumes", help: "how-to/csi-volumes.md", load: () => import("./pages/csi/volume.tsx") },
  { path: "/network", title: "Network", section: "Cluster", icon: Network, tab: "Connectivity", keywords: "firewall policy policies subnets wireguard", help: "how-to/network-policy.md", load: () => import("./pages/network/index.tsx") },
  { path: "/network/exposure", title: "Open ports", parent: "/network", tab: "Open ports", keywords: "exposure exposed public listening", help: "how-to/firewall.md#list-open-ports", load: () => import("./pages/exposure/index.tsx") },
  { path: "/alerts", title: "Alerts", section: "Cluster", icon: Bell, keywords: "notifications channels silences", help: "guide/alerts.md", load: () => import("./pages/alerts/index.tsx") },
  { path: "/events", title: "Events", section: "Cluster", icon: Activity, tab: "Events", keywords: "activity", help: "how-to/monitoring.md#follow-cluster-events", load: () => import("./pages/events/index.tsx") },
  { path: "/faults", title: "Faults", parent: "/events", tab: "Faults", keywords: "chaos", help: "how-to/resilience.md", load: () => import("./pages/faults/index.tsx") },
  { path: "/variables", title: "Variables", section: "Administration", icon: KeyRound, tab: "Variables", keywords: "secrets passwords vault environment", help: "how-to/variables.md", load: () => import("./pages/variables/index.tsx") },
  { path: "/variables/new", title: "New variable", parent: "/variables", help: "how-to/variables.md", load: () => import("./pages/variable/new.tsx") },
  { path: "/variables/var/:path", title: "Variable", parent: "/variables", help: "how-to/variables.md", load: () => import("./pages/variable/index.tsx") },
  { path: "/kv", title: "KV store", parent: "/variables", tab: "KV store", keywords: "consul keys", help: "how-to/kv.md", load: () => import("./pages/kv/index.tsx") },
  { path: "/kv/new", title: "New key", parent: "/variables", help: "how-to/kv.md", load: () => import("./pages/kv-key/new.tsx") },
  { path: "/kv/key", title: "Key", parent: "/variables", help: "how-to/kv.md", load: () => import("./pages/kv-key/index.tsx") },
  { path: "/namespaces", title: "Namespaces", section: "Administration", icon: FolderTree, tab: "Namespaces", keywords: "teams", help: "how-to/namespaces.md", load: () => import("./pages/namespaces/index.tsx") },
  { path: "/quotas", title: "Quotas", parent: "/namespaces", tab: "Quotas", keywords: "limits", help: "how-to/namespaces.md#quotas", load: () => import("./pages/quotas/index.tsx") },
  { path: "/admission", title: "Admission policies", parent: "/namespaces", tab: "Admission policies", keywords: "sentinel cel policy", help: "how-to/namespaces.md#admission-policies", load: () => import("./pages/admission/index.tsx") },
  { path: "/administration/:part?", title: "Access", section: "Administration", icon: ShieldCheck, keywords: "acls tokens users roles permissions policy policies sso", help: "how-to/access-control.md", load: () => import("./pages/access/index.tsx") },
  { path: "/settings/tokens", title: "Sign in", help: "how-to/ui.md#sign-in", load: () => import("./pages/sign-in/index.tsx") },
];
