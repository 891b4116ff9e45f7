// The answers of the API, as far as the UI reads them. JSDoc uses these types without an import.

type View = import('preact').ComponentChildren;
type Health = 'passing' | 'warning' | 'critical';
type Params = Record<string, string | number | boolean | null | undefined>;
type Counts = { Passing: number; Warning: number; Critical: number };
type Page<Row> = { Total: number; Counts: Counts; Rows: Row[] };

/** What the agent writes into index.html. */
type Settings = {
  base: string;
  api: string;
  /** The agent's own. */
  datacenter: string;
  node: string;
  domain: string;
  dnsPort: number;
  hasAcl: boolean;
  hasMesh: boolean;
  isReadOnly: boolean;
  dashboards: Record<string, string>;
  /** Where the manual is published, without a final slash, if the program was built with that. */
  manualUrl: string | null;
};

/** The last data of a request, and the error of its last attempt. */
type Loaded<Data> = {
  data?: Data;
  error?: import('./api.js').ApiError;
  /** When the data came. */
  at?: number;
  /** True if access control may have left rows out. */
  isPartial?: boolean;
};

/** A column of a table. With `text`, it is in the CSV file too. */
type Column<Row> = {
  title: string;
  cell: (row: Row) => View;
  text?: (row: Row) => string | number;
  class?: string;
};

/** The UI adds these to a row, once it knows them. */
type CheckCoverage = {
  /** How many of its nodes or instances pass without any check. */
  Unchecked?: number;
  /** True if it does not pass only because a check has not run yet. */
  IsPending?: boolean;
};

type Check = {
  Node: string;
  CheckID: string;
  Name: string;
  ServiceID: string;
  ServiceName: string;
  Status: Health;
  Output: string;
  Since: number;
  Flapping: boolean;
};
type CatalogNode = {
  Name: string;
  ID: string;
  Address: string;
  Status: Health;
  Instances: number;
  Meta: Record<string, string>;
  Problem: Check | null;
};
type Member = { Name: string; Addr: string; Status: number; Tags: Record<string, string> };
type Session = { ID: string; Name: string; Node: string; TTL: string; Behavior: string };

type Balanced = {
  Node: string;
  ID: string;
  Address: string;
  Out: string;
  OutFor?: string;
  RetryIn?: string;
  Open: number;
  Requests: number;
  Errors: number;
  P50: string;
  P99: string;
};
type Balancer = { Listen: string; Service: string; Filter: string; Instances: Balanced[] };

type Connection = { Server: string; Leader: string };
type RaftServer = { ID: string; Node: string; Address: string; Leader: boolean; Voter: boolean };
type ServerState = {
  Name: string;
  Healthy: boolean;
  NodeStatus: string;
  Version: string;
  LastContact: string;
  LastIndex: number;
  Reason?: string;
  Disk?: string;
};
type Autopilot = { FailureTolerance: number; Servers: Record<string, ServerState> };
type Election = { Leader: string; Previous: string; Since: string; Cause: string };
type Backup = {
  Interval: string;
  LastSuccess: string;
  Node: string;
  Name: string;
  IsLate: boolean;
  Error: string;
};
type Certificate = { Usage: string; Subject: string; NotAfter: string; Status: string };
type Certificates = { Certificates: Certificate[]; ExpiringNodes: Record<string, string> };

type Replication = { Prefix: string; Source: string; LagMs: number; Error: string };
/** Without a `Report`, `Error` says why. */
type Datacenter = {
  Name: string;
  Servers: number;
  AliveServers: number;
  RoundTripMs: number | null;
  Error: string;
  ErrorCode?: 'no-answer' | 'name-conflict' | 'earlier-version' | 'agent-cut-off';
  Report: {
    HasLeader: boolean;
    Primary: string;
    Replication: Replication[];
    Incomplete: boolean;
  } | null;
};
type LinkTest = { From: string; To: string; Link: string; State: string; Detail: string };

type PreparedQuery = {
  ID: string;
  Name: string;
  ModifyIndex: number;
  Template: { Type: string; Regexp: string };
  Service: {
    Service: string;
    Near: string;
    Tags: string[] | null;
    Failover: {
      NearestN: number;
      Datacenters: string[] | null;
      Targets: { Peer: string; Datacenter: string; Service?: string }[] | null;
    };
  };
};
type QueryResult = {
  Service: string;
  Datacenter: string;
  Failovers: number;
  Nodes: {
    Node: { Node: string; Address: string };
    Service: { ID: string; Address: string; Port: number };
    Checks: { ServiceID: string }[] | null;
  }[];
  ResultsFilteredByACLs: boolean;
};

