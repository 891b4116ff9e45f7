// The types of /v1/status/activity: what has recently happened to real requests.

/** Why an attempt has failed. The other fields depend on `Code`. */
type OutcomeCause = {
  Code: string;
  Datacenter?: string;
  Token?: string;
  Status?: number;
  Seconds?: number;
  Previous?: string;
};
type Attempts = { Attempts: number; Failures: number };
type ActivityReport = {
  Activity: {
    Part: string;
    Service?: string;
    Name?: string;
    Datacenter?: string;
    IsInbound?: boolean;
  };
  Minute: Attempts;
  LastFailure?: { Failure: { Cause: OutcomeCause; Error: string }; AgeMs: number };
  /** Only if the failures have lasted long enough to be a problem. */
  Failing?: { AgeMs: number; Recent: Attempts };
};
type KnownReport = {
  Report: { Reporter: { Kind: string; Node: string; ID: string }; Activities?: ActivityReport[] };
  /** The ages within the report are older by this much. */
  AgeMs: number;
  IsSilent: boolean;
};
type ActivityList = { Reports: KnownReport[]; IsComplete: boolean };
