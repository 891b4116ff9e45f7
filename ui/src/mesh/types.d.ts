// The types of the mesh's API.

interface MeshPair {
  Source: string;
  Destination: string;
  Requests: number;
  Errors: number;
  Denied: number;
  Action: string;
  Intention: string;
}

interface Intention {
  SourceName: string;
  DestinationName: string;
  SourcePeer?: string;
  Action: string;
  Description?: string;
  Permissions?: { Action: string; HTTP: unknown }[];
}

interface MeshData {
  pairs: MeshPair[];
  intentions: Intention[];
}
