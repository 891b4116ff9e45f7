// The types of /v1/status/problems. Fields that do not apply to a problem are absent.

interface Diagnosis {
  Datacenter: string;
  Status: 'well' | 'warning' | 'critical' | 'unknown';
  Total: number;
  Problems: Problem[];
  Omitted: { Kind: string; Severity: Health; Count: number }[];
  Unchecked: Unchecked[];
}

interface Problem {
  ID: string;
  Kind: string;
  Severity: Health;
  Summary: string;
  Cause: string;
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
  Copies?: SomeNames;
}

/** The first few names, and the number of all. */
interface SomeNames {
  Names: string[];
  Count: number;
}

interface Unchecked {
  Areas: string[];
  Reason: string;
  Detail?: string;
  Summary: string;
}