type ListedKey = { Key: string; Keys: number; Bytes: number; Locked: boolean; Excerpt: string };
/** `Value` is base64. `Flags` is a text: a number would lose digits. */
type KeyRow = {
  Key: string;
  Value: string | null;
  Flags: string;
  ModifyIndex: number;
  Session?: string;
};
/** One operation of a transaction. `Index` is 0 for a key that must not exist. */
type KeyChange = {
  Verb: 'cas' | 'delete-cas';
  Key: string;
  Index: number;
  Value?: string;
  Flags?: string;
};
/** `Time` is null if only the value is known. With `Missing`, the value is not kept. */
type KeyVersion = {
  Key: string;
  Index: number;
  Time: string | null;
  Author: string;
  Reason: string;
  /** Absent for an undo with a reason of its own. */
  IsUndo?: boolean;
  Deleted: boolean;
  Missing: boolean;
  Flags: string;
  /** Set by the UI: the history has dropped the changes of a burst up to this one. */
  isInBurst?: boolean;
};
/** The versions that have one index, with the fields of the first. */
type Change = KeyVersion & { versions: KeyVersion[] };
type KeyDiff = { Key: string; Before: KeyRow | null; After: KeyRow | null };
type SyncStatus = {
  Prefix: string;
  Name: string;
  Applied: { Index: number; Pushes: number[] } | null;
};
type NodeProgress = {
  Node: string;
  State: string;
  Error: string;
  AgeMs: number;
  Syncs: SyncStatus[];
};
type KeyListener = { Node: string; Address: string; Key: string; Recurse: boolean; Feed: boolean };
type ApplicationStatus = {
  Node: string;
  Key: string;
  Name: string;
  Current: boolean;
  Instances: number;
  Addresses: string[];
};
type Applied = {
  Nodes?: NodeProgress[];
  Listeners?: KeyListener[];
  Applications?: ApplicationStatus[];
};
/** A push in steps. `Step` counts from 1, and one step after `Steps` writes the keys. */
type Rollout = {
  ID: number;
  Prefix: string;
  Time: string;
  Author: string;
  Reason: string;
  Keys: number;
  Steps: string[][];
  Step: number;
  Written: number;
  State: string;
  Error: string;
};
/** Lines that replace those from `from` up to `to` of the old text. */
type Hunk = { from: number; to: number; lines: string[] };

type AclResource =
  'acl' | 'agent' | 'intention' | 'key' | 'mesh' | 'node' | 'operator' | 'query' | 'service';
/** `Segment` is the name of the key, service or node, and empty for a resource without names. */
type Permission = {
  Resource: AclResource;
  Access: 'read' | 'write' | 'write-any';
  Segment: string;
};

type AclLink = { ID: string; Name?: string };
type AuthMethod = {
  Name: string;
  Type: string;
  DisplayName?: string;
  Description?: string;
  MaxTokenTTL?: string;
  Config?: object;
};
type BindingRule = {
  ID: string;
  Selector: string;
  BindType: string;
  BindName: string;
  BindVars?: object;
  Description?: string;
};
type KnownService = Pick<Service, 'Name' | 'Status' | 'Instances'> & { AgeMs: number };
type AclRow = {
  ID?: string;
  AccessorID?: string;
  SecretID?: string;
  Name?: string;
  Description?: string;
  Rules?: string;
  Policies?: AclLink[];
  Roles?: AclLink[];
  CreateTime?: string;
  ExpirationTime?: string;
  AuthMethod?: string;
  ModifyIndex?: number;
  IDPLogoutURL?: string;
};
type Explanation = { AccessorID: string; Description: string; Reason: string };
type SignOnMethod = { Name: string; DisplayName: string };

/** A question before a change. `run` returns what the page says afterwards. */
type Question = {
  title: string;
  body?: View;
  button: string;
  isDangerous?: boolean;
  field?: { label: string; value?: string };
  run: (value: string, progress: (text: string) => void) => Promise<string | void>;
};

/** A value that holds between two times, in seconds. `text` replaces it in the caption. */
interface PlotStep {
  from: number;
  to: number;
  value: number | null;
  isOutage: boolean;
  text?: string;
}
interface ClusterPoint {
  Time: number;
  WritesPerSecond: number;
  CommitMs: number | null;
  Elections: number;
  HasLeader: boolean;
  DiskUsedPercent: number | null;
}
interface ClusterTrend {
  Server: string;
  Now: number;
  Points: ClusterPoint[];
}
interface ServiceTrend {
  Now: number;
  Points: { Time: number; Passing: number; Total: number }[];
}
