/** The API response fields that the pages use. docs/openapi.json has the full schemas. */

export interface GroupSummary {
  Queued: number;
  Complete: number;
  Failed: number;
  Running: number;
  Starting: number;
  Lost: number;
  Unknown: number;
}

export interface JobStub {
  ID: string;
  ParentID: string;
  Name: string;
  Namespace: string;
  Type: string;
  Priority: number;
  NodePool: string;
  Periodic: boolean;
  ParameterizedJob: boolean;
  Stop: boolean;
  Status: string;
  StatusDescription: string;
  SubmitTime: number;
  JobSummary: JobSummary | null;
  Meta?: Record<string, string> | null;
  /** Absent if the servers run an older version. */
  Health?: JobHealth | null;
}

/** Totals of the top-level jobs. Both lists have a limited length. */
export interface JobsOverview {
  JobCount: number;
  UnhealthyCount: number;
  Running: number;
  Desired: number;
  Unhealthy: JobStub[];
  Recent: JobStub[];
}

export interface JobHealth {
  State: string;
  Running: number;
  Desired: number;
  Reason: string;
  ReasonCode?: string;
  Since: number;
  AllocID: string;
  Task: string;
  LastRun: { JobID: string; State: string; Reason: string; StartTime: number; FinishTime: number } | null;
}

export interface JobSummary {
  Summary: Record<string, GroupSummary> | null;
  Children: { Pending: number; Running: number; Dead: number } | null;
}

export interface Task {
  Name: string;
  Driver: string;
  Config: Record<string, unknown> | null;
  Services: unknown[] | null;
  Lifecycle: { Hook: string; Sidecar: boolean } | null;
  Resources: { CPU: number; Cores: number; MemoryMB: number; MemoryMaxMB: number } | null;
}

export interface TaskGroup {
  Name: string;
  Count: number;
  Tasks: Task[] | null;
  Networks: unknown[] | null;
  Services: unknown[] | null;
  Scaling: { Min: number | null; Max: number | null; Enabled: boolean } | null;
}

export interface Job {
  ID: string;
  ParentID: string;
  Name: string;
  Namespace: string;
  Type: string;
  Priority: number;
  NodePool: string;
  Datacenters: string[] | null;
  Periodic: { Enabled: boolean; Spec: string; Specs: string[] | null; TimeZone: string } | null;
  RunPolicy?: Record<`Max${string}`, number | undefined>;
  ParameterizedJob: { Payload: string; MetaRequired: string[] | null; MetaOptional: string[] | null } | null;
  Dispatched: boolean;
  Stop: boolean;
  Status: string;
  StatusDescription: string;
  Stable: boolean;
  Version: number;
  SubmitTime: number;
  JobModifyIndex: number;
  Meta: Record<string, string> | null;
  TaskGroups: TaskGroup[] | null;
  UI: { Description: string; Links: { Label: string; URL: string }[] | null } | null;
  VersionTag: { Name: string; Description: string } | null;
}

export interface DeploymentGroup {
  PlacedCanaries: string[] | null;
  AutoRevert: boolean;
  AutoPromote: boolean;
  RequireProgressBy: string | null;
  Promoted: boolean;
  DesiredCanaries: number;
  DesiredTotal: number;
  PlacedAllocs: number;
  HealthyAllocs: number;
  UnhealthyAllocs: number;
}

export interface Deployment {
  ID: string;
  Namespace: string;
  JobID: string;
  JobVersion: number;
  TaskGroups: Record<string, DeploymentGroup> | null;
  Status: string;
  StatusDescription: string;
  CreateTime: number;
  ModifyTime: number;
  /** A description for each group. */
  WaitsFor?: Record<string, string> | null;
}

export interface TaskEvent {
  Type: string;
  Time: number;
  DisplayMessage: string;
}

export interface TaskState {
  State: string;
  Failed: boolean;
  Restarts: number;
  StartedAt: string | null;
  FinishedAt: string | null;
  Events: TaskEvent[] | null;
}

export interface AllocationStub {
  ID: string;
  Name: string;
  Namespace: string;
  NodeID: string;
  NodeName: string;
  JobID: string;
  JobVersion: number;
  TaskGroup: string;
  DesiredStatus: string;
  DesiredDescription: string;
  ClientStatus: string;
  ClientDescription: string;
  DeploymentStatus: { Healthy: boolean | null; Canary: boolean } | null;
  NextAllocation: string;
  CreateTime: number;
  ModifyTime: number;
}

export interface Allocation extends AllocationStub {
  Job: Job | null;
  TaskStates: Record<string, TaskState> | null;
  AllocatedResources: {
    Tasks: Record<string, { Cpu: { CpuShares: number }; Memory: { MemoryMB: number; MemoryMaxMB: number } }> | null;
    Shared: { DiskMB: number; Ports?: { Label: string; Value: number; HostIP: string }[] | null } | null;
  } | null;
  PreviousAllocation?: string;
  DeploymentID: string;
}

export interface Explanation {
  Failure: string;
  WaitsFor: unknown;
  Groups:
    | {
        Name: string;
        Wanted: number;
        Placed: number;
        Missing: number;
        FittingNodes: number;
        TotalNodes: number;
        Summary: string;
        Suggestions: string[] | null;
        Nodes: ExplainedNode[] | null;
        LeftOut: number;
      }[]
    | null;
}

export interface ExplainedNode {
  NodeID: string;
  NodeName: string;
  Fits: boolean;
  /** The resource in which it fits only by reservations, because of outside load. */
  Overloads?: string;
  Score: number;
  Obstacles: { Kind: string; Text: string }[] | null;
}

export interface Token {
  AccessorID: string;
  SecretID: string;
  Name: string;
  Type: string;
  Policies: string[] | null;
  Roles: { ID: string; Name: string }[] | null;
  ExpirationTime: string | null;
}
