// The types of the mesh's API, and of its graph.

interface MeshPair {
  Source: string;
  Destination: string;
  /** That of the destination, unless it is the shown one. */
  Datacenter?: string;
  Requests: number;
  Errors: number;
  Denied: number;
  Action: string;
  Intention: string;
  P50Ms?: number;
  P99Ms?: number;
  FailingSince?: string;
  CauseCode?: string;
}

interface MeshService extends CheckCoverage {
  Status: Health;
  Kind: string;
  /** True if one of its proxies reports the calls to it. */
  IsCounted: boolean;
  /** How many of its proxies report. Absent if no agent tells. */
  Reporting?: 'all' | 'some' | 'none';
}

interface MeshTraffic {
  DefaultAction: string;
  Pairs: MeshPair[];
  Incomplete?: string[];
  /** The leader has counted between these times, in seconds. Earlier versions tell neither. */
  Since?: number;
  Now?: number;
  /** Servers of earlier versions have none. */
  Services?: Record<string, MeshService>;
}

type Condition =
  | 'failing'
  | 'errors'
  | 'doubtful'
  | 'denials'
  | 'blocked'
  | 'working'
  | 'arriving'
  | 'idle'
  | 'unknown';

/** What is known about the two ends of a pair. */
interface PairEnds {
  /** The proxies of the destination count the calls that arrive. */
  isCounted: boolean;
  /** The source's proxies count the calls that do not. */
  isSourceCounted: boolean;
  hasNoInstance: boolean;
}
type JudgedPair = MeshPair & PairEnds & { condition: Condition };

/** A service, or all the callers or callees for which the graph has no room. */
type GraphNode =
  | { name: string; datacenter?: string; others?: undefined }
  | { others: number; name?: undefined; datacenter?: undefined };
/** Its ends are places in a list of boxes. */
type GraphLink = { from: number; to: number };
interface Picture {
  nodes: GraphNode[];
  links: (GraphLink & { pair: JudgedPair })[];
}

type GraphPoint = { x: number; y: number };
type GraphRect = { left: number; top: number; width: number; height: number };
interface GraphLayout {
  width: number;
  height: number;
  boxes: GraphRect[];
  arrows: { line: string; tip: string; label: GraphRect }[];
}

interface HeaderRule {
  Name: string;
  Invert?: boolean;
  IgnoreCase?: boolean;
  /** One test, such as `Exact`. */
  [test: string]: unknown;
}

interface HttpRule {
  Methods?: string[];
  Header?: HeaderRule[];
  /** At most one test of the path, such as `PathPrefix`. */
  [test: string]: unknown;
}

interface IntentionRule {
  Action: string;
  HTTP?: HttpRule;
  JWT?: unknown;
}

interface Intention {
  SourceName: string;
  DestinationName: string;
  SourcePeer?: string;
  Action: string;
  Description?: string;
  Permissions?: IntentionRule[];
}

/** An intention within the entry of its destination. */
interface IntentionSource {
  Name: string;
  Peer?: string;
  Action?: string;
  Description?: string;
  Permissions?: IntentionRule[];
}

interface MeshData {
  pairs: MeshPair[];
  intentions: Intention[];
}

type IntentionNames = { source: string; destination: string };
type EntryId = { kind: string; name: string };

interface ConfigEntry {
  Kind: string;
  /** The kind `mesh` has none. */
  Name?: string;
  ModifyIndex?: number;
  [field: string]: any;
}
