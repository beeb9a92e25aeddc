/** The API response fields that the node and server pages use. */
import type { AllocationStub } from "./types.ts";

export interface DriverInfo {
  Attributes: Record<string, string> | null;
  Detected: boolean;
  Healthy: boolean;
  HealthDescription: string;
}

export interface NodeResources {
  Cpu: { CpuShares: number; TotalCpuCores: number; ReservableCpuCores: number[] | null };
  Memory: { MemoryMB: number };
  Disk: { DiskMB: number };
  Devices: DeviceGroup[] | null;
}

export interface ReservedResources {
  Cpu: { CpuShares: number };
  Memory: { MemoryMB: number };
  Disk: { DiskMB: number };
}

export interface DeviceGroup {
  Vendor: string;
  Type: string;
  Name: string;
  Instances: { ID: string; Healthy: boolean; HealthDescription: string }[] | null;
  Attributes: Record<string, unknown> | null;
}

/** A row of /v1/nodes; with `resources=true` it has the resources. */
export interface NodeRow {
  ID: string;
  Name: string;
  Address: string;
  Datacenter: string;
  NodePool: string;
  NodeClass: string;
  Status: string;
  StatusDescription: string;
  Drain: boolean;
  SchedulingEligibility: string;
  Drivers: Record<string, DriverInfo> | null;
  NodeResources?: NodeResources;
  ReservedResources?: ReservedResources;
  /** Why the node is under pressure. Only the list has it. */
  Pressure?: string;
}

export interface Node extends Omit<NodeRow, "Address"> {
  HTTPAddr: string;
  DrainStrategy: { StartedAt: string } | null;
  Attributes: Record<string, string> | null;
  Meta: Record<string, string> | null;
  NodeResources: NodeResources;
  ReservedResources: ReservedResources;
  Events: { Message: string; Subsystem: string; Details: Record<string, string> | null; Timestamp: string }[] | null;
  HostVolumes: Record<string, { Path: string; ReadOnly: boolean; ID: string }> | null;
}

export interface TaskAmounts {
  Cpu: { CpuShares: number };
  Memory: { MemoryMB: number };
}

/** The resources that an allocation reserves. Included with `resources=true`. */
export interface HeldResources {
  Tasks: Record<string, TaskAmounts> | null;
  TaskLifecycles: Record<string, { Hook: string; Sidecar: boolean } | null> | null;
  Shared: { DiskMB: number };
}

export interface PlacedAllocation extends AllocationStub {
  AllocatedResources: HeldResources | null;
}

export interface AgentStatus {
  ID: string;
  Name: string;
  Version: string;
  Expiry: { Certificate: string; CA: string } | null;
}

export interface ClusterStatus {
  Upgrade: { State: string; WaitingFor: string[] };
  Servers: AgentStatus[];
  Clients: AgentStatus[] | null;
  Backups: { Destination: string; Failing: boolean; LastSuccess: string; LastError: string; MissingOn: string[] }[];
}

export interface DrainProgress {
  Draining: boolean;
  Deadline: string;
  Hidden: number;
  Allocations:
    | {
        ID: string;
        Name: string;
        JobID: string;
        Namespace: string;
        ClientStatus: string;
        Description: string;
        /** Nanoseconds. */
        StopsWithin: number;
        ToldBy: string;
      }[]
    | null;
}
