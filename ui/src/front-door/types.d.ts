// The types of /v1/load-balancers/routes.

type RouteRow = {
  /** Identifies the route on all front doors. */
  Origin: string;
  Name: string;
  /** The service whose tags declare the route. Empty for a route of the settings. */
  Service: string;
  Protocol: string;
  Listeners: string[];
  Hosts: string[];
  Condition: string;
  Steps: string[];
  Action: string;
  Backends?: { Service: string }[];
  Closed: boolean;
  /** An older agent has the reason only in `Action`. */
  ClosedReason?: string;
  /** One for each service. Absent without a request in the last minute. */
  Traffic?: ActivityReport[];
  /** Only if one route was asked for. */
  Instances?: Balancer[];
};
type RouteWarning = {
  Service: string;
  Subject: string;
  Problem: string;
  Effect: string;
  Instances?: string;
};
type RouteCertificate = { Names: string[]; File?: string; Expires?: string; Problem?: string };
type FrontDoor = {
  Node: string;
  /** Empty for a front door inside the agent. */
  Process?: string;
  Listeners: { Name: string; Address: string }[];
  Problems: string[];
  Routes: RouteRow[];
  RouteCount: number;
  Warnings: RouteWarning[];
  WarningCount: number;
  Certificates?: RouteCertificate[];
};
type FrontDoors = {
  FrontDoors: FrontDoor[];
  /** False if there may be more front doors. */
  IsComplete: boolean;
  Errors?: { Node: string; Error: string }[];
};
/** A route as one front door has it. */
type ServedRoute = { door: FrontDoor; route: RouteRow };
