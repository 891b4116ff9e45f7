// The types of the API for services and their instances.

type Service = {
  Name: string;
  Status: Health;
  Instances: Counts;
  Sidecars?: Counts;
  Tags: string[];
  Problem: Check | null;
};
type Instance = {
  Node: string;
  ID: string;
  Service: string;
  Address: string;
  Status: Health;
  Tags: string[];
  Problem: Check | null;
};
type Reason = {
  Kind: string;
  Notes?: string;
  CheckID?: string;
  Status?: string;
  Tag?: string;
  Why?: string;
};
type Verdict = { In: boolean; Reasons: Reason[]; Notes?: string[] };
type Runs = {
  Last?: { Ago: string; Took: string };
  RunningFor?: string;
  NextDueIn?: string;
  ExpiresIn?: string;
  DampedFor?: string;
  RemovalIn?: string;
};
type WhyCheck = {
  CheckID: string;
  Name: string;
  ServiceID: string;
  Status: string;
  Output: string;
  Notes: string;
  Runs?: Runs;
};
type WhyInstance = {
  Node: string;
  ID: string;
  Address: string;
  Port: number;
  Tags: string[];
  /** The one that applies now. */
  Weight: number;
  Weights?: { Passing: number; Warning: number };
  Meta?: Record<string, string> | null;
  Region?: string;
  Zone?: string;
  Kind?: string;
  SidecarOf?: string;
  Sidecar?: { ID: string; Service: string; Status: Health; Port: number; Output?: string };
  Passing: Verdict;
  DNS: Verdict;
  Checks: WhyCheck[];
};
type Why = {
  Known: boolean;
  Nearest: string[];
  Removed?: { ID: string; CheckID: string; Ago: string };
  Instances: WhyInstance[];
  Total: number;
  Balancers?: Balancer[];
  SidecarsUnknown?: boolean;
};

type ServiceRights = { reads: boolean; readsIntentions: boolean };
/** What the mesh knows about one service. */
type ServiceMesh = {
  isOff: boolean;
  isChainPending: boolean;
  /** How many of its requests go to other services. */
  routedAway: 'none' | 'some' | 'all';
  rights: ServiceRights | null;
  chain: Loaded<Chain>;
  traffic: Loaded<ServiceTraffic>;
  inbound: Loaded<Intention[]>;
  outbound: Loaded<Intention[]>;
};

type CallCounts = {
  Requests: number;
  Errors: number;
  Denied: number;
  P50Ms?: number;
  P99Ms?: number;
};
/** Its own counts cover the last minute. */
type ServicePair = CallCounts & {
  Source: string;
  Destination: string;
  /** That of the destination, unless it is the shown one. */
  Datacenter?: string;
  Action: string;
  FailingSince?: string;
  CauseCode?: string;
  Hour?: CallCounts;
  Points?: (CallCounts & { Time: number })[];
};
type CallPeer = { service: string; datacenter?: string };
/** A caller whose calls are counted at other services than the one that it asks for. */
type RoutedCaller = {
  Source: string;
  Targets: string[];
  RemoteTargets?: { Service: string; Datacenter: string }[];
};
type ServiceTraffic = {
  DefaultAction: string;
  Pairs: ServicePair[];
  Via?: RoutedCaller[];
  Incomplete?: string[];
  Services?: Record<string, import('./reporting.js').ReportingService>;
  Now?: number;
  Since?: number;
  /** The seconds that a point covers. */
  Step?: number;
};
/** One figure of some calls. Its value is null if they do not tell. */
type CallMeasure = {
  title: string;
  isError?: boolean;
  measured: (counts: CallCounts, minutes: number) => number | null;
  format: (value: number) => string;
};

/** Without a value, it asks only for presence. */
type ValueMatch = {
  Exact?: string;
  Prefix?: string;
  Suffix?: string;

  Regex?: string;
  Invert?: boolean;
};
type HttpMatch = {
  PathExact?: string;
  PathPrefix?: string;
  PathRegex?: string;
  CaseInsensitive?: boolean;
  Methods?: string[];
  Header?: (ValueMatch & { Name: string })[];
  QueryParam?: (ValueMatch & { Name: string })[];
};
type RouteDestination = {
  Service?: string;
  PrefixRewrite?: string;
  RequestTimeout?: string;
  NumRetries?: number;
  RetryOnConnectFailure?: boolean;
  RetryOn?: string[];
  RetryOnStatusCodes?: number[];
  RequestHeaders?: object;
  ResponseHeaders?: object;
};
type Split = { Weight: number; Service?: string; ServiceSubset?: string };
type Subset = { Filter?: string; OnlyPassing?: boolean };
/** `ModifyIndex` is 0 for one that is not stored yet. */
type SplitterEntry = { Kind: string; Name: string; Splits: Split[]; ModifyIndex: number };
type ResolverEntry = {
  Name: string;
  DefaultSubset?: string;
  Subsets?: Record<string, Subset>;
  Redirect?: object;
};

type ChainRoute = {
  Definition: { Match?: { HTTP?: HttpMatch }; Destination?: RouteDestination };
  NextNode: string;
};
/** A router, a splitter or a resolver. */
type ChainNode = {
  Routes?: ChainRoute[];
  Splits?: { Definition?: Split; Weight?: number; NextNode: string }[];
  /** Only in a resolver. */
  Resolver: { Default?: boolean; Target: string; Failover?: { Targets: string[] } };
  LoadBalancer?: { Policy?: string };
};
type ChainTarget = {
  Service: string;
  ServiceSubset?: string;
  Datacenter: string;
  Peer?: string;
  Subset?: Subset;
  External?: boolean;
};
type Chain = {
  ServiceName: string;
  Datacenter: string;
  Protocol: string;
  Default?: boolean;
  StartNode: string;
  Nodes: Record<string, ChainNode>;
  Targets: Record<string, ChainTarget>;
};

/** Some instances. `datacenter` is empty for the shown one. */
type RouteTarget = {
  service: string;
  subset: string;
  datacenter: string;
  peer: string;
  filter: string;
  onlyPassing: boolean;
  isExternal: boolean;
};
type RouteBranch = {
  percent: number;
  /** False if it is not known which service the split asks for. */
  isNamed: boolean;
  redirectedFrom: string;
  target: RouteTarget;
  failover: RouteTarget[];
  policy: string;
};
/** `splitter` is the service whose splitter makes the branches, if one does. */
type Route = { definition?: ChainRoute['Definition']; splitter: string; branches: RouteBranch[] };
type TargetHealth = { healthy: number; total: number; unchecked: number };
/** Undefined if the instances were not read, or not all of them. */
type HealthOfTarget = (target: RouteTarget) => TargetHealth | undefined;
/** Unsaved weights. `start` has them as they were before the split `at` was touched. */
type SplitEdit = {
  /** The entry as it was when the user began, or acknowledged a change. */
  base: SplitterEntry;
  /** Identifies the splits that the weights belong to. */
  destinations: string;
  at: number;
  text: string;
  start: number[];
  weights: number[];
  isChanged: boolean;
};
