// The types of the API for services and their instances.

type Service = {
  Name: string;
  Status: Health;
  Instances: Counts;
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
};
