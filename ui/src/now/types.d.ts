// The types of /v1/status/problems. Fields that do not apply to a problem are absent.

interface Diagnosis {
  Datacenter: string;
  Status: 'well' | 'warning' | 'critical' | 'unknown';
  Total: number;
  /** How many of `Total` are muted. They come last. */
  Muted?: number;
  Problems: Problem[];
  Omitted: { Kind: string; Severity: Health; Count: number }[];
  Unchecked: Unchecked[];
  /** Gaps that do not change `Status`. */
  Caveats?: Unchecked[];
}

interface Problem {
  ID: string;
  Kind: string;
  Severity: Health;
  Summary: string;
  /** In English, with `Error`. */
  Cause: string;
  /** Absent from an older server. */
  Reason?: ProblemReason;
  Error?: string;
  Part?: string;
  Activity?: string;
  Attempts?: number;
  Failures?: number;
  /** The failing requests that this problem explains. */
  Requests?: { Part: string; Service?: string; Attempts?: number; Failures?: number }[];
  Output?: string;
  Since?: string;
  NextStep: string;
  Command?: string;
  Service?: string;
  Node?: string;
  ServiceID?: string;
  Check?: string;
  Datacenter?: string;
  Prefix?: string;
  Certificate?: string;
  Expires?: string;
  Count?: number;
  Total?: number;
  IsFlapping?: boolean;
  Nodes?: SomeNames;
  Unavailable?: SomeNames;
  Affected?: SomeNames;
  Callers?: SomeNames;
  Calls?: string;
  CallsReason?: ProblemReason;
  Copies?: SomeNames;
  Mute?: Mute;
}

/** The other fields depend on `Code`. */
interface ProblemReason extends OutcomeCause {
  Node?: string;
  Server?: string;
  Servers?: SomeNames;
  Voters?: number;
  Expected?: number;
  Entries?: number;
  Silent?: SomeNames;
  Gossiping?: SomeNames;
  Unwritable?: SomeNames;
  Empty?: SomeNames;
  Found?: SomeNames;
  Own?: number | SomeNames;
  Other?: SomeNames;
  Others?: NamedCount[];
  Copies?: NamedCount[];
  Releases?: { Release: string; Nodes: SomeNames }[];
  Passing?: number;
  Failure?: string;
  Caller?: string;
  Failures?: number;
  Attempts?: number;
  Obstacle?: string;
  By?: string;
  Denied?: number;
  ValidFrom?: string;
  LastStart?: string;
  IsCatalogFrozen?: boolean;
  IsDetectedThere?: boolean;
  IsWithdrawn?: boolean;
  IsAfterMove?: boolean;
  MayStop?: boolean;
  CouldElect?: boolean;
}

interface NamedCount {
  Name: string;
  Count: number;
}

interface Mute {
  Reason?: string;
  Until: string;
  By?: string;
}

/** The first few names, and the number of all. */
interface SomeNames {
  Names?: string[];
  Count: number;
}

interface Unchecked {
  Areas: string[];
  Reason: string;
  Detail?: string;
  Summary: string;
}
