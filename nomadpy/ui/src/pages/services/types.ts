/** API types for services. */
export interface Registration {
  ID: string;
  ServiceName: string;
  Namespace: string;
  NodeID: string;
  Datacenter: string;
  JobID: string;
  AllocID: string;
  Tags: string[] | null;
  Address: string;
  Port: number;
  /** The check status: failure or pending. Absent if all checks pass. */
  Status?: string;
}

export interface Check {
  Name: string;
  Type: string;
  Path: string;
  /** Nanoseconds. */
  Interval: number;
  Timeout: number;
}

/** A `service` block of a job. */
export interface ServiceBlock {
  Name: string;
  Checks: Check[] | null;
  Proxy?: {
    Port?: number;
    Protocol?: string;
    Balance?: string;
    Publish?: boolean;
    /** Nanoseconds. */
    Wait?: number;
    Allow?: string[];
    HostNames?: string[];
  };
  Connect: { SidecarService: { Proxy: { Upstreams: { DestinationName: string; LocalBindPort: number }[] | null } | null } | null } | null;
}

export interface JobWithServices {
  ID: string;
  Namespace: string;
  TaskGroups: { Name: string; Services: ServiceBlock[] | null; Tasks: { Services: ServiceBlock[] | null }[] | null }[] | null;
}
